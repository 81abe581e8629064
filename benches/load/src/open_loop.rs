//! An open-loop workload on the `tonic` client: requests start at a constant [rate](crate::pace),
//! and their latency is measured from the scheduled start.

use std::ops::RangeBounds;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::outcome::LoadOutcome;
use crate::pace::{Pace, StopSignal};
use crate::tonic_client::{Destination, Stub, block_on};
use crate::wire::BenchError;

/// The request timeout. It is longer than the servers' own timeout, so that their errors are seen.
/// Together with the rate, it also bounds the number of requests in flight.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A completed request, with its scheduled start and its latency.
#[derive(Clone, Debug)]
pub(crate) struct TimedRequest {
    /// The request's sequence number, as passed to `send`.
    pub(crate) number: usize,
    pub(crate) due: Instant,
    latency: Duration,
    pub(crate) failure: Option<String>,
}

/// Starts requests on the current thread until `stop` is reached, and waits for them to complete.
/// `send` receives a connection, chosen in round-robin order, and the request's sequence number.
pub(crate) fn run<F>(
    destination: &Destination,
    per_second: u32,
    stop: &StopSignal,
    send: impl Fn(Stub, usize) -> F,
) -> Result<Vec<TimedRequest>, BenchError>
where
    F: Future<Output = Result<(), String>> + Send + 'static,
{
    block_on(async {
        let mut stubs = Vec::new();
        for number in 0..destination.connections {
            stubs.push(destination.connect(number).await?);
        }
        let mut ticks = ticks(Pace::new(Instant::now(), per_second));
        let mut in_flight = JoinSet::new();
        let mut completed = Vec::new();
        let mut number = 0;
        while !stop.is_reached() {
            let due = ticks.recv().await.expect("the thread runs as long as its receiver");
            in_flight.spawn(time_request(
                number,
                due,
                send(stubs[number % stubs.len()].clone(), number),
            ));
            number += 1;
            while let Some(timed) = in_flight.try_join_next() {
                completed.push(timed.expect("a request does not panic"));
            }
        }
        drop(ticks);
        completed.extend(in_flight.join_all().await);
        Ok(completed)
    })
}

/// Summarizes the requests that were scheduled in `period`. The latencies of failed requests are
/// included, because a server would otherwise benefit from timing out.
pub(crate) fn outcome<'a>(
    requests: impl IntoIterator<Item = &'a TimedRequest>,
    period: impl RangeBounds<Instant>,
) -> LoadOutcome {
    let mut outcome = LoadOutcome::default();
    for request in requests.into_iter().filter(|request| period.contains(&request.due)) {
        outcome.record(request.latency);
        if let Some(reason) = &request.failure {
            outcome.record_failure(reason.clone());
        }
    }
    outcome
}

async fn time_request(
    number: usize,
    due: Instant,
    request: impl Future<Output = Result<(), String>>,
) -> TimedRequest {
    let failure = match timeout(REQUEST_TIMEOUT, request).await {
        Ok(result) => result.err(),
        Err(_) => Some(format!("no response within {REQUEST_TIMEOUT:?}")),
    };
    TimedRequest { number, due, latency: due.elapsed(), failure }
}

/// Returns a channel that yields each scheduled start time when it is reached. This uses a thread,
/// because Tokio's timers can be a millisecond late, which is more than the latency of a put. The
/// thread exits when the receiver is dropped.
fn ticks(pace: Pace) -> mpsc::Receiver<Instant> {
    // The capacity does not matter, because a tick that is delivered late still carries its
    // scheduled time.
    let (sender, receiver) = mpsc::channel(1);
    thread::spawn(move || {
        for due in (0..u64::MAX).map(|number| pace.due(number)) {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if sender.blocking_send(due).is_err() {
                break;
            }
        }
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_count_in_the_period_of_their_scheduled_start_even_if_they_fail() {
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let requests = [
            TimedRequest { number: 0, due: start, latency: second * 5, failure: None },
            TimedRequest {
                number: 1,
                due: start + second,
                latency: second * 2,
                failure: Some("refused".to_owned()),
            },
        ];
        let first = outcome(&requests, start..start + second);
        assert_eq!(
            (first.responses, first.failed, first.latencies.quantile(1.0)),
            (1, 0, second * 5)
        );
        let rest = outcome(&requests, start + second..);
        assert_eq!((rest.responses, rest.failed, rest.latencies.quantile(1.0)), (1, 1, second * 2));
    }
}
