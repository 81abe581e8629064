//! Measures watch latency across servers that share a database: the time from a put on one server
//! to its event on another.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use proto::etcdserverpb::WatchResponse;
use tokio::time::timeout_at;
use tonic::Streaming;

use super::database::Database;
use super::objects::{NEW_PREFIX, put_new_key};
use super::rows::RowResult;
use super::servers::{CLUSTER, ServerBinary, ServerProcesses};
use crate::message::key_number;
use crate::metric::{Goal, Metric};
use crate::open_loop;
use crate::outcome::LoadOutcome;
use crate::pace::StopSignal;
use crate::targets::loads::WARMUP;
use crate::tonic_client::{Stub, block_on};
use crate::watch::prefix_watch;
use crate::wire::BenchError;

/// Puts per second. An eight-second run has sixteen events above the p99.
const RATE: u32 = 200;

/// How long the watcher waits after the last put: three times kine's default poll interval.
const LAST_EVENT_TIMEOUT: Duration = Duration::from_secs(3);

/// kine detects the writes of other servers by polling, by default once per second.
const FAST_POLL: &str = "--datastore-poll-interval=10ms";

pub(super) fn measure(
    binary: &ServerBinary,
    database: &Database,
    measured: Duration,
) -> Result<RowResult, BenchError> {
    let mut result = RowResult::default();
    let with_defaults = run(binary, database, &[], measured)?;
    result.count_failures(&with_defaults);
    let mut fast_p99 = with_defaults.latencies.quantile_ms(0.99);
    if let ServerBinary::Kine { .. } = binary {
        let fast = run(binary, database, &[FAST_POLL], measured)?;
        result.count_failures(&fast);
        fast_p99 = fast.latencies.quantile_ms(0.99);
    }
    result.metrics = vec![
        Metric("p99, ms", with_defaults.latencies.quantile_ms(0.99), Goal::Lower(5.0)),
        Metric("p50, ms", with_defaults.latencies.quantile_ms(0.5), Goal::Cost),
        Metric("p99 if kine polls every 10 ms", fast_p99, Goal::Cost),
    ];
    Ok(result)
}

/// Starts two servers, writes to the first, and watches on the second. With etcdd, the first is the
/// leader.
fn run(
    binary: &ServerBinary,
    database: &Database,
    flags: &[&str],
    measured: Duration,
) -> Result<LoadOutcome, BenchError> {
    let mut servers = ServerProcesses::new(binary, database);
    servers.start(&[CLUSTER], flags);
    servers.start(&[CLUSTER], flags);
    servers.wait_until_idle()?;
    // Connection 0 leads to the first server and carries the puts. The watcher uses connection 1.
    let destination = &servers.destination(1);
    let put = |mut stub: Stub, number: usize| async move {
        stub.put(put_new_key(number, &mut Rng::with_seed(number as u64))).await.map(drop)
    };
    let (window_start, puts, arrivals) = thread::scope(|scope| {
        block_on(async move {
            let stub = destination.connect(1).await?;
            let responses = stub.watch(prefix_watch(NEW_PREFIX, 0)).await.map_err(BenchError)?;
            let window_start = Instant::now() + WARMUP;
            let stop = StopSignal::after(WARMUP + measured);
            let puts = scope.spawn(move || open_loop::run(destination, RATE, &stop, put));
            let arrivals = receive(responses, window_start + measured + LAST_EVENT_TIMEOUT).await?;
            Ok((window_start, puts.join().expect("the puts do not panic")?, arrivals))
        })
    })?;
    let done = puts.iter().filter(|put| put.failure.is_none() && put.due >= window_start);
    let mut outcome = delays(done.map(|put| (put.number, put.due)), &arrivals);
    for reason in puts.into_iter().filter_map(|put| put.failure) {
        outcome.record_failure(reason);
    }
    outcome.require_responses()
}

/// Receives events until the deadline. Returns each event's key number and arrival time.
async fn receive(
    mut responses: Streaming<WatchResponse>,
    until: Instant,
) -> Result<Vec<(usize, Instant)>, BenchError> {
    let mut arrivals = Vec::new();
    while let Ok(response) = timeout_at(until.into(), responses.message()).await {
        let now = Instant::now();
        let response = match response {
            Ok(Some(response)) if !response.canceled => response,
            other => return Err(BenchError(format!("the watcher has ended: {other:?}"))),
        };
        for event in response.events {
            let number = event.kv.and_then(|record| key_number(&record.key));
            let number =
                number.ok_or_else(|| BenchError("an event has an unknown key".to_owned()))?;
            arrivals.push((number, now));
        }
    }
    Ok(arrivals)
}

/// Computes the delay from the scheduled start of each acknowledged put to its event. A missing or
/// duplicate event is a failure.
fn delays(
    puts: impl Iterator<Item = (usize, Instant)>,
    arrivals: &[(usize, Instant)],
) -> LoadOutcome {
    let mut outcome = LoadOutcome::default();
    let mut arrived = BTreeMap::new();
    for &(number, at) in arrivals {
        if arrived.insert(number, at).is_some() {
            outcome.record_failure(format!("the put {number} has a second event"));
        }
    }
    for (number, due) in puts {
        match arrived.get(&number) {
            Some(&at) => outcome.record(at - due),
            None => outcome.record_failure(format!("the put {number} has no event")),
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_put_needs_exactly_one_event() {
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let puts = || [(1, start), (2, start + second)].into_iter();
        let arrivals = [(0, start), (1, start + second * 2), (2, start + second * 2), (0, start)];
        let all = delays(puts(), &arrivals[..3]);
        assert_eq!((all.responses, all.failed, all.latencies.quantile(1.0)), (2, 0, second * 2));
        assert_eq!(delays(puts(), &arrivals[..2]).failed, 1);
        assert_eq!(delays(puts(), &arrivals).failed, 1);
    }
}
