//! Chooses the member from which a backup is read, and compares its state with earlier backups.
//! [`download`](crate::download) reads the data.
//!
//! A proxy can send each request to another member, including one that is partitioned from the
//! cluster. So only the member that has served a linearizable read counts as up to date. A backup's
//! keys, users and leases must either come from that member, or prove that they are as recent.
//! A snapshot of etcd before 3.5.5 can prove that only for its keys. Error responses and the time
//! map are accepted from any member.

use std::time::Duration;

use client::{Client, Code, Compare, Consistency, Get, Keys, Reason, Relation, Txn};
use prost::Message;
use proto::V2_PROBE_REVISION;
use proto::autopilotpb::{BackupFactsRequest, BackupFactsResponse, SettingsRecord};
use proto::etcdserverpb::{HashKvResponse, ResponseHeader};
use recovery::ledger::BackupLedger;
use recovery::tree::Continuity;

use crate::error::Error;
use crate::manifest::{Manifest, Provenance, SourceState, sha256};
use crate::tips::BackupWriter;

/// How often a request is sent through a proxy until it reaches the source member.
const PROXY_ATTEMPTS_MAX: usize = 100;
/// How long a request is retried after the source member has been chosen. A backup cannot fail over
/// to another member.
const RETRY_PERIOD: Duration = Duration::from_secs(5);

/// The member from which a backup is read.
pub(crate) struct SourceMember {
    pub(crate) client: Client,
    /// The cluster's revision when the backup started.
    pub(crate) revision: i64,
    /// A Raft index that includes all writes that were acknowledged before the backup started. It
    /// is 0 if the member's snapshots cannot be compared with it.
    pub(crate) applied_index: u64,
    /// Whether the endpoint is a proxy that limits reads and watches to a namespace. Snapshots
    /// still contain all keys.
    pub(crate) has_namespace: bool,
    /// The cluster's state when the backup started.
    pub(crate) state: SourceState,
    /// Identifies the cluster, its history and this member.
    pub(crate) provenance: Provenance,
    /// The cluster's replicated record of its backup IDs and of past corruptions.
    pub(crate) ledger: BackupLedger,
    /// The etcdd-specific backup metadata, which is empty for etcd.
    pub(crate) metadata: BackupFactsResponse,
    /// Whether the endpoint has sent that metadata. etcd and its proxy do not.
    pub(crate) is_etcdd: bool,
}

/// The data from which a member computes `HashKV`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum HashInput {
    /// All stored data. A full backup needs this, because it copies that data.
    Stored,
    /// A cached earlier hash, and the changes since then.
    Cached,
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
        let status = ask_member(header.member_id, || client.status(), |it| it.header).await?;
        // Do not back up corrupt data. An alarm without a member ID applies to every member,
        // because it means that no majority has the same data.
        let member_id_text = format!("memberID:{} ", header.member_id);
        let mut alarms = status.errors.iter().filter(|alarm| alarm.contains("alarm:CORRUPT"));
        if alarms.any(|alarm| alarm.contains(&member_id_text) || !alarm.contains("memberID:")) {
            return Err(Error::new(
                "the alarm CORRUPT is active for this member's data".to_owned(),
            ));
        }
        let v2_index = fetch_v2_index(&client, header.member_id).await?;
        let limits_sha256 = match client.limits().await {
            Ok(limits) => (!limits.is_empty()).then(|| sha256(limits.to_record())),
            Err(client::Error::Refused { code: Code::Unimplemented, .. }) => None,
            Err(error) => return Err(error.into()),
        };
        let (metadata, ledger) = fetch_backup_metadata(&client, request).await?;
        let registry_version = Some(metadata.registry_version).filter(|version| *version > 0);
        let history = Some(metadata.history.clone()).filter(|id| !id.is_empty());
        let cluster_id = format!("{:x}", header.cluster_id);
        let raft_index = status.raft_index;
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
            peer_urls: metadata.peer_urls.clone(),
            member: header.member_id,
            identity: None,
            corruptions: ledger.corruptions.clone(),
        };
        let is_remote = !client.endpoints().is_empty();
        let has_namespace = is_remote && has_namespace(&client).await?;
        let client = if is_remote { client.retrying_for(RETRY_PERIOD) } else { client };
        let revision = header.revision;
        let applied_index =
            if stores_every_index(&status.version) { status.raft_applied_index } else { 0 };
        Ok(Self {
            client,
            revision,
            applied_index,
            has_namespace,
            state,
            provenance,
            ledger,
            is_etcdd: !metadata.peer_urls.is_empty(),
            metadata,
        })
    }

    pub(crate) fn as_writer(&self) -> BackupWriter<'_> {
        BackupWriter {
            cluster_id: &self.state.cluster_id,
            timeline: &self.provenance.timeline,
            ledger: &self.ledger,
            links_backups: self.metadata.links_backups,
        }
    }

    /// Has the cluster commit the identity that follows `previous`. Returns that identity, unless
    /// the cluster has no ledger, and the resulting ledger.
    pub(crate) async fn commit_identity(
        &self,
        previous: u64,
    ) -> Result<(Option<u64>, BackupLedger), Error> {
        let request = proto::message!(BackupFactsRequest {
            commits_identity: true,
            previous_identity: previous,
        });
        let (metadata, ledger) = fetch_backup_metadata(&self.client, request).await?;
        Ok((Some(metadata.identity).filter(|identity| *identity != 0), ledger))
    }

    /// Returns the cluster's current [settings](crate::settings), sorted by bucket and key.
    pub(crate) async fn settings(&self) -> Result<Vec<SettingsRecord>, Error> {
        let request =
            proto::message!(BackupFactsRequest { wants_settings: true, is_linearizable: true });
        Ok(self.client.backup_facts(request).await?.settings)
    }

    /// Checks whether the member had the state of `backup` at the backup's revision.
    pub(crate) async fn compare_hashes(&self, backup: &Manifest) -> Result<Continuity, Error> {
        if self.state.raft_index < backup.origin.raft_index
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
        let current = none_if_compacted(self.hash(hash_revision, HashInput::Cached).await)?.filter(
            |current| {
                (current.hash_revision, current.compact_revision)
                    == (backup.revision, backup.compact_revision)
            },
        );
        let Some(current) = current else { return Ok(Continuity::Unknown) };
        if hash == current.hash || matches_legacy_hash(&self.client, backup.revision, hash).await? {
            return Ok(Continuity::Continues);
        }
        let is_inconclusive = self.may_be_compaction_hash(&current).await?;
        Ok(if is_inconclusive { Continuity::Unknown } else { Continuity::Differs })
    }

    pub(crate) async fn is_compacted(&self, revision: i64) -> Result<bool, Error> {
        let get = Get::new("backup").revision(revision).count_only();
        Ok(none_if_compacted(self.client.get(get).await)?.is_none())
    }

    /// Returns whether a compaction may have affected `hash`, so that it is not comparable.
    pub(crate) async fn may_be_compaction_hash(
        &self,
        hash: &HashKvResponse,
    ) -> Result<bool, Error> {
        // A compaction stores a hash for its revision, and the member returns that hash from then
        // on. The response reports the previous compacted revision, like an ordinary hash from
        // before the compaction, but it can cover different key versions.
        let previous_revision = hash.hash_revision - 1;
        if previous_revision >= hash.compact_revision.max(1)
            && self.is_compacted(previous_revision).await?
        {
            return Ok(true);
        }
        // If no key is live, etcd also hashes the versions that a running compaction has not
        // removed yet.
        if hash.compact_revision < 1 || self.is_etcdd {
            return Ok(false);
        }
        let count = Get::new(Keys::all()).revision(hash.hash_revision).count_only();
        let response = none_if_compacted(self.client.with_timeout(None).get(count).await)?;
        Ok(response.is_none_or(|response| response.count == 0))
    }

    /// Requests `HashKV`. There is no timeout, because the member may read its whole database.
    pub(crate) async fn hash(
        &self,
        revision: i64,
        input: HashInput,
    ) -> Result<HashKvResponse, client::Error> {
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

/// Repeats `request` until the response comes from `member`. That takes several attempts only
/// through a proxy.
pub(crate) async fn ask_member<T, F: Future<Output = Result<T, client::Error>>>(
    member: u64,
    request: impl Fn() -> F,
    header: impl Fn(&T) -> Option<ResponseHeader>,
) -> Result<T, Error> {
    for _ in 0..PROXY_ATTEMPTS_MAX {
        let response = request().await?;
        if header(&response).is_none_or(|header| header.member_id == member) {
            return Ok(response);
        }
    }
    Err(Error::new(format!(
        "the endpoint no longer reaches member {member:x}; try again, or use a member's endpoint"
    )))
}

/// Returns whether this version's database has the Raft index of the last applied entry. Before
/// 3.5.5, etcd does not store the index of some entries that change nothing.
fn stores_every_index(version: &str) -> bool {
    let numbers = version.split(['.', '-', '+']).map_while(|number| number.parse::<u32>().ok());
    numbers.ge([3, 5, 5])
}

/// Returns the index of the member's v2 store, or `None` if it has no v2 data.
async fn fetch_v2_index(client: &Client, member: u64) -> Result<Option<i64>, Error> {
    // A member with v2 data responds to this sentinel with the index. Any other rejects it as a
    // future revision.
    let request = || async {
        match client.hash_kv(V2_PROBE_REVISION).await {
            Err(error) if error.reason() == Reason::FutureRevision => Ok(None),
            response => response.map(Some),
        }
    };
    let response = ask_member(member, request, |it| it.as_ref()?.header).await?;
    Ok(response.map(|response| response.hash_revision))
}

/// Fetches the etcdd-specific backup metadata, and decodes its ledger of backup IDs. Both are empty
/// for etcd.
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

pub(crate) fn none_if_compacted<T>(response: Result<T, client::Error>) -> Result<Option<T>, Error> {
    match response {
        Err(error) if error.reason() == Reason::Compacted => Ok(None),
        response => Ok(Some(response?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_etcd_3_5_5_and_later_store_every_index() {
        let versions = ["", "3.4.23", "3.5.4", "3.5.5", "3.5.21", "3.6.0-rc.1", "3.7.0+1"];
        assert_eq!(versions.map(stores_every_index), [false, false, false, true, true, true, true]);
    }
}
