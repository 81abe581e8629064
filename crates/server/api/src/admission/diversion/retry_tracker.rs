//! Estimates how long a client has been retrying the same call against this member.
//!
//! Attempts carry no call ID, so this is a heuristic: the attempts of one call come from one IP
//! address, carry the same request, follow each other closely, and have decreasing timeouts.
//! Identical calls without timeouts therefore look like retries of one call. That mistake is
//! harmless: such calls are admitted, and treated as etcd would treat them.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use proto::Method;
use services::Caller;

/// The longest gap between two attempts of a call. It covers the client's backoff and a new
/// connection over a high-latency link.
const CALL_GAP_MAX: Duration = Duration::from_millis(750);

/// The longest gap between closing a stream and its reopening. The Go client resumes keep-alives
/// after 500 ms.
const STREAM_GAP_MAX: Duration = Duration::from_secs(1);

/// The maximum number of tracked calls, which take about 12 MB.
const TRACKED_CALLS_MAX: usize = 100_000;

/// The client's IP address, the method's path, and the hash of the request.
type CallKey = (Option<IpAddr>, &'static str, u64);

/// One attempt to make a call or to open a stream.
#[derive(Clone, Copy)]
pub(super) struct CallAttempt {
    key: CallKey,
    timeout: Option<Duration>,
}

/// How long a call has been retried, and how many times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RetryProgress {
    pub(super) age: Duration,
    /// The number of attempts, including those of identical calls.
    pub(super) attempts: u32,
}

/// Tracks the calls that were recently diverted.
#[derive(Default)]
pub(super) struct RetryTracker {
    streaks: HashMap<CallKey, RetryStreak>,
    next_sweep: Option<Instant>,
}

/// Consecutive attempts with the same key and no long gap between them.
#[derive(Clone, Copy)]
struct RetryStreak {
    started: Instant,
    expires: Instant,
    longest_timeout: Duration,
    attempts: u32,
}

impl RetryProgress {
    pub(super) fn reaches(self, limit: Self) -> bool {
        self.age >= limit.age && self.attempts >= limit.attempts
    }
}

impl CallAttempt {
    pub(super) fn of_call(method: Method, caller: &Caller, digest: u64) -> Self {
        let client_ip = caller.connection.address.map(|address| address.ip());
        Self { key: (client_ip, method.path(), digest), timeout: caller.timeout }
    }

    pub(super) fn of_stream(method: Method, caller: &Caller) -> Self {
        Self { timeout: None, ..Self::of_call(method, caller, caller.requires_leader.into()) }
    }
}

impl RetryTracker {
    /// Records an attempt, and returns how long and how often its call has been tried. Returns
    /// `None` if the call is new and the tracker is full.
    pub(super) fn record(&mut self, attempt: CallAttempt, now: Instant) -> Option<RetryProgress> {
        let expires = now + CALL_GAP_MAX;
        if self.next_sweep.is_none_or(|due| due <= now) {
            self.streaks.retain(|_, streak| streak.expires >= now);
            self.next_sweep = Some(expires);
        }
        if !self.has_live_streak(attempt, now) && self.streaks.len() < TRACKED_CALLS_MAX {
            let streak =
                RetryStreak { started: now, expires, longest_timeout: Duration::ZERO, attempts: 0 };
            self.streaks.insert(attempt.key, streak);
        }
        let streak = self.streaks.get_mut(&attempt.key)?;
        streak.expires = streak.expires.max(expires);
        streak.attempts = streak.attempts.saturating_add(1);
        let mut age = now - streak.started;
        if let Some(timeout) = attempt.timeout {
            // A retry carries what is left of the call's timeout, which bounds the call's age.
            streak.longest_timeout = streak.longest_timeout.max(timeout);
            age = age.min(streak.longest_timeout - timeout);
        }
        Some(RetryProgress { age, attempts: streak.attempts })
    }

    /// Keeps the streak of an admitted attempt alive until the client has had time to retry after
    /// `end`.
    pub(super) fn expect_retry(&mut self, attempt: CallAttempt, end: Instant) {
        if let Some(streak) = self.streaks.get_mut(&attempt.key) {
            streak.expires = streak.expires.max(end + STREAM_GAP_MAX);
        }
    }

    fn has_live_streak(&self, attempt: CallAttempt, now: Instant) -> bool {
        self.streaks.get(&attempt.key).is_some_and(|streak| streak.expires >= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records attempts given as `(time, digest, timeout)`, and returns their ages. All times are
    /// in milliseconds.
    fn ages<const N: usize>(attempts: [(u64, u64, Option<u64>); N]) -> [u128; N] {
        let (mut tracker, start) = (RetryTracker::default(), Instant::now());
        attempts.map(|(at, digest, timeout)| {
            let attempt = CallAttempt {
                key: (None, "", digest),
                timeout: timeout.map(Duration::from_millis),
            };
            tracker.record(attempt, start + Duration::from_millis(at)).unwrap().age.as_millis()
        })
    }

    #[test]
    fn a_decreasing_timeout_distinguishes_a_retry_from_an_identical_call() {
        let attempts = [(0, 1, Some(900)), (30, 1, Some(870)), (600, 1, Some(900))];
        assert_eq!(ages(attempts), [0, 30, 0]);
    }

    #[test]
    fn without_timeouts_only_a_different_request_or_a_gap_starts_a_new_call() {
        let attempts = [(0, 1, None), (30, 2, None), (600, 1, None), (1400, 1, None)];
        assert_eq!(ages(attempts), [0, 0, 600, 0]);
    }

    #[test]
    fn a_full_tracker_records_no_new_calls_until_some_expire() {
        let (mut tracker, now) = (RetryTracker::default(), Instant::now());
        let attempt = |digest: usize| CallAttempt { key: (None, "", digest as u64), timeout: None };
        assert!(
            (0..TRACKED_CALLS_MAX).all(|digest| tracker.record(attempt(digest), now).is_some())
        );
        assert_eq!(tracker.record(attempt(TRACKED_CALLS_MAX), now), None);
        assert!(tracker.record(attempt(TRACKED_CALLS_MAX), now + 2 * CALL_GAP_MAX).is_some());
    }
}
