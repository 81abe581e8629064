//! Records each client's requests in a failover round, and derives pauses, error counts and
//! expected key versions from them. All times are relative to the start of the workload.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

/// How long each surviving client must run without errors before a round ends.
pub(super) const STABLE_PERIOD: Duration = Duration::from_millis(300);

/// The number of occurrences of each error message.
pub(super) type ErrorCounts = BTreeMap<String, usize>;

/// The requests of one client, which has at most one request in flight.
#[derive(Clone, Debug, Default)]
pub(super) struct RequestHistory {
    completed: Vec<CompletedRequest>,
    /// The start time of the request that is in flight, if any.
    in_flight: Option<Duration>,
}

#[derive(Clone, Debug)]
struct CompletedRequest {
    began: Duration,
    ended: Duration,
    error: Option<String>,
}

/// One request, as a point in the latency plot.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct LatencyPoint {
    /// When the request completed, in seconds since the fault. Negative if it completed before the
    /// fault.
    pub(super) ended: f64,
    pub(super) ms: f64,
    pub(super) has_failed: bool,
}

/// The effect of the fault on a group of clients.
#[derive(Clone, Debug, Default)]
pub(super) struct ClientImpact {
    /// The longest time from the start of a request to the next success of the same client.
    pub(super) pause: Duration,
    pub(super) successes: usize,
    pub(super) errors: ErrorCounts,
    /// The number of requests that had been in flight for at least [`STABLE_PERIOD`] when the round
    /// ended.
    pub(super) hanging: usize,
}

impl RequestHistory {
    /// Returns the number of the request in flight, or of the next request if there is none.
    pub(super) fn current_number(&self) -> usize {
        self.completed.len()
    }

    /// Returns the start time of the request in flight.
    pub(super) fn in_flight_since(&self) -> Option<Duration> {
        self.in_flight
    }

    pub(super) fn start_request(&mut self, now: Duration) {
        assert!(self.in_flight.is_none(), "a client has one request at a time");
        self.in_flight = Some(now);
    }

    /// Records the result of a request. Does nothing if the request has already completed, for
    /// example by timing out.
    pub(super) fn finish_request(
        &mut self,
        number: usize,
        now: Duration,
        result: Result<(), String>,
    ) {
        if number == self.current_number()
            && let Some(began) = self.in_flight.take()
        {
            self.completed.push(CompletedRequest { began, ended: now, error: result.err() });
        }
    }

    /// Returns whether the client has run without errors for [`STABLE_PERIOD`] since the cluster
    /// recovered. This implies that all its earlier requests have completed.
    pub(super) fn is_stable(&self, recovered: Duration) -> bool {
        let last_failure = self.completed.iter().rfind(|request| request.error.is_some());
        let since = last_failure.map_or(recovered, |failure| failure.ended.max(recovered));
        self.completed.last().is_some_and(|last| last.began >= since + STABLE_PERIOD)
    }

    /// Returns the range of versions that this writer's key may have. A put that was not
    /// acknowledged may still have been applied.
    pub(super) fn possible_versions(&self) -> RangeInclusive<i64> {
        let acknowledged = self.completed.iter().filter(|request| request.error.is_none()).count();
        let sent = self.completed.len() + usize::from(self.in_flight.is_some());
        acknowledged as i64..=sent as i64
    }

    pub(super) fn latencies(&self, fault: Duration) -> impl Iterator<Item = LatencyPoint> {
        self.completed.iter().map(move |request| LatencyPoint {
            ended: request.ended.as_secs_f64() - fault.as_secs_f64(),
            ms: (request.ended - request.began).as_secs_f64() * 1_000.0,
            has_failed: request.error.is_some(),
        })
    }
}

impl ClientImpact {
    /// Adds the requests of a client that completed after the fault, or are still in flight. `end`
    /// is the time at which the round ended.
    pub(super) fn add(&mut self, history: &RequestHistory, fault: Duration, end: Duration) {
        // The time between a success and the next request is not a pause: the client is idle.
        let mut waiting_since = None;
        for request in history.completed.iter().filter(|request| request.ended >= fault) {
            let since = *waiting_since.get_or_insert(request.began);
            if let Some(error) = &request.error {
                *self.errors.entry(error.clone()).or_default() += 1;
            } else {
                self.successes += 1;
                self.pause = self.pause.max(request.ended - since);
                waiting_since = None;
            }
        }
        if let Some(since) = waiting_since.or(history.in_flight) {
            self.pause = self.pause.max(end - since);
        }
        self.hanging +=
            usize::from(history.in_flight.is_some_and(|began| began + STABLE_PERIOD <= end));
    }
}

#[cfg(test)]
mod tests;
