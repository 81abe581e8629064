//! Sets the version of a new open cluster, and raises it when all members that run etcd are
//! upgraded.
//!
//! Entries are applied by the rules of the cluster's version, but a newer etcd has new rules at
//! once. etcd cannot raise the version itself, because etcdd reports the former one to it.

use core::time::Duration;

use state::{CommonVersion, Level, Version};
use tracing::{info, warn};
use units::Time;

use crate::broadcast::{Answers, Broadcast, is_unknown, version};
use crate::effect::TaskId;
use crate::facts::Facts;
use crate::io::Io;
use crate::question::Question;
use crate::versions::short_version;

/// How often the members are asked. The rules can differ for so long after an upgrade.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// The state of the duty.
pub(crate) enum Following {
    Pausing(Time),
    AskingStandings(Broadcast),
    /// Only the members that run etcd are asked.
    AskingVersions(Broadcast),
    Proposing(TaskId),
}

impl Following {
    pub(crate) fn advance(&mut self, io: &mut Io, facts: &Facts) -> Option<()> {
        let next = match self {
            Self::Pausing(until) => {
                let can_rise = facts.state.cluster_version < Some(newest(facts));
                (facts.policy().pinned.is_some() && can_rise && !facts.is_out_of_service())
                    .then_some(())?;
                io.wait_until(*until)?;
                let broadcast = Broadcast::begin(io, facts.peers(), Question::Standing(()));
                Some(Self::AskingStandings(broadcast))
            }
            Self::AskingStandings(broadcast) => {
                let standings = broadcast.wait(io)?;
                let etcd = standings.iter().filter(|(_, answer)| is_unknown(answer));
                // A member that is down may run the former etcd.
                let all = standings.values().all(|answer| answer.is_ok() || is_unknown(answer));
                all.then(|| {
                    let etcd = etcd.map(|(id, _)| *id);
                    Self::AskingVersions(Broadcast::begin(io, etcd, Question::Version(())))
                })
            }
            Self::AskingVersions(broadcast) => later(facts, &broadcast.wait(io)?).map(|version| {
                info!("to" = short_version(version), "updating cluster version using v3 API");
                let command = CommonVersion { version, level: Level::FIRST }.command();
                Self::Proposing(io.propose(command, None))
            }),
            Self::Proposing(task) => {
                if let Err(error) = io.result(*task)? {
                    warn!("error" = %error, "failed to update cluster version");
                }
                None
            }
        };
        *self = next.unwrap_or(Self::Pausing(io.now + ASK_EVERY));
        Some(())
    }
}

fn newest(facts: &Facts) -> Version {
    facts.config.supported.version.without_patch()
}

/// The lowest version of the members that run etcd, if the cluster should have it and does not.
fn later(facts: &Facts, versions: &Answers) -> Option<Version> {
    let lowest = versions.keys().map(|id| version(versions, *id)).min()??;
    let lowest = lowest.without_patch().min(newest(facts));
    let is_settled = facts.policy().pinned.is_some() && facts.state.downgrade.is_none();
    (is_settled && Some(lowest) > facts.state.cluster_version).then_some(lowest)
}
