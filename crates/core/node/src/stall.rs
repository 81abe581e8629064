//! When a leader whose log stalls transfers its leadership, and to which voter.
//!
//! The leader samples the end of its log at each expired timer, so writes cost nothing. A member's
//! *lag* is the age of the oldest sample whose entries it has not made durable. The leader compares
//! its current lag with each voter's worst recent one. So disks that are all slow, or that stall
//! together, cause no transfer.
//!
//! The leader steps down when its successor asks for votes, but its own vote waits for the stalled
//! disk. So it transfers only if the healthy voters are a quorum without it. Otherwise the cluster
//! would have no leader, and would lose the reads and keep-alives that need no disk.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use consensus::{Body, FailoverTiming, Message, PeerState, PeerStatus, Role, Status};
use units::{Index, NodeId, Term, Time};

use crate::membership::is_quorum;

/// The number of samples that are kept. At their greatest density, they cover more than
/// [`WORST_LAG_TIMEOUTS`].
const SAMPLES_MAX: usize = 64;

/// At most this many samples are kept for each election timeout, however short the heartbeat is.
const SAMPLES_PER_TIMEOUT: u32 = 12;

/// A voter's worst lag is that of this many election timeouts, so that one fast sync of a slow disk
/// does not make it healthy.
const WORST_LAG_TIMEOUTS: u32 = 5;

/// The leader's lag is at least this many times a healthy voter's worst lag. Equal disks differ by
/// less.
const LAG_RATIO_MIN: u32 = 4;

/// A healthy voter has answered a heartbeat within this many heartbeat intervals. The second
/// interval allows for a late answer.
const SILENT_HEARTBEATS_MAX: u32 = 2;

/// After a hand-over, a member distrusts short stalls for this many election timeouts. If it leads
/// again so soon, the hand-over has probably not helped.
const COOLDOWN_TIMEOUTS: u32 = 30;

/// The lag that a hand-over needs during that time, in election timeouts.
const COOLDOWN_LAG_TIMEOUTS: u32 = 3;

/// The pause after a failed transfer, in election timeouts. A transfer blocks proposals for up to
/// one, so most of the time remains for them.
const RETRY_TIMEOUTS: u32 = 3;

/// Decides when a leader transfers its leadership because its log stalls.
#[derive(Clone, Debug)]
pub(crate) struct DiskStallDetector {
    timing: FailoverTiming,
    /// The term of the samples and of the attempt.
    term: Term,
    /// Oldest first.
    samples: VecDeque<LagSample>,
    /// When [`sample`](Self::sample) was last called.
    sampled_at: Time,
    /// When each peer of the latest status last answered a heartbeat. A lag is not enough, because
    /// a peer that fails after the last write has none.
    heartbeat_ack_at: BTreeMap<NodeId, Option<Time>>,
    attempt: Option<TransferAttempt>,
    /// Until then a hand-over needs a lag of [`COOLDOWN_LAG_TIMEOUTS`].
    cooldown_until: Time,
}

#[derive(Clone, Debug)]
struct LagSample {
    at: Time,
    /// The end of the leader's log.
    last: Index,
    /// The peers that lagged at this time, each with its lag.
    lags: Vec<(NodeId, Duration)>,
}

/// The latest transfer that the watch has requested.
#[derive(Clone, Copy, Debug)]
enum TransferAttempt {
    Started { to: NodeId, at: Time },
    Failed { to: NodeId, retry_at: Time },
}

impl DiskStallDetector {
    /// A watch without samples.
    pub(crate) fn new(timing: FailoverTiming) -> Self {
        Self {
            timing,
            term: Term(0),
            samples: VecDeque::new(),
            sampled_at: Time::ZERO,
            heartbeat_ack_at: BTreeMap::new(),
            attempt: None,
            cooldown_until: Time::ZERO,
        }
    }

    /// Observes a received message.
    pub(crate) fn observe_received(&mut self, now: Time, message: &Message) {
        if matches!(message.body, Body::HeartbeatAnswer { .. })
            && let Some(at) = self.heartbeat_ack_at.get_mut(&message.from)
        {
            *at = Some(now);
        }
    }

    /// Takes a sample. The node calls this on a leader, after each expired timer of consensus.
    /// Returns the voter to which the node must transfer the leadership, and the leader's lag.
    pub(crate) fn sample(&mut self, now: Time, status: &Status) -> Option<(NodeId, Duration)> {
        if status.role != Role::Leader {
            return None;
        }
        self.update_attempt(now, status);
        self.record(now, status);
        let failed = match self.attempt {
            Some(TransferAttempt::Failed { retry_at, .. }) if now < retry_at => return None,
            Some(TransferAttempt::Failed { to, .. }) => Some(to),
            _ => None,
        };
        let lag = self.lag(now, status.persisted);
        if status.transferee.is_some() || lag < self.lag_threshold(now) {
            return None;
        }
        let healthy: Vec<(&PeerStatus, Duration)> = status
            .peers
            .iter()
            .filter(|peer| self.is_responsive(now, peer))
            .map(|peer| (peer, self.worst_lag(now, peer)))
            .filter(|(_, worst)| worst.saturating_mul(LAG_RATIO_MIN) <= lag)
            .collect();
        let conf = &status.conf_state;
        if !is_quorum(conf, |voter| healthy.iter().any(|(peer, _)| peer.id == voter)) {
            return None;
        }
        // Consensus transfers only to voters of the incoming half of a joint configuration.
        let (successor, _) = healthy
            .into_iter()
            .filter(|(peer, _)| conf.voters.contains(&peer.id))
            .min_by_key(|(peer, worst)| (Some(peer.id) == failed, *worst, Reverse(peer.matched)))?;
        self.attempt = Some(TransferAttempt::Started { to: successor.id, at: now });
        Some((successor.id, lag))
    }

    /// Whether the peer receives entries and answers heartbeats.
    fn is_responsive(&self, now: Time, peer: &PeerStatus) -> bool {
        let silence_max = self.timing.heartbeat.saturating_mul(SILENT_HEARTBEATS_MAX);
        peer.state == PeerState::Replicate
            && self.last_heartbeat_ack(peer.id).is_some_and(|at| now.since(at) <= silence_max)
    }

    fn last_heartbeat_ack(&self, peer: NodeId) -> Option<Time> {
        self.heartbeat_ack_at.get(&peer).copied().flatten()
    }

    /// Finds out how the latest transfer has ended. It was a hand-over if its term is over.
    fn update_attempt(&mut self, now: Time, status: &Status) {
        if status.term != self.term {
            if let Some(TransferAttempt::Started { at, .. }) = self.attempt.take() {
                self.cooldown_until = at + self.timeouts(COOLDOWN_TIMEOUTS);
            }
        } else if let Some(TransferAttempt::Started { to, .. }) = self.attempt
            && status.transferee.is_none()
        {
            let retry_at = now + self.timeouts(RETRY_TIMEOUTS);
            self.attempt = Some(TransferAttempt::Failed { to, retry_at });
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
        self.heartbeat_ack_at =
            status.peers.iter().map(|peer| (peer.id, self.last_heartbeat_ack(peer.id))).collect();
        let interval_min = election_timeout / SAMPLES_PER_TIMEOUT;
        if self.samples.back().is_some_and(|newest| now.since(newest.at) < interval_min) {
            return;
        }
        let lags = status.peers.iter().map(|peer| (peer.id, self.lag(now, peer.matched)));
        let lags = lags.filter(|(_, lag)| !lag.is_zero()).collect();
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(LagSample { at: now, last: status.last.index, lags });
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
    fn lag_threshold(&self, now: Time) -> Duration {
        if now < self.cooldown_until {
            self.timeouts(COOLDOWN_LAG_TIMEOUTS)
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
