//! The requests of a round, and what follows from them. Times count from the start of the load.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

/// How long each surviving client must succeed before a round ends.
pub(super) const STEADY: Duration = Duration::from_millis(300);

/// How often each error has occurred, by its text.
pub(super) type Errors = BTreeMap<String, usize>;

/// The requests of one client. It sends a request only when the previous one has ended.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    ended: Vec<Request>,
    /// When the request began that has not ended.
    open: Option<Duration>,
}

#[derive(Clone, Debug)]
struct Request {
    began: Duration,
    ended: Duration,
    error: Option<String>,
}

/// A request in the plot.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Latency {
    /// When the request ended, in seconds since the fault. It is negative before the fault.
    pub(super) ended: f64,
    pub(super) ms: f64,
    pub(super) has_failed: bool,
}

/// What a group of clients has seen since the fault.
#[derive(Clone, Debug, Default)]
pub(super) struct Experience {
    /// The longest time from the start of a request to the next success of the same client.
    pub(super) pause: Duration,
    pub(super) successes: usize,
    pub(super) errors: Errors,
    /// The requests that had waited for at least [`STEADY`] when the round ended.
    pub(super) hanging: usize,
}

impl History {
    /// The number of the open request, or else of the next one.
    pub(super) fn number(&self) -> usize {
        self.ended.len()
    }

    /// When the open request began.
    pub(super) fn open_since(&self) -> Option<Duration> {
        self.open
    }

    pub(super) fn begin(&mut self, now: Duration) {
        assert!(self.open.is_none(), "a client has one request at a time");
        self.open = Some(now);
    }

    /// Ends a request. Does nothing if it has ended before, as after a timeout.
    pub(super) fn end(&mut self, number: usize, now: Duration, result: Result<(), String>) {
        if number == self.number()
            && let Some(began) = self.open.take()
        {
            self.ended.push(Request { began, ended: now, error: result.err() });
        }
    }

    /// Whether the client has succeeded for [`STEADY`] since the cluster has recovered. All its
    /// earlier requests have then ended.
    pub(super) fn is_steady(&self, recovered: Duration) -> bool {
        let last_failure = self.ended.iter().rfind(|request| request.error.is_some());
        let since = last_failure.map_or(recovered, |failure| failure.ended.max(recovered));
        self.ended.last().is_some_and(|last| last.began >= since + STEADY)
    }

    /// The versions that a writer's key can have. A put without a success may have been applied.
    pub(super) fn versions(&self) -> RangeInclusive<i64> {
        let answered = self.ended.iter().filter(|request| request.error.is_none()).count();
        let sent = self.ended.len() + usize::from(self.open.is_some());
        answered as i64..=sent as i64
    }

    pub(super) fn latencies(&self, fault: Duration) -> impl Iterator<Item = Latency> {
        self.ended.iter().map(move |request| Latency {
            ended: request.ended.as_secs_f64() - fault.as_secs_f64(),
            ms: (request.ended - request.began).as_secs_f64() * 1_000.0,
            has_failed: request.error.is_some(),
        })
    }
}

impl Experience {
    /// Adds a client's requests that had not ended before the fault. The round ended at `end`.
    pub(super) fn add(&mut self, history: &History, fault: Duration, end: Duration) {
        // The time between a success and the next request is not a pause: the client is idle.
        let mut waiting_since = None;
        for request in history.ended.iter().filter(|request| request.ended >= fault) {
            let since = *waiting_since.get_or_insert(request.began);
            if let Some(error) = &request.error {
                *self.errors.entry(error.clone()).or_default() += 1;
            } else {
                self.successes += 1;
                self.pause = self.pause.max(request.ended - since);
                waiting_since = None;
            }
        }
        if let Some(since) = waiting_since.or(history.open) {
            self.pause = self.pause.max(end - since);
        }
        self.hanging += usize::from(history.open.is_some_and(|began| began + STEADY <= end));
    }
}

#[cfg(test)]
mod tests;
