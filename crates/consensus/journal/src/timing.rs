//! The intervals of leaders and followers. They are in one place, because they depend on each
//! other.

use core::time::Duration;

use consensus::Config;

/// The intervals that follow from the configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JournalTiming {
    /// Between two heartbeats to the followers.
    pub(crate) heartbeat: Duration,
    /// The shortest time for which the head must be unchanged before a takeover, unless more is
    /// known about its leader.
    pub(crate) election: Duration,
    /// Between the requests of two writes of an idle leader.
    pub(crate) idle_write: Duration,
    /// A leader steps down this long after its last done write. So each write has at least an
    /// election timeout.
    pub(crate) leader_timeout: Duration,
    /// A follower polls the head after this time without a message of its leader.
    pub(crate) silence_timeout: Duration,
    /// Between two polls of the head.
    pub(crate) poll_interval: Duration,
    /// For how long the head must be unchanged after the start of a member that has no peer which
    /// could lead. It is longer than `beat`.
    pub(crate) sole_voter_timeout: Duration,
    /// For how long the head must be unchanged if its leader was reported as down. A live leader
    /// misses the follower's answer after two heartbeats, and then writes at each heartbeat.
    pub(crate) leader_down_timeout: Duration,
    /// For how long after a follower's last answer the leader writes that often. A report counts
    /// for one election timeout, and `leader_down_timeout` is at most another one.
    pub(crate) fast_write_window: Duration,
    /// A leader that hears none of several peers for this long is probably cut off from them. A
    /// leader that only cannot receive has handed over by then.
    pub(crate) isolation_timeout: Duration,
    /// For how long that leader then leaves the head unchanged. A follower needs up to two
    /// election timeouts and two polls to take over.
    pub(crate) isolation_pause: Duration,
}

impl JournalTiming {
    /// How much longer members wait for a write if their last call of the journal took this long.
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
