//! Reports the releases of all members, and raises the command level for an operator.
//!
//! Until the level is raised, each member can return to its former release. So it is raised only
//! if every member answers, and all know the same level.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use proto::upgradepb::{MemberRelease, StatusResponse};
use recovery::TimelineId;
use state::{CommonVersion, Level};
use units::NodeId;

use crate::broadcast::{Broadcast, PeerResponses, is_unsupported, reported_level};
use crate::effect::{Effect, PeerRequestId, Task, TaskId};
use crate::error::TaskError;
use crate::event::UpgradeAction;
use crate::facts::UpkeepFacts;
use crate::io::TaskIo;
use crate::peer_rpc::{PeerRequest, PeerResponse};
use crate::request_error::RequestError;
use crate::versions::version_command;

/// The most requests that run at once. Each `doctor` makes one.
const REQUESTS_MAX: usize = 16;

/// The releases that do not name themselves, by the highest level that they know.
const LEGACY_RELEASES: [(Level, &str); 3] =
    [(Level(0), "0.1.0"), (Level(4), "0.1.1"), (Level(8), "0.1.2")];

/// The requests of operators.
#[derive(Default)]
pub(crate) struct UpgradeRequests(Vec<UpgradeRequest>);

struct UpgradeRequest {
    id: PeerRequestId,
    action: UpgradeAction,
    phase: UpgradePhase,
}

/// A request goes through these phases from top to bottom.
enum UpgradePhase {
    /// A member that lags must not overlook a new member. Only `Finish` needs this, so that a
    /// cluster without a quorum has a status.
    Linearizing(TaskId),
    QueryingLevels(Broadcast),
    QueryingReleases(PeerResponses, Broadcast),
    Proposing(TaskId, StatusResponse),
}

impl UpgradeRequests {
    /// Begins a request, or refuses it if too many run.
    pub(crate) fn request(
        &mut self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
        id: PeerRequestId,
        action: UpgradeAction,
    ) {
        if self.0.len() == REQUESTS_MAX {
            let response = Some(RequestError::TooManyRequests.into());
            return io.effects.push_back(Effect::Respond { id, response });
        }
        let phase = match action {
            UpgradeAction::Finish => UpgradePhase::Linearizing(io.run(Task::Linearize)),
            UpgradeAction::Status => query_levels(io, facts),
        };
        self.0.push(UpgradeRequest { id, action, phase });
    }

    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        let mut requests = self.0.iter_mut().enumerate();
        let (at, result) = requests.find_map(|(at, one)| Some((at, one.wait(io, facts)?)))?;
        let response = Some(match result {
            Ok(status) => PeerResponse::Releases(status),
            Err(TaskError::Request(error)) => error.into(),
            // A fault of the engine stops the member.
            Err(_) => RequestError::Stopped.into(),
        });
        io.effects.push_back(Effect::Respond { id: self.0.remove(at).id, response });
        Some(())
    }
}

impl UpgradeRequest {
    /// Waits until the request has ended.
    fn wait(
        &mut self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
    ) -> Option<Result<StatusResponse, TaskError>> {
        loop {
            self.phase = match &mut self.phase {
                UpgradePhase::Linearizing(task) => match io.result(*task)? {
                    Ok(_) => query_levels(io, facts),
                    Err(error) => return Some(Err(error)),
                },
                UpgradePhase::QueryingLevels(broadcast) => {
                    let levels = broadcast.wait(io)?;
                    let reachable =
                        facts.members().filter(|id| reported_level(&levels, *id).is_some());
                    let broadcast = Broadcast::start(io, reachable, PeerRequest::Release(()));
                    UpgradePhase::QueryingReleases(levels, broadcast)
                }
                UpgradePhase::QueryingReleases(levels, broadcast) => {
                    let mut status = status(facts, levels, &broadcast.wait(io)?);
                    let (level, current) = (facts.config.supported.level, facts.state.level);
                    let is_due = self.action == UpgradeAction::Finish && level > current;
                    let version = facts.state.cluster_version;
                    let Some(version) = version.filter(|_| is_due && status.obstacles.is_empty())
                    else {
                        return Some(Ok(status));
                    };
                    (status.level, status.waiting) = (level.0.into(), Vec::new());
                    let id = (level >= Level::TIMELINES).then(|| TimelineId(io.next_id()));
                    let command =
                        version_command(&facts.state, CommonVersion { version, level }, id);
                    UpgradePhase::Proposing(io.propose_urgently(command), status)
                }
                UpgradePhase::Proposing(task, status) => {
                    return Some(io.result(*task)?.map(|_| status.clone()));
                }
            };
        }
    }
}

fn query_levels(io: &mut TaskIo, facts: &UpkeepFacts) -> UpgradePhase {
    UpgradePhase::QueryingLevels(Broadcast::start(io, facts.members(), PeerRequest::Level(())))
}

fn status(facts: &UpkeepFacts, levels: &PeerResponses, releases: &PeerResponses) -> StatusResponse {
    let (mut status, own) = (StatusResponse::default(), facts.config.supported.level);
    status.level = facts.state.level.0.into();
    for (id, member) in &facts.state.members.current {
        let mut row = MemberRelease::default();
        (row.id, row.name) = (id.0, member.name.clone());
        let peer_level = reported_level(levels, *id);
        row.known_level = peer_level.map_or(0, |level| level.0.into());
        row.release = release(facts, peer_level, releases.get(id));
        if facts.state.level < own && facts.policy().pinned.is_none() {
            status.obstacles.extend(obstacle(facts, *id, peer_level));
        }
        status.members.push(row);
    }
    if facts.policy().pinned.is_some() {
        let open = "the cluster is open for etcd: `etcdctl migrate finish` raises its level";
        status.obstacles.push(open.into());
    } else if facts.state.cluster_version.is_none() {
        status.obstacles.push("the cluster has just been founded: repeat the command".into());
    } else {
        status.waiting = facts.state.level.later_features().map(String::from).collect();
    }
    status
}

fn release(
    facts: &UpkeepFacts,
    peer_level: Option<Level>,
    response: Option<&Result<PeerResponse, TaskError>>,
) -> String {
    match response {
        Some(Ok(PeerResponse::Release(release))) => release.clone(),
        // In an open cluster, the level does not tell the program.
        Some(response) if is_unsupported(response) && facts.policy().has_only_etcdd => {
            let legacy = LEGACY_RELEASES.iter().find(|(level, _)| Some(*level) == peer_level);
            legacy.map_or("unknown", |(_, release)| release).to_string()
        }
        _ => String::new(),
    }
}

/// Why a member that knows this level prevents the end of the upgrade.
fn obstacle(facts: &UpkeepFacts, id: NodeId, peer_level: Option<Level>) -> Option<String> {
    let (member, own) = (facts.describe(id), facts.config.supported.level);
    match peer_level {
        None => Some(format!("{member} does not answer: start it, or check its network")),
        Some(peer_level) if peer_level < own => {
            Some(format!("{member} runs an older release: upgrade it"))
        }
        Some(peer_level) if peer_level > own => Some(format!(
            "{member} runs a newer release than {}: upgrade that member",
            facts.describe(facts.config.node)
        )),
        Some(_) => None,
    }
}
