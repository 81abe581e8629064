//! Keeps a cluster apart from one that was restored from it. Both have the same authorities and
//! addresses, so clients would scatter their writes over them.
//!
//! Fencing comes first. This covers backups without a timeline, and a restore on a replica.

use std::path::Path;
use std::time::Duration;

use config::Config;
use datadir::RecoveryFiles;
use futures_util::future::join_all;
use pki::MachineDir;
use recovery::Timeline;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use urls::Url;

use crate::exchange::{GREETING_PATH, guest, guest_connector, json};
use crate::pilot::Pilot;

/// The file in the folder `member`. It can be read while the member runs, and goes with its data.
const NOTE: &str = "lineage.json";

/// How long a silent machine delays a start. This allows for one lost packet.
const PATIENCE: Duration = Duration::from_secs(3);

/// What a member tells any guest.
#[derive(Deserialize, Serialize)]
pub struct Greeting {
    /// The certificate of the peers' authority.
    pub authority: String,
    /// Whether its cluster works.
    pub has_quorum: bool,
    pub(crate) lineage: Lineage,
}

/// The IDs of a cluster, of its history, and of the history from which it was restored.
#[derive(Deserialize, Serialize)]
pub(crate) struct Lineage {
    pub(crate) cluster: String,
    history: String,
    restored_from: String,
}

/// Checks that no known machine runs a cluster that was restored from this member's.
///
/// # Errors
///
/// When one does.
pub async fn check_not_restored(config: &Config) -> Result<(), String> {
    let Some(directory) = config.cluster.autopilot.machine_dir.clone().map(MachineDir) else {
        return Ok(());
    };
    let succeeds = |own: &Lineage, other: &Lineage| {
        !other.restored_from.is_empty()
            && [&own.history, &own.cluster].contains(&&other.restored_from)
    };
    // A member with data starts without this list, and writes it again.
    check(&directory, &config.data_dir, &directory.peers().unwrap_or_default(), succeeds).await
}

/// Checks that these machines run no other cluster than that of the data directory.
///
/// # Errors
///
/// When one does.
pub async fn check_same(directory: &MachineDir, data: &Path, peers: &[Url]) -> Result<(), String> {
    check(directory, data, peers, |_, _| true).await
}

/// The timeline of the data in this directory.
pub(crate) fn recorded_timeline(data: &Path) -> Result<Timeline, String> {
    Ok(RecoveryFiles::at(data).timeline().map_err(|error| error.to_string())?.timeline)
}

impl Lineage {
    pub(crate) fn of(pilot: &Pilot) -> Self {
        let (registry, _) = pilot.cluster();
        Self {
            cluster: pilot.handle.identity().cluster.to_string(),
            history: registry.history.clone(),
            restored_from: registry.restored_from.clone(),
        }
    }

    /// `None` if no member has served with this directory.
    pub(crate) fn read(data: &Path) -> Option<Self> {
        serde_json::from_str(&pki::read(&data.join("member").join(NOTE)).ok()?).ok()
    }

    pub(crate) fn write(&self, data: &Path) -> Result<(), pki::Error> {
        MachineDir(data.join("member")).set(NOTE, Some(&json(self)))
    }
}

async fn check(
    directory: &MachineDir,
    data: &Path,
    peers: &[Url],
    prevails: impl Fn(&Lineage, &Lineage) -> bool,
) -> Result<(), String> {
    let Some(own) = Lineage::read(data) else { return Ok(()) };
    let connector = &guest_connector(Some(&directory.file(MachineDir::PEER_AUTHORITY)));
    let ask = |url| async move {
        timeout(PATIENCE, guest(connector, url).send(GREETING_PATH, None)).await
    };
    for (url, answer) in peers.iter().zip(join_all(peers.iter().map(ask)).await) {
        if let Ok(Ok(Ok(Greeting { has_quorum: true, lineage, .. }))) = answer
            && lineage.cluster != own.cluster
            && prevails(&own, &lineage)
        {
            return Err(format!(
                "{url} runs cluster {}, but this machine has data of cluster {}; to join, stop \
                 this member, move {} away, and start it again; to keep this data, stop that \
                 cluster",
                lineage.cluster,
                own.cluster,
                data.join("member").display()
            ));
        }
    }
    Ok(())
}
