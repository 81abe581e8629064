//! The workloads of the `targets` benchmark that need only the members' addresses, and the metrics
//! derived from their outcomes.

use std::thread;
use std::time::{Duration, Instant};

use super::profile::CpuProfile;
use super::rows::TargetRow;
use crate::closed_loop::LoadParams;
use crate::metric::{Goal, Metric};
use crate::open_loop;
use crate::options::Choice;
use crate::outcome::{LoadOutcome, UsageMeter};
use crate::pace::StopSignal;
use crate::request::{Cursor, Load, VALUE_BYTES};
use crate::runner::catch_panic;
use crate::tonic_client::{self, Destination, Stub};
use crate::usage::Usage;
use crate::wire::BenchError;

/// The number of keys in a store with small values.
pub(crate) const KEYS: usize = 100_000;

/// The value size in transactions, and in the store with many versions.
pub(crate) const LARGE_VALUE_BYTES: usize = 4_000;

/// The number of clients in a saturating workload, and the number of connections that they share,
/// as in `versus`.
pub(crate) const CLIENTS: usize = 1_000;
pub(crate) const CONNECTIONS: usize = 20;

/// Puts per second of [`TargetRow::Steady`].
const STEADY_PUTS: u32 = 1_000;

/// How long a workload runs before it is measured.
pub(crate) const WARMUP: Duration = Duration::from_secs(1);

/// The timeout for a snapshot, a compaction, a restore, or one step of filling a store. Each
/// normally takes seconds.
pub(super) const OPERATION_TIMEOUT: Duration = Duration::from_secs(120);

/// Servers count as idle if they use less than this fraction of a core during one interval. The
/// measurement starts anyway after [`IDLE_TIMEOUT`], so that a round stays short.
const IDLE_CPU_FRACTION: f64 = 0.15;
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_TIMEOUT: Duration = Duration::from_secs(8);

/// The name of the metric that a CPU profile breaks down.
const SERVERS_CPU: &str = "servers' CPU µs each";

/// How long each workload is measured, and whether it is profiled.
#[derive(Clone, Copy)]
pub(super) struct MeasureOptions {
    pub(super) time: Duration,
    pub(super) has_profile: bool,
}

/// Sends workloads to running members, and measures their processes.
pub(super) struct LoadRunner {
    /// The URLs of the members, with the leader's first.
    pub(super) endpoints: Vec<String>,
    pub(super) pids: Vec<u32>,
    pub(super) keys: usize,
    pub(super) options: MeasureOptions,
}

impl LoadRunner {
    /// Measures a row that only sends a workload, and needs no access to data directories.
    pub(super) fn measure(&self, row: TargetRow) -> Result<Vec<Metric>, BenchError> {
        if !self.options.has_profile {
            return self.send_load(row);
        }
        let (metrics, profile) = thread::scope(|scope| {
            let profile = scope.spawn(|| {
                thread::sleep(WARMUP);
                CpuProfile::record(&self.pids, self.options.time)
            });
            (self.send_load(row), profile.join().expect("the profile does not panic"))
        });
        let metrics = metrics?;
        let profile = profile?;
        let with_breakdown = |metric @ Metric(name, time, _)| {
            let breakdown = if name == SERVERS_CPU { profile.break_down(time) } else { Vec::new() };
            [metric].into_iter().chain(breakdown)
        };
        Ok(metrics.into_iter().flat_map(with_breakdown).collect())
    }

    fn send_load(&self, row: TargetRow) -> Result<Vec<Metric>, BenchError> {
        let keys = self.keys;
        let put = Load::Put { keys, value_bytes: VALUE_BYTES };
        Ok(match row {
            TargetRow::Single1 | TargetRow::Single3 => latency_metrics(&self.run(put, 1)?, 1.5),
            TargetRow::Sixteen => latency_metrics(&self.run(put, 16)?, 2.5),
            TargetRow::Puts1 => throughput_metrics(&self.run(put, CLIENTS)?, 3.3, Goal::Lower(4.0)),
            TargetRow::Puts3 => throughput_metrics(&self.run(put, CLIENTS)?, 3.0, Goal::Cost),
            TargetRow::Gets1 | TargetRow::Gets => {
                let get = Load::Get { keys, serializable: false };
                let cpu = if row == TargetRow::Gets1 { Goal::Lower(4.0) } else { Goal::Cost };
                throughput_metrics(&self.run(get, CLIENTS)?, 3.0, cpu)
            }
            TargetRow::Txn => {
                let txn = Load::Txn { keys, value_bytes: LARGE_VALUE_BYTES };
                throughput_metrics(&self.run(txn, CLIENTS)?, 4.0, Goal::Cost)
            }
            TargetRow::Steady => self.steady()?,
            TargetRow::Snapshot
            | TargetRow::Compact
            | TargetRow::Restore
            | TargetRow::Pages
            | TargetRow::Overwritten => {
                return Err(BenchError(format!("the row {} needs a data directory", row.name())));
            }
        })
    }

    pub(super) fn run(&self, load: Load, clients: usize) -> Result<LoadOutcome, BenchError> {
        let params = LoadParams { clients, warmup: WARMUP, measured: self.options.time };
        tonic_client::run(&self.destination(CONNECTIONS), load, params, &self.pids)?
            .require_responses()
    }

    /// Sends puts at a constant rate, first for the `baseline` period, and then while `work` runs.
    /// Returns the outcomes of both periods. Only the second includes the duration and the resource
    /// usage.
    pub(super) fn puts_during(
        &self,
        per_second: u32,
        baseline: Duration,
        work: impl FnOnce() -> Result<(), BenchError>,
    ) -> Result<(LoadOutcome, LoadOutcome), BenchError> {
        let destination = self.destination(self.pids.len());
        let load = Load::Put { keys: self.keys, value_bytes: VALUE_BYTES };
        let put = move |mut stub: Stub, number: usize| async move {
            stub.send_next(load, &mut Cursor::new(number)).await
        };
        let stop = StopSignal::after(WARMUP + baseline + self.options.time + OPERATION_TIMEOUT);
        let mut busy = LoadOutcome::default();
        let (began, puts) = thread::scope(|scope| {
            let puts = scope.spawn(|| open_loop::run(&destination, per_second, &stop, put));
            thread::sleep(WARMUP + baseline);
            let began = catch_panic(|| {
                let meter = UsageMeter::start(&self.pids)?;
                let began = Instant::now();
                work()?;
                meter.stop(&mut busy)?;
                Ok(began)
            });
            stop.trigger();
            (began, puts.join().expect("the puts do not panic"))
        });
        let began = began?;
        let puts = puts?;
        busy.merge(open_loop::outcome(&puts, began..began + busy.measured));
        Ok((open_loop::outcome(&puts, began - baseline..began), busy))
    }

    fn steady(&self) -> Result<Vec<Metric>, BenchError> {
        let (_, puts) = self.puts_during(STEADY_PUTS, Duration::ZERO, || {
            thread::sleep(self.options.time);
            Ok(())
        })?;
        let p50 = Metric("p50, ms", puts.latencies.quantile_ms(0.5), Goal::Cost);
        Ok(with_cpu_metrics(p50, &puts, Goal::Lower(2.0)))
    }

    fn destination(&self, connections: usize) -> Destination {
        Destination::new(self.endpoints.clone(), connections)
    }
}

/// Waits until the servers and the disk have finished the background work of earlier workloads.
pub(crate) fn wait_for_idle(pids: &[u32]) -> Result<(), BenchError> {
    wait_for_idle_within(IDLE_TIMEOUT, || Ok(Usage::of(pids)?.cpu_seconds))
}

/// Like [`wait_for_idle`], but with a custom timeout, and a function that returns the servers' CPU
/// time.
pub(crate) fn wait_for_idle_within(
    limit: Duration,
    cpu_seconds: impl Fn() -> Result<f64, BenchError>,
) -> Result<(), BenchError> {
    let stop = StopSignal::after(limit);
    while !stop.is_reached() {
        let before = cpu_seconds()?;
        thread::sleep(IDLE_INTERVAL);
        if cpu_seconds()? - before < IDLE_CPU_FRACTION * IDLE_INTERVAL.as_secs_f64() {
            break;
        }
    }
    rustix::fs::sync();
    Ok(())
}

pub(super) fn throughput_metrics(outcome: &LoadOutcome, target: f64, cpu: Goal) -> Vec<Metric> {
    let rate = Metric("requests a second", outcome.per_second(), Goal::Higher(target));
    with_cpu_metrics(rate, outcome, cpu)
}

fn latency_metrics(outcome: &LoadOutcome, target: f64) -> Vec<Metric> {
    let p50 = Metric("p50, ms", outcome.latencies.quantile_ms(0.5), Goal::Lower(target));
    with_cpu_metrics(p50, outcome, Goal::Cost)
}

/// Returns `first`, followed by the servers' and the generator's CPU time per request. The number
/// of cores divided by the sum of these times is the highest possible throughput.
fn with_cpu_metrics(first: Metric, outcome: &LoadOutcome, cpu: Goal) -> Vec<Metric> {
    let servers = Metric(SERVERS_CPU, outcome.cpu_per_thousand() * 1_000.0, cpu);
    let own = Metric("generator's CPU µs each", outcome.generator_cpu_us(), Goal::Cost);
    [first, servers, own].into_iter().chain(failure_metric(outcome)).collect()
}

/// Returns the number of failed requests as a metric, if there are any. Prints the last error to
/// stderr.
pub(super) fn failure_metric(outcome: &LoadOutcome) -> Option<Metric> {
    let reason = outcome.last_failure.as_ref()?;
    eprintln!("{} requests failed, the last one with: {reason}", outcome.failed);
    Some(Metric("failed requests", outcome.failed as f64, Goal::AtMost(0.0)))
}
