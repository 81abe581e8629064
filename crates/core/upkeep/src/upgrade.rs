//! Serves an operator's rolling upgrade requests: reports the release of each member, and raises
//! the command level, which enables the new release's replicated features.
//!
//! Until the level is raised, each member can be rolled back to its previous release. So the level
//! is raised only if every member responds, and all support the same highest level.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use proto::upgradepb::{MemberRelease, StatusResponse};
use recovery::TimelineId;
use state::{CommonVersion, Level};
use units::NodeId;

use crate::broadcast::{Broadcast, PeerResponses, reported_level};
use crate::effect::{Effect, PeerRequestId, Task, TaskId};
use crate::error::TaskError;
use crate::event::UpgradeAction;
use crate::facts::UpkeepFacts;
use crate::io::TaskIo;
use crate::peer_rpc::{PeerRequest, PeerResponse};
use crate::request_error::RequestError;
use crate::versions::version_command;

/// The maximum number of concurrent requests. Each run of `etcdctl doctor` makes one.
const REQUESTS_MAX: usize = 16;

/// The upgrade requests in progress.
#[derive(Default)]
pub(crate) struct UpgradeRequests(Vec<UpgradeRequest>);

struct UpgradeRequest {
    id: PeerRequestId,
    action: UpgradeAction,
    phase: UpgradePhase,
}

/// The phases of a request, in order.
enum UpgradePhase {
    /// Waiting for a read index, so that a lagging member does not overlook a new member. `Status`
    /// skips this phase, so that it works without a quorum.
    Linearizing(TaskId),
    QueryingLevels(Broadcast),
    QueryingReleases(PeerResponses, Broadcast),
    Proposing(TaskId, StatusResponse),
}

impl UpgradeRequests {
    /// Starts a request, or rejects it if too many are running.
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

    /// Drives all requests, and responds to the first one that has finished.
    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        let mut requests = self.0.iter_mut().enumerate();
        let (index, result) =
            requests.find_map(|(index, request)| Some((index, request.wait(io, facts)?)))?;
        let response = Some(match result {
            Ok(build_status) => PeerResponse::Releases(build_status),
            Err(TaskError::Request(error)) => error.into(),
            // Any other error is an engine fault, which stops the member.
            Err(_) => RequestError::Stopped.into(),
        });
        io.effects.push_back(Effect::Respond { id: self.0.remove(index).id, response });
        Some(())
    }
}

impl UpgradeRequest {
    /// Drives the request. Returns `None` until it has finished.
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
                    let mut status = build_status(facts, levels, &broadcast.wait(io)?);
                    let target = facts.config.supported.level;
                    let current = facts.state.level;
                    let should_raise = self.action == UpgradeAction::Finish && target > current;
                    let version = facts.state.cluster_version;
                    let Some(version) =
                        version.filter(|_| should_raise && status.obstacles.is_empty())
                    else {
                        return Some(Ok(status));
                    };
                    // Report the status as it will be once the command is applied.
                    status.level = target.0.into();
                    status.waiting = Vec::new();
                    // From this level on, the cluster needs a timeline ID, which identifies its
                    // history.
                    let id = (target >= Level::TIMELINES).then(|| TimelineId(io.next_id()));
                    let command =
                        version_command(&facts.state, CommonVersion { version, level: target }, id);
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

/// Builds the report for the operator: each member's release, the reasons why the level cannot be
/// raised (`obstacles`), and the features that need a higher level (`waiting`).
fn build_status(
    facts: &UpkeepFacts,
    levels: &PeerResponses,
    releases: &PeerResponses,
) -> StatusResponse {
    let mut status = StatusResponse::default();
    let own_level = facts.config.supported.level;
    status.level = facts.state.level.0.into();
    for (id, member) in &facts.state.members.current {
        let mut member_release = MemberRelease::default();
        member_release.id = id.0;
        member_release.name = member.name.clone();
        let peer_level = reported_level(levels, *id);
        member_release.known_level = peer_level.map_or(0, |level| level.0.into());
        if let Some(Ok(PeerResponse::Release(release))) = releases.get(id) {
            member_release.release.clone_from(release);
        }
        if facts.state.level < own_level && facts.policy().pinned.is_none() {
            status.obstacles.extend(upgrade_blocker(facts, *id, peer_level));
        }
        status.members.push(member_release);
    }
    if facts.policy().pinned.is_some() {
        // `pinned` is set in a mixed cluster.
        let message = "the cluster is mixed: `etcdctl migrate finish` raises its level";
        status.obstacles.push(message.into());
    } else if facts.state.cluster_version.is_none() {
        // The cluster has just been bootstrapped, and its leader has not set a version yet.
        status.obstacles.push("the cluster has just been founded: repeat the command".into());
    } else {
        status.waiting = facts.state.level.later_features().map(String::from).collect();
    }
    status
}

/// Returns the reason why a member blocks the upgrade, if it does. `peer_level` is the highest
/// level that the member supports, or `None` if it did not respond.
fn upgrade_blocker(facts: &UpkeepFacts, id: NodeId, peer_level: Option<Level>) -> Option<String> {
    let member = facts.describe(id);
    let own_level = facts.config.supported.level;
    match peer_level {
        None => Some(format!("{member} does not answer: start it, or check its network")),
        Some(peer_level) if peer_level < own_level => {
            Some(format!("{member} runs an older release: upgrade it"))
        }
        Some(peer_level) if peer_level > own_level => Some(format!(
            "{member} runs a newer release than {}: upgrade that member",
            facts.describe(facts.config.node)
        )),
        Some(_) => None,
    }
}
