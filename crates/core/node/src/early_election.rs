//! When a member campaigns before its election timeout.
//!
//! A transport can report that a peer's process has ended. If that peer leads, a follower waits a
//! moment, forgets the leader, and then takes turns with the other voters in asking for pre-votes.
//! The turns are in the order of the voters' IDs, so that votes are rarely split.
//!
//! ```text
//!         report about the leader           the leader stays silent
//!   Idle ─────────────────────────► Suspecting ───► Forgetting ───► Turns
//!     │                                                               │ the term rises
//!     └── a pre-vote was rejected ──► Rejected ───► OneTurn ◄─────────┘
//! ```
//!
//! A report may be wrong. That deposes no healthy leader, because pre-votes change no term, and
//! members that have not forgotten the leader ignore them. The election timer of consensus runs
//! beside the turns, so an election happens even if all turns fail.
//!
//! A follower keeps its leader if too many voters are reported. It checks that again when a message
//! shows that one of them has returned.

use alloc::collections::VecDeque;
use core::time::Duration;

use consensus::{Body, FailoverTiming, Leadership, Message};
use units::{ConfState, NodeId, Term, Time};

use crate::membership::is_quorum;

/// The number of peers whose latest report is kept. It is far above the size of a cluster.
const REPORTS_MAX: usize = 64;

/// Decides when the node makes consensus forget its leader and campaign early.
#[derive(Clone, Debug)]
pub(crate) struct EarlyElection {
    id: NodeId,
    timing: FailoverTiming,
    term: Term,
    /// The latest known leader. It stays when consensus forgets it, because ranks depend on it.
    leader: Option<NodeId>,
    /// When the latest message of a leader arrived.
    leader_seen_at: Time,
    /// The latest report about each peer that has not returned, oldest first.
    down_reports: VecDeque<(NodeId, Time)>,
    /// The sender of the latest request for a pre-vote, if that request is for the next term.
    candidate: Option<NodeId>,
    phase: EarlyElectionPhase,
}

/// A call that the node must make to consensus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EarlyElectionStep {
    /// Call `forget_leader`, and pass the result to [`EarlyElection::finish_forgetting`].
    ForgetLeader,
    /// Call `campaign_early`.
    Campaign,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EarlyElectionPhase {
    Idle,
    /// The leader was reported. A message from it before `until` refutes the report.
    Suspecting {
        until: Time,
    },
    /// The node asks consensus to forget the leader. A learner has no rank.
    Forgetting {
        slot: Option<CampaignSlot>,
    },
    /// This member campaigns at `at`, and then once in each round until `end`.
    Campaigning {
        slot: CampaignSlot,
        at: Time,
        end: Time,
    },
    /// This member has rejected a pre-vote. Its turn counts from `at`, once its rank is known.
    RejectedPreVote {
        at: Time,
    },
    /// This member campaigns once more.
    FinalCampaign {
        at: Time,
    },
}

/// A voter's position in the order of turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CampaignSlot {
    /// The number of voters whose turn comes earlier.
    position: u32,
    /// The number of turns in a round. It is above `position`.
    count: u32,
}

impl EarlyElection {
    /// A member that knows no leader and has received no report.
    pub(crate) fn new(id: NodeId, timing: FailoverTiming) -> Self {
        Self {
            id,
            timing,
            term: Term(0),
            leader: None,
            leader_seen_at: Time::ZERO,
            down_reports: VecDeque::new(),
            candidate: None,
            phase: EarlyElectionPhase::Idle,
        }
    }

    /// Handles the transport's report that the peer's process has probably ended.
    pub(crate) fn peer_down(&mut self, now: Time, peer: NodeId) {
        if peer == self.id {
            return;
        }
        self.down_reports.retain(|(reported, _)| *reported != peer);
        if self.down_reports.len() == REPORTS_MAX {
            self.down_reports.pop_front();
        }
        self.down_reports.push_back((peer, now));
        if self.leader == Some(peer) && self.phase == EarlyElectionPhase::Idle {
            // If a proxy has broken all links, the reports about the other peers arrive meanwhile.
            self.phase = EarlyElectionPhase::Suspecting { until: now + self.timing.heartbeat / 5 };
        }
    }

    /// Observes a received message, before consensus gets it.
    pub(crate) fn observe_received(&mut self, now: Time, message: &Message) {
        match message.body {
            // `changed` is not enough. It follows only at the next poll, and not at all if the
            // leader was forgotten and has returned since the last one.
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. }
                if message.term >= Some(self.term) =>
            {
                self.leader = Some(message.from);
                self.phase = EarlyElectionPhase::Idle;
            }
            Body::PreVote { .. } => {
                self.candidate = (message.term == Some(self.term.next())).then_some(message.from);
            }
            _ => {}
        }
        if self.leader == Some(message.from) {
            self.leader_seen_at = now;
            self.down_reports.retain(|(peer, _)| *peer != message.from);
            if matches!(self.phase, EarlyElectionPhase::Suspecting { .. }) {
                self.phase = EarlyElectionPhase::Idle;
            }
        } else {
            self.clear_report(now, message.from);
        }
    }

    /// Observes a message that consensus sends.
    pub(crate) fn observe_sent(&mut self, now: Time, message: &Message) {
        let Body::PreVoteAnswer { granted, .. } = message.body else { return };
        let is_for_next_term = self.candidate.take_if(|id| *id == message.to).is_some();
        if granted {
            // The candidate gets time to win. Adding to the turn keeps the order among the voters.
            if let EarlyElectionPhase::Campaigning { at, .. }
            | EarlyElectionPhase::RejectedPreVote { at }
            | EarlyElectionPhase::FinalCampaign { at } = &mut self.phase
            {
                *at = *at + self.timing.heartbeat;
            }
        } else if is_for_next_term && self.phase == EarlyElectionPhase::Idle {
            // The candidate has lost the leader, and its log is shorter than this member's.
            self.phase = EarlyElectionPhase::RejectedPreVote { at: now };
        }
    }

    /// Observes the leadership, at the start and after each change.
    pub(crate) fn observe_leadership(&mut self, now: Time, leadership: Leadership) {
        let is_new_term = leadership.term > self.term;
        self.phase = match self.phase {
            // The report may have arrived before the change that announces this leader.
            EarlyElectionPhase::Suspecting { .. } if leadership.leader == self.leader => self.phase,
            EarlyElectionPhase::Suspecting { .. } => EarlyElectionPhase::Idle,
            _ if leadership.leader.is_some() => EarlyElectionPhase::Idle,
            // A campaign has begun, and further turns would disturb it. Its votes need writes, so
            // the turn that resolves a split vote comes later, and at a greater distance.
            EarlyElectionPhase::Campaigning { slot, .. } if is_new_term => {
                let wait = self.timing.heartbeat.saturating_mul(2);
                EarlyElectionPhase::FinalCampaign {
                    at: now + wait + self.slot_time(slot.position).saturating_mul(2),
                }
            }
            _ if is_new_term => EarlyElectionPhase::Idle,
            phase => phase,
        };
        self.term = leadership.term;
        self.leader = leadership.leader.or(self.leader);
    }

    /// The next step that is due. The node calls this until it returns `None`, and carries out each
    /// step at once.
    pub(crate) fn next_step(&mut self, now: Time, conf: &ConfState) -> Option<EarlyElectionStep> {
        if let EarlyElectionPhase::RejectedPreVote { at } = self.phase {
            self.phase = match self.slot(conf) {
                // The rejected candidate can win with the other voters, so it gets the first turn.
                Some(slot) => {
                    EarlyElectionPhase::FinalCampaign { at: at + self.slot_time(slot.position + 1) }
                }
                None => EarlyElectionPhase::Idle,
            };
        }
        if self.deadline()? > now {
            return None;
        }
        let (phase, step) = match self.phase {
            EarlyElectionPhase::Suspecting { .. } if self.has_live_quorum(now, conf) => (
                EarlyElectionPhase::Forgetting { slot: self.slot(conf) },
                Some(EarlyElectionStep::ForgetLeader),
            ),
            EarlyElectionPhase::Campaigning { slot, end, .. }
                if now < end && self.has_live_quorum(now, conf) =>
            {
                let at = now + self.slot_time(slot.count);
                (
                    EarlyElectionPhase::Campaigning { slot, at, end },
                    Some(EarlyElectionStep::Campaign),
                )
            }
            EarlyElectionPhase::FinalCampaign { .. } => {
                (EarlyElectionPhase::Idle, Some(EarlyElectionStep::Campaign))
            }
            _ => (EarlyElectionPhase::Idle, None),
        };
        self.phase = phase;
        step
    }

    /// Handles the result of `forget_leader`, directly after [`EarlyElectionStep::ForgetLeader`].
    pub(crate) fn finish_forgetting(&mut self, now: Time, has_forgotten: bool) {
        self.phase = match self.phase {
            EarlyElectionPhase::Forgetting { slot: Some(slot) } if has_forgotten => {
                let at = now + self.slot_time(slot.position);
                EarlyElectionPhase::Campaigning {
                    slot,
                    at,
                    end: now + self.timing.election_timeout,
                }
            }
            _ => EarlyElectionPhase::Idle,
        };
    }

    /// When to call [`next`](Self::next_step). After that has returned `None`, the deadline is in the
    /// future.
    pub(crate) fn deadline(&self) -> Option<Time> {
        match self.phase {
            EarlyElectionPhase::Idle | EarlyElectionPhase::Forgetting { .. } => None,
            EarlyElectionPhase::Suspecting { until } => Some(until),
            EarlyElectionPhase::Campaigning { at, end, .. } => Some(at.min(end)),
            EarlyElectionPhase::RejectedPreVote { at }
            | EarlyElectionPhase::FinalCampaign { at } => Some(at),
        }
    }

    /// Handles a message of a peer that does not lead. The report about that peer stays unless the
    /// leader has sent a message after it. Otherwise both links may have failed together, and the
    /// leader's may only be the last one to return.
    fn clear_report(&mut self, now: Time, from: NodeId) {
        let is_outdated = |(peer, at): &(NodeId, Time)| *peer == from && *at < self.leader_seen_at;
        let Some(position) = self.down_reports.iter().position(is_outdated) else { return };
        self.down_reports.remove(position);
        // Followers exchange messages only in elections. So a restarted peer's first one is usually
        // a request for a pre-vote, and arrives after this member has decided to keep the leader.
        let is_leader_reported =
            self.down_reports.iter().any(|(peer, _)| Some(*peer) == self.leader);
        // After an election timeout, consensus answers the request, and a turn would disturb that.
        let is_early = now.since(self.leader_seen_at) < self.timing.election_timeout;
        if self.phase == EarlyElectionPhase::Idle && is_leader_reported && is_early {
            self.phase = EarlyElectionPhase::Suspecting { until: now };
        }
    }

    /// The duration of `count` turns. One turn is 0.3 heartbeats, which is enough for a round trip.
    /// It is never zero, so that time passes between two rounds.
    fn slot_time(&self, count: u32) -> Duration {
        (self.timing.heartbeat / 10 * 3).max(Duration::from_nanos(1)).saturating_mul(count)
    }

    /// This member's rank among the voters without the leader; `None` if it is no voter. A former
    /// leader comes last.
    fn slot(&self, conf: &ConfState) -> Option<CampaignSlot> {
        let only_outgoing = conf.voters_outgoing.iter().filter(|id| !conf.voters.contains(id));
        let mut slot = CampaignSlot { position: 0, count: 1 };
        let mut is_voter = false;
        for voter in conf.voters.iter().chain(only_outgoing).copied() {
            if voter == self.id {
                is_voter = true;
            } else if Some(voter) != self.leader {
                slot.position += u32::from(voter < self.id || self.leader == Some(self.id));
                slot.count += 1;
            }
        }
        is_voter.then_some(slot)
    }

    /// Whether the voters without a report from the last election timeout are a quorum. If they are
    /// not, this member's own links have probably failed, and not the leader.
    fn has_live_quorum(&self, now: Time, conf: &ConfState) -> bool {
        let is_reported = |voter: NodeId| {
            let is_recent = |at: Time| now.since(at) < self.timing.election_timeout;
            self.down_reports.iter().any(|(peer, at)| *peer == voter && is_recent(*at))
        };
        is_quorum(conf, |voter| !is_reported(voter))
    }
}

#[cfg(test)]
mod tests;
