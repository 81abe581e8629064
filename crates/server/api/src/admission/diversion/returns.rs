//! Estimates for how long a call has been returning to this member.
//!
//! Attempts carry no id. Those of one call come from one machine, have the same request, follow
//! each other closely, and have falling timeouts. Equal calls without timeouts therefore look like
//! one call. That error is harmless: they are treated as etcd would treat them.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use proto::Method;
use services::Caller;

/// The longest gap between two attempts of a call: the client's pause, and a new connection over a
/// long distance.
const CALL_GAP_MAX: Duration = Duration::from_millis(750);

/// The same for a stream, after its end. Go's client resumes keep-alives after 500 ms.
const STREAM_GAP_MAX: Duration = Duration::from_secs(1);

/// The most calls that are remembered, in about 12 MB.
const CALLS_MAX: usize = 100_000;

/// The client's machine, the path of the method, and the digest of the request.
type CallKey = (Option<IpAddr>, &'static str, u64);

/// One arrival of a call or a stream.
#[derive(Clone, Copy)]
pub(super) struct Attempt {
    key: CallKey,
    timeout: Option<Duration>,
}

/// For how long, and how often, a call has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Persistence {
    pub(super) age: Duration,
    /// This includes the attempts of equal calls.
    pub(super) attempts: u32,
}

/// The calls that were sent away a moment ago.
#[derive(Default)]
pub(super) struct Returns {
    streaks: HashMap<CallKey, Streak>,
    next_sweep: Option<Instant>,
}

/// Attempts with one key, without a long gap.
#[derive(Clone, Copy)]
struct Streak {
    began: Instant,
    expires: Instant,
    longest_timeout: Duration,
    attempts: u32,
}

impl Persistence {
    pub(super) fn reaches(self, limit: Self) -> bool {
        self.age >= limit.age && self.attempts >= limit.attempts
    }
}

impl Attempt {
    pub(super) fn of_call(method: Method, caller: &Caller, digest: u64) -> Self {
        let machine = caller.connection.address.map(|address| address.ip());
        Self { key: (machine, method.path(), digest), timeout: caller.timeout }
    }

    pub(super) fn of_stream(method: Method, caller: &Caller) -> Self {
        Self { timeout: None, ..Self::of_call(method, caller, caller.requires_leader.into()) }
    }
}

impl Returns {
    /// Records an attempt. Returns `None` if too many calls are remembered.
    pub(super) fn record(&mut self, attempt: Attempt, now: Instant) -> Option<Persistence> {
        let expires = now + CALL_GAP_MAX;
        if self.next_sweep.is_none_or(|due| due <= now) {
            self.streaks.retain(|_, streak| streak.expires >= now);
            self.next_sweep = Some(expires);
        }
        if !self.is_expected(attempt, now) && self.streaks.len() < CALLS_MAX {
            let streak =
                Streak { began: now, expires, longest_timeout: Duration::ZERO, attempts: 0 };
            self.streaks.insert(attempt.key, streak);
        }
        let streak = self.streaks.get_mut(&attempt.key)?;
        streak.expires = streak.expires.max(expires);
        streak.attempts = streak.attempts.saturating_add(1);
        let mut age = now - streak.began;
        if let Some(timeout) = attempt.timeout {
            streak.longest_timeout = streak.longest_timeout.max(timeout);
            age = age.min(streak.longest_timeout - timeout);
        }
        Some(Persistence { age, attempts: streak.attempts })
    }

    /// Keeps the streak of an admitted attempt until its client has had time to return after `end`.
    pub(super) fn expect(&mut self, attempt: Attempt, end: Instant) {
        if let Some(streak) = self.streaks.get_mut(&attempt.key) {
            streak.expires = streak.expires.max(end + STREAM_GAP_MAX);
        }
    }

    fn is_expected(&self, attempt: Attempt, now: Instant) -> bool {
        self.streaks.get(&attempt.key).is_some_and(|streak| streak.expires >= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ages of attempts, each with its time, its digest and its timeout. Times are in ms.
    fn ages<const N: usize>(attempts: [(u64, u64, Option<u64>); N]) -> [u128; N] {
        let (mut returns, began) = (Returns::default(), Instant::now());
        attempts.map(|(at, digest, timeout)| {
            let attempt =
                Attempt { key: (None, "", digest), timeout: timeout.map(Duration::from_millis) };
            returns.record(attempt, began + Duration::from_millis(at)).unwrap().age.as_millis()
        })
    }

    #[test]
    fn a_falling_timeout_tells_a_repeated_call_from_an_equal_one() {
        let attempts = [(0, 1, Some(900)), (30, 1, Some(870)), (600, 1, Some(900))];
        assert_eq!(ages(attempts), [0, 30, 0]);
    }

    #[test]
    fn without_timeouts_only_another_request_or_a_gap_begins_a_call() {
        let attempts = [(0, 1, None), (30, 2, None), (600, 1, None), (1400, 1, None)];
        assert_eq!(ages(attempts), [0, 0, 600, 0]);
    }

    #[test]
    fn a_full_table_refuses_further_calls_until_some_expire() {
        let (mut returns, now) = (Returns::default(), Instant::now());
        let attempt = |digest: usize| Attempt { key: (None, "", digest as u64), timeout: None };
        assert!((0..CALLS_MAX).all(|digest| returns.record(attempt(digest), now).is_some()));
        assert_eq!(returns.record(attempt(CALLS_MAX), now), None);
        assert!(returns.record(attempt(CALLS_MAX), now + 2 * CALL_GAP_MAX).is_some());
    }
}
