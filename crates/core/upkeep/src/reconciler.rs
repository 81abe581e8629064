//! The leader's reconciliation loop. It removes dead and surplus members for the autopilot
//! (automatic membership management), and transfers leadership away from a drained member or to a
//! preferred one.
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

/// The interval between two rounds. A healthy member lags by less than this.
pub(crate) const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// How long a member declines leadership after losing it. So a disk that keeps stalling causes at
/// most one leadership transfer in this period.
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
    /// The term and peer connection times of the last round. Without the autopilot, no action can
    /// become necessary until they change.
    stable_for: Option<(Term, Vec<Time>)>,
}

#[derive(Default)]
enum ReconcilerPhase {
    #[default]
    Idle,
    Polling(Broadcast),
    ReadingProgress(PeerResponses, TaskId),
    Deciding,
    Acting(TaskId, Option<Incident>, ActionReason),
}

/// Returns this member's response to [`PeerRequest::ReconcilerSettings`].
pub(crate) fn local_settings(io: &TaskIo, facts: &UpkeepFacts) -> ReconcilerSettings {
    ReconcilerSettings {
        has_autopilot: facts.replace_after().is_some(),
        is_replica: facts.member_info.is_replica,
        priority: facts.member_info.steering.unwrap_or_default().priority,
        saves_backups: facts.member_info.steering.unwrap_or_default().saves_backups,
        declines_leadership: facts.is_in_repair
            || facts.lost_leadership_at.is_some_and(|end| io.now < end + LEADER_COOLDOWN),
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

    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        self.phase = match &mut self.phase {
            ReconcilerPhase::Idle => {
                self.is_needed(facts).then_some(())?;
                self.timer.wait(io, facts, Some(ROUND_INTERVAL))?;
                self.members = Arc::clone(&facts.state.members);
                self.stable_for = connection_state(facts);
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
                        // A member that refused leadership must again be healthy for several
                        // rounds.
                        self.health.values_mut().for_each(|health| health.healthy_rounds = 0);
                    }
                }
                ReconcilerPhase::Idle
            }
        };
        Some(())
    }

    /// Returns whether a round should run. Without the autopilot or leader priorities, a round runs
    /// only after a connection or the leader has changed.
    fn is_needed(&self, facts: &UpkeepFacts) -> bool {
        let Some(own) = facts.member_info.steering else { return false };
        let is_preferred = |health: &MemberHealth| health.settings.priority > own.priority;
        facts.leading.is_some()
            && facts.policy().pinned.is_none()
            && !facts.has_journal
            && (own.replace_after.is_some()
                || facts.state.registry().drained.contains(&facts.config.node.0)
                || self.health.values().any(is_preferred)
                || self.stable_for != connection_state(facts))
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
        // Health resets with each term, because this member may have been the unreachable one.
        self.health.retain(|id, _| target.is_some() && responses.contains_key(id));
        for (id, response) in responses {
            let health = self.health.entry(*id).or_default();
            let responded = response.is_ok() || is_unsupported(response);
            let peer = status.peers.iter().find(|peer| peer.id == *id);
            let matched = peer.map(|peer| peer.matched);
            health.receives_snapshot =
                responded && peer.is_some_and(|peer| peer.state == consensus::PeerState::Snapshot);
            let is_caught_up = *id == facts.config.node || target.is_some() && matched >= target;
            let is_healthy = responded && is_caught_up && !facts.has_alarm(*id);
            health.healthy_rounds =
                if is_healthy { health.healthy_rounds.saturating_add(1) } else { 0 };
            health.silent_since = health.silent_since.or(Some(now)).filter(|_| !responded);
            let silence = health.silent_since.map(|since| now.since(since));
            health.is_dead = silence.zip(facts.replace_after()).is_some_and(|(it, max)| it >= max);
            health.settings = match response {
                Ok(PeerResponse::ReconcilerSettings(settings)) => *settings,
                _ => ReconcilerSettings::default(),
            };
            if !responded && facts.connected.contains_key(id) {
                self.stable_for = None;
            }
        }
    }

    /// Starts the action that the rules pick, unless the term or the membership changed during the
    /// round.
    fn decide(&self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<ReconcilerPhase> {
        let term = facts.leading.filter(|term| self.target.is_some_and(|(of, _)| of == *term))?;
        (self.members == facts.state.members).then_some(())?;
        let (step, reason) = self.planner(facts).next_action()?;
        let (task, incident) = match step {
            ReconcileAction::SetRegistry(registry) => {
                info!("reason" = %reason, "updating the registry");
                (io.propose(state::set_registry(*registry), Some(term)), None)
            }
            ReconcileAction::Remove(id) => {
                warn!("member" = facts.describe(id), "reason" = %reason, "removing a member");
                (io.run(Task::Remove(id, term)), Some(Incident::Removed(id)))
            }
            ReconcileAction::Transfer(id) => {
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

fn connection_state(facts: &UpkeepFacts) -> Option<(Term, Vec<Time>)> {
    Some((facts.leading?, facts.connected.values().copied().collect()))
}
