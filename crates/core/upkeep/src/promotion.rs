//! Automatic learner promotion: the leader promotes learners that have caught up.
//!
//! A learner is promoted only if it is healthy, has the log up to the previous round's commit index
//! (Raft thesis §4.2.1), and has the same keyspace hash as the voters. etcd's rule for a manual
//! promotion, 90% of the leader's log, is not enough here: the last 10% of a long log can take
//! hours to send, and a learner that has stopped still has the first 90%.
//!
//! If the cluster has a target number of voters, the [`Reconciler`] must also allow each promotion.

use alloc::vec::Vec;
use core::time::Duration;

use proto::etcdserverpb::AlarmType;
use tracing::{info, warn};
use units::{Index, NodeId, Term, injected_bug};

use crate::broadcast::is_unsupported;
use crate::checks::KeyspaceChecks;
use crate::effect::{Task, TaskId, TaskOutput};
use crate::error::TaskError;
use crate::facts::{LeaderTimer, UpkeepFacts};
use crate::incident::Incident;
use crate::io::TaskIo;
use crate::peer_rpc::{PeerRequest, PeerResponse};
use crate::reconciler::{ROUND_INTERVAL, Reconciler};

/// How long a member must have been connected to count as healthy, as in etcd.
pub const HEALTHY_AFTER: Duration = Duration::from_secs(5);

/// The state machine that promotes learners, one at a time.
#[derive(Default)]
pub(crate) struct Promotion {
    timer: LeaderTimer,
    /// The term and commit index of the previous round, which a learner must have reached.
    target: Option<(Term, Index)>,
    /// The members that have reached the target, and that this round has not examined yet.
    candidates: Vec<NodeId>,
    phase: PromotionPhase,
}

#[derive(Clone, Copy, Default)]
enum PromotionPhase {
    /// Picking the next candidate, or waiting for the next round if none is left.
    #[default]
    Choosing,
    /// Reading each peer's replication progress, to find this round's candidates.
    ReadingProgress(TaskId),
    /// Checking that the learner is not a read replica, which is never promoted.
    QueryingStatus(NodeId, TaskId),
    /// Checking that the learner responds, because the connection to a hung process stays open for
    /// a while.
    Probing(NodeId, TaskId),
    /// Waiting for a corruption check that includes the learner.
    Comparing(NodeId),
    /// Probing the learner again, because hashing can take minutes, and it may have stopped
    /// meanwhile.
    ProbingAgain(NodeId, TaskId),
    Promoting(NodeId, TaskId),
}

impl Promotion {
    /// Returns whether a promotion is in flight.
    pub(crate) fn is_promoting(&self) -> bool {
        matches!(self.phase, PromotionPhase::Promoting(..))
    }

    /// Moves to the next phase. Returns `None` if the current phase has to wait, so `?` works like
    /// `.await`: the method is called again after the next event.
    pub(crate) fn advance(
        &mut self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
        checks: &mut KeyspaceChecks,
        reconciler: &Reconciler,
    ) -> Option<()> {
        use PromotionPhase::*;
        let next = match self.phase {
            Choosing => Ok(match self.candidates.pop() {
                Some(to) if facts.is_learner(to) && reconciler.may_promote(facts, to) => {
                    QueryingStatus(to, io.run(Task::Call { to, request: PeerRequest::Status(()) }))
                }
                Some(_) => Choosing,
                None => {
                    let mut learners = facts.state.conf_state.learners.iter();
                    let has_vacancy = facts.has_voter_target()
                        && learners.any(|id| reconciler.may_promote(facts, *id));
                    // Without a configured interval, rounds run only while a learner could fill a
                    // vacant voter seat.
                    let interval =
                        facts.config.checks.learners.or(has_vacancy.then_some(ROUND_INTERVAL));
                    self.target = self.target.filter(|_| interval.is_some());
                    self.timer.wait(io, facts, interval)?;
                    ReadingProgress(io.run(Task::ConsensusStatus))
                }
            }),
            ReadingProgress(task) => io.result(task)?.map(|output| {
                self.find_candidates(facts, output);
                Choosing
            }),
            QueryingStatus(id, task) => {
                let response = io.response(task)?;
                let may_vote =
                    matches!(response, Ok(PeerResponse::Status(status)) if !status.is_replica);
                Ok(if may_vote || is_unsupported(&response) {
                    probe(io, facts, id, Probing)
                } else {
                    Choosing
                })
            }
            Probing(id, task) => Ok(io.response(task)?.map_or(Choosing, |_| {
                checks.request();
                Comparing(id)
            })),
            Comparing(id) => checks.take_result()?.map(|verified| {
                if verified.contains(&id) || injected_bug!(LearnerUnchecked) {
                    probe(io, facts, id, ProbingAgain)
                } else {
                    Choosing
                }
            }),
            ProbingAgain(id, task) => Ok(match (io.response(task)?, facts.leader_term) {
                (Ok(_), Some(term)) if reconciler.may_promote(facts, id) => {
                    Promoting(id, io.run(Task::Promote(id, term)))
                }
                _ => Choosing,
            }),
            Promoting(id, task) => io.result(task)?.map(|_| {
                record_promotion(io, facts, id);
                Choosing
            }),
        };
        self.phase = next.unwrap_or_else(|error: TaskError| {
            warn!("error" = %error, "failed to promote a learner automatically");
            self.candidates.clear();
            Choosing
        });
        Some(())
    }

    /// Selects the peers that have reached the previous round's commit index, and records the
    /// target for the next round.
    fn find_candidates(&mut self, facts: &UpkeepFacts, output: TaskOutput) {
        let TaskOutput::ConsensusStatus(status) = output else {
            unreachable!("expected a status: {output:?}")
        };
        let previous = self.target.replace((status.term, status.commit));
        let Some((_, target)) = previous.filter(|(term, _)| *term == status.term) else { return };
        // Promote no learner during a CORRUPT alarm. It may have received corrupt data, and as a
        // voter it could give that data a majority.
        if !facts.state.alarms.any(AlarmType::Corrupt) {
            let caught_up = status.peers.iter().rev().filter(|peer| peer.matched >= target);
            self.candidates = caught_up.map(|peer| peer.id).collect();
        }
    }
}

fn record_promotion(io: &mut TaskIo, facts: &UpkeepFacts, id: NodeId) {
    let reason = match facts.has_voter_target() {
        true => "it has caught up, and the cluster has too few voters",
        false => "it has caught up",
    };
    info!("promoted-member-id" = %id, "reason" = reason, "promoted a learner automatically");
    io.record_incident(Incident::Promoted(id), reason);
}

/// Sends a liveness probe to the member, and returns the phase that `next` builds. Returns
/// `Choosing` instead, unless the member is a learner that has started, and has been connected for
/// [`HEALTHY_AFTER`].
fn probe(
    io: &mut TaskIo,
    facts: &UpkeepFacts,
    id: NodeId,
    next: fn(NodeId, TaskId) -> PromotionPhase,
) -> PromotionPhase {
    let member = facts.state.members.current.get(&id);
    let is_healthy = member.is_some_and(|member| member.is_learner && !member.name.is_empty())
        && facts.connected.get(&id).is_some_and(|since| *since + HEALTHY_AFTER <= io.now);
    if !is_healthy {
        return PromotionPhase::Choosing;
    }
    next(id, io.run(Task::Call { to: id, request: PeerRequest::Version(()) }))
}
