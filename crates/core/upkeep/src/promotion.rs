//! The leader promotes learners that have caught up.
//!
//! A learner must be healthy, have the log up to the commit index of the round before (§4.2.1), and
//! have the voters' hash. etcd's rule for a requested promotion does not suffice here: the missing
//! tenth of a long log can take hours to send, and a learner that has stopped still has the other
//! nine.

use alloc::vec::Vec;
use core::time::Duration;

use proto::etcdserverpb::AlarmType;
use tracing::{info, warn};
use units::{Index, NodeId, Term, planted};

use crate::broadcast::is_unknown;
use crate::checks::KeyspaceChecks;
use crate::effect::{Output, Task, TaskId};
use crate::error::TaskError;
use crate::facts::{Facts, Pause};
use crate::incident::Incident;
use crate::io::Io;
use crate::question::{Answer, Question};
use crate::reconciler::{ROUND, Reconciler};

/// For how long a member must have been connected to count as healthy, as in etcd.
pub const HEALTHY_AFTER: Duration = Duration::from_secs(5);

/// The automatic promotion of learners.
#[derive(Default)]
pub(crate) struct Promotion {
    pause: Pause,
    /// The term and the commit index of the last round.
    goal: Option<(Term, Index)>,
    /// The members that have reached the goal, and that this round has not examined yet.
    candidates: Vec<NodeId>,
    phase: Phase,
}

#[derive(Clone, Copy, Default)]
enum Phase {
    #[default]
    Choosing,
    ReadingStatus(TaskId),
    /// A replica is never promoted.
    AskingStanding(NodeId, TaskId),
    /// The learner must answer, because the connection to one that hangs stays open for a while.
    Probing(NodeId, TaskId),
    Comparing(NodeId),
    /// The hashes can take minutes, so the learner may have stopped meanwhile.
    ProbingAgain(NodeId, TaskId),
    Promoting(NodeId, TaskId),
}

impl Promotion {
    /// Whether a promotion is proposed.
    pub(crate) fn is_changing(&self) -> bool {
        matches!(self.phase, Phase::Promoting(..))
    }

    pub(crate) fn advance(
        &mut self,
        io: &mut Io,
        facts: &Facts,
        checks: &mut KeyspaceChecks,
        reconciler: &Reconciler,
    ) -> Option<()> {
        let next = match self.phase {
            Phase::Choosing => Ok(match self.candidates.pop() {
                Some(to) if facts.is_learner(to) && reconciler.may_promote(facts, to) => {
                    Phase::AskingStanding(
                        to,
                        io.run(Task::Ask { to, question: Question::Standing(()) }),
                    )
                }
                Some(_) => Phase::Choosing,
                None => {
                    let mut learners = facts.state.conf_state.learners.iter();
                    let has_vacancy = facts.counts_voters()
                        && learners.any(|id| reconciler.may_promote(facts, *id));
                    let pause = facts.config.checks.learners.or(has_vacancy.then_some(ROUND));
                    self.goal = self.goal.filter(|_| pause.is_some());
                    self.pause.wait(io, facts, pause)?;
                    Phase::ReadingStatus(io.run(Task::Status))
                }
            }),
            Phase::ReadingStatus(task) => io.result(task)?.map(|output| {
                self.find_candidates(facts, output);
                Phase::Choosing
            }),
            Phase::AskingStanding(id, task) => {
                let answer = io.answer(task)?;
                let may_vote = matches!(answer, Ok(Answer::Standing(one)) if !one.is_replica);
                Ok(if may_vote || is_unknown(&answer) {
                    probe(io, facts, id, Phase::Probing)
                } else {
                    Phase::Choosing
                })
            }
            Phase::Probing(id, task) => Ok(io.answer(task)?.map_or(Phase::Choosing, |_| {
                checks.request();
                Phase::Comparing(id)
            })),
            Phase::Comparing(id) => checks.confirmed()?.map(|confirmed| {
                if confirmed.contains(&id) || planted!(LearnerUnchecked) {
                    probe(io, facts, id, Phase::ProbingAgain)
                } else {
                    Phase::Choosing
                }
            }),
            Phase::ProbingAgain(id, task) => Ok(match (io.answer(task)?, facts.leading) {
                (Ok(_), Some(term)) if reconciler.may_promote(facts, id) => {
                    Phase::Promoting(id, io.run(Task::Promote(id, term)))
                }
                _ => Phase::Choosing,
            }),
            Phase::Promoting(id, task) => io.result(task)?.map(|_| {
                report(io, facts, id);
                Phase::Choosing
            }),
        };
        self.phase = next.unwrap_or_else(|error: TaskError| {
            warn!("error" = %error, "failed to promote a learner automatically");
            self.candidates.clear();
            Phase::Choosing
        });
        Some(())
    }

    fn find_candidates(&mut self, facts: &Facts, output: Output) {
        let Output::Status(status) = output else { unreachable!("expected a status: {output:?}") };
        let former = self.goal.replace((status.term, status.commit));
        let Some((_, goal)) = former.filter(|(term, _)| *term == status.term) else { return };
        // A learner can have received wrong data, and would then help to outvote the right data.
        if !facts.state.alarms.any(AlarmType::Corrupt) {
            let caught_up = status.peers.iter().rev().filter(|peer| peer.matched >= goal);
            self.candidates = caught_up.map(|peer| peer.id).collect();
        }
    }
}

fn report(io: &mut Io, facts: &Facts, id: NodeId) {
    let reason = match facts.counts_voters() {
        true => "it has caught up, and the cluster has too few voters",
        false => "it has caught up",
    };
    info!("promoted-member-id" = %id, "reason" = reason, "promoted a learner automatically");
    io.note(Incident::Promoted(id), reason);
}

/// Sends a question to a member, if it is a learner that has started and has long been connected.
fn probe(io: &mut Io, facts: &Facts, id: NodeId, next: fn(NodeId, TaskId) -> Phase) -> Phase {
    let member = facts.state.members.current.get(&id);
    let is_healthy = member.is_some_and(|member| member.is_learner && !member.name.is_empty())
        && facts.connected.get(&id).is_some_and(|since| *since + HEALTHY_AFTER <= io.now);
    if !is_healthy {
        return Phase::Choosing;
    }
    next(id, io.run(Task::Ask { to: id, question: Question::Version(()) }))
}
