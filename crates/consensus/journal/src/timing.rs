//! The timeouts and intervals of consensus over a journal. They are defined together, because they
//! depend on each other.
//!
//! A leader shows that it is alive by writing to the journal, which changes the head. A follower
//! takes over if the head stays unchanged for too long.

use core::time::Duration;

use consensus::Config;

/// The durations that are derived from the heartbeat interval and the election timeout.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JournalTiming {
    /// The interval between heartbeats to the followers.
    pub(crate) heartbeat: Duration,
    /// The election timeout: the minimum time for which the head must be unchanged before a
    /// takeover, unless one of the shorter timeouts below applies.
    pub(crate) election: Duration,
    /// The interval between the empty journal writes of an idle leader.
    pub(crate) idle_write: Duration,
    /// A leader steps down this long after its last successful write. This gives each write at
    /// least an election timeout to complete.
    pub(crate) leader_timeout: Duration,
    /// A follower starts polling the head after this long without a message from its leader.
    pub(crate) silence_timeout: Duration,
    /// The interval between polls of the head.
    pub(crate) poll_interval: Duration,
    /// Replaces `election` for a member that has just started as the only voter, so that no peer
    /// can be the leader. It is longer than `idle_write`.
    pub(crate) sole_voter_timeout: Duration,
    /// Replaces `election` if the transport has reported the leader as down. It leaves a live
    /// leader enough time: that leader notices the follower's missing response after two
    /// heartbeats, and then writes at every heartbeat.
    pub(crate) leader_down_timeout: Duration,
    /// How long the leader keeps writing at every heartbeat, counted from a silent follower's last
    /// response. This covers the period in which that follower may take over early. The follower
    /// trusts a report that the leader is down for one election timeout, and then waits for
    /// `leader_down_timeout`, which is at most another one.
    pub(crate) fast_write_window: Duration,
    /// If the leader has several peers and all of them are silent for this long, it assumes that it
    /// is partitioned from them. The timeout is long enough for a leader that can still send
    /// messages to transfer its leadership first.
    pub(crate) isolation_timeout: Duration,
    /// How long a leader stops writing after `isolation_timeout`, to let a peer take over. A
    /// takeover needs up to two election timeouts and two polls.
    pub(crate) isolation_pause: Duration,
}

impl JournalTiming {
    /// Returns the extra time that a member allows for the leader's next write, if its own last
    /// journal call took `latency`. It is zero unless the latency exceeds half an election timeout.
    pub(crate) fn latency_allowance(&self, latency: Duration) -> Duration {
        latency.saturating_mul(2).saturating_sub(self.election)
    }

    pub(crate) fn new(config: &Config) -> Self {
        let heartbeat = config.heartbeat;
        let election = config.election_timeout;
        assert!(
            Duration::ZERO < heartbeat && heartbeat < election,
            "the heartbeat interval must be positive and shorter than the election timeout"
        );
        Self {
            heartbeat,
            election,
            idle_write: election / 2,
            leader_timeout: election.saturating_add(election / 2),
            silence_timeout: (election / 2).max(heartbeat.saturating_mul(2)),
            poll_interval: election / 4,
            sole_voter_timeout: election / 4 * 3,
            leader_down_timeout: heartbeat.saturating_mul(4).min(election),
            fast_write_window: election.saturating_mul(2),
            isolation_timeout: election.saturating_mul(4),
            isolation_pause: election.saturating_mul(3),
        }
    }
}
