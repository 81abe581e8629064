//! An open loop on `tonic`: requests start at a steady [rate](crate::pace), and their latency
//! counts from the planned start.

use std::ops::RangeBounds;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::ordinary::{Destination, Stub, block_on};
use crate::outcome::Outcome;
use crate::pace::{Pace, Stop};
use crate::wire::Broken;

/// The timeout of a request. It is longer than the servers' own, so that their errors arrive. With
/// the rate, it also limits the number of open requests.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// A request that has ended.
#[derive(Clone, Debug)]
pub(crate) struct Timed {
    /// The number that `ask` has received.
    pub(crate) number: usize,
    pub(crate) due: Instant,
    took: Duration,
    pub(crate) failure: Option<String>,
}

/// Starts requests on this thread until `stop`, and waits for their ends. `ask` receives the
/// connections in turn, and the number of the request.
pub(crate) fn run<F>(
    destination: &Destination,
    per_second: u32,
    stop: &Stop,
    ask: impl Fn(Stub, usize) -> F,
) -> Result<Vec<Timed>, Broken>
where
    F: Future<Output = Result<(), String>> + Send + 'static,
{
    block_on(async {
        let mut stubs = Vec::new();
        for number in 0..destination.connections {
            stubs.push(destination.connect(number).await?);
        }
        let mut ticks = ticks(Pace::new(Instant::now(), per_second));
        let (mut open, mut ended) = (JoinSet::new(), Vec::new());
        let mut number = 0;
        while !stop.is_reached() {
            let due = ticks.recv().await.expect("the thread runs as long as its receiver");
            open.spawn(time(number, due, ask(stubs[number % stubs.len()].clone(), number)));
            number += 1;
            while let Some(timed) = open.try_join_next() {
                ended.push(timed.expect("a request does not panic"));
            }
        }
        drop(ticks);
        ended.extend(open.join_all().await);
        Ok(ended)
    })
}

/// The outcome of the requests that were due in a period. Failed requests count with their latency
/// too, because otherwise a server would gain from a timeout.
pub(crate) fn outcome<'a>(
    requests: impl IntoIterator<Item = &'a Timed>,
    period: impl RangeBounds<Instant>,
) -> Outcome {
    let mut outcome = Outcome::default();
    for request in requests.into_iter().filter(|request| period.contains(&request.due)) {
        outcome.note(request.took);
        if let Some(reason) = &request.failure {
            outcome.fail(reason.clone());
        }
    }
    outcome
}

async fn time(
    number: usize,
    due: Instant,
    request: impl Future<Output = Result<(), String>>,
) -> Timed {
    let failure = match timeout(ANSWER_MAX, request).await {
        Ok(result) => result.err(),
        Err(_) => Some(format!("no response within {ANSWER_MAX:?}")),
    };
    Timed { number, due, took: due.elapsed(), failure }
}

/// Sends each planned start when it is reached, until the receiver is dropped. A thread does this,
/// because Tokio's timers are up to a millisecond late, which is more than the latency of a put.
fn ticks(pace: Pace) -> mpsc::Receiver<Instant> {
    // The capacity does not matter: a start that is sent late keeps its planned time.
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
    fn requests_count_in_the_period_of_their_planned_start_also_if_they_fail() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let requests = [
            Timed { number: 0, due: start, took: second * 5, failure: None },
            Timed {
                number: 1,
                due: start + second,
                took: second * 2,
                failure: Some("refused".to_owned()),
            },
        ];
        let first = outcome(&requests, start..start + second);
        assert_eq!(
            (first.answered, first.failed, first.latencies.quantile(1.0)),
            (1, 0, second * 5)
        );
        let rest = outcome(&requests, start + second..);
        assert_eq!((rest.answered, rest.failed, rest.latencies.quantile(1.0)), (1, 1, second * 2));
    }
}
