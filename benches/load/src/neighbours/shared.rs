//! Small answers beside large ones on one connection of Go's client, as in a Kubernetes API server.

use std::process::Command;
use std::time::Duration;

use harness::{PATIENCE, installed, output};

use crate::figure::{Figure, Goal};
use crate::fill::fill;
use crate::histogram::Histogram;
use crate::pool::Pool;
use crate::request::{PAGE_LEN, PREFIX};
use crate::setting::GO_PROGRAM;
use crate::wire::Broken;

/// A page of such values has 5 MB.
const OBJECT_BYTES: usize = 10_000;

/// Fills an empty member, and runs the load of `integration/clients/bench/shared.go`.
pub(super) fn measure(endpoint: &str, time: Duration) -> Result<[Figure; 5], Broken> {
    fill(&mut Pool::open(&[endpoint.to_owned()], 1)?, 0, PAGE_LEN, OBJECT_BYTES, &[])?;
    let mut client = Command::new(installed(GO_PROGRAM));
    client.args(["shared", endpoint, PREFIX, &format!("{time:?}")]);
    let ended = output(&mut client, "", time + PATIENCE);
    if !ended.status.success() {
        return Err(Broken(format!("Go's client: {}", String::from_utf8_lossy(&ended.stderr))));
    }
    let printed = String::from_utf8_lossy(&ended.stdout);
    let numbers = |kind: &'static str| {
        printed.lines().filter_map(move |line| line.strip_prefix(kind)?.parse::<u64>().ok())
    };
    let [puts, events] = ["put ", "event "].map(|kind| {
        let mut delays = Histogram::default();
        numbers(kind).for_each(|micros| delays.note(Duration::from_micros(micros)));
        delays
    });
    let megabytes = numbers("read ").sum::<u64>() as f64 / 1e6;
    Ok([
        Figure("p50 of puts, ms", puts.quantile_ms(0.5), Goal::Cost),
        Figure("p99 of puts, ms", puts.quantile_ms(0.99), Goal::Cost),
        Figure("p50 of events, ms", events.quantile_ms(0.5), Goal::Cost),
        Figure("p99 of events, ms", events.quantile_ms(0.99), Goal::Cost),
        Figure("MB read a second", megabytes / time.as_secs_f64(), Goal::Rate),
    ])
}
