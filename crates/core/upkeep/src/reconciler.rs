//! The leader's reconciliation loop. It removes dead and surplus members for the autopilot. It also
//! transfers leadership, either to a voter with a higher priority, or away from a *drained* member,
//! one that an operator is about to stop. The desired membership is stored in the registry.
//!
//! In each round, the leader polls all members, and reads their replication progress. [`rules`]
//! then picks at most one action. The next round starts when that action has finished, so only one
//! change happens at a time. The `promotion` module fills vacant voter seats.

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

use self::rules::{ActionPlanner, ActionReason, MemberHealth, ReconcileAction};
use crate::broadcast::{Broadcast, PeerResponses, is_unsupported};
use crate::effect::{Task, TaskId, TaskOutput};
use crate::facts::{LeaderTimer, UpkeepFacts};
use crate::incident::Incident;
use crate::io::TaskIo;
use crate::peer_rpc::{PeerRequest, PeerResponse, ReconcilerSettings};

/// The interval between two rounds. A member counts as healthy if its log lags by less than one
/// round.
pub(crate) const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// How long a member declines leadership after losing it. This limits a member whose disk keeps
/// stalling to one leadership transfer per period.
const LEADER_COOLDOWN: Duration = Duration::from_secs(60);

/// The state machine of the reconciliation loop.
#[derive(Default)]
pub(crate) struct Reconciler {
    timer: LeaderTimer,
    phase: ReconcilerPhase,
    /// The term and commit index of the previous round, which a healthy member must have reached.
    target: Option<(Term, Index)>,
    /// Each member's health, as observed in the current term.
    health: BTreeMap<NodeId, MemberHealth>,
    /// The membership at the start of this round.
    members: Arc<Members>,
    /// The term and the peers' connection times at the last round. Without the autopilot, no action
    /// can become necessary until one of them changes. `None` forces another round.
    last_connection_state: Option<(Term, Vec<Time>)>,
}

#[derive(Default)]
enum ReconcilerPhase {
    #[default]
    Idle,
    Polling(Broadcast),
    ReadingProgress(PeerResponses, TaskId),
    Deciding,
    /// Running the chosen action. The incident is recorded for operators if the action succeeds.
    Acting(TaskId, Option<Incident>, ActionReason),
}

/// Returns this member's response to [`PeerRequest::ReconcilerSettings`].
pub(crate) fn local_settings(io: &TaskIo, facts: &UpkeepFacts) -> ReconcilerSettings {
    ReconcilerSettings {
        has_autopilot: facts.replace_after().is_some(),
        is_replica: facts.member_info.is_replica,
        priority: facts.member_info.steering.unwrap_or_default().priority,
        saves_backups: facts.member_info.steering.unwrap_or_default().saves_backups,
        declines_leadership: facts.is_under_repair
            || facts.lost_leadership_at.is_some_and(|lost_at| io.now < lost_at + LEADER_COOLDOWN),
    }
}

impl Reconciler {
    /// Returns whether the next call of `advance` cannot start a change to the cluster.
    pub(crate) fn is_waiting(&self) -> bool {
        !matches!(self.phase, ReconcilerPhase::Deciding)
    }

    /// Returns whether the learner may be promoted now.
    pub(crate) fn may_promote(&self, facts: &UpkeepFacts, id: NodeId) -> bool {
        let is_acting = matches!(self.phase, ReconcilerPhase::Acting(..));
        !facts.has_voter_target() || !is_acting && self.planner(facts).may_promote(id)
    }

    /// Moves to the next phase. Returns `None` if the current phase has to wait, so `?` works like
    /// `.await`: the method is called again after the next event.
    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        self.phase = match &mut self.phase {
            ReconcilerPhase::Idle => {
                self.is_needed(facts).then_some(())?;
                self.timer.wait(io, facts, Some(ROUND_INTERVAL))?;
                self.members = Arc::clone(&facts.state.members);
                self.last_connection_state = connection_state(facts);
                ReconcilerPhase::Polling(Broadcast::start(
                    io,
                    facts.members(),
                    PeerRequest::ReconcilerSettings(()),
                ))
            }
            ReconcilerPhase::Polling(broadcast) => {
                ReconcilerPhase::ReadingProgress(broadcast.wait(io)?, io.run(Task::ConsensusStatus))
            }
            ReconcilerPhase::ReadingProgress(responses, task) => match io.result(*task)? {
                Ok(TaskOutput::ConsensusStatus(status)) => {
                    let responses = core::mem::take(responses);
                    // The first round of a term only sets the target index.
                    let has_target = self.target.is_some_and(|(term, _)| term == status.term);
                    self.update_health(io.now, facts, &responses, &status);
                    if has_target { ReconcilerPhase::Deciding } else { ReconcilerPhase::Idle }
                }
                _ => ReconcilerPhase::Idle,
            },
            ReconcilerPhase::Deciding => self.decide(io, facts).unwrap_or_default(),
            ReconcilerPhase::Acting(task, incident, reason) => {
                match (io.result(*task)?, incident.take()) {
                    (Ok(_), Some(incident)) => io.record_incident(incident, &reason),
                    (Ok(_), None) => {}
                    (Err(error), _) => {
                        warn!("reason" = %reason, "error" = %error, "failed to steer the cluster");
                        // The target of a transfer may have refused leadership. Reset the counts,
                        // so that it must be healthy for several rounds before the next attempt.
                        self.health.values_mut().for_each(|health| health.healthy_rounds = 0);
                    }
                }
                ReconcilerPhase::Idle
            }
        };
        Some(())
    }

    /// Returns whether a round should run. Rounds run only on the leader of a Raft cluster without
    /// etcd members. Without the autopilot or leader priorities, a round runs only if the leader is
    /// drained, or after a connection or the leader has changed.
    fn is_needed(&self, facts: &UpkeepFacts) -> bool {
        let Some(own_config) = facts.member_info.steering else { return false };
        let is_preferred = |health: &MemberHealth| health.settings.priority > own_config.priority;
        facts.leader_term.is_some()
            && facts.policy().pinned.is_none()
            && !facts.has_journal
            && (own_config.replace_after.is_some()
                || facts.state.registry().drained.contains(&facts.config.node.0)
                || self.health.values().any(is_preferred)
                || self.last_connection_state != connection_state(facts))
    }

    /// Updates each member's health from its response and its replication progress.
    fn update_health(
        &mut self,
        now: Time,
        facts: &UpkeepFacts,
        responses: &PeerResponses,
        status: &consensus::Status,
    ) {
        let previous = self.target.replace((status.term, status.commit));
        let target = previous.filter(|(term, _)| *term == status.term).map(|(_, target)| target);
        // Discard the health records of earlier terms. A peer may have seemed dead only because
        // this member was partitioned.
        self.health.retain(|id, _| target.is_some() && responses.contains_key(id));
        for (id, response) in responses {
            let health = self.health.entry(*id).or_default();
            let responded = response.is_ok() || is_unsupported(response);
            let peer = status.peers.iter().find(|peer| peer.id == *id);
            let matched = peer.map(|peer| peer.matched);
            health.is_receiving_snapshot =
                responded && peer.is_some_and(|peer| peer.state == consensus::PeerState::Snapshot);
            let is_caught_up = *id == facts.config.node || target.is_some() && matched >= target;
            let is_healthy = responded && is_caught_up && !facts.has_alarm(*id);
            health.healthy_rounds =
                if is_healthy { health.healthy_rounds.saturating_add(1) } else { 0 };
            health.unresponsive_since =
                health.unresponsive_since.or(Some(now)).filter(|_| !responded);
            let silence = health.unresponsive_since.map(|since| now.since(since));
            health.is_dead =
                silence.zip(facts.replace_after()).is_some_and(|(elapsed, max)| elapsed >= max);
            health.settings = match response {
                Ok(PeerResponse::ReconcilerSettings(settings)) => *settings,
                _ => ReconcilerSettings::default(),
            };
            if !responded && facts.connected.contains_key(id) {
                self.last_connection_state = None;
            }
        }
    }

    /// Starts the action that the rules pick, unless the term or the membership changed during the
    /// round.
    fn decide(&self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<ReconcilerPhase> {
        let term = facts
            .leader_term
            .filter(|term| self.target.is_some_and(|(target_term, _)| target_term == *term))?;
        (self.members == facts.state.members).then_some(())?;
        let (action, reason) = self.planner(facts).next_action()?;
        let (task, incident) = match action {
            ReconcileAction::SetRegistry(registry) => {
                info!("reason" = %reason, "updating the registry");
                (io.propose(state::OwnCommand::SetRegistry(registry).into(), Some(term)), None)
            }
            ReconcileAction::Remove(id) => {
                warn!("member" = facts.describe(id), "reason" = %reason, "removing a member");
                (io.run(Task::Remove(id, term)), Some(Incident::Removed(id)))
            }
            ReconcileAction::TransferLeader(id) => {
                info!("to" = facts.describe(id), "reason" = %reason, "moving the leadership");
                (io.run(Task::TransferLeader(id)), Some(Incident::Elected(id)))
            }
        };
        Some(ReconcilerPhase::Acting(task, incident, reason))
    }

    fn planner<'a>(&'a self, facts: &'a UpkeepFacts) -> ActionPlanner<'a> {
        let registry: &Registry = facts.state.registry();
        ActionPlanner {
            leader: facts.config.node,
            has_autopilot: facts.replace_after().is_some() && facts.state.level >= Level::REGISTRY,
            has_corrupt_alarm: facts.state.alarms.any(AlarmType::Corrupt),
            members: &facts.state.members,
            registry,
            health: &self.health,
        }
    }
}

/// Returns the term and the time at which each peer connected, or `None` if this member is not the
/// leader.
fn connection_state(facts: &UpkeepFacts) -> Option<(Term, Vec<Time>)> {
    Some((facts.leader_term?, facts.connected.values().copied().collect()))
}
