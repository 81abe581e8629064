//! Keeps the cluster version of a mixed cluster equal to the etcd members' version. It sets the
//! version of a new cluster, and raises it once all etcd members are upgraded.
//!
//! etcdd applies entries by the rules of the cluster version, whereas an upgraded etcd uses its new
//! rules immediately. So the cluster version must follow an upgrade quickly. An etcd leader does
//! not raise it, because each etcdd member reports the current cluster version as its own version.

use core::time::Duration;

use state::{CommonVersion, Level, Version};
use tracing::{info, warn};
use units::Time;

use crate::broadcast::{Broadcast, PeerResponses, is_unsupported, reported_version};
use crate::effect::TaskId;
use crate::facts::UpkeepFacts;
use crate::io::TaskIo;
use crate::peer_rpc::PeerRequest;
use crate::versions::short_version;

/// How often the members are polled. After an upgrade, etcd and etcdd can apply different rules for
/// this long.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The state machine that polls the etcd members, and proposes their version as the cluster
/// version.
pub(crate) enum VersionTracker {
    /// Waiting until this time for the next poll.
    Idle(Time),
    /// Identifying the etcd members, which do not implement the `Status` request.
    QueryingStatus(Broadcast),
    /// Querying the versions of the etcd members only.
    QueryingVersions(Broadcast),
    Proposing(TaskId),
}

impl VersionTracker {
    /// Moves to the next state. Returns `None` if the current state has to wait, so `?` works like
    /// `.await`: the method is called again after the next event.
    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        let next = match self {
            Self::Idle(until) => {
                let can_raise = facts.state.cluster_version < Some(newest_supported(facts));
                // `pinned` is set only in a mixed cluster.
                (facts.policy().pinned.is_some() && can_raise && !facts.is_out_of_service())
                    .then_some(())?;
                io.wait_until(*until)?;
                let broadcast = Broadcast::start(io, facts.peers(), PeerRequest::Status(()));
                Some(Self::QueryingStatus(broadcast))
            }
            Self::QueryingStatus(broadcast) => {
                let statuses = broadcast.wait(io)?;
                let etcd_members = statuses.iter().filter(|(_, response)| is_unsupported(response));
                // A member that is down may still run the old etcd version.
                let all_responded =
                    statuses.values().all(|response| response.is_ok() || is_unsupported(response));
                all_responded.then(|| {
                    let etcd_members = etcd_members.map(|(id, _)| *id);
                    Self::QueryingVersions(Broadcast::start(
                        io,
                        etcd_members,
                        PeerRequest::Version(()),
                    ))
                })
            }
            Self::QueryingVersions(broadcast) => {
                next_version(facts, &broadcast.wait(io)?).map(|version| {
                    info!("to" = short_version(version), "updating cluster version using v3 API");
                    let command = CommonVersion { version, level: Level::FIRST }.command();
                    Self::Proposing(io.propose(command, None))
                })
            }
            Self::Proposing(task) => {
                if let Err(error) = io.result(*task)? {
                    warn!("error" = %error, "failed to update cluster version");
                }
                None
            }
        };
        *self = next.unwrap_or(Self::Idle(io.now + POLL_INTERVAL));
        Some(())
    }
}

/// Returns the newest etcd minor version that this binary implements.
fn newest_supported(facts: &UpkeepFacts) -> Version {
    facts.config.supported.version.without_patch()
}

/// Returns the lowest version among the etcd members, if the cluster version should be raised to
/// it.
fn next_version(facts: &UpkeepFacts, versions: &PeerResponses) -> Option<Version> {
    let lowest = versions.keys().map(|id| reported_version(versions, *id)).min()??;
    let lowest = lowest.without_patch().min(newest_supported(facts));
    let may_change = facts.policy().pinned.is_some() && facts.state.downgrade.is_none();
    (may_change && Some(lowest) > facts.state.cluster_version).then_some(lowest)
}
