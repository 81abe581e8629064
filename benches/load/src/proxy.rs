//! Compares two gRPC proxies, behind which many clients watch one prefix.

use std::fmt::Write;
use std::time::Duration;

use integration::{Cluster, Relay, Server};

use crate::snapshot::Failure;
use crate::versus::{Side, VALUE_BYTES};
use crate::{Outcome, Pool, Watching, watch};

/// The watchers share this many streams, and those this many connections.
const STREAMS: usize = 100;
const CONNECTIONS: usize = 20;
const WARMUP: Duration = Duration::from_secs(2);

/// The member's metric for its watchers, as it begins a line.
const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total ";

/// Runs the proxy of each server in front of a new member of the tested one. Returns a table.
///
/// The rate of puts is fixed, so that both proxies send the same events.
///
/// # Errors
///
/// If the numbers are invalid, if a server fails, or if an event is lost or repeated.
pub fn compare(
    reference: &Side,
    tested: &Side,
    watchers: usize,
    per_second: u32,
    measured: Duration,
) -> Result<String, Failure> {
    if watchers == 0 || !watchers.is_multiple_of(STREAMS) || per_second == 0 || measured.is_zero() {
        let reason = "--watchers, --rate and --seconds must be positive";
        return Err(format!("{reason}, and --watchers a multiple of {STREAMS}").into());
    }
    let watching = Watching {
        watchers,
        streams: STREAMS,
        per_second: Some(per_second),
        value_bytes: VALUE_BYTES,
        warmup: WARMUP,
        measured,
    };
    let mut table =
        "| proxy | watchers upstream | events/s | CPU ms per 1,000 events |\n".to_owned();
    table += "|---|---|---|---|\n";
    let mut cpu_ms = [0.0; 2];
    for (side, cpu_ms) in [reference, tested].into_iter().zip(&mut cpu_ms) {
        let (outcome, upstream) = measure(&side.server, &tested.server, watching)?;
        if let Some(failure) = &outcome.failure {
            return Err(format!("{}: {} failures: {failure}", side.name, outcome.failed).into());
        }
        *cpu_ms = outcome.cpu_per_thousand() * 1e3;
        let events = outcome.per_second();
        writeln!(table, "| {} | {upstream} | {events:.0} | {cpu_ms:.2} |", side.name)?;
    }
    let ratio = cpu_ms[1] / cpu_ms[0];
    writeln!(table, "\nCPU time of {} / {}: {ratio:.2}", tested.name, reference.name)?;
    writeln!(table, "etcd's proxy has one watcher of its own, to notice the loss of the leader.")?;
    Ok(table)
}

/// Returns the outcome with the resources of the proxy, and the member's count of watchers.
fn measure(
    proxy: &Server,
    member: &Server,
    watching: Watching,
) -> Result<(Outcome, String), Failure> {
    let cluster = Cluster::start_of(member, 1, &[]);
    let proxy = Relay::proxy(proxy, &cluster.endpoints(), &[]);
    let mut pool = Pool::open(std::slice::from_ref(&proxy.url), CONNECTIONS)?;
    pool.settle()?;
    let outcome = watch(&mut pool, watching, &[proxy.process.pid()])?;
    // The watchers exist until the pool is dropped.
    let (_, metrics) = cluster.client().page("metrics")?;
    let upstream = metrics.lines().find_map(|line| line.strip_prefix(WATCHERS));
    Ok((outcome, upstream.ok_or("the member does not report its watchers")?.to_owned()))
}
