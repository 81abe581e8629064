//! Measures how large responses delay small ones when they share one connection of etcd's Go
//! client, as in a Kubernetes API server.

use std::process::Command;
use std::time::Duration;

use harness::{WAIT_MAX, installed, output};

use crate::fill::fill;
use crate::histogram::Histogram;
use crate::metric::{Goal, Metric};
use crate::pool::Pool;
use crate::request::{PAGE_LEN, PREFIX};
use crate::setting::GO_BENCH_BINARY;
use crate::wire::BenchError;

/// A page of values of this size is 5 MB.
const OBJECT_BYTES: usize = 10_000;

/// Fills an empty member, and runs the workload in `integration/clients/bench/shared.go`.
pub(super) fn measure(endpoint: &str, time: Duration) -> Result<[Metric; 5], BenchError> {
    fill(&mut Pool::open(&[endpoint.to_owned()], 1)?, 0, PAGE_LEN, OBJECT_BYTES, &[])?;
    let mut client = Command::new(installed(GO_BENCH_BINARY));
    client.args(["shared", endpoint, PREFIX, &format!("{time:?}")]);
    let ended = output(&mut client, "", time + WAIT_MAX);
    if !ended.status.success() {
        return Err(BenchError(format!("Go's client: {}", String::from_utf8_lossy(&ended.stderr))));
    }
    let printed = String::from_utf8_lossy(&ended.stdout);
    let numbers = |kind: &'static str| {
        printed.lines().filter_map(move |line| line.strip_prefix(kind)?.parse::<u64>().ok())
    };
    let [puts, events] = ["put ", "event "].map(|kind| {
        let mut delays = Histogram::default();
        numbers(kind).for_each(|micros| delays.record(Duration::from_micros(micros)));
        delays
    });
    let megabytes = numbers("read ").sum::<u64>() as f64 / 1e6;
    Ok([
        Metric("p50 of puts, ms", puts.quantile_ms(0.5), Goal::Cost),
        Metric("p99 of puts, ms", puts.quantile_ms(0.99), Goal::Cost),
        Metric("p50 of events, ms", events.quantile_ms(0.5), Goal::Cost),
        Metric("p99 of events, ms", events.quantile_ms(0.99), Goal::Cost),
        Metric("MB read a second", megabytes / time.as_secs_f64(), Goal::Rate),
    ])
}
