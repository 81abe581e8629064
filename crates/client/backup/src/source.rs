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
/// How long a request is retried after the source member has been chosen. A backup cannot fail over
/// to another member.
const RETRY_PERIOD: Duration = Duration::from_secs(5);

/// The member from which a backup is read. All requests go to it, so that no response is older than
/// the previous one.
pub(crate) struct SourceMember {
    client: Client,
    /// The cluster's revision when the backup started.
    pub(crate) revision: i64,
    /// Whether the endpoint is a proxy that limits reads and watches to a namespace. Snapshots
    /// still contain all keys.
    has_namespace: bool,
    /// The cluster's state when the backup started.
    pub(crate) state: SourceState,
    /// Identifies the cluster, its history and this member.
    pub(crate) provenance: Provenance,
    /// The cluster's replicated record of its backup IDs and of past corruptions.
    pub(crate) ledger: BackupLedger,
    /// The etcdd-specific backup metadata, which is empty for etcd.
    pub(crate) metadata: BackupFactsResponse,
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
    /// Connects to the first endpoint that is up to date and can serve a backup. A client without
    /// endpoints is used as it is.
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
        // An encrypted backup includes the CA keys, which a read replica (a learner) does not have.
        // If the endpoint is such a replica, try the cluster's voters.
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
        // Do not back up corrupt data. An alarm without a member ID applies to every member,
        // because it means that no majority has the same data.
        let member_id_text = format!("memberID:{} ", header.member_id);
        let mut alarms = status.errors.iter().filter(|alarm| alarm.contains("alarm:CORRUPT"));
        if alarms.any(|alarm| alarm.contains(&member_id_text) || !alarm.contains("memberID:")) {
            return Err(Error::new(
                "the alarm CORRUPT is active for this member's data".to_owned(),
            ));
        }
        // `V2_PROBE_REVISION` is a sentinel. A member with v2 data responds with its v2 store's
        // index, and any other rejects it as a future revision.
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
        let (metadata, ledger) = fetch_backup_metadata(&client, request).await?;
        let registry_version = Some(metadata.registry_version).filter(|version| *version > 0);
        let history = Some(metadata.history.clone()).filter(|id| !id.is_empty());
        let (cluster_id, raft_index) = (format!("{:x}", header.cluster_id), status.raft_index);
        let state = SourceState {
            cluster_id,
            raft_index,
            auth,
            v2_index,
            limits_sha256,
            registry_version,
            history,
        };
        let provenance = Provenance {
            timeline: metadata.timeline.parse().map_err(|error| Error::new(format!("{error}")))?,
            run: metadata.run.clone(),
            peer_urls: metadata.peer_urls.clone(),
            member: header.member_id,
            identity: None,
            corruptions: ledger.corruptions.clone(),
        };
        let is_remote = !client.endpoints().is_empty();
        let has_namespace = is_remote && has_namespace(&client).await?;
        let client = if is_remote { client.retrying_for(RETRY_PERIOD) } else { client };
        let revision = header.revision;
        Ok(Self { client, revision, has_namespace, state, provenance, ledger, metadata })
    }

    /// Returns the cluster's current ledger of backup IDs, including those committed since this
    /// backup started.
    pub(crate) async fn current_ledger(&self) -> Result<BackupLedger, Error> {
        let request = proto::message!(BackupFactsRequest { is_linearizable: true });
        Ok(fetch_backup_metadata(&self.client, request).await?.1)
    }

    /// Has the cluster commit an identity for this backup. Returns `None` if it has no ledger.
    pub(crate) async fn commit_identity(&self) -> Result<Option<u64>, Error> {
        let request = proto::message!(BackupFactsRequest { commits_identity: true });
        let (metadata, _) = fetch_backup_metadata(&self.client, request).await?;
        Ok(Some(metadata.identity).filter(|identity| *identity != 0))
    }

    /// Checks whether the member's data continues `backup`, that is, whether it had the backup's
    /// state at the backup's revision.
    pub(crate) async fn check_continuity(
        &self,
        backup: &Manifest,
        input: HashInput,
    ) -> Result<Continuity, Error> {
        let hashes = self.compare_hashes(backup, input).await?;
        Ok(self.provenance.continuity(backup.provenance(), backup.origin.raft_index, hashes))
    }

    pub(crate) async fn compare_hashes(
        &self,
        backup: &Manifest,
        input: HashInput,
    ) -> Result<Continuity, Error> {
        // An identity is better evidence than the Raft index, which a proxy may have read from a
        // lagging member.
        let has_identities =
            backup.provenance().has_own_identity() && !self.ledger.identities.is_empty();
        if self.state.cluster_id != backup.origin.cluster_id
            || !has_identities && self.state.raft_index < backup.origin.raft_index
            || self.revision < backup.revision
            || self.state.v2_index < backup.origin.v2_index
        {
            return Ok(Continuity::Differs);
        }
        // Revision 1 has no keys, and every cluster starts from it.
        if backup.revision == 1 {
            return Ok(Continuity::Continues);
        }
        let Some(hash) = backup.hash else { return Ok(Continuity::Unknown) };
        // A request for the compacted revision returns the hash from before the compaction. In that
        // case, request the newest revision (0) instead.
        let hash_revision =
            if backup.revision == backup.compact_revision { 0 } else { backup.revision };
        // Hashes are comparable only if they have the same compacted revision.
        let current = none_if_compacted(self.hash(hash_revision, input).await)?.filter(|current| {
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

    /// Adds the member's time map, which records when each revision was written, to `extension`. It
    /// covers only the revisions in the data file. Also adds the member's clock skew, if that is
    /// significant.
    pub(crate) async fn add_time_map(
        &self,
        contents: &DataFileInfo,
        extension: &mut ManifestExtension,
    ) -> Result<(), Error> {
        let sent_s = Timestamp::now().as_second();
        let Some(times) = self.client.revision_times().await? else { return Ok(()) };
        // Of all local times during the request, take the one closest to the member's time, so that
        // latency does not count as skew.
        let local_s = times.now_seconds.min(Timestamp::now().as_second()).max(sent_s);
        let offsets =
            [self.metadata.clock_ahead_seconds, times.now_seconds.saturating_sub(local_s)];
        extension.clock_ahead_s = offsets.into_iter().find(|it| it.saturating_abs() > TOLERANCE_S);
        let revisions = contents.oldest_revision..=contents.revision;
        extension.times =
            STANDARD.encode(TimeMap::decode(&times.time_map).slice(revisions).as_bytes());
        Ok(())
    }

    /// Downloads a snapshot into `file`.
    pub(crate) async fn download_snapshot(
        &self,
        file: &PendingFile,
        mut progress: impl FnMut(&Download),
    ) -> Result<DataFileInfo, Error> {
        let snapshot = self.client.snapshot().await?;
        // Record the time when the first chunk arrives, because the snapshot's content is fixed by
        // then. The next backup is scheduled from this time. Using the end of the download would
        // delay that backup, and the changes that it needs might be compacted in the meantime.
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
        let last_revision =
            record.as_ref().map(|(key, _)| input.parse_revision(key)).transpose()?;
        let sample = record.map(|it| input.decode(it)).transpose()?.and_then(key_sample);
        let revision = last_revision.unwrap_or_default().max(oldest_revision);
        // A request for the compacted revision returns the hash from before the compaction. A
        // request for the newest revision (0) makes the member compute a new hash.
        let hash_revision = if revision == compacted { 0 } else { revision };
        let mut hash = none_if_compacted(self.hash(hash_revision, HashInput::Stored).await)?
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
    pub(crate) async fn download_changes(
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
        output.start_bucket(KEY_BUCKET)?;
        let mut sample = previous.sample.clone();
        if revision != previous.revision {
            let last_record = self.copy_events(&mut output, previous.revision, revision).await?;
            // A watch that starts exactly at the compacted revision succeeds, but may miss some of
            // that revision's events. So check for a compaction afterwards.
            if last_record.is_none() || self.is_compacted(previous.revision).await? {
                return Ok(None);
            }
            sample = last_record.and_then(key_sample);
        }
        output.start_bucket(LEASE_BUCKET)?;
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

    /// Writes the revisions after `after_revision`, up to and including `last_revision`, in etcd's
    /// storage format. Returns the last record, or `None` if revisions are missing.
    async fn copy_events(
        &self,
        output: &mut BoltOutput<'_>,
        after_revision: i64,
        last_revision: i64,
    ) -> Result<Option<KeyValue>, Error> {
        let stalled = |stalled_at| {
            Error::new(format!("the member stopped sending changes after revision {stalled_at}"))
        };
        let watch =
            self.client.watch_fragments(Watch::new(Keys::all()).start_revision(after_revision + 1));
        let mut fragments =
            timeout(WATCH_IDLE_TIMEOUT, watch).await.map_err(|_| stalled(after_revision))??;
        let (mut revision, mut sub_revision, mut last_record) = (after_revision, 0, None);
        loop {
            let response = timeout(WATCH_IDLE_TIMEOUT, fragments.next()).await;
            let response = response.map_err(|_| stalled(revision))?;
            let Some(response) = none_if_compacted(response)? else { return Ok(None) };
            for event in response.events {
                let is_deletion = event.r#type() == EventType::Delete;
                let mut record = event.kv.unwrap_or_default();
                match record.mod_revision - revision {
                    0 => sub_revision += 1,
                    _ if revision == last_revision => return Ok(last_record),
                    1 => (revision, sub_revision) = (record.mod_revision, 0),
                    _ => return Ok(None),
                }
                let mut key = revision_key(revision, sub_revision);
                if is_deletion {
                    key.push(TOMBSTONE);
                    record = KeyValue { key: record.key, ..KeyValue::default() };
                }
                output.put(&key, &record.encode_to_vec()).await?;
                last_record = Some(record);
            }
            // The last revision may continue in the next fragment.
            if revision >= last_revision && !response.fragment {
                return Ok(last_record);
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
        Ok(none_if_compacted(self.client.get(get).await)?.is_none())
    }

    /// Returns whether `hash` may have been computed by a compaction.
    ///
    /// A compaction stores a hash for its revision, and the member returns that hash from then on.
    /// The response reports the previous compacted revision, like an ordinary hash from before the
    /// compaction. But it can cover different key versions, so the two are not comparable.
    async fn may_be_compaction_hash(&self, hash: &HashKvResponse) -> Result<bool, Error> {
        let previous_revision = hash.hash_revision - 1;
        Ok(previous_revision >= hash.compact_revision.max(1)
            && self.is_compacted(previous_revision).await?)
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
async fn fetch_backup_metadata(
    client: &Client,
    request: BackupFactsRequest,
) -> Result<(BackupFactsResponse, BackupLedger), Error> {
    let metadata = match client.backup_facts(request).await {
        Err(client::Error::Refused { code: Code::Unimplemented, .. }) => Default::default(),
        metadata => metadata?,
    };
    let malformed = |error| Error::new(format!("the member's backup ledger is malformed: {error}"));
    let ledger = BackupLedger::decode(&metadata.ledger[..]).map_err(malformed)?;
    Ok((metadata, ledger))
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

/// Returns whether `hash` matches the hash at `revision` by the legacy algorithm of etcdd releases
/// up to 0.1.2. Backups saved from those releases contain such hashes.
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

/// Builds the manifest's key sample (a recently written key and the digest of its record) from the
/// last record of a backup. A deletion has version 0, and is hashed as empty.
fn key_sample(record: KeyValue) -> Option<KeySample> {
    let current = if record.version > 0 { record.encode_to_vec() } else { Vec::new() };
    (!record.key.is_empty())
        .then(|| KeySample { key: record.key.to_vec(), sha256: sha256(current) })
}

fn none_if_compacted<T>(response: Result<T, client::Error>) -> Result<Option<T>, Error> {
    match response {
        Err(error) if error.reason() == Reason::Compacted => Ok(None),
        response => Ok(Some(response?)),
    }
}
