//! Starts an election before the election timeout when the leader's process has exited.
//!
//! The transport can send a *report* that a peer is down. If that peer is the leader, a follower
//! waits briefly, forgets the leader, and then requests pre-votes. Each voter campaigns in its own
//! time slot. The slots are ordered by voter ID, so that split votes are rare.
//!
//! ```text
//!         leader reported down        leader stays silent
//!   Idle ─────────────────────► Suspecting ───► Forgetting ───► Campaigning
//!     │                                                             │ term increases
//!     └── rejects a pre-vote ──► RejectedPreVote ──► FinalCampaign ◄┘
//! ```
//!
//! A false report cannot depose a healthy leader: pre-votes do not change the term, and members
//! that have not forgotten the leader ignore them. The normal election timer keeps running, so an
//! election still happens if all early campaigns fail.
//!
//! If so many voters are reported down that no quorum remains, a follower assumes that its own
//! network has failed, and keeps its leader. It reconsiders when one of those voters sends a
//! message.

use alloc::collections::VecDeque;
use core::time::Duration;

use consensus::{Body, FailoverTiming, Leadership, Message};
use units::{ConfState, NodeId, Term, Time};

use crate::membership::is_quorum;

/// The maximum number of peers with a stored report. It is far above any cluster size.
const REPORTS_MAX: usize = 64;

/// Decides when the node makes consensus forget its leader and campaign early.
#[derive(Clone, Debug)]
pub(crate) struct EarlyElection {
    id: NodeId,
    timing: FailoverTiming,
    term: Term,
    /// The last known leader. It is retained when consensus forgets the leader, because the slot
    /// order depends on it.
    leader: Option<NodeId>,
    /// When the last message from a leader arrived.
    leader_seen_at: Time,
    /// The peers that are reported down and have not returned, with the time of their latest
    /// report. Oldest first.
    down_reports: VecDeque<(NodeId, Time)>,
    /// The sender of the latest pre-vote request, if that request is for the next term.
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
    /// The leader was reported down. A message from it before `until` cancels the report.
    Suspecting {
        until: Time,
    },
    /// The node is asking consensus to forget the leader. A learner has no slot.
    Forgetting {
        slot: Option<CampaignSlot>,
    },
    /// This member campaigns at `at`, and then once per round of slots until `end`.
    Campaigning {
        slot: CampaignSlot,
        at: Time,
        end: Time,
    },
    /// This member rejected a pre-vote at `at`, and will schedule its own campaign relative to that
    /// time.
    RejectedPreVote {
        at: Time,
    },
    /// This member campaigns one last time, at `at`.
    FinalCampaign {
        at: Time,
    },
}

/// A voter's time slot in a round of campaigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CampaignSlot {
    /// The number of voters with an earlier slot.
    position: u32,
    /// The number of slots in a round. It is greater than `position`.
    count: u32,
}

impl EarlyElection {
    /// Creates the state of a member that knows no leader and has received no report.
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

    /// Handles the transport's report that the peer's process has probably exited.
    pub(crate) fn handle_peer_down(&mut self, now: Time, peer: NodeId) {
        if peer == self.id {
            return;
        }
        self.down_reports.retain(|(reported_peer, _)| *reported_peer != peer);
        if self.down_reports.len() == REPORTS_MAX {
            self.down_reports.pop_front();
        }
        self.down_reports.push_back((peer, now));
        if self.leader == Some(peer) && self.phase == EarlyElectionPhase::Idle {
            // Wait briefly. If a proxy has dropped all of this member's connections, the reports
            // about the other peers arrive during the wait, and prevent the election.
            self.phase = EarlyElectionPhase::Suspecting { until: now + self.timing.heartbeat / 5 };
        }
    }

    /// Observes an incoming message before it is passed to consensus.
    pub(crate) fn observe_received(&mut self, now: Time, message: &Message) {
        match message.body {
            // Record the leader here, because `observe_leadership` runs only at the next poll,
            // which is too late. It is also not called at all if the leader is forgotten and
            // returns between two polls.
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

    /// Observes an outgoing message.
    pub(crate) fn observe_sent(&mut self, now: Time, message: &Message) {
        let Body::PreVoteAnswer { granted, .. } = message.body else { return };
        let is_for_next_term = self.candidate.take_if(|id| *id == message.to).is_some();
        if granted {
            // Give the candidate time to win. Shifting the slot by a fixed amount preserves the
            // order among the voters.
            if let EarlyElectionPhase::Campaigning { at, .. }
            | EarlyElectionPhase::RejectedPreVote { at }
            | EarlyElectionPhase::FinalCampaign { at } = &mut self.phase
            {
                *at = *at + self.timing.heartbeat;
            }
        } else if is_for_next_term && self.phase == EarlyElectionPhase::Idle {
            // The candidate has lost its leader, but its log is behind this member's, so this
            // member campaigns too.
            self.phase = EarlyElectionPhase::RejectedPreVote { at: now };
        }
    }

    /// Observes the leadership at startup, and after each change.
    pub(crate) fn observe_leadership(&mut self, now: Time, leadership: Leadership) {
        let is_new_term = leadership.term > self.term;
        self.phase = match self.phase {
            // The report may have arrived before consensus announced this leader.
            EarlyElectionPhase::Suspecting { .. } if leadership.leader == self.leader => self.phase,
            EarlyElectionPhase::Suspecting { .. } => EarlyElectionPhase::Idle,
            _ if leadership.leader.is_some() => EarlyElectionPhase::Idle,
            // A real election has started, and more pre-votes would disrupt it. Schedule one last
            // campaign, in case the vote is split. Real votes need disk writes, so that campaign
            // comes later, and its slots are twice as long.
            EarlyElectionPhase::Campaigning { slot, .. } if is_new_term => {
                let wait = self.timing.heartbeat.saturating_mul(2);
                EarlyElectionPhase::FinalCampaign {
                    at: now + wait + self.slots_duration(slot.position).saturating_mul(2),
                }
            }
            _ if is_new_term => EarlyElectionPhase::Idle,
            phase => phase,
        };
        self.term = leadership.term;
        self.leader = leadership.leader.or(self.leader);
    }

    /// Returns the next step that is due. The node calls this until it returns `None`, and performs
    /// each step immediately.
    pub(crate) fn next_step(&mut self, now: Time, conf: &ConfState) -> Option<EarlyElectionStep> {
        if let EarlyElectionPhase::RejectedPreVote { at } = self.phase {
            self.phase = match self.slot(conf) {
                // The rejected candidate may still win with the other voters, so leave it the first
                // slot.
                Some(slot) => EarlyElectionPhase::FinalCampaign {
                    at: at + self.slots_duration(slot.position + 1),
                },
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
                let at = now + self.slots_duration(slot.count);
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
                let at = now + self.slots_duration(slot.position);
                EarlyElectionPhase::Campaigning {
                    slot,
                    at,
                    end: now + self.timing.election_timeout,
                }
            }
            _ => EarlyElectionPhase::Idle,
        };
    }

    /// Returns when to call [`next_step`](Self::next_step). After `next_step` has returned `None`,
    /// the deadline is in the future.
    pub(crate) fn deadline(&self) -> Option<Time> {
        match self.phase {
            EarlyElectionPhase::Idle | EarlyElectionPhase::Forgetting { .. } => None,
            EarlyElectionPhase::Suspecting { until } => Some(until),
            EarlyElectionPhase::Campaigning { at, end, .. } => Some(at.min(end)),
            EarlyElectionPhase::RejectedPreVote { at }
            | EarlyElectionPhase::FinalCampaign { at } => Some(at),
        }
    }

    /// Handles a message from a peer other than the leader, and clears the report that this peer is
    /// down.
    ///
    /// The report is cleared only if a message from the leader has arrived since the report.
    /// Otherwise the connections to the peer and to the leader may have failed together, and the
    /// leader may simply be the last to reconnect.
    fn clear_report(&mut self, now: Time, from: NodeId) {
        let is_outdated = |(peer, at): &(NodeId, Time)| *peer == from && *at < self.leader_seen_at;
        let Some(position) = self.down_reports.iter().position(is_outdated) else { return };
        self.down_reports.remove(position);
        // Followers talk to each other only during elections, so a restarted peer is usually silent
        // until it requests a pre-vote. By then, this member may have counted that peer as down,
        // found no live quorum, and kept its leader. Reconsider that decision now.
        let is_leader_reported =
            self.down_reports.iter().any(|(peer, _)| Some(*peer) == self.leader);
        // After an election timeout, consensus responds to the pre-vote request anyway, and an
        // early campaign would only disrupt that election.
        let is_before_timeout = now.since(self.leader_seen_at) < self.timing.election_timeout;
        if self.phase == EarlyElectionPhase::Idle && is_leader_reported && is_before_timeout {
            self.phase = EarlyElectionPhase::Suspecting { until: now };
        }
    }

    /// Returns the duration of `count` slots. One slot is 0.3 heartbeat intervals, which is enough
    /// for a round trip. It is never zero, so that time passes between two rounds.
    fn slots_duration(&self, count: u32) -> Duration {
        (self.timing.heartbeat / 10 * 3).max(Duration::from_nanos(1)).saturating_mul(count)
    }

    /// Returns this member's slot among the voters other than the leader, or `None` if it is not a
    /// voter. If this member is itself the former leader, it gets the last slot.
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

    /// Returns whether the live voters form a quorum. A voter counts as live unless it was reported
    /// down within the last election timeout. Without a live quorum, the failure is probably in
    /// this member's own connections, not in the leader.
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
