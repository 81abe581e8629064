//! The election and heartbeat timers that drive raft-rs.

use std::time::Duration;

use consensus::kit::Random;
use units::Time;

/// The election and heartbeat deadlines of a member.
///
/// raft-rs counts ticks and draws its own random timeouts. This type uses timestamps and a seeded
/// generator instead, and it alone decides when a member campaigns. On a leader, raft-rs gets one
/// tick per heartbeat interval.
pub(crate) struct RaftrsTimers {
    random: Random,
    election_timeout: Duration,
    /// The current election timeout, between one and two times the configured one.
    randomized_timeout: Duration,
    /// When to campaign, unless a message from a leader arrives before that.
    pub(crate) election_at: Time,
    /// When a leader sends the next heartbeats.
    pub(crate) heartbeat_at: Time,
    /// Vote requests are ignored until this time, which is one election timeout after the leader's
    /// last message (§4.2.3 of the Raft dissertation).
    pub(crate) ignore_candidates_until: Time,
}

impl RaftrsTimers {
    pub(crate) fn new(now: Time, election_timeout: Duration, seed: u64) -> Self {
        let mut timer = Self {
            random: Random::new(seed),
            election_timeout,
            randomized_timeout: election_timeout,
            election_at: now,
            heartbeat_at: now,
            ignore_candidates_until: now,
        };
        timer.reset_election(now);
        timer
    }

    /// Draws a new random election timeout, and restarts the election timer.
    pub(crate) fn reset_election(&mut self, now: Time) {
        self.randomized_timeout = self.random.one_to_two(self.election_timeout);
        self.election_at = now + self.randomized_timeout;
    }

    /// Records a message from the leader.
    pub(crate) fn record_leader_contact(&mut self, now: Time) {
        self.ignore_candidates_until = now + self.election_timeout;
    }

    /// Moves the election deadline earlier, as if the configured timeout were shorter by `by`. The
    /// randomized timeout is shortened in proportion.
    pub(crate) fn hasten(&mut self, now: Time, by: Duration) {
        let reduction =
            by.as_nanos() * self.randomized_timeout.as_nanos() / self.election_timeout.as_nanos();
        let reduction = u64::try_from(reduction).map_or(Duration::MAX, Duration::from_nanos);
        self.election_at = now.max(self.election_at - reduction);
    }
}
