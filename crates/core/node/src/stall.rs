//! When a leader whose log stalls transfers its leadership, and to which voter.
//!
//! The leader samples the end of its log at each expired timer, so writes cost nothing. A member's
//! *lag* is the age of the oldest sample whose entries it has not made durable. The leader compares
//! its current lag with each voter's worst recent one. So disks that are all slow, or that stall
//! together, cause no transfer.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use consensus::{FailoverTiming, PeerState, PeerStatus, Role, Status};
use units::{Index, NodeId, Term, Time};

/// The number of samples that are kept. At their greatest density, they cover more than
/// [`WORST_LAG_TIMEOUTS`].
const SAMPLES_MAX: usize = 64;

/// At most this many samples are kept for each election timeout, however short the heartbeat is.
const SAMPLES_PER_TIMEOUT: u32 = 12;

/// A voter's worst lag is that of this many election timeouts, so that one fast sync of a slow disk
/// does not make it the successor.
const WORST_LAG_TIMEOUTS: u32 = 5;

/// The leader's lag must be this many times the successor's worst lag. Equal disks differ by less.
const LAG_RATIO_MIN: u32 = 4;

/// After a hand-over, a member distrusts short stalls for this many election timeouts. If it leads
/// again so soon, the hand-over has probably not helped.
const CAUTION_TIMEOUTS: u32 = 30;

/// The lag that a hand-over needs during that time, in election timeouts.
const CAUTIOUS_LAG_TIMEOUTS: u32 = 3;

/// The pause after a failed transfer, in election timeouts. A transfer blocks proposals for up to
/// one, so most of the time remains for them.
const RETRY_TIMEOUTS: u32 = 3;

/// Decides when a leader transfers its leadership because its log stalls.
#[derive(Clone, Debug)]
pub(crate) struct StallWatch {
    timing: FailoverTiming,
    /// The term of the samples and of the attempt.
    term: Term,
    /// Oldest first.
    samples: VecDeque<Sample>,
    /// When [`sample`](Self::sample) was last called.
    sampled_at: Time,
    attempt: Option<Attempt>,
    /// Until then a hand-over needs a lag of [`CAUTIOUS_LAG_TIMEOUTS`].
    cautious_until: Time,
}

#[derive(Clone, Debug)]
struct Sample {
    at: Time,
    /// The end of the leader's log.
    last: Index,
    /// The peers that lagged at this time, each with its lag.
    lags: Vec<(NodeId, Duration)>,
}

/// The latest transfer that the watch has requested.
#[derive(Clone, Copy, Debug)]
enum Attempt {
    Begun { to: NodeId, at: Time },
    Failed { to: NodeId, retry_at: Time },
}

impl StallWatch {
    /// A watch without samples.
    pub(crate) fn new(timing: FailoverTiming) -> Self {
        Self {
            timing,
            term: Term(0),
            samples: VecDeque::new(),
            sampled_at: Time::ZERO,
            attempt: None,
            cautious_until: Time::ZERO,
        }
    }

    /// Takes a sample. The node calls this on a leader, after each expired timer of consensus.
    /// Returns the voter to which the node must transfer the leadership, and the leader's lag.
    pub(crate) fn sample(&mut self, now: Time, status: &Status) -> Option<(NodeId, Duration)> {
        if status.role != Role::Leader {
            return None;
        }
        self.settle_attempt(now, status);
        self.record(now, status);
        let failed = match self.attempt {
            Some(Attempt::Failed { retry_at, .. }) if now < retry_at => return None,
            Some(Attempt::Failed { to, .. }) => Some(to),
            _ => None,
        };
        let lag = self.lag(now, status.persisted);
        if status.transferee.is_some()
            || lag < self.lag_min(now)
            || self.are_too_many_away(now, status, lag)
        {
            return None;
        }
        // Consensus transfers only to voters of the incoming half of a joint configuration.
        let may_lead = |peer: &&PeerStatus| {
            peer.state == PeerState::Replicate && status.conf_state.voters.contains(&peer.id)
        };
        let (successor, _) = status
            .peers
            .iter()
            .filter(may_lead)
            .map(|peer| (peer, self.worst_lag(now, peer)))
            .filter(|(_, worst)| worst.saturating_mul(LAG_RATIO_MIN) <= lag)
            .min_by_key(|(peer, worst)| (Some(peer.id) == failed, *worst, Reverse(peer.matched)))?;
        self.attempt = Some(Attempt::Begun { to: successor.id, at: now });
        Some((successor.id, lag))
    }

    /// Whether so many voters are unreachable that a successor needs this member's vote. That vote
    /// waits for the stalled disk, so a transfer would leave the cluster without a leader. It would
    /// stop reads and keep-alives, which need no disk.
    fn are_too_many_away(&self, now: Time, status: &Status, lag: Duration) -> bool {
        let voters = &status.conf_state.voters;
        let is_away = |peer: &&PeerStatus| {
            peer.state == PeerState::Probe
                && self.lag(now, peer.matched).saturating_mul(LAG_RATIO_MIN) > lag
        };
        let others = status.peers.iter().filter(|peer| voters.contains(&peer.id));
        let away = others.clone().filter(is_away).count();
        away > 0 && (others.count() - away) * 2 <= voters.len()
    }

    /// Finds out how the latest transfer has ended. It was a hand-over if its term is over.
    fn settle_attempt(&mut self, now: Time, status: &Status) {
        if status.term != self.term {
            if let Some(Attempt::Begun { at, .. }) = self.attempt.take() {
                self.cautious_until = at + self.timeouts(CAUTION_TIMEOUTS);
            }
        } else if let Some(Attempt::Begun { to, .. }) = self.attempt
            && status.transferee.is_none()
        {
            let retry_at = now + self.timeouts(RETRY_TIMEOUTS);
            self.attempt = Some(Attempt::Failed { to, retry_at });
        }
    }

    fn record(&mut self, now: Time, status: &Status) {
        let FailoverTiming { heartbeat, election_timeout, .. } = self.timing;
        // If the whole process was frozen, the age of the samples says nothing about its disk.
        let gap_max = heartbeat.saturating_mul(2).max(election_timeout / 3);
        if status.term != self.term || now.since(self.sampled_at) > gap_max {
            self.samples.clear();
        }
        self.term = status.term;
        self.sampled_at = now;
        let distance_min = election_timeout / SAMPLES_PER_TIMEOUT;
        if self.samples.back().is_some_and(|newest| now.since(newest.at) < distance_min) {
            return;
        }
        let lags = status.peers.iter().map(|peer| (peer.id, self.lag(now, peer.matched)));
        let lags = lags.filter(|(_, lag)| !lag.is_zero()).collect();
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(Sample { at: now, last: status.last.index, lags });
    }

    /// The lag of a member whose log is durable up to `durable`.
    fn lag(&self, now: Time, durable: Index) -> Duration {
        let oldest = self.samples.iter().find(|sample| sample.last > durable);
        oldest.map_or(Duration::ZERO, |sample| now.since(sample.at))
    }

    fn worst_lag(&self, now: Time, peer: &PeerStatus) -> Duration {
        let span = self.timeouts(WORST_LAG_TIMEOUTS);
        let recent = self.samples.iter().filter(|sample| now.since(sample.at) <= span);
        let lags = recent.flat_map(|sample| &sample.lags).filter(|(id, _)| *id == peer.id);
        lags.map(|(_, lag)| *lag).fold(self.lag(now, peer.matched), Duration::max)
    }

    /// The leader's lag from which it hands over.
    fn lag_min(&self, now: Time) -> Duration {
        if now < self.cautious_until {
            self.timeouts(CAUTIOUS_LAG_TIMEOUTS)
        } else {
            self.timing.election_timeout / 2
        }
    }

    fn timeouts(&self, count: u32) -> Duration {
        self.timing.election_timeout.saturating_mul(count)
    }
}

#[cfg(test)]
mod tests;
