//! The member from which a backup is made, and all requests to it.

use std::time::Duration;

use client::{Client, Code, Download, Get, Keys, Reason, Watch};
use futures_util::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use prost::Message;
use proto::etcdserverpb::HashKvResponse;
use proto::leasepb::Lease;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use tokio::time::timeout;

use crate::database::{Input, KEY, LEASE, Leases, Output, TOMBSTONE, revision_key};
use crate::error::Error;
use crate::manifest::{Kind, Manifest, Origin, Sample, sha256};
use crate::pending::PendingFile;

/// How long a watch may send nothing although the member has more changes. A watch has no timeout
/// of its own, and would wait for a stopped member for ever.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Leases whose TTL is requested at once. More would compete with the cluster's clients.
const LEASE_REQUESTS_MAX: usize = 32;

/// One member. All requests go to it, so that no answer is older than the one before.
pub(crate) struct Source {
    client: Client,
    /// The revision of the cluster when the backup began.
    revision: i64,
    pub(crate) origin: Origin,
}

/// What a data file contains. [`Manifest`] describes the fields.
pub(crate) struct Contents {
    pub(crate) time: Timestamp,
    pub(crate) oldest_revision: i64,
    pub(crate) revision: i64,
    pub(crate) compact_revision: i64,
    pub(crate) hash: Option<u32>,
    pub(crate) sample: Option<Sample>,
}

impl Source {
    /// Chooses the first endpoint that is up to date.
    pub(crate) async fn choose(cluster: &Client) -> Result<Self, Error> {
        let mut failures = Vec::new();
        for endpoint in cluster.endpoints() {
            match Self::connect(cluster.at(endpoint)?).await {
                Ok(source) => return Ok(source),
                Err(error) => failures.push(format!("endpoint {endpoint:?}: {error}")),
            }
        }
        Err(Error(failures.join("; ")))
    }

    async fn connect(client: Client) -> Result<Self, Error> {
        // After a linearizable read, the member has applied all acknowledged writes.
        let header = client.get(Get::new("backup").count_only()).await?.header.unwrap_or_default();
        let auth = match client.auth_status().await {
            Ok(status) => Some((status.enabled, status.auth_revision)),
            Err(client::Error::Refused { code: Code::Unimplemented, .. }) => None,
            Err(error) => return Err(error.into()),
        };
        let status = client.status().await?;
        // An alarm without a member means that no majority has the same data.
        let own = format!("memberID:{} ", header.member_id);
        let mut alarms = status.errors.iter().filter(|alarm| alarm.contains("alarm:CORRUPT"));
        if alarms.any(|alarm| alarm.contains(&own) || !alarm.contains("memberID:")) {
            return Err(Error("the alarm CORRUPT is active for this member's data".to_owned()));
        }
        let raft_index = status.raft_index;
        let origin = Origin { cluster_id: format!("{:x}", header.cluster_id), raft_index, auth };
        Ok(Self { client, revision: header.revision, origin })
    }

    /// The reason why the member's history cannot be appended to a backup, if there is one. The
    /// cluster's ID does not decide this, because a restore with the same flags keeps the ID.
    pub(crate) async fn discontinuity(&self, backup: &Manifest) -> Result<Option<Kind>, Error> {
        if self.origin.cluster_id != backup.origin.cluster_id
            || self.origin.raft_index < backup.origin.raft_index
            || self.revision < backup.revision
        {
            return Ok(Some(Kind::NewHistory));
        }
        let Some(now) = unless_compacted(self.hash(backup.revision).await)? else {
            return Ok(Some(Kind::Compacted));
        };
        // Hashes are comparable only if the same revisions are compacted.
        if let Some(hash) = backup.hash.filter(|_| now.compact_revision == backup.compact_revision)
        {
            return Ok((hash != now.hash).then_some(Kind::NewHistory));
        }
        let Some(then) = &backup.sample else { return Ok(None) };
        Ok(match self.sample(Some(&then.key), backup.revision).await? {
            Some(now) => (now != *then).then_some(Kind::NewHistory),
            None => Some(Kind::Compacted),
        })
    }

    /// Writes a snapshot.
    pub(crate) async fn snapshot(
        &self,
        file: &PendingFile,
        progress: impl FnMut(&Download),
    ) -> Result<Contents, Error> {
        let snapshot = self.client.snapshot().await?;
        snapshot.download(file, progress).await.map_err(|error| Error(error.to_string()))?;
        let time = Timestamp::now();
        let input = Input::open(file.path(), "the member's snapshot".to_owned())?;
        let compacted = input.compact_revision()?;
        let oldest_revision = compacted.max(1);
        let (mut revision, mut last_key) = (oldest_revision, None);
        if let Some(last) = input.reader.last(KEY)? {
            revision = revision.max(input.revision(&last.0)?);
            last_key = Some(input.decode::<KeyValue>(last)?.key);
        }
        // For its compacted revision, a member returns the hash from before the compaction. It
        // computes a new hash if it is asked for the newest revision.
        let asked = if revision == compacted { 0 } else { revision };
        let hash = unless_compacted(self.hash(asked).await)?
            .filter(|hash| hash.hash_revision == revision && hash.compact_revision >= compacted);
        Ok(Contents {
            time,
            oldest_revision,
            revision,
            compact_revision: hash.map_or(compacted, |hash| hash.compact_revision),
            hash: hash.map(|hash| hash.hash),
            sample: self.sample(last_key.as_deref(), revision).await?,
        })
    }

    /// Writes the changes since a backup, and all leases. Returns `None` if changes are compacted.
    pub(crate) async fn changes(
        &self,
        file: &PendingFile,
        previous: &Manifest,
    ) -> Result<Option<Contents>, Error> {
        let hash = self.hash(0).await?;
        let (revision, time) = (hash.hash_revision, Timestamp::now());
        let leases = self.leases().await?;
        let mut output = Output::new(file)?;
        output.bucket(KEY)?;
        let mut sample = previous.sample.clone();
        if revision != previous.revision {
            let Some(key) = self.copy_events(&mut output, previous.revision, revision).await?
            else {
                return Ok(None);
            };
            // A watch can start at the compacted revision, but may miss some of its events.
            if self.sample(Some(&key), previous.revision).await?.is_none() {
                return Ok(None);
            }
            sample = self.sample(Some(&key), revision).await?;
        }
        output.bucket(LEASE)?;
        output.put_leases(&leases).await?;
        output.finish().await?;
        Ok(Some(Contents {
            time,
            oldest_revision: revision.min(previous.revision + 1),
            revision,
            compact_revision: hash.compact_revision,
            hash: Some(hash.hash),
            sample,
        }))
    }

    /// Writes the revisions after `after` and up to `last` as etcd stores them. Returns the key of
    /// the last event, or `None` if revisions are missing.
    async fn copy_events(
        &self,
        output: &mut Output<'_>,
        after: i64,
        last: i64,
    ) -> Result<Option<bytes::Bytes>, Error> {
        let silent = |at| Error(format!("the member stopped sending changes after revision {at}"));
        let watch = self.client.watch_fragments(Watch::new(Keys::all()).start_revision(after + 1));
        let mut fragments = timeout(SILENCE_MAX, watch).await.map_err(|_| silent(after))??;
        let (mut revision, mut sub, mut last_key) = (after, 0, None);
        loop {
            let response = timeout(SILENCE_MAX, fragments.next()).await;
            let response = response.map_err(|_| silent(revision))?;
            let Some(response) = unless_compacted(response)? else { return Ok(None) };
            for event in response.events {
                let is_deletion = event.r#type() == EventType::Delete;
                let mut record = event.kv.unwrap_or_default();
                match record.mod_revision - revision {
                    0 => sub += 1,
                    _ if revision == last => return Ok(last_key),
                    1 => (revision, sub) = (record.mod_revision, 0),
                    _ => return Ok(None),
                }
                let mut key = revision_key(revision, sub);
                if is_deletion {
                    key.push(TOMBSTONE);
                    record = KeyValue { key: record.key, ..KeyValue::default() };
                }
                output.put(&key, &record.encode_to_vec()).await?;
                last_key = Some(record.key);
            }
            // The last revision may continue in the next fragment.
            if revision >= last && !response.fragment {
                return Ok(last_key);
            }
        }
    }

    async fn leases(&self) -> Result<Leases, Error> {
        let mut answers = stream::iter(self.client.leases().await?.leases)
            .map(|lease| self.client.time_to_live(lease.id))
            .buffer_unordered(LEASE_REQUESTS_MAX);
        let mut leases = Leases::new();
        while let Some(answer) = answers.try_next().await? {
            // A lease that has ended since it was listed has no granted TTL.
            if answer.granted_ttl > 0 {
                let lease = Lease { id: answer.id, ttl: answer.granted_ttl, remaining_ttl: 0 };
                leases.insert(lease.id.cast_unsigned(), lease);
            }
        }
        Ok(leases)
    }

    /// Returns `None` if there is no key, or if the revision is compacted.
    async fn sample(&self, key: Option<&[u8]>, revision: i64) -> Result<Option<Sample>, Error> {
        // The record that `--bump-revision` adds to a snapshot has an empty key.
        let Some(key) = key.filter(|key| !key.is_empty()) else { return Ok(None) };
        let get = Get::new(Keys::one(key.to_vec())).revision(revision);
        Ok(unless_compacted(self.client.get(get).await)?.map(|answer| {
            let record = answer.kvs.first().map(Message::encode_to_vec).unwrap_or_default();
            Sample { key: key.to_vec(), sha256: sha256(record) }
        }))
    }

    /// This request has no timeout, because the member reads its whole database.
    async fn hash(&self, revision: i64) -> Result<HashKvResponse, client::Error> {
        let mut answer = self.client.with_timeout(None).hash_kv(revision).await?;
        // Before 3.6, etcd does not set this field.
        if answer.hash_revision == 0 {
            let newest = answer.header.unwrap_or_default().revision;
            answer.hash_revision = if revision == 0 { newest } else { revision };
        }
        Ok(answer)
    }
}

fn unless_compacted<T>(answer: Result<T, client::Error>) -> Result<Option<T>, Error> {
    match answer {
        Err(error) if error.reason() == Reason::Compacted => Ok(None),
        answer => Ok(Some(answer?)),
    }
}
