//! Detects that another cluster was restored from the backups of this member's cluster, so that the
//! two do not run side by side. Both have the same CAs and addresses, so clients would split their
//! writes between them.
//!
//! Comparing timelines normally detects a restore. That fails if the backup is older than the
//! cluster's first timeline. So members also compare a `Lineage`: the IDs of the cluster, of its
//! history, and of the history that it was restored from.
//!
//! The machine directory lists the peer URLs of the other machines.

use std::path::{Path, PathBuf};
use std::time::Duration;

use config::Config;
use datadir::RecoveryFiles;
use futures_util::future::join_all;
use lifecycle::fencing::TimelineRecord;
use pki::MachineDir;
use recovery::{Fork, Timeline, TimelineId};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use urls::Url;

use crate::peer_http::{CLUSTER_INFO_PATH, enrolment_client, enrolment_connector, to_json};
use crate::pilot::Pilot;

/// The file in the `member` directory that stores the [`Lineage`]. It can be read while the member
/// runs, and is moved or deleted together with the member's data.
const LINEAGE_FILE: &str = "lineage.json";

/// The longest time for which an unresponsive machine can delay startup. It allows for one lost
/// packet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The cluster information that a member serves to any client of its peer port, even one without a
/// certificate.
#[derive(Deserialize, Serialize)]
pub struct PublicClusterInfo {
    /// The peer CA's certificate.
    pub authority: String,
    /// The fingerprints of all current and former peer CAs of the cluster.
    pub fingerprints: Vec<String>,
    /// Those of the fingerprints whose CAs a rotation has retired.
    #[serde(default)]
    pub(crate) retired_fingerprints: Vec<String>,
    /// Whether the member can reach a quorum.
    pub has_quorum: bool,
    pub(crate) lineage: Lineage,
    /// The Raft index of the member's data.
    #[serde(default)]
    pub(crate) applied_index: u64,
    /// The serial numbers of the revoked machine certificates.
    pub(crate) revoked_serials: Vec<String>,
}

/// The origin of a cluster: its ID, the random ID of its history, and the ID of the history from
/// which it was restored.
#[derive(Deserialize, Serialize)]
pub(crate) struct Lineage {
    pub(crate) cluster: String,
    history: String,
    restored_from: String,
    pub(crate) timeline: Option<TimelineId>,
}

/// Searches the known machines for one whose cluster was restored from this member's. Returns its
/// peer URL and its timeline ID.
pub async fn find_restored(
    config: &Config,
    record: &TimelineRecord,
) -> Option<(String, TimelineId)> {
    let directory = MachineDir(config.autopilot.machine_dir.clone()?);
    let own = Lineage::read(&config.storage.data_dir)?;
    let is_restored_from_own = |(_, other): &(String, Lineage)| {
        !other.restored_from.is_empty()
            && [&own.history, &own.cluster].contains(&&other.restored_from)
    };
    // A member that has data can start without the peer list, and rewrites the list later, so a
    // read error is ignored.
    let mut peers = directory.peers().unwrap_or_default();
    // Query only the voters, if they are known. The peer list also includes removed members, and an
    // operator may be testing a restore on one of those.
    peers.retain(|url| record.timeline.is_unknown() || record.voters.contains(&url.to_string()));
    let others = other_clusters(&directory, &own, &peers).await;
    let (url, other) = others.into_iter().find(is_restored_from_own)?;
    // Below command level 11 there are no timelines, but each restored cluster has a random ID.
    Some((url, other.timeline.or(other.cluster.parse().ok())?))
}

/// The error for a peer that runs a different cluster than the one in this machine's data
/// directory.
#[derive(Debug, thiserror::Error)]
#[error(
    "{url} runs cluster {other}, but this machine has data of cluster {own}; to join, stop this \
     member, move {} away, and start it again; to keep this data, stop that cluster",
    .member_dir.display()
)]
pub struct OtherCluster {
    url: String,
    other: String,
    own: String,
    member_dir: PathBuf,
}

/// The error for data that is older than the promotion whose CAs the machine has.
#[derive(Debug, thiserror::Error)]
#[error(
    "this machine has the CAs of a promotion, but {} is from before it; move that directory away \
     to join the promoted cluster; to join the old cluster, move {} away too, and run `etcdd join \
     --replace` with a new token; if no other voter has the old data, run `etcdd join -- \
     --force-new-cluster`",
    .data_dir.display(),
    .directory.display()
)]
pub struct AbandonedData {
    directory: PathBuf,
    data_dir: PathBuf,
}

/// Checks that none of the `peers` runs a different cluster than the one in the data directory.
///
/// # Errors
///
/// Returns an error if a peer belongs to a different cluster that has a quorum.
pub async fn check_same_cluster(
    directory: &MachineDir,
    data_dir: &Path,
    peers: &[Url],
) -> Result<(), OtherCluster> {
    let Some(own) = Lineage::read(data_dir) else { return Ok(()) };
    let others = other_clusters(directory, &own, peers).await;
    let Some((url, other)) = others.first() else { return Ok(()) };
    Err(OtherCluster {
        url: url.to_string(),
        other: other.cluster.to_string(),
        own: own.cluster.to_string(),
        member_dir: data_dir.join("member"),
    })
}

/// Returns whether a member has ever served clients from this data directory.
#[must_use]
pub fn has_served(data_dir: &Path) -> bool {
    Lineage::read(data_dir).is_some()
}

/// Returns whether `etcdd init` or `etcdd join` must ignore `--force-new-cluster`, because an
/// earlier run has already applied that flag to this data directory. `previous_had_flag` says
/// whether the previous run had the flag.
///
/// # Errors
///
/// Returns an error if the directory cannot be read.
pub fn is_force_repeated(data_dir: &Path, previous_had_flag: bool) -> Result<bool, datadir::Error> {
    let record = RecoveryFiles::at(data_dir).force_record()?;
    Ok(lifecycle::force::is_command_repeated(previous_had_flag, &record))
}

/// Returns the revision at which a forced member has left the timeline on which it last served.
#[must_use]
pub fn forked_revision(pilot: &Pilot) -> i64 {
    let current = || pilot.keyspace.data.published().snapshot.revision().0;
    forced_fork(pilot).map_or_else(current, |fork| fork.revision)
}

/// Returns where a forced member has left the timeline on which it last served, even if an
/// interrupted forced start was repeated since.
pub(crate) fn forced_fork(pilot: &Pilot) -> Option<Fork> {
    let state = pilot.keyspace.data.published();
    let served = Lineage::read(&pilot.config.storage.data_dir).and_then(|it| it.timeline);
    let mut forks = state.timeline().ancestors.iter();
    forks.find(|fork| served.is_none_or(|id| fork.parent == id)).copied()
}

/// Checks that the data is not from before a promotion whose CAs this machine has. The member would
/// trust CAs that its peers do not, and would sign with them.
///
/// # Errors
///
/// Returns an error that says how to keep either side.
pub fn check_not_abandoned(directory: &MachineDir, data_dir: &Path) -> Result<(), AbandonedData> {
    // The start reports an unreadable record, and fetches lost CAs from a voter.
    let timeline = recorded_timeline(data_dir).ok().and_then(|it| it.id);
    let abandoned = directory.ca_state().ok().and_then(|it| it.abandoned_timeline);
    if timeline.is_some_and(|id| Some(id.0) == abandoned) {
        return Err(AbandonedData { directory: directory.0.clone(), data_dir: data_dir.into() });
    }
    Ok(())
}

/// Returns the timeline that is recorded in a data directory.
pub(crate) fn recorded_timeline(data_dir: &Path) -> Result<Timeline, datadir::Error> {
    Ok(RecoveryFiles::at(data_dir).timeline()?.timeline)
}

impl PublicClusterInfo {
    /// Returns whether the peer CA's certificate has this fingerprint.
    #[must_use]
    pub fn is_pinned_by(&self, fingerprint: &str) -> bool {
        pki::CertificateAuthority::fingerprint(&self.authority)
            .is_ok_and(|actual| actual == fingerprint)
    }
}

impl Lineage {
    pub(crate) fn of(pilot: &Pilot) -> Self {
        let (registry, _) = pilot.registry_and_members();
        Self {
            cluster: pilot.handle.identity().cluster.to_string(),
            history: registry.history.clone(),
            restored_from: registry.restored_from.clone(),
            timeline: pilot.timeline_report().timeline.id,
        }
    }

    /// Reads the lineage from a data directory. Returns `None` if no member has served from it.
    pub(crate) fn read(data_dir: &Path) -> Option<Self> {
        serde_json::from_str(&pki::read(&data_dir.join("member").join(LINEAGE_FILE)).ok()?).ok()
    }

    pub(crate) fn write(&self, data_dir: &Path) -> Result<(), pki::Error> {
        MachineDir(data_dir.join("member")).set(LINEAGE_FILE, Some(&to_json(self)))
    }
}

/// Returns the URL and the lineage of each peer that belongs to a different cluster with a quorum.
async fn other_clusters(
    directory: &MachineDir,
    own: &Lineage,
    peers: &[Url],
) -> Vec<(String, Lineage)> {
    let infos = fetch_cluster_info(directory, peers).await.into_iter();
    let others = infos
        .filter(|(_, peer_info)| peer_info.has_quorum && peer_info.lineage.cluster != own.cluster);
    others.map(|(url, info)| (url, info.lineage)).collect()
}

/// Queries the peers concurrently, and returns the URL and the response of each. Omits peers that
/// do not respond, and peers whose CA this machine does not trust.
pub(crate) async fn fetch_cluster_info(
    directory: &MachineDir,
    peers: &[Url],
) -> Vec<(String, PublicClusterInfo)> {
    let connector = &enrolment_connector(Some(&directory.file(MachineDir::PEER_CA)));
    let fetch = |url: &'_ Url| {
        let url = url.clone();
        async move {
            let response = timeout(
                PROBE_TIMEOUT,
                enrolment_client(connector, &url).send(CLUSTER_INFO_PATH, None),
            )
            .await;
            Some((url.to_string(), response.ok()?.ok()?.ok()?))
        }
    };
    join_all(peers.iter().map(fetch)).await.into_iter().flatten().collect()
}
