//! Implements `etcdctl migrate finish` and `reopen`. Finishing turns a mixed cluster into an
//! etcdd-only cluster. Reopening does the reverse.
//!
//! Any member can serve these requests. It reads the current state, queries the status of all
//! members, and proposes a command that lists the queried members. The replicated state machine
//! refuses that command if the membership has changed, so no member is overlooked.
//!
//! Both transitions change the command level, the set of replicated features that the cluster has
//! enabled. A mixed cluster is always at the first level, and `finish` raises it to
//! [`Level::MIGRATION`].

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use state::mixed::ClusterTransition;
use state::{Level, Members, Published, Refusal, Version};
use tracing::warn;
use units::Time;

use crate::broadcast::{Broadcast, PeerResponses};
use crate::effect::{Effect, PeerRequestId, Task, TaskId};
use crate::error::TaskError;
use crate::facts::UpkeepFacts;
use crate::io::TaskIo;
use crate::peer_rpc::{MigrationBlockers, PeerRequest, PeerResponse, PeerStatusReport};
use crate::request_error::RequestError;

/// The delay before lagging members are polled again. It is about one heartbeat interval, because
/// followers learn the commit index from heartbeats.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long to wait for lagging members, before the proposal and again after it. It is short, so
/// that the operator's request does not time out.
const LAG_MAX: Duration = Duration::from_secs(2);

/// The state machine that serves an operator's migration request. Only one request runs at a time.
#[derive(Default)]
pub(crate) struct Migration(Option<MigrationRequest>);

struct MigrationRequest {
    id: PeerRequestId,
    transition: ClusterTransition,
    /// The etcd version of the mixed cluster when the request started.
    etcd_version: Option<Version>,
    phase: MigrationPhase,
}

/// The phases of a request, in order.
enum MigrationPhase {
    /// Waiting for a read index. Otherwise, a lagging member could conclude from a stale state that
    /// the transition is already complete.
    Linearizing(TaskId),
    /// Waiting for the current applied state. Unlike the state in [`UpkeepFacts`], this one can
    /// read the storage engine.
    ReadingState(TaskId, Option<Arc<Published>>),
    /// Polling these members. The strings are the blockers found so far: the reasons why the
    /// transition is not possible.
    CheckingMembers(Arc<Members>, Vec<String>, StatusPoll),
    Proposing(TaskId),
    /// The command is applied locally. Waiting for the other members to apply it.
    Confirming(StatusPoll),
    /// Waiting, until this deadline, for the leader to raise the command level after `finish`.
    AwaitingLevel(Time),
    /// Storing the mixed cluster's etcd version, which is the default for a later `reopen`.
    StoringEtcdVersion(TaskId),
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
    next_poll_at: Time,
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
            self.0 = Some(MigrationRequest { id, transition, etcd_version: None, phase });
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
        match request
            .step(io, facts)?
            .unwrap_or_else(|error| PhaseResult::End(error_response(error)))
        {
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
    /// Completes the current phase, or returns `None` if it has to wait.
    fn step(
        &mut self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
    ) -> Option<Result<PhaseResult, TaskError>> {
        use MigrationPhase::*;
        let done = PhaseResult::End(PeerResponse::Done(()));
        let transition = &self.transition;
        let digest = facts.auth_digest;
        let reopens = matches!(transition, ClusterTransition::Reopen(_));
        Some(match &mut self.phase {
            Linearizing(task) => io
                .result(*task)?
                .map(|_| PhaseResult::Next(ReadingState(io.run(Task::ReportState), None))),
            ReadingState(task, state) => io.result(*task)?.and_then(|_| {
                let state = state.take().expect("the task has reported a state");
                self.etcd_version = state.mixed_version();
                check_state(io.now, transition, &state)
            }),
            CheckingMembers(members, blockers, poll) => {
                // After `finish`, a member may not have applied the new command level yet.
                let may_lag = reopens && blockers.is_empty();
                let lags = |peer: &PeerStatusReport| match reopens {
                    true => may_lag && !is_migration_level(peer.level),
                    // The member may not have applied the latest auth change yet.
                    false => has_different_auth(peer, digest),
                };
                let responses = poll.wait(io, members, lags)?;
                let is_mixed = facts.state.mixed_version().is_some()
                    || statuses(&responses).any(|peer| peer.is_mixed);
                blockers.extend(members.current.keys().filter_map(|id| {
                    let reason = blocker_in_response(transition, responses.get(id), digest)?;
                    Some(format!("{} {reason}", facts.describe(*id)))
                }));
                Ok(if !reopens && !is_mixed {
                    // No member considers the cluster mixed, so there is nothing to finish. It is
                    // at the first level only because `upgrade finish` has not run.
                    done
                } else if blockers.is_empty() {
                    let command = transition.command(members);
                    PhaseResult::Next(Proposing(io.propose_urgently(command)))
                } else {
                    PhaseResult::End(blocked(blockers.clone()))
                })
            }
            Proposing(task) => match io.result(*task)? {
                // If another member completed the same transition first, this command is refused.
                // That counts as success.
                Err(error) if !is_complete(transition, &facts.state) => Err(error),
                _ => Ok(PhaseResult::Next(Confirming(StatusPoll::new(io.now)))),
            },
            Confirming(poll) => {
                let has_applied = |peer: &PeerStatusReport| peer.is_mixed == reopens;
                let members = &facts.state.members;
                let responses = poll.wait(io, members, |peer| !has_applied(peer));
                if responses.is_none() {
                    io.wait_until(poll.deadline)?;
                }
                let confirmed = responses.iter().flat_map(statuses).filter(has_applied).count();
                if confirmed < members.current.len() {
                    warn!(
                        "some members have not confirmed that the cluster is etcdd-only or mixed"
                    );
                }
                let awaiting = PhaseResult::Next(AwaitingLevel(io.now + LAG_MAX));
                Ok(if reopens { done } else { awaiting })
            }
            AwaitingLevel(deadline) => {
                // A newly migrated cluster counts as new until the leader has raised its level.
                if facts.state.is_new() {
                    io.wait_until(*deadline)?;
                }
                // Lower levels cannot store the version.
                let version = self.etcd_version.filter(|_| facts.state.level >= Level::CORRECTED);
                let task = version.map(|version| {
                    io.propose_urgently(state::OwnCommand::RecordOrigin(version).into())
                });
                Ok(task.map_or(done, |task| PhaseResult::Next(StoringEtcdVersion(task))))
            }
            StoringEtcdVersion(task) => Ok(finish_after_storing_version(io.result(*task)?.err())),
        })
    }
}

impl StatusPoll {
    fn new(now: Time) -> Self {
        Self { broadcast: None, next_poll_at: now, deadline: now + LAG_MAX }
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
                io.wait_until(self.next_poll_at)?;
            }
            let broadcast = self.broadcast.get_or_insert_with(|| {
                Broadcast::start(io, members.current.keys().copied(), PeerRequest::Status(()))
            });
            let responses = broadcast.wait(io)?;
            if io.now >= self.deadline || !statuses(&responses).any(|peer| lags(&peer)) {
                return Some(responses);
            }
            self.broadcast = None;
            self.next_poll_at = io.now + POLL_INTERVAL;
        }
    }
}

/// Returns this member's response to [`PeerRequest::Status`].
pub(crate) fn status(facts: &UpkeepFacts) -> PeerStatusReport {
    PeerStatusReport {
        is_mixed: facts.state.mixed_version().is_some(),
        level: facts.state.level.0.into(),
        supported_level: facts.config.supported.level.0.into(),
        speaks_etcd: facts.config.speaks_etcd,
        is_replica: facts.member_info.is_replica,
        auth_digest: facts.auth_digest,
    }
}

/// Decides from the current state whether the request can end at once, or the members must be
/// polled.
fn check_state(
    now: Time,
    transition: &ClusterTransition,
    state: &Published,
) -> Result<PhaseResult, TaskError> {
    if is_complete(transition, state) {
        return Ok(PhaseResult::End(PeerResponse::Done(())));
    }
    let blockers = match transition {
        ClusterTransition::Finish => Vec::new(),
        ClusterTransition::Reopen(version) => state.obstacles_to_reopen(*version)?,
    };
    // The cluster is already mixed, with another etcd version, so polling cannot change the result.
    if state.mixed_version().is_some() && !blockers.is_empty() {
        return Ok(PhaseResult::End(blocked(blockers)));
    }
    Ok(PhaseResult::Next(MigrationPhase::CheckingMembers(
        Arc::clone(&state.members),
        blockers,
        StatusPoll::new(now),
    )))
}

/// Returns whether the state already reflects the transition. `Finish` is complete only above the
/// first level. At the first level, other members may consider the cluster mixed even if this
/// member does not.
fn is_complete(transition: &ClusterTransition, state: &Published) -> bool {
    match transition {
        ClusterTransition::Finish => state.level > Level::FIRST,
        ClusterTransition::Reopen(version) => {
            state.mixed_version() == Some(version.without_patch())
        }
    }
}

/// Ends the request successfully, because the migration is finished even if storing the etcd
/// version failed.
fn finish_after_storing_version(store_error: Option<TaskError>) -> PhaseResult {
    if let Some(error) = store_error {
        warn!("error" = %error, "failed to store the former version of etcd");
    }
    PhaseResult::End(PeerResponse::Done(()))
}

/// Returns whether the member reports a different hash of the users and roles than the local one.
fn has_different_auth(member: &PeerStatusReport, own_digest: Option<u32>) -> bool {
    member.auth_digest.is_some() && member.auth_digest != own_digest
}

/// Returns the reason why a member with this response blocks the transition, if it does.
/// `auth_digest` is the local member's hash of the users and roles.
fn blocker_in_response(
    transition: &ClusterTransition,
    response: Option<&Result<PeerResponse, TaskError>>,
    auth_digest: Option<u32>,
) -> Option<&'static str> {
    let status = response.and_then(extract_status);
    match (response, &status, transition) {
        (Some(Ok(PeerResponse::OutOfService(_))), ..) => Some("is out of service"),
        (_, Some(peer), ClusterTransition::Finish) if has_different_auth(peer, auth_digest) => {
            Some("has other users or roles: see `etcdctl migrate status`")
        }
        _ => blocker_in_status(transition, status),
    }
}

/// Returns the reason why a member with this status blocks the transition, if it does.
fn blocker_in_status(
    transition: &ClusterTransition,
    status: Option<PeerStatusReport>,
) -> Option<&'static str> {
    Some(match (transition, status) {
        (ClusterTransition::Finish, None) => "runs etcd, or is not reachable",
        (ClusterTransition::Reopen(_), None) => "is not reachable",
        (ClusterTransition::Finish, Some(_)) => return None,
        (_, Some(peer)) if !peer.speaks_etcd => {
            "does not speak etcd's protocol, which needs the transport grpc and the feature \
             transport-etcd"
        }
        (_, Some(peer)) if !is_migration_level(peer.level) => {
            "has not reached the command level of mixed clusters yet"
        }
        (_, Some(_)) => return None,
    })
}

fn is_migration_level(level: u32) -> bool {
    level >= u32::from(Level::MIGRATION.0)
}

fn extract_status(response: &Result<PeerResponse, TaskError>) -> Option<PeerStatusReport> {
    if let Ok(PeerResponse::Status(status)) = response { Some(*status) } else { None }
}

fn statuses(responses: &PeerResponses) -> impl Iterator<Item = PeerStatusReport> {
    responses.values().filter_map(extract_status)
}

fn blocked(reasons: Vec<String>) -> PeerResponse {
    PeerResponse::Blocked(MigrationBlockers { reasons })
}

/// Converts a task's error into the response to the operator.
fn error_response(error: TaskError) -> PeerResponse {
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
        is_mixed: false,
        level: 7,
        supported_level: 7,
        speaks_etcd: true,
        is_replica: false,
        auth_digest: None,
    };

    #[test]
    fn finishing_only_needs_a_response_from_each_member() {
        let no_response = blocker_in_status(&ClusterTransition::Finish, None);
        assert_eq!(no_response, Some("runs etcd, or is not reachable"));
        let open = PeerStatusReport { is_mixed: true, level: 0, ..READY };
        assert_eq!(blocker_in_status(&ClusterTransition::Finish, Some(open)), None);
    }

    #[test]
    fn reopening_needs_the_level_and_the_protocol_on_each_member() {
        let transition = ClusterTransition::Reopen(VERSION);
        assert_eq!(blocker_in_status(&transition, Some(READY)), None);
        for (status, expected) in [
            (None, "not reachable"),
            (Some(PeerStatusReport { speaks_etcd: false, ..READY }), "transport-etcd"),
            (Some(PeerStatusReport { level: 0, ..READY }), "command level"),
        ] {
            assert!(
                blocker_in_status(&transition, status)
                    .is_some_and(|reason| reason.contains(expected)),
                "{expected}"
            );
        }
    }

    #[test]
    fn migration_commands_are_not_mistaken_for_repair_marks() {
        let members = Members::default();
        let transitions = [ClusterTransition::Finish, ClusterTransition::Reopen(VERSION)];
        for command in transitions.map(|transition| transition.command(&members)) {
            let kind = EntryKind::Normal;
            let data = state::encode(&command);
            assert_eq!(RepairMark::of(&Entry { kind, term: Term(1), index: Index(1), data }), None);
        }
    }
}
