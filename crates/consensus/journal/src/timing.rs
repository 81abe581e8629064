//! The timeouts and intervals of consensus over a journal (a log in an external database). They are
//! defined together, because they depend on each other.
//!
//! A leader shows that it is alive by writing to the journal, which changes the *head*, the
//! journal's metadata record. A follower takes over if the head stays unchanged for too long.

use core::time::Duration;

use consensus::Config;

/// The durations that are derived from the heartbeat interval and the election timeout.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JournalTiming {
    /// The interval between heartbeats to the followers.
    pub(crate) heartbeat: Duration,
    /// The minimum time for which the head must be unchanged before a takeover, unless one of the
    /// shorter timeouts below applies.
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
    /// How long the head must be unchanged before a takeover by a newly started member that has no
    /// peer that could be the leader. It is longer than `idle_write`.
    pub(crate) sole_voter_timeout: Duration,
    /// How long the head must be unchanged before a takeover, if the leader was reported as down. A
    /// live leader notices the follower's missing response after two heartbeats, and then writes at
    /// every heartbeat.
    pub(crate) leader_down_timeout: Duration,
    /// How long after a follower's last response the leader keeps writing at every heartbeat. A
    /// down report is valid for one election timeout, and `leader_down_timeout` is at most another
    /// one.
    pub(crate) fast_write_window: Duration,
    /// A leader that hears from none of several peers for this long is probably partitioned from
    /// them. A leader that can send but not receive has already transferred leadership by then.
    pub(crate) isolation_timeout: Duration,
    /// How long a partitioned leader then stops writing, to let a peer take over. A follower needs
    /// up to two election timeouts and two polls for that.
    pub(crate) isolation_pause: Duration,
}

impl JournalTiming {
    /// Returns how much longer members wait for a write if their last journal call took `latency`.
    pub(crate) fn latency_allowance(&self, latency: Duration) -> Duration {
        latency.saturating_mul(2).saturating_sub(self.election)
    }

    pub(crate) fn new(config: &Config) -> Self {
        let (heartbeat, election) = (config.heartbeat, config.election_timeout);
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
