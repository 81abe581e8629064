//! Implements `etcdctl migrate finish` and `reopen`. Finishing turns a mixed ("open") cluster,
//! which etcd members may belong to, into an etcdd-only ("closed") cluster. Reopening does the
//! reverse.
//!
//! Any member can serve these requests. It reads the current state, queries the status of all
//! members, and proposes a command that identifies the members that it queried. The state machine
//! refuses that command if the membership has changed, so no member is overlooked.
//!
//! Both transitions change the command level, the set of replicated features that the cluster has
//! enabled. A mixed cluster is always at the first level.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use state::open::{ClusterTransition, finish, remember_origin, reopen};
use state::{Command, Level, Members, Published, Refusal, Version};
use tracing::warn;
use units::Time;

use crate::broadcast::{Broadcast, PeerResponses};
use crate::effect::{Effect, PeerRequestId, Task, TaskId};
use crate::error::TaskError;
use crate::facts::UpkeepFacts;
use crate::io::TaskIo;
use crate::peer_rpc::{MigrationObstacles, PeerRequest, PeerResponse, PeerStatusReport};
use crate::request_error::RequestError;

/// The delay before lagging members are polled again. It is about one heartbeat interval, because a
/// heartbeat tells them the commit index.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long to wait for lagging members, before the proposal and again after it. The operator's
/// request must not time out meanwhile.
const LAG_MAX: Duration = Duration::from_secs(2);

/// The state machine that serves an operator's migration request. Only one request runs at a time.
#[derive(Default)]
pub(crate) struct Migration(Option<MigrationRequest>);

struct MigrationRequest {
    id: PeerRequestId,
    transition: ClusterTransition,
    /// The etcd version of the mixed cluster when the request started.
    origin: Option<Version>,
    phase: MigrationPhase,
}

/// The phases of a request, in order.
enum MigrationPhase {
    /// Waiting for a read index, so that a lagging member does not mistake a stale state for the
    /// requested one.
    Linearizing(TaskId),
    /// Waiting for the current state. Unlike the state in [`UpkeepFacts`], it can read the engine.
    ReadingState(TaskId, Option<Arc<Published>>),
    /// Polling these members. The strings are the obstacles found so far.
    CheckingMembers(Arc<Members>, Vec<String>, StatusPoll),
    Proposing(TaskId),
    /// The command is applied locally. Waiting for the other members to apply it.
    Confirming(StatusPoll),
    /// Waiting, until this deadline, for the leader to raise the command level after `finish`.
    AwaitingLevel(Time),
    /// Storing the etcd version that the cluster had, which is the default for a later `reopen`.
    StoringOrigin(TaskId),
}

/// The result of a phase: the next phase, or the final response.
enum PhaseResult {
    Next(MigrationPhase),
    End(PeerResponse),
}

/// Polls the status of all members, and repeats the poll while any of them lags.
struct StatusPoll {
    broadcast: Option<Broadcast>,
    /// When the next poll starts.
    next: Time,
    /// When to stop waiting for lagging members.
    deadline: Time,
}

impl Migration {
    /// Starts a request, or rejects it if another one is running.
    pub(crate) fn request(
        &mut self,
        io: &mut TaskIo,
        id: PeerRequestId,
        transition: ClusterTransition,
    ) {
        if self.0.is_some() {
            let response = Some(RequestError::TooManyRequests.into());
            io.effects.push_back(Effect::Respond { id, response });
        } else {
            let phase = MigrationPhase::Linearizing(io.run(Task::Linearize));
            self.0 = Some(MigrationRequest { id, transition, origin: None, phase });
        }
    }

    /// Stores a reported state, if the request is waiting for one.
    pub(crate) fn observe_state(&mut self, state: Arc<Published>) {
        if let Some(MigrationRequest { phase: MigrationPhase::ReadingState(_, slot), .. }) =
            &mut self.0
        {
            *slot = Some(state);
        }
    }

    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        let request = self.0.as_mut()?;
        match request.step(io, facts)?.unwrap_or_else(|error| PhaseResult::End(failure(error))) {
            PhaseResult::Next(phase) => request.phase = phase,
            PhaseResult::End(response) => {
                io.effects.push_back(Effect::Respond { id: request.id, response: Some(response) });
                self.0 = None;
            }
        }
        Some(())
    }
}

impl MigrationRequest {
    fn step(
        &mut self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
    ) -> Option<Result<PhaseResult, TaskError>> {
        use MigrationPhase::*;
        let done = PhaseResult::End(PeerResponse::Done(()));
        let (transition, digest) = (&self.transition, facts.auth_digest);
        let opens = matches!(transition, ClusterTransition::Reopen(_));
        Some(match &mut self.phase {
            Linearizing(task) => io
                .result(*task)?
                .map(|_| PhaseResult::Next(ReadingState(io.run(Task::ReportState), None))),
            ReadingState(task, state) => io.result(*task)?.and_then(|_| {
                let state = state.take().expect("the task has reported a state");
                self.origin = state.open_version();
                check_state(io.now, transition, &state)
            }),
            CheckingMembers(members, obstacles, poll) => {
                // After `finish`, a member may not have applied the new command level yet.
                let may_lag = opens && obstacles.is_empty();
                let lags = |peer: &PeerStatusReport| match opens {
                    true => may_lag && !is_migration_level(peer.level),
                    // The member may not have applied the latest auth change yet.
                    false => has_different_auth(peer, digest),
                };
                let responses = poll.wait(io, members, lags)?;
                let is_open = facts.state.open_version().is_some()
                    || statuses(&responses).any(|peer| peer.is_open);
                obstacles.extend(members.current.keys().filter_map(|id| {
                    let reason = response_obstacle(transition, responses.get(id), digest)?;
                    Some(format!("{} {reason}", facts.describe(*id)))
                }));
                Ok(if !opens && !is_open {
                    // The cluster is at the first level only because of members that run 0.1.0.
                    done
                } else if obstacles.is_empty() {
                    let command = transition_command(transition, members);
                    PhaseResult::Next(Proposing(io.propose_urgently(command)))
                } else {
                    PhaseResult::End(blocked(obstacles.clone()))
                })
            }
            Proposing(task) => match io.result(*task)? {
                // The command is refused if the same request on another member came first.
                Err(error) if !is_reached(transition, &facts.state) => Err(error),
                _ => Ok(PhaseResult::Next(Confirming(StatusPoll::new(io.now)))),
            },
            Confirming(poll) => {
                let has_applied = |peer: &PeerStatusReport| peer.is_open == opens;
                let members = &facts.state.members;
                let responses = poll.wait(io, members, |peer| !has_applied(peer));
                if responses.is_none() {
                    io.wait_until(poll.deadline)?;
                }
                let confirmed = responses.iter().flat_map(statuses).filter(has_applied).count();
                if confirmed < members.current.len() {
                    warn!("some members have not confirmed that the cluster is closed or reopened");
                }
                let awaiting = PhaseResult::Next(AwaitingLevel(io.now + LAG_MAX));
                Ok(if opens { done } else { awaiting })
            }
            AwaitingLevel(deadline) => {
                if facts.state.is_new() {
                    io.wait_until(*deadline)?;
                }
                let origin = self.origin.filter(|_| facts.state.level >= Level::CORRECTED);
                let task = origin.map(|origin| io.propose_urgently(remember_origin(origin)));
                Ok(task.map_or(done, |task| PhaseResult::Next(StoringOrigin(task))))
            }
            StoringOrigin(task) => Ok(finish_after_origin(io.result(*task)?.err())),
        })
    }
}

impl StatusPoll {
    fn new(now: Time) -> Self {
        Self { broadcast: None, next: now, deadline: now + LAG_MAX }
    }

    /// Returns the responses of the first poll in which no member lags, or of the last poll at the
    /// deadline. Returns `None` until then.
    fn wait(
        &mut self,
        io: &mut TaskIo,
        members: &Members,
        lags: impl Fn(&PeerStatusReport) -> bool,
    ) -> Option<PeerResponses> {
        loop {
            if self.broadcast.is_none() {
                io.wait_until(self.next)?;
            }
            let broadcast = self.broadcast.get_or_insert_with(|| {
                Broadcast::start(io, members.current.keys().copied(), PeerRequest::Status(()))
            });
            let responses = broadcast.wait(io)?;
            if io.now >= self.deadline || !statuses(&responses).any(|peer| lags(&peer)) {
                return Some(responses);
            }
            (self.broadcast, self.next) = (None, io.now + POLL_INTERVAL);
        }
    }
}

/// Returns this member's response to [`PeerRequest::Status`].
pub(crate) fn status(facts: &UpkeepFacts) -> PeerStatusReport {
    PeerStatusReport {
        is_open: facts.state.open_version().is_some(),
        level: facts.state.level.0.into(),
        supported_level: facts.config.supported.level.0.into(),
        speaks_etcd: facts.config.speaks_etcd,
        is_replica: facts.member_info.is_replica,
        auth_digest: facts.auth_digest,
    }
}

fn transition_command(transition: &ClusterTransition, members: &Members) -> Command {
    match transition {
        ClusterTransition::Finish => finish(members),
        ClusterTransition::Reopen(version) => reopen(members, *version),
    }
}

/// Decides from the current state whether the request can end at once, or the members must be
/// polled.
fn check_state(
    now: Time,
    transition: &ClusterTransition,
    state: &Published,
) -> Result<PhaseResult, TaskError> {
    if is_reached(transition, state) {
        return Ok(PhaseResult::End(PeerResponse::Done(())));
    }
    let obstacles = match transition {
        ClusterTransition::Finish => Vec::new(),
        ClusterTransition::Reopen(version) => state.obstacles_to_reopen(*version)?,
    };
    // The cluster is already mixed, with another etcd version, so polling cannot change the result.
    if state.open_version().is_some() && !obstacles.is_empty() {
        return Ok(PhaseResult::End(blocked(obstacles)));
    }
    Ok(PhaseResult::Next(MigrationPhase::CheckingMembers(
        Arc::clone(&state.members),
        obstacles,
        StatusPoll::new(now),
    )))
}

/// Returns whether the state already reflects the transition. The first level does not count as
/// finished, because other members may consider the cluster mixed even if this one does not.
fn is_reached(transition: &ClusterTransition, state: &Published) -> bool {
    match transition {
        ClusterTransition::Finish => state.level > Level::FIRST,
        ClusterTransition::Reopen(version) => state.open_version() == Some(version.without_patch()),
    }
}

/// Ends the request successfully, because the migration is finished even if storing the etcd
/// version failed.
fn finish_after_origin(failure: Option<TaskError>) -> PhaseResult {
    if let Some(error) = failure {
        warn!("error" = %error, "failed to store the former version of etcd");
    }
    PhaseResult::End(PeerResponse::Done(()))
}

fn has_different_auth(member: &PeerStatusReport, own: Option<u32>) -> bool {
    member.auth_digest.is_some() && member.auth_digest != own
}

/// Returns the reason why a member with this response blocks the transition, if it does.
/// `auth_digest` is the local member's.
fn response_obstacle(
    transition: &ClusterTransition,
    response: Option<&Result<PeerResponse, TaskError>>,
    auth_digest: Option<u32>,
) -> Option<&'static str> {
    let status = response.and_then(status_in);
    match (response, &status, transition) {
        (Some(Ok(PeerResponse::OutOfService(_))), ..) => Some("is out of service"),
        (_, Some(peer), ClusterTransition::Finish) if has_different_auth(peer, auth_digest) => {
            Some("has other users or roles: see `etcdctl migrate status`")
        }
        _ => status_obstacle(transition, status),
    }
}

/// Returns the reason why a member with this status blocks the transition, if it does.
fn status_obstacle(
    transition: &ClusterTransition,
    status: Option<PeerStatusReport>,
) -> Option<&'static str> {
    Some(match (transition, status) {
        (ClusterTransition::Finish, None) => "runs etcd, or is not reachable",
        (ClusterTransition::Reopen(_), None) => "runs an older etcdd, or is not reachable",
        (_, Some(peer)) if !is_migration_level(peer.supported_level) => "runs an older etcdd",
        (ClusterTransition::Finish, Some(_)) => return None,
        (_, Some(peer)) if !peer.speaks_etcd => {
            "does not speak etcd's protocol, which needs the transport grpc and the feature \
             transport-etcd"
        }
        (_, Some(peer)) if !is_migration_level(peer.level) => {
            "has not reached the command level of open clusters yet"
        }
        (_, Some(_)) => return None,
    })
}

fn is_migration_level(level: u32) -> bool {
    level >= u32::from(Level::MIGRATION.0)
}

fn status_in(response: &Result<PeerResponse, TaskError>) -> Option<PeerStatusReport> {
    if let Ok(PeerResponse::Status(status)) = response { Some(*status) } else { None }
}

fn statuses(responses: &PeerResponses) -> impl Iterator<Item = PeerStatusReport> {
    responses.values().filter_map(status_in)
}

fn blocked(reasons: Vec<String>) -> PeerResponse {
    PeerResponse::Blocked(MigrationObstacles { reasons })
}

/// Converts a task's error into the response to the operator.
fn failure(error: TaskError) -> PeerResponse {
    match error {
        TaskError::Request(RequestError::Refused(Refusal::Unsupported)) => {
            blocked(vec!["the cluster has changed meanwhile; repeat the command".into()])
        }
        TaskError::Request(RequestError::Refused(refusal)) => blocked(vec![refusal.to_string()]),
        TaskError::Request(error) => error.into(),
        error => blocked(vec![error.to_string()]),
    }
}

#[cfg(test)]
mod tests {
    use units::{Entry, EntryKind, Index, Term};

    use super::*;
    use crate::mark::RepairMark;

    const VERSION: Version = Version { major: 3, minor: 6, patch: 0 };

    const READY: PeerStatusReport = PeerStatusReport {
        is_open: false,
        level: 7,
        supported_level: 7,
        speaks_etcd: true,
        is_replica: false,
        auth_digest: None,
    };

    #[test]
    fn finishing_only_needs_a_response_from_each_member() {
        let silent = status_obstacle(&ClusterTransition::Finish, None);
        assert_eq!(silent, Some("runs etcd, or is not reachable"));
        let open = PeerStatusReport { is_open: true, level: 0, ..READY };
        assert_eq!(status_obstacle(&ClusterTransition::Finish, Some(open)), None);
    }

    #[test]
    fn reopening_needs_the_level_and_the_protocol_on_each_member() {
        let transition = ClusterTransition::Reopen(VERSION);
        assert_eq!(status_obstacle(&transition, Some(READY)), None);
        for (status, words) in [
            (None, "not reachable"),
            (Some(PeerStatusReport { supported_level: 6, ..READY }), "older etcdd"),
            (Some(PeerStatusReport { speaks_etcd: false, ..READY }), "transport-etcd"),
            (Some(PeerStatusReport { level: 0, ..READY }), "command level"),
        ] {
            assert!(
                status_obstacle(&transition, status).is_some_and(|it| it.contains(words)),
                "{words}"
            );
        }
    }

    #[test]
    fn migration_commands_are_not_mistaken_for_repair_marks() {
        let members = Members::default();
        for command in [finish(&members), reopen(&members, VERSION)] {
            let (kind, data) = (EntryKind::Normal, state::encode(&command));
            assert_eq!(RepairMark::of(&Entry { kind, term: Term(1), index: Index(1), data }), None);
        }
    }
}
