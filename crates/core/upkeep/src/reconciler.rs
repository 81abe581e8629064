//! The leader's share of the autopilot, and the choice of another leader.
//!
//! In each round, the leader asks all members and reads their progress. [`rules`] then names at
//! most one step. The next round begins when that step has ended, so one change happens at a time.
//! `promotion` fills the vacancies.

mod rules;

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use proto::autopilotpb::Registry;
use proto::etcdserverpb::AlarmType;
use state::{Level, Members};
use tracing::{info, warn};
use units::{Index, NodeId, Term, Time};

use self::rules::{Health, Reason, Situation, Step};
use crate::broadcast::{Answers, Broadcast, is_unknown};
use crate::effect::{Output, Task, TaskId};
use crate::facts::{Facts, Pause};
use crate::incident::Incident;
use crate::io::Io;
use crate::question::{Answer, Candidacy, Question};

/// The pause between two rounds. A healthy member lags by less.
pub(crate) const ROUND: Duration = Duration::from_secs(1);

/// For this long after it has lost the leadership, a member does not claim it. So a disk that keeps
/// stalling costs at most one hand-over in this time.
const YIELDS_FOR: Duration = Duration::from_secs(60);

/// The state of the duty.
#[derive(Default)]
pub(crate) struct Reconciler {
    pause: Pause,
    phase: Phase,
    /// The term and the commit index of the last round.
    goal: Option<(Term, Index)>,
    /// What the rounds of that term have shown.
    health: BTreeMap<NodeId, Health>,
    /// The members at the beginning of this round.
    members: Arc<Members>,
    /// Without the autopilot: the term and the connections for which no step can be needed.
    settled: Option<(Term, Vec<Time>)>,
}

#[derive(Default)]
enum Phase {
    #[default]
    Pausing,
    Asking(Broadcast),
    ReadingStatus(Answers, TaskId),
    Deciding,
    Acting(TaskId, Option<Incident>, Reason),
}

/// This member's answer to [`Question::Candidacy`].
pub(crate) fn candidacy(io: &Io, facts: &Facts) -> Candidacy {
    Candidacy {
        has_autopilot: facts.replace_after().is_some(),
        is_replica: facts.introduction.is_replica,
        priority: facts.introduction.steering.unwrap_or_default().priority,
        saves_backups: facts.introduction.steering.unwrap_or_default().saves_backups,
        yields: facts.is_in_repair || facts.led_until.is_some_and(|end| io.now < end + YIELDS_FOR),
    }
}

impl Reconciler {
    /// Whether the next step changes nothing in the cluster.
    pub(crate) fn is_waiting(&self) -> bool {
        !matches!(self.phase, Phase::Deciding)
    }

    /// Whether this learner may become a voter at present.
    pub(crate) fn may_promote(&self, facts: &Facts, id: NodeId) -> bool {
        let is_acting = matches!(self.phase, Phase::Acting(..));
        !facts.counts_voters() || !is_acting && self.situation(facts).may_promote(id)
    }

    pub(crate) fn advance(&mut self, io: &mut Io, facts: &Facts) -> Option<()> {
        self.phase = match &mut self.phase {
            Phase::Pausing => {
                self.is_needed(facts).then_some(())?;
                self.pause.wait(io, facts, Some(ROUND))?;
                self.members = Arc::clone(&facts.state.members);
                self.settled = connections(facts);
                Phase::Asking(Broadcast::begin(io, facts.members(), Question::Candidacy(())))
            }
            Phase::Asking(broadcast) => {
                Phase::ReadingStatus(broadcast.wait(io)?, io.run(Task::Status))
            }
            Phase::ReadingStatus(answers, task) => match io.result(*task)? {
                Ok(Output::Status(status)) => {
                    let answers = core::mem::take(answers);
                    // The first round of a term only sets the goal.
                    let has_goal = self.goal.is_some_and(|(term, _)| term == status.term);
                    self.learn(io.now, facts, &answers, &status);
                    if has_goal { Phase::Deciding } else { Phase::Pausing }
                }
                _ => Phase::Pausing,
            },
            Phase::Deciding => self.decide(io, facts).unwrap_or_default(),
            Phase::Acting(task, incident, reason) => {
                match (io.result(*task)?, incident.take()) {
                    (Ok(_), Some(incident)) => io.note(incident, &reason),
                    (Ok(_), None) => {}
                    (Err(error), _) => {
                        warn!("reason" = %reason, "error" = %error, "failed to steer the cluster");
                        // A member that refuses the leadership must prove itself again.
                        self.health.values_mut().for_each(|health| health.good_rounds = 0);
                    }
                }
                Phase::Pausing
            }
        };
        Some(())
    }

    /// A cluster with neither the autopilot nor priorities has a round only after a connection or
    /// the leader has changed.
    fn is_needed(&self, facts: &Facts) -> bool {
        let Some(own) = facts.introduction.steering else { return false };
        let is_preferred = |health: &Health| health.candidacy.priority > own.priority;
        facts.leading.is_some()
            && facts.policy().pinned.is_none()
            && !facts.members_register
            && (own.replace_after.is_some()
                || facts.state.registry().drained.contains(&facts.config.node.0)
                || self.health.values().any(is_preferred)
                || self.settled != connections(facts))
    }

    fn learn(&mut self, now: Time, facts: &Facts, answers: &Answers, status: &consensus::Status) {
        let former = self.goal.replace((status.term, status.commit));
        let goal = former.filter(|(term, _)| *term == status.term).map(|(_, goal)| goal);
        // Silence counts only within one term, because this member may have been the absent one.
        self.health.retain(|id, _| goal.is_some() && answers.contains_key(id));
        for (id, answer) in answers {
            let health = self.health.entry(*id).or_default();
            let is_heard = answer.is_ok() || is_unknown(answer);
            let peer = status.peers.iter().find(|peer| peer.id == *id);
            let matched = peer.map(|peer| peer.matched);
            health.receives_snapshot =
                is_heard && peer.is_some_and(|peer| peer.state == consensus::PeerState::Snapshot);
            let is_current = *id == facts.config.node || goal.is_some() && matched >= goal;
            let is_good = is_heard && is_current && !facts.has_alarm(*id);
            health.good_rounds = if is_good { health.good_rounds.saturating_add(1) } else { 0 };
            health.silent_since = health.silent_since.or(Some(now)).filter(|_| !is_heard);
            let silence = health.silent_since.map(|since| now.since(since));
            health.is_dead = silence.zip(facts.replace_after()).is_some_and(|(it, max)| it >= max);
            health.candidacy = match answer {
                Ok(Answer::Candidacy(candidacy)) => *candidacy,
                _ => Candidacy::default(),
            };
            if !is_heard && facts.connected.contains_key(id) {
                self.settled = None;
            }
        }
    }

    fn decide(&self, io: &mut Io, facts: &Facts) -> Option<Phase> {
        let term = facts.leading.filter(|term| self.goal.is_some_and(|(of, _)| of == *term))?;
        (self.members == facts.state.members).then_some(())?;
        let (step, reason) = self.situation(facts).next_step()?;
        let (task, incident) = match step {
            Step::Record(registry) => {
                info!("reason" = %reason, "updating the registry");
                (io.propose(state::set_registry(*registry), Some(term)), None)
            }
            Step::Remove(id) => {
                warn!("member" = facts.called(id), "reason" = %reason, "removing a member");
                (io.run(Task::Remove(id, term)), Some(Incident::Removed(id)))
            }
            Step::Transfer(id) => {
                info!("to" = facts.called(id), "reason" = %reason, "moving the leadership");
                (io.run(Task::Transfer(id)), Some(Incident::Elected(id)))
            }
        };
        Some(Phase::Acting(task, incident, reason))
    }

    fn situation<'a>(&'a self, facts: &'a Facts) -> Situation<'a> {
        let registry: &Registry = facts.state.registry();
        Situation {
            leader: facts.config.node,
            has_autopilot: facts.replace_after().is_some() && facts.state.level >= Level::REGISTRY,
            is_suspect: facts.state.alarms.any(AlarmType::Corrupt),
            members: &facts.state.members,
            registry,
            health: &self.health,
        }
    }
}

fn connections(facts: &Facts) -> Option<(Term, Vec<Time>)> {
    Some((facts.leading?, facts.connected.values().copied().collect()))
}
