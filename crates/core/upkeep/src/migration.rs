//! Closes a cluster that is open for etcd, and reopens a closed one, for an operator.
//!
//! Any member can do this. It reads the current state, asks all members for their standing, and
//! proposes a command that names the members that it has asked. The state machine refuses that
//! command if the members have changed, so no member is overlooked.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use state::open::{ClusterTransition, finish, remember_origin, reopen};
use state::{Level, Members, Published, Refusal, Version};
use tracing::warn;
use units::Time;

use crate::broadcast::{Answers, Broadcast};
use crate::effect::{Effect, QuestionId, Task, TaskId};
use crate::error::TaskError;
use crate::facts::Facts;
use crate::io::Io;
use crate::question::{Answer, MemberStanding, Obstacles, Question};
use crate::request_error::RequestError;

/// The pause before members that lag are asked again. It is about one heartbeat, which tells them
/// the commit index.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// How long members that lag are waited for, before the proposal and again after it. The operator's
/// request must not time out meanwhile.
const LAG_MAX: Duration = Duration::from_secs(2);

/// The operator's request. Only one runs at a time.
#[derive(Default)]
pub(crate) struct Migration(Option<Request>);

struct Request {
    id: QuestionId,
    transition: ClusterTransition,
    /// The version for which the cluster was open when the request began.
    origin: Option<Version>,
    phase: Phase,
}

/// A request goes through these phases from top to bottom.
enum Phase {
    /// A member that lags must not take an old state for the requested one.
    Linearizing(TaskId),
    /// With the reported state. Unlike that of the facts, it can read the engine.
    ReadingState(TaskId, Option<Arc<Published>>),
    /// With the members, and the obstacles in the state.
    CheckingMembers(Arc<Members>, Vec<String>, Polling),
    Proposing(TaskId),
    /// The command is applied here, and the other members follow.
    Confirming(Polling),
    /// The leader raises the level of a closed cluster. This is awaited until the time.
    Raising(Time),
    Remembering(TaskId),
}

/// What follows a phase.
enum Step {
    Next(Phase),
    End(Answer),
}

/// Asks members for their standing, repeatedly while some of them lag.
struct Polling {
    broadcast: Option<Broadcast>,
    /// When the next probe begins.
    next: Time,
    /// When lagging members are not waited for any longer.
    until: Time,
}

impl Migration {
    /// Begins a request, or refuses it if another one runs.
    pub(crate) fn request(&mut self, io: &mut Io, id: QuestionId, transition: ClusterTransition) {
        if self.0.is_some() {
            let answer = Some(RequestError::TooManyRequests.into());
            io.effects.push_back(Effect::Answer { id, answer });
        } else {
            let phase = Phase::Linearizing(io.run(Task::Linearize));
            self.0 = Some(Request { id, transition, origin: None, phase });
        }
    }

    /// Keeps a reported state, if the request waits for one.
    pub(crate) fn reported(&mut self, state: Arc<Published>) {
        if let Some(Request { phase: Phase::ReadingState(_, kept), .. }) = &mut self.0 {
            *kept = Some(state);
        }
    }

    pub(crate) fn advance(&mut self, io: &mut Io, facts: &Facts) -> Option<()> {
        let request = self.0.as_mut()?;
        match request.step(io, facts)?.unwrap_or_else(|error| Step::End(failure(error))) {
            Step::Next(phase) => request.phase = phase,
            Step::End(answer) => {
                io.effects.push_back(Effect::Answer { id: request.id, answer: Some(answer) });
                self.0 = None;
            }
        }
        Some(())
    }
}

impl Request {
    fn step(&mut self, io: &mut Io, facts: &Facts) -> Option<Result<Step, TaskError>> {
        let transition = &self.transition;
        let opens = matches!(transition, ClusterTransition::Reopen(_));
        Some(match &mut self.phase {
            Phase::Linearizing(task) => io
                .result(*task)?
                .map(|_| Step::Next(Phase::ReadingState(io.run(Task::ReportState), None))),
            Phase::ReadingState(task, state) => io.result(*task)?.and_then(|_| {
                let state = state.take().expect("the task has reported a state");
                self.origin = state.open_version();
                examine(io.now, transition, &state)
            }),
            Phase::CheckingMembers(members, obstacles, polling) => {
                // After `finish`, a member can still have to apply the level that the others have.
                let may_lag = opens && obstacles.is_empty();
                let lags = |one: &MemberStanding| match opens {
                    true => may_lag && !is_migration_level(one.level),
                    // It may not have applied the last change of users yet.
                    false => has_other_accounts(one, facts.accounts),
                };
                let answers = polling.wait(io, members, lags)?;
                let is_open = facts.state.open_version().is_some()
                    || standings(&answers).any(|one| one.is_open);
                obstacles.extend(members.current.keys().filter_map(|id| {
                    let why = obstacle_in(transition, answers.get(id), facts.accounts)?;
                    Some(format!("{} {why}", facts.called(*id)))
                }));
                Ok(if !opens && !is_open {
                    // The cluster has the first level because some members run the first release.
                    Step::End(Answer::Done(()))
                } else if obstacles.is_empty() {
                    let command = match transition {
                        ClusterTransition::Finish => finish(members),
                        ClusterTransition::Reopen(version) => reopen(members, *version),
                    };
                    Step::Next(Phase::Proposing(io.propose_urgently(command)))
                } else {
                    Step::End(prevented(obstacles.clone()))
                })
            }
            Phase::Proposing(task) => match io.result(*task)? {
                // If the same request at another member came first, this command is refused.
                Err(error) if !is_reached(transition, &facts.state) => Err(error),
                _ => Ok(Step::Next(Phase::Confirming(Polling::new(io.now)))),
            },
            Phase::Confirming(polling) => {
                let follows = |one: &MemberStanding| one.is_open == opens;
                let members = &facts.state.members;
                let answers = polling.wait(io, members, |one| !follows(one));
                if answers.is_none() {
                    io.wait_until(polling.until)?;
                }
                let followed = answers.iter().flat_map(standings).filter(follows).count();
                if followed < members.current.len() {
                    warn!("some members have not confirmed that the cluster is closed or reopened");
                }
                let raising = Step::Next(Phase::Raising(io.now + LAG_MAX));
                Ok(if opens { Step::End(Answer::Done(())) } else { raising })
            }
            Phase::Raising(until) => {
                if facts.state.is_new() {
                    io.wait_until(*until)?;
                }
                let origin = self.origin.filter(|_| facts.state.level >= Level::CORRECTED);
                Ok(origin.map_or(Step::End(Answer::Done(())), |origin| {
                    Step::Next(Phase::Remembering(io.propose_urgently(remember_origin(origin))))
                }))
            }
            Phase::Remembering(task) => Ok(remembered(io.result(*task)?.err())),
        })
    }
}

impl Polling {
    fn new(now: Time) -> Self {
        Self { broadcast: None, next: now, until: now + LAG_MAX }
    }

    /// Waits for a probe in which no member lags, or for the last one.
    fn wait(
        &mut self,
        io: &mut Io,
        members: &Members,
        lags: impl Fn(&MemberStanding) -> bool,
    ) -> Option<Answers> {
        loop {
            if self.broadcast.is_none() {
                io.wait_until(self.next)?;
            }
            let broadcast = self.broadcast.get_or_insert_with(|| {
                Broadcast::begin(io, members.current.keys().copied(), Question::Standing(()))
            });
            let answers = broadcast.wait(io)?;
            if io.now >= self.until || !standings(&answers).any(|one| lags(&one)) {
                return Some(answers);
            }
            (self.broadcast, self.next) = (None, io.now + ASK_AGAIN_AFTER);
        }
    }
}

/// This member's answer to [`Question::Standing`].
pub(crate) fn standing(facts: &Facts) -> MemberStanding {
    MemberStanding {
        is_open: facts.state.open_version().is_some(),
        level: facts.state.level.0.into(),
        known_level: facts.config.supported.level.0.into(),
        speaks_etcd: facts.config.speaks_etcd,
        is_replica: facts.introduction.is_replica,
        accounts: facts.accounts,
    }
}

/// Decides from the current state whether the members must be asked.
fn examine(
    now: Time,
    transition: &ClusterTransition,
    state: &Published,
) -> Result<Step, TaskError> {
    if is_reached(transition, state) {
        return Ok(Step::End(Answer::Done(())));
    }
    let obstacles = match transition {
        ClusterTransition::Finish => Vec::new(),
        ClusterTransition::Reopen(version) => state.obstacles_to_reopen(*version)?,
    };
    // The cluster is open for another version, so the answers of the members do not matter.
    if state.open_version().is_some() && !obstacles.is_empty() {
        return Ok(Step::End(prevented(obstacles)));
    }
    Ok(Step::Next(Phase::CheckingMembers(Arc::clone(&state.members), obstacles, Polling::new(now))))
}

/// Whether the state is the requested one. At the first level, other members can be open although
/// this one is not.
fn is_reached(transition: &ClusterTransition, state: &Published) -> bool {
    match transition {
        ClusterTransition::Finish => state.level > Level::FIRST,
        ClusterTransition::Reopen(version) => state.open_version() == Some(version.without_patch()),
    }
}

/// The cluster is closed even if the former version is not stored.
fn remembered(failure: Option<TaskError>) -> Step {
    if let Some(error) = failure {
        warn!("error" = %error, "failed to store the former version of etcd");
    }
    Step::End(Answer::Done(()))
}

fn has_other_accounts(member: &MemberStanding, own: Option<u32>) -> bool {
    member.accounts.is_some() && member.accounts != own
}

/// Why a member with this answer prevents the transition. `accounts` are this member's.
fn obstacle_in(
    transition: &ClusterTransition,
    answer: Option<&Result<Answer, TaskError>>,
    accounts: Option<u32>,
) -> Option<&'static str> {
    let standing = answer.and_then(standing_in);
    match (answer, &standing, transition) {
        (Some(Ok(Answer::OutOfService(_))), ..) => Some("is out of service"),
        (_, Some(one), ClusterTransition::Finish) if has_other_accounts(one, accounts) => {
            Some("has other users or roles: see `etcdctl migrate status`")
        }
        _ => obstacle(transition, standing),
    }
}

/// Why a member with this standing prevents the transition.
fn obstacle(
    transition: &ClusterTransition,
    standing: Option<MemberStanding>,
) -> Option<&'static str> {
    Some(match (transition, standing) {
        (ClusterTransition::Finish, None) => "runs etcd, or is not reachable",
        (ClusterTransition::Reopen(_), None) => "runs an older etcdd, or is not reachable",
        (_, Some(one)) if !is_migration_level(one.known_level) => "runs an older etcdd",
        (ClusterTransition::Finish, Some(_)) => return None,
        (_, Some(one)) if !one.speaks_etcd => {
            "does not speak etcd's protocol, which needs the transport grpc and the feature \
             transport-etcd"
        }
        (_, Some(one)) if !is_migration_level(one.level) => {
            "has not reached the command level of open clusters yet"
        }
        (_, Some(_)) => return None,
    })
}

fn is_migration_level(level: u32) -> bool {
    level >= u32::from(Level::MIGRATION.0)
}

fn standing_in(answer: &Result<Answer, TaskError>) -> Option<MemberStanding> {
    if let Ok(Answer::Standing(standing)) = answer { Some(*standing) } else { None }
}

fn standings(answers: &Answers) -> impl Iterator<Item = MemberStanding> {
    answers.values().filter_map(standing_in)
}

fn prevented(reasons: Vec<String>) -> Answer {
    Answer::Prevented(Obstacles { reasons })
}

/// The answer after a task has failed.
fn failure(error: TaskError) -> Answer {
    match error {
        TaskError::Request(RequestError::Refused(Refusal::Unsupported)) => {
            prevented(vec!["the cluster has changed meanwhile; repeat the command".into()])
        }
        TaskError::Request(RequestError::Refused(refusal)) => prevented(vec![refusal.to_string()]),
        TaskError::Request(error) => error.into(),
        error => prevented(vec![error.to_string()]),
    }
}

#[cfg(test)]
mod tests {
    use units::{Entry, EntryKind, Index, Term};

    use super::*;
    use crate::mark::Mark;

    const VERSION: Version = Version { major: 3, minor: 6, patch: 0 };

    const READY: MemberStanding = MemberStanding {
        is_open: false,
        level: 7,
        known_level: 7,
        speaks_etcd: true,
        is_replica: false,
        accounts: None,
    };

    #[test]
    fn finishing_needs_only_an_answer_of_each_member() {
        let silent = obstacle(&ClusterTransition::Finish, None);
        assert_eq!(silent, Some("runs etcd, or is not reachable"));
        let open = MemberStanding { is_open: true, level: 0, ..READY };
        assert_eq!(obstacle(&ClusterTransition::Finish, Some(open)), None);
    }

    #[test]
    fn reopening_needs_the_level_and_the_protocol_on_each_member() {
        let transition = ClusterTransition::Reopen(VERSION);
        assert_eq!(obstacle(&transition, Some(READY)), None);
        for (standing, words) in [
            (None, "not reachable"),
            (Some(MemberStanding { known_level: 6, ..READY }), "older etcdd"),
            (Some(MemberStanding { speaks_etcd: false, ..READY }), "transport-etcd"),
            (Some(MemberStanding { level: 0, ..READY }), "command level"),
        ] {
            assert!(
                obstacle(&transition, standing).is_some_and(|it| it.contains(words)),
                "{words}"
            );
        }
    }

    #[test]
    fn the_commands_are_no_marks_of_a_repair() {
        let members = Members::default();
        for command in [finish(&members), reopen(&members, VERSION)] {
            let (kind, data) = (EntryKind::Normal, state::encode(&command));
            assert_eq!(Mark::of(&Entry { kind, term: Term(1), index: Index(1), data }), None);
        }
    }
}
