//! Detects that the leader's disk has stalled, and chooses a voter to transfer leadership to.
//!
//! The leader samples its last log index on each consensus timeout, so the write path has no
//! overhead. A member's *lag* is the age of the oldest sample whose entries are not yet durable on
//! that member. The leader compares its current lag with each voter's worst recent lag, so disks
//! that are all slow, or that stall together, cause no transfer.
//!
//! The leader steps down when the transferee requests votes, but its own vote has to wait for the
//! stalled disk. It therefore transfers only if the healthy voters form a quorum without it.
//! Otherwise the cluster would be left without a leader, and even reads and lease keep-alives,
//! which need no disk, would fail.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use consensus::{Body, FailoverTiming, Message, PeerState, PeerStatus, Role, Status};
use units::{Index, NodeId, Term, Time};

use crate::membership::is_quorum;

/// The number of retained samples. Even at the highest sampling rate, they span more than
/// [`WORST_LAG_TIMEOUTS`] election timeouts.
const SAMPLES_MAX: usize = 64;

/// The maximum number of samples per election timeout, however short the heartbeat interval is.
const SAMPLES_PER_TIMEOUT: u32 = 12;

/// A voter's worst lag is measured over this many election timeouts, so that one fast fsync does
/// not make a slow disk look healthy.
const WORST_LAG_TIMEOUTS: u32 = 5;

/// A voter is healthy only if the leader's lag is at least this many times the voter's worst lag.
/// Comparable disks differ by less.
const LAG_RATIO_MIN: u32 = 4;

/// A healthy voter has responded to a heartbeat within this many heartbeat intervals. The second
/// interval allows for a late response.
const SILENT_HEARTBEATS_MAX: u32 = 2;

/// After a transfer, a member ignores short stalls for this many election timeouts. If it becomes
/// the leader again within that time, the transfer has probably not helped.
const COOLDOWN_TIMEOUTS: u32 = 30;

/// The lag that triggers a transfer during the cooldown, in election timeouts.
const COOLDOWN_LAG_TIMEOUTS: u32 = 3;

/// The backoff after a failed transfer, in election timeouts. Each transfer blocks proposals for up
/// to one election timeout, so this backoff keeps the leader available most of the time.
const RETRY_TIMEOUTS: u32 = 3;

/// Decides when a leader transfers its leadership because its log writes are stalled.
#[derive(Clone, Debug)]
pub(crate) struct DiskStallDetector {
    timing: FailoverTiming,
    /// The term to which `samples` and `attempt` belong.
    term: Term,
    /// Oldest first.
    samples: VecDeque<LagSample>,
    /// When [`sample`](Self::sample) was last called.
    sampled_at: Time,
    /// When each current peer last responded to a heartbeat. Lag alone does not show that a peer is
    /// healthy, because a peer that fails after the last write has no lag.
    heartbeat_ack_at: BTreeMap<NodeId, Option<Time>>,
    attempt: Option<TransferAttempt>,
    /// Until this time, a transfer requires a lag of [`COOLDOWN_LAG_TIMEOUTS`] election timeouts.
    cooldown_until: Time,
}

#[derive(Clone, Debug)]
struct LagSample {
    at: Time,
    /// The leader's last log index.
    last_index: Index,
    /// The peers that were lagging at this time, with their lags.
    lags: Vec<(NodeId, Duration)>,
}

/// The state of the latest transfer that the detector has requested.
#[derive(Clone, Copy, Debug)]
enum TransferAttempt {
    Started { to: NodeId, at: Time },
    Failed { to: NodeId, retry_at: Time },
}

impl DiskStallDetector {
    /// Creates a detector without samples.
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

    /// Records the time of a heartbeat response.
    pub(crate) fn observe_received(&mut self, now: Time, message: &Message) {
        if matches!(message.body, Body::HeartbeatAnswer { .. })
            && let Some(at) = self.heartbeat_ack_at.get_mut(&message.from)
        {
            *at = Some(now);
        }
    }

    /// Takes a sample. A leader calls this after each consensus timeout. If it should transfer its
    /// leadership, returns the target and the leader's lag.
    pub(crate) fn sample(&mut self, now: Time, status: &Status) -> Option<(NodeId, Duration)> {
        if status.role != Role::Leader {
            return None;
        }
        self.update_attempt(now, status);
        self.record_sample(now, status);
        let failed_target = match self.attempt {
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
        // In a joint configuration, consensus transfers only to voters of the incoming half. Avoid
        // the target that has just failed, then prefer the lowest lag and the longest log.
        let (target, _) =
            healthy.into_iter().filter(|(peer, _)| conf.voters.contains(&peer.id)).min_by_key(
                |(peer, worst)| (Some(peer.id) == failed_target, *worst, Reverse(peer.matched)),
            )?;
        self.attempt = Some(TransferAttempt::Started { to: target.id, at: now });
        Some((target.id, lag))
    }

    /// Returns whether the peer is replicating entries and responding to heartbeats.
    fn is_responsive(&self, now: Time, peer: &PeerStatus) -> bool {
        let silence_max = self.timing.heartbeat.saturating_mul(SILENT_HEARTBEATS_MAX);
        peer.state == PeerState::Replicate
            && self.last_heartbeat_ack(peer.id).is_some_and(|at| now.since(at) <= silence_max)
    }

    fn last_heartbeat_ack(&self, peer: NodeId) -> Option<Time> {
        self.heartbeat_ack_at.get(&peer).copied().flatten()
    }

    /// Determines the outcome of the latest transfer. It counts as successful if the term has
    /// changed.
    fn update_attempt(&mut self, now: Time, status: &Status) {
        if status.term != self.term {
            if let Some(TransferAttempt::Started { at, .. }) = self.attempt.take() {
                self.cooldown_until = at + self.election_timeouts(COOLDOWN_TIMEOUTS);
            }
        } else if let Some(TransferAttempt::Started { to, .. }) = self.attempt
            && status.transferee.is_none()
        {
            let retry_at = now + self.election_timeouts(RETRY_TIMEOUTS);
            self.attempt = Some(TransferAttempt::Failed { to, retry_at });
        }
    }

    fn record_sample(&mut self, now: Time, status: &Status) {
        let FailoverTiming { heartbeat, election_timeout, .. } = self.timing;
        // If the whole process was paused, the samples are old even if the disk is healthy. Discard
        // them.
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
        self.samples.push_back(LagSample { at: now, last_index: status.last.index, lags });
    }

    /// Returns the lag of a member whose log is durable up to `durable`.
    fn lag(&self, now: Time, durable: Index) -> Duration {
        let oldest = self.samples.iter().find(|sample| sample.last_index > durable);
        oldest.map_or(Duration::ZERO, |sample| now.since(sample.at))
    }

    fn worst_lag(&self, now: Time, peer: &PeerStatus) -> Duration {
        let window = self.election_timeouts(WORST_LAG_TIMEOUTS);
        let recent = self.samples.iter().filter(|sample| now.since(sample.at) <= window);
        let lags = recent.flat_map(|sample| &sample.lags).filter(|(id, _)| *id == peer.id);
        lags.map(|(_, lag)| *lag).fold(self.lag(now, peer.matched), Duration::max)
    }

    /// Returns the lag at which the leader transfers its leadership.
    fn lag_threshold(&self, now: Time) -> Duration {
        if now < self.cooldown_until {
            self.election_timeouts(COOLDOWN_LAG_TIMEOUTS)
        } else {
            self.timing.election_timeout / 2
        }
    }

    fn election_timeouts(&self, count: u32) -> Duration {
        self.timing.election_timeout.saturating_mul(count)
    }
}

#[cfg(test)]
mod tests;
