//! Keeps a cluster apart from one that was restored from it. Both have the same authorities and
//! addresses, so clients would scatter their writes over them.
//!
//! Timelines do not cover a backup from before the first timeline.

use std::path::{Path, PathBuf};
use std::time::Duration;

use config::Config;
use datadir::RecoveryFiles;
use futures_util::future::join_all;
use lifecycle::fencing::TimelineRecord;
use pki::MachineDir;
use recovery::{Timeline, TimelineId};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use urls::Url;

use crate::peer_http::{CLUSTER_INFO_PATH, enrolment_client, enrolment_connector, json};
use crate::pilot::Pilot;

/// The file in the folder `member`. It can be read while the member runs, and goes with its data.
const LINEAGE_FILE: &str = "lineage.json";

/// How long a silent machine delays a start. This allows for one lost packet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// What a member tells any guest.
#[derive(Deserialize, Serialize)]
pub struct PublicClusterInfo {
    /// The certificate of the peers' authority.
    pub authority: String,
    /// The fingerprints of all peer CAs that its cluster has or had.
    #[serde(default)]
    pub fingerprints: Vec<String>,
    /// Whether its cluster works.
    pub has_quorum: bool,
    pub(crate) lineage: Lineage,
    /// The revoked serial numbers of the machines' own certificates.
    #[serde(default)]
    pub(crate) revoked_serials: Vec<String>,
}

/// The IDs of a cluster, of its history, and of the history from which it was restored.
#[derive(Deserialize, Serialize)]
pub(crate) struct Lineage {
    pub(crate) cluster: String,
    history: String,
    restored_from: String,
    timeline: Option<TimelineId>,
}

/// The peer URL and the timeline of a known machine whose cluster was restored from this member's.
pub async fn find_restored(
    config: &Config,
    record: &TimelineRecord,
) -> Option<(String, TimelineId)> {
    let directory = MachineDir(config.cluster.autopilot.machine_dir.clone()?);
    let own = Lineage::read(&config.data_dir)?;
    let is_restored_from_own = |(_, other): &(String, Lineage)| {
        !other.restored_from.is_empty()
            && [&own.history, &own.cluster].contains(&&other.restored_from)
    };
    // A member with data starts without this list, and writes it again.
    let mut peers = directory.peers().unwrap_or_default();
    // The list also has former members, and a drill may run on one of them.
    peers.retain(|url| record.timeline.is_unknown() || record.voters.contains(&url.to_string()));
    let others = other_clusters(&directory, &own, &peers).await;
    let (url, other) = others.into_iter().find(is_restored_from_own)?;
    // Release 0.1.3 has no timelines, but it gives each restored cluster a random ID.
    Some((url, other.timeline.or(other.cluster.parse().ok())?))
}

/// A peer runs another cluster than the one in this machine's data directory.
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

/// Checks that these machines run no other cluster than that of the data directory.
///
/// # Errors
///
/// When one does.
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

/// Whether a machine's member has served with this data directory.
#[must_use]
pub fn has_served(data_dir: &Path) -> bool {
    Lineage::read(data_dir).is_some()
}

/// Whether a setup command ignores `--force-new-cluster` on this data directory.
///
/// # Errors
///
/// When the directory cannot be read.
pub fn is_force_repeated(data_dir: &Path, previous_had_flag: bool) -> Result<bool, datadir::Error> {
    let record = RecoveryFiles::at(data_dir).force_record()?;
    Ok(lifecycle::force::is_command_repeated(previous_had_flag, &record))
}

/// The timeline of the data in this directory.
pub(crate) fn recorded_timeline(data_dir: &Path) -> Result<Timeline, datadir::Error> {
    Ok(RecoveryFiles::at(data_dir).timeline()?.timeline)
}

impl PublicClusterInfo {
    /// Whether the certificate in this greeting has this fingerprint.
    #[must_use]
    pub fn is_pinned_by(&self, fingerprint: &str) -> bool {
        pki::CertificateAuthority::fingerprint(&self.authority).is_ok_and(|it| it == fingerprint)
    }
}

impl Lineage {
    pub(crate) fn of(pilot: &Pilot) -> Self {
        let (registry, _) = pilot.cluster();
        Self {
            cluster: pilot.handle.identity().cluster.to_string(),
            history: registry.history.clone(),
            restored_from: registry.restored_from.clone(),
            timeline: pilot.timeline_report().timeline.id,
        }
    }

    /// `None` if no member has served with this directory.
    pub(crate) fn read(data_dir: &Path) -> Option<Self> {
        serde_json::from_str(&pki::read(&data_dir.join("member").join(LINEAGE_FILE)).ok()?).ok()
    }

    pub(crate) fn write(&self, data_dir: &Path) -> Result<(), pki::Error> {
        MachineDir(data_dir.join("member")).set(LINEAGE_FILE, Some(&json(self)))
    }
}

/// The machines at which another cluster has a quorum.
async fn other_clusters(
    directory: &MachineDir,
    own: &Lineage,
    peers: &[Url],
) -> Vec<(String, Lineage)> {
    let infos = fetch_cluster_info(directory, peers).await.into_iter();
    let others = infos.filter(|(_, it)| it.has_quorum && it.lineage.cluster != own.cluster);
    others.map(|(url, info)| (url, info.lineage)).collect()
}

/// The URL and the greeting of each of these peers that responds, and whose CA this machine trusts.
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
