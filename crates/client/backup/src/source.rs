//! Reads the data for a backup from one cluster member: a snapshot for a full backup, or watch
//! events and leases for an incremental one. All RPCs of a backup are in this file.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{
    Client, Code, Compare, Consistency, Download, Get, Keys, Reason, Relation, Txn, Watch,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use prost::Message;
use proto::V2_PROBE_REVISION;
use proto::autopilotpb::{BackupFactsRequest, BackupFactsResponse};
use proto::etcdserverpb::HashKvResponse;
use proto::leasepb::Lease;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use recovery::ledger::BackupLedger;
use recovery::succession::{Continuity, Provenance};
use recovery::times::{TOLERANCE_S, TimeMap};
use tokio::time::timeout;

use crate::database::{
    BoltInput, BoltOutput, KEY_BUCKET, LEASE_BUCKET, LeaseMap, TOMBSTONE, revision_key,
};
use crate::error::Error;
use crate::manifest::{KeySample, Manifest, ManifestExtension, SourceState, sha256};
use crate::pending::PendingFile;

/// How long a watch may stay idle while more changes are expected. A watch has no timeout of its
/// own, and would wait forever for a stopped member.
const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The limit on concurrent lease TTL requests. More would compete with the cluster's clients.
const LEASE_REQUESTS_MAX: usize = 32;
/// How long a request is retried once the member is chosen. No other member can take its place.
const RETRY_TIME: Duration = Duration::from_secs(5);

/// The member from which a backup is read. All requests go to it, so that no response is older than
/// the previous one.
pub(crate) struct SourceMember {
    client: Client,
    /// The cluster's revision when the backup started.
    revision: i64,
    /// Whether the endpoint is a proxy that limits reads and watches to a namespace. Snapshots
    /// still contain all keys.
    has_namespace: bool,
    pub(crate) origin: SourceState,
    pub(crate) provenance: Provenance,
    pub(crate) ledger: BackupLedger,
    pub(crate) facts: BackupFactsResponse,
}

/// The data from which a member computes `HashKV`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum HashInput {
    /// All stored data. A full backup needs this, because it copies that data.
    Stored,
    /// A cached earlier hash, and the changes since then.
    Cached,
}

/// A summary of a newly written data file. [`Manifest`] documents the fields.
pub(crate) struct DataFileInfo {
    pub(crate) time: Timestamp,
    pub(crate) oldest_revision: i64,
    pub(crate) revision: i64,
    pub(crate) compact_revision: i64,
    pub(crate) hash: Option<u32>,
    pub(crate) sample: Option<KeySample>,
}

impl SourceMember {
    /// Connects to the first endpoint that is up to date.
    pub(crate) async fn choose(
        cluster: &Client,
        request: BackupFactsRequest,
    ) -> Result<Self, Error> {
        if cluster.endpoints().is_empty() {
            return Self::connect(cluster.clone(), request).await;
        }
        let mut failures = Vec::new();
        for endpoint in cluster.endpoints() {
            match Self::connect(cluster.at(endpoint)?, request).await {
                Ok(source) => return Ok(source),
                Err(error) => failures.push(format!("endpoint {endpoint:?}: {error}")),
            }
        }
        // A read replica lacks the CA keys that an encrypted backup needs, so try its voters.
        let voters = match request.wants_authorities {
            true => voters_behind_replica(cluster).await,
            false => Vec::new(),
        };
        for url in voters.into_iter().filter(|url| !cluster.endpoints().contains(url)) {
            match Self::connect(cluster.separate(vec![url.clone()])?, request).await {
                Ok(source) => return Ok(source),
                Err(error) => failures.push(format!("voter {url:?}: {error}")),
            }
        }
        Err(Error::new(failures.join("; ")))
    }

    async fn connect(client: Client, request: BackupFactsRequest) -> Result<Self, Error> {
        let client = client.waiting_at_rate_limit();
        // After a linearizable read, the member has applied all acknowledged writes.
        let header = client.get(Get::new("backup").count_only()).await?.header.unwrap_or_default();
        let auth = match client.auth_status().await {
            Ok(status) => Some((status.enabled, status.auth_revision)),
            Err(client::Error::Refused { code: Code::Unimplemented, .. }) => None,
            Err(error) => return Err(error.into()),
        };
        let status = client.status().await?;
        // An alarm without a member ID means that no majority has the same data.
        let own_member = format!("memberID:{} ", header.member_id);
        let mut alarms = status.errors.iter().filter(|alarm| alarm.contains("alarm:CORRUPT"));
        if alarms.any(|alarm| alarm.contains(&own_member) || !alarm.contains("memberID:")) {
            return Err(Error::new(
                "the alarm CORRUPT is active for this member's data".to_owned(),
            ));
        }
        let v2_index = match client.hash_kv(V2_PROBE_REVISION).await {
            Ok(response) => Some(response.hash_revision),
            Err(error) if error.reason() == Reason::FutureRevision => None,
            Err(error) => return Err(error.into()),
        };
        let limits_sha256 = match client.limits().await {
            Ok(limits) => (!limits.is_empty()).then(|| sha256(limits.to_record())),
            Err(client::Error::Refused { code: Code::Unimplemented, .. }) => None,
            Err(error) => return Err(error.into()),
        };
        let (facts, ledger) = fetch_backup_facts(&client, request).await?;
        let registry_version = Some(facts.registry_version).filter(|version| *version > 0);
        let history = Some(facts.history.clone()).filter(|id| !id.is_empty());
        let (cluster_id, raft_index) = (format!("{:x}", header.cluster_id), status.raft_index);
        let origin = SourceState {
            cluster_id,
            raft_index,
            auth,
            v2_index,
            limits_sha256,
            registry_version,
            history,
        };
        let provenance = Provenance {
            timeline: facts.timeline.parse().map_err(|error| Error::new(format!("{error}")))?,
            run: facts.run.clone(),
            peer_urls: facts.peer_urls.clone(),
            member: header.member_id,
            identity: None,
            corruptions: ledger.corruptions.clone(),
        };
        let is_remote = !client.endpoints().is_empty();
        let has_namespace = is_remote && has_namespace(&client).await?;
        let client = if is_remote { client.retrying_for(RETRY_TIME) } else { client };
        let revision = header.revision;
        Ok(Self { client, revision, has_namespace, origin, provenance, ledger, facts })
    }

    /// Returns the cluster's current ledger of backup IDs, including those committed since this
    /// backup started.
    pub(crate) async fn current_ledger(&self) -> Result<BackupLedger, Error> {
        self.client.get(Get::new("backup").count_only()).await?;
        Ok(fetch_backup_facts(&self.client, BackupFactsRequest::default()).await?.1)
    }

    /// Checks whether the member's data continues the state in `backup`.
    pub(crate) async fn compare(
        &self,
        backup: &Manifest,
        input: HashInput,
    ) -> Result<Continuity, Error> {
        let hashes = self.compare_hashes(backup, input).await?;
        Ok(self.provenance.continuity(backup.provenance(), backup.origin.raft_index, hashes))
    }

    async fn compare_hashes(
        &self,
        backup: &Manifest,
        input: HashInput,
    ) -> Result<Continuity, Error> {
        if self.origin.cluster_id != backup.origin.cluster_id
            || self.origin.raft_index < backup.origin.raft_index
            || self.revision < backup.revision
            || self.origin.v2_index < backup.origin.v2_index
        {
            return Ok(Continuity::Differs);
        }
        // Every history begins with revision 1, which has no keys.
        if backup.revision == 1 {
            return Ok(Continuity::Continues);
        }
        let Some(hash) = backup.hash else { return Ok(Continuity::Unknown) };
        // At its compacted revision, a member returns the hash from before the compaction, unless
        // the request is for the newest revision (0).
        let hash_revision =
            if backup.revision == backup.compact_revision { 0 } else { backup.revision };
        // Hashes are comparable only if they have the same compacted revision.
        let current = unless_compacted(self.hash(hash_revision, input).await)?.filter(|current| {
            (current.hash_revision, current.compact_revision)
                == (backup.revision, backup.compact_revision)
        });
        let Some(current) = current else { return Ok(Continuity::Unknown) };
        if hash == current.hash || matches_legacy_hash(&self.client, backup.revision, hash).await? {
            return Ok(Continuity::Continues);
        }
        let is_inconclusive = self.may_be_compaction_hash(&current).await?;
        Ok(if is_inconclusive { Continuity::Unknown } else { Continuity::Differs })
    }

    /// Adds the time map for the revisions in a data file to `extension`, and the member's clock
    /// skew if it is significant.
    pub(crate) async fn add_times(
        &self,
        contents: &DataFileInfo,
        extension: &mut ManifestExtension,
    ) -> Result<(), Error> {
        let sent_s = Timestamp::now().as_second();
        let Some(times) = self.client.revision_times().await? else { return Ok(()) };
        let local_s = times.now_seconds.min(Timestamp::now().as_second()).max(sent_s);
        let offsets = [self.facts.clock_ahead_seconds, times.now_seconds.saturating_sub(local_s)];
        extension.clock_ahead_s = offsets.into_iter().find(|it| it.saturating_abs() > TOLERANCE_S);
        let revisions = contents.oldest_revision..=contents.revision;
        extension.times =
            STANDARD.encode(TimeMap::decode(&times.time_map).slice(revisions).as_bytes());
        Ok(())
    }

    /// Downloads a snapshot into `file`.
    pub(crate) async fn snapshot(
        &self,
        file: &PendingFile,
        mut progress: impl FnMut(&Download),
    ) -> Result<DataFileInfo, Error> {
        let snapshot = self.client.snapshot().await?;
        // Take the time at the first chunk, when the snapshot's content is fixed. A later time
        // would delay the next backup by the whole download, and its changes might be compacted by
        // then.
        let mut started = None;
        let progress = |download: &Download| {
            started.get_or_insert_with(Timestamp::now);
            progress(download);
        };
        snapshot.download(file.buffered(), progress).await.map_err(|error| match &error {
            client::DownloadError::Write(cause) => Error::io(cause, error.to_string()),
            _ => Error::new(error.to_string()),
        })?;
        let time = started.expect("a verified snapshot has at least one chunk");
        let input = BoltInput::open(file.path(), "the member's snapshot".to_owned())?;
        let compacted = input.compact_revision()?;
        let oldest_revision = compacted.max(1);
        let record = input.reader.last(KEY_BUCKET)?;
        let last = record.as_ref().map(|(key, _)| input.revision(key)).transpose()?;
        let sample = record.map(|it| input.decode(it)).transpose()?.and_then(sample_of);
        let revision = last.unwrap_or_default().max(oldest_revision);
        // At its compacted revision, a member returns the hash from before the compaction. A
        // request for the newest revision (0) makes it compute a new one.
        let hash_revision = if revision == compacted { 0 } else { revision };
        let mut hash = unless_compacted(self.hash(hash_revision, HashInput::Stored).await)?
            .filter(|hash| hash.hash_revision == revision && hash.compact_revision >= compacted);
        if let Some(response) = &hash
            && self.may_be_compaction_hash(response).await?
        {
            hash = None;
        }
        Ok(DataFileInfo {
            time,
            oldest_revision,
            revision,
            compact_revision: hash.map_or(compacted, |hash| hash.compact_revision),
            hash: hash.map(|hash| hash.hash),
            sample,
        })
    }

    /// Writes the changes since the `previous` backup, and all leases, to `file`. Returns `None` if
    /// some of the changes have been compacted.
    pub(crate) async fn changes(
        &self,
        file: &PendingFile,
        previous: &Manifest,
    ) -> Result<Option<DataFileInfo>, Error> {
        if self.has_namespace {
            return Err(Error::new(
                "the endpoint is a proxy with --namespace, which hides changes from an incremental \
                 backup; use a member's endpoint, or pass --full".to_owned()));
        }
        let hash = self.hash(0, HashInput::Cached).await?;
        let (revision, time) = (hash.hash_revision, Timestamp::now());
        let leases = self.leases().await?;
        let mut output = BoltOutput::new(file)?;
        output.bucket(KEY_BUCKET)?;
        let mut sample = previous.sample.clone();
        if revision != previous.revision {
            let last = self.copy_events(&mut output, previous.revision, revision).await?;
            // A watch can start at the compacted revision, but may miss some of its events.
            if last.is_none() || self.is_compacted(previous.revision).await? {
                return Ok(None);
            }
            sample = last.and_then(sample_of);
        }
        output.bucket(LEASE_BUCKET)?;
        output.put_leases(&leases).await?;
        output.finish().await?;
        Ok(Some(DataFileInfo {
            time,
            oldest_revision: revision.min(previous.revision + 1),
            revision,
            compact_revision: hash.compact_revision,
            hash: Some(hash.hash),
            sample,
        }))
    }

    /// Writes the revisions after `after`, up to and including `last`, in etcd's storage format.
    /// Returns the last record, or `None` if revisions are missing.
    async fn copy_events(
        &self,
        output: &mut BoltOutput<'_>,
        after: i64,
        last: i64,
    ) -> Result<Option<KeyValue>, Error> {
        let stalled = |stalled_at| {
            Error::new(format!("the member stopped sending changes after revision {stalled_at}"))
        };
        let watch = self.client.watch_fragments(Watch::new(Keys::all()).start_revision(after + 1));
        let mut fragments =
            timeout(WATCH_IDLE_TIMEOUT, watch).await.map_err(|_| stalled(after))??;
        let (mut revision, mut sub, mut copied) = (after, 0, None);
        loop {
            let response = timeout(WATCH_IDLE_TIMEOUT, fragments.next()).await;
            let response = response.map_err(|_| stalled(revision))?;
            let Some(response) = unless_compacted(response)? else { return Ok(None) };
            for event in response.events {
                let is_deletion = event.r#type() == EventType::Delete;
                let mut record = event.kv.unwrap_or_default();
                match record.mod_revision - revision {
                    0 => sub += 1,
                    _ if revision == last => return Ok(copied),
                    1 => (revision, sub) = (record.mod_revision, 0),
                    _ => return Ok(None),
                }
                let mut key = revision_key(revision, sub);
                if is_deletion {
                    key.push(TOMBSTONE);
                    record = KeyValue { key: record.key, ..KeyValue::default() };
                }
                output.put(&key, &record.encode_to_vec()).await?;
                copied = Some(record);
            }
            // The last revision may continue in the next fragment.
            if revision >= last && !response.fragment {
                return Ok(copied);
            }
        }
    }

    async fn leases(&self) -> Result<LeaseMap, Error> {
        let mut responses = stream::iter(self.client.leases().await?.leases)
            .map(|lease| self.client.time_to_live(lease.id))
            .buffer_unordered(LEASE_REQUESTS_MAX);
        let mut leases = LeaseMap::new();
        while let Some(response) = responses.try_next().await? {
            // A lease that has expired or was revoked since it was listed has no granted TTL.
            if response.granted_ttl > 0 {
                let lease = Lease { id: response.id, ttl: response.granted_ttl, remaining_ttl: 0 };
                leases.insert(lease.id.cast_unsigned(), lease);
            }
        }
        Ok(leases)
    }

    async fn is_compacted(&self, revision: i64) -> Result<bool, Error> {
        let get = Get::new("backup").revision(revision).count_only();
        Ok(unless_compacted(self.client.get(get).await)?.is_none())
    }

    /// Returns whether `hash` may have been computed by a compaction. A compaction stores a hash
    /// for its revision, which the member returns from then on. That hash names the previous
    /// compacted revision, but can cover different key versions than an ordinary hash.
    async fn may_be_compaction_hash(&self, hash: &HashKvResponse) -> Result<bool, Error> {
        let before = hash.hash_revision - 1;
        Ok(before >= hash.compact_revision.max(1) && self.is_compacted(before).await?)
    }

    /// Requests `HashKV`. There is no timeout, because the member may read its whole database.
    async fn hash(&self, revision: i64, input: HashInput) -> Result<HashKvResponse, client::Error> {
        let client = self.client.with_timeout(None);
        let mut response = match input {
            HashInput::Stored => client.hash_kv(revision).await?,
            HashInput::Cached => client.cached_hash(revision).await?,
        };
        // Before 3.6, etcd does not set this field.
        if response.hash_revision == 0 {
            let newest = response.header.unwrap_or_default().revision;
            response.hash_revision = if revision == 0 { newest } else { revision };
        }
        Ok(response)
    }
}

/// Fetches the etcdd-specific backup metadata, and decodes its ledger of backup IDs. Both are empty
/// for etcd, and for releases up to 0.1.2.
async fn fetch_backup_facts(
    client: &Client,
    request: BackupFactsRequest,
) -> Result<(BackupFactsResponse, BackupLedger), Error> {
    let facts = match client.backup_facts(request).await {
        Err(client::Error::Refused { code: Code::Unimplemented, .. }) => Default::default(),
        facts => facts?,
    };
    let malformed = |error| Error::new(format!("the member's backup ledger is malformed: {error}"));
    let ledger = BackupLedger::decode(&facts.ledger[..]).map_err(malformed)?;
    Ok((facts, ledger))
}

/// Returns the client URLs of the voters, if the responding member is a learner. Errors are
/// ignored, because the caller already reports why its endpoints failed.
async fn voters_behind_replica(cluster: &Client) -> Vec<String> {
    let list = cluster.members(Consistency::Serializable).await.unwrap_or_default();
    let own_id = list.header.unwrap_or_default().member_id;
    let is_replica = list.members.iter().any(|it| it.id == own_id && it.is_learner);
    let voters = list.members.into_iter().filter(|it| is_replica && !it.is_learner);
    voters.flat_map(|voter| voter.client_urls).collect()
}

/// Detects a proxy with a namespace. A member rejects a comparison of the empty key, but such a
/// proxy prefixes the key first.
async fn has_namespace(client: &Client) -> Result<bool, client::Error> {
    match client.txn(Txn::new().when([Compare::version("", Relation::Equal, 0)])).await {
        Err(error) if error.reason() == Reason::EmptyKey => Ok(false),
        response => response.map(|_| true),
    }
}

/// Returns whether `hash` is what etcdd releases up to 0.1.2 computed at `revision`. Their backups
/// contain such hashes.
pub(crate) async fn matches_legacy_hash(
    client: &Client,
    revision: i64,
    hash: u32,
) -> Result<bool, client::Error> {
    match client.with_timeout(None).former_hash(revision).await {
        Ok(legacy) => Ok(legacy.hash == hash),
        Err(client::Error::Refused { code: Code::Unimplemented, .. }) => Ok(false),
        Err(error) if error.reason() == Reason::Compacted => Ok(false),
        Err(error) => Err(error),
    }
}

/// Builds the key sample from the last record of a backup. A deletion has version 0, and is hashed
/// as empty.
fn sample_of(record: KeyValue) -> Option<KeySample> {
    let current = if record.version > 0 { record.encode_to_vec() } else { Vec::new() };
    (!record.key.is_empty())
        .then(|| KeySample { key: record.key.to_vec(), sha256: sha256(current) })
}

fn unless_compacted<T>(response: Result<T, client::Error>) -> Result<Option<T>, Error> {
    match response {
        Err(error) if error.reason() == Reason::Compacted => Ok(None),
        response => Ok(Some(response?)),
    }
}
