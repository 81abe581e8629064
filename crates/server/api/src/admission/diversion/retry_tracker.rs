//! Estimates how long a client has been retrying the same call on this member.
//!
//! If a [diverted](super) call keeps arriving, the client probably has no other endpoint, and the
//! member admits the call instead.
//!
//! Requests carry no call ID, so retries are recognized by a heuristic. The attempts of one call
//! come from the same IP address, contain the same request, follow each other closely, and have
//! decreasing timeouts. Separate but identical calls without timeouts therefore look like retries.
//! That mistake is harmless: such calls are admitted, and wait as they would in etcd.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use proto::Method;
use services::Caller;

/// The longest gap between two attempts of a call. It covers the client's backoff and a new
/// connection over a high-latency link.
const CALL_GAP_MAX: Duration = Duration::from_millis(750);

/// The longest expected delay before a client reopens a closed stream, or retries an admitted call
/// that has timed out. The Go client reopens a keep-alive stream after 500 ms.
const REOPEN_GAP_MAX: Duration = Duration::from_secs(1);

/// The maximum number of tracked calls. A full tracker uses about 12 MB.
const TRACKED_CALLS_MAX: usize = 100_000;

/// Identifies a call by the client's IP address, the gRPC method path, and the hash of the request.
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
    /// When expired streaks are next removed.
    next_sweep: Option<Instant>,
}

/// A series of attempts with the same key and no long gap between them.
#[derive(Clone, Copy)]
struct RetryStreak {
    started: Instant,
    /// An attempt after this time starts a new streak.
    expires: Instant,
    /// The longest timeout of any attempt, which approximates the call's original timeout.
    longest_timeout: Duration,
    attempts: u32,
}

impl RetryProgress {
    /// Returns whether both the age and the number of attempts have reached the threshold.
    pub(super) fn reaches(self, threshold: Self) -> bool {
        self.age >= threshold.age && self.attempts >= threshold.attempts
    }
}

impl CallAttempt {
    pub(super) fn for_call(method: Method, caller: &Caller, hash: u64) -> Self {
        let client_ip = caller.connection.address.map(|address| address.ip());
        Self { key: (client_ip, method.path(), hash), timeout: caller.timeout }
    }

    /// Describes an attempt to open a stream. There is no request to hash, so a client's streams
    /// differ only in their method and in whether they require a leader.
    pub(super) fn for_stream(method: Method, caller: &Caller) -> Self {
        Self { timeout: None, ..Self::for_call(method, caller, caller.requires_leader.into()) }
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
            // Each retry is sent with the remaining part of the call's timeout. The call therefore
            // cannot be older than the amount by which its timeout has decreased.
            streak.longest_timeout = streak.longest_timeout.max(timeout);
            age = age.min(streak.longest_timeout - timeout);
        }
        Some(RetryProgress { age, attempts: streak.attempts })
    }

    /// Extends the streak of an attempt that was admitted and may run until `end`. A retry shortly
    /// after `end` then continues the streak instead of starting a new one.
    pub(super) fn extend_streak(&mut self, attempt: CallAttempt, end: Instant) {
        if let Some(streak) = self.streaks.get_mut(&attempt.key) {
            streak.expires = streak.expires.max(end + REOPEN_GAP_MAX);
        }
    }

    fn has_live_streak(&self, attempt: CallAttempt, now: Instant) -> bool {
        self.streaks.get(&attempt.key).is_some_and(|streak| streak.expires >= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records attempts given as `(time, request hash, timeout)`, and returns the estimated age of
    /// the call at each attempt. All times are in milliseconds.
    fn ages<const N: usize>(attempts: [(u64, u64, Option<u64>); N]) -> [u128; N] {
        let mut tracker = RetryTracker::default();
        let start = Instant::now();
        attempts.map(|(time_ms, hash, timeout)| {
            let attempt =
                CallAttempt { key: (None, "", hash), timeout: timeout.map(Duration::from_millis) };
            tracker.record(attempt, start + Duration::from_millis(time_ms)).unwrap().age.as_millis()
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
        let mut tracker = RetryTracker::default();
        let now = Instant::now();
        let attempt = |hash: usize| CallAttempt { key: (None, "", hash as u64), timeout: None };
        assert!((0..TRACKED_CALLS_MAX).all(|hash| tracker.record(attempt(hash), now).is_some()));
        assert_eq!(tracker.record(attempt(TRACKED_CALLS_MAX), now), None);
        assert!(tracker.record(attempt(TRACKED_CALLS_MAX), now + 2 * CALL_GAP_MAX).is_some());
    }
}
