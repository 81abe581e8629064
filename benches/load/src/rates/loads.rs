//! The workloads of the `rates` benchmark, and their metrics.

use std::collections::HashMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use fastrand::Rng;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use proto::etcdserverpb::PutRequest;

use super::watchers::watch_during;
use crate::closed_loop::LoadParams;
use crate::histogram::Histogram;
use crate::message::key;
use crate::metric::{Goal, Metric};
use crate::open_loop;
use crate::outcome::{LoadOutcome, UsageMeter};
use crate::pace::StopSignal;
use crate::request::{Cursor, Load, PREFIX, VALUE_BYTES, put_if_exists};
use crate::targets::loads::{CLIENTS, CONNECTIONS, LARGE_VALUE_BYTES, WARMUP, wait_for_idle};
use crate::threads::{ThreadUsage, ThreadWork};
use crate::tonic_client::{self, Destination, Stub, block_on, random_put, random_value};
use crate::wire::BenchError;

const FILLING_CLIENTS: usize = 100;

/// The size of a Kubernetes pod.
const POD_BYTES: usize = 10_000;

/// A workload. The clients use all members in turn, except for the lone one.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum RateLoad {
    /// No requests.
    Idle,
    /// 50 puts of 256 bytes a second.
    #[value(name = "puts-50")]
    Puts50,
    /// 250 such puts a second.
    #[value(name = "puts-250")]
    Puts250,
    /// 1,000 linearizable gets a second.
    #[value(name = "gets-1000")]
    Gets1000,
    /// 200 transactions a second, each of which replaces a value with one of 10 kB.
    Updates,
    /// Puts of 10 kB by one client of the leader.
    Lone,
    /// Linearizable gets of 1,000 clients.
    Gets,
    /// Puts of 1,000 clients.
    Puts,
    /// Transactions of 1,000 clients, with values of 4 kB.
    Txns,
}

impl RateLoad {
    /// Returns the workload's name in reports.
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Puts50 => "50 puts a second",
            Self::Puts250 => "250 puts a second",
            Self::Gets1000 => "1,000 gets a second",
            Self::Updates => "200 updates of 10 kB a second",
            Self::Lone => "a lone client's puts of 10 kB",
            Self::Gets => "gets of 1,000 clients",
            Self::Puts => "puts of 1,000 clients",
            Self::Txns => "updates of 4 kB by 1,000 clients",
        }
    }
}

/// The metrics of a workload, and those of each thread's name.
pub(crate) type LoadMetrics = (Vec<Metric>, Vec<(String, [Metric; 2])>);

/// A running cluster, and the keys that the workloads use.
pub(crate) struct WatchedCluster {
    /// The leader comes first.
    pub(crate) destination: Destination,
    pub(crate) pids: Vec<u32>,
    pub(crate) keys: usize,
}

impl WatchedCluster {
    /// Writes a small value to each key.
    pub(super) fn fill(&self) -> Result<(), BenchError> {
        block_on(async {
            let stub = self.destination.connect(0).await?;
            let clients = (0..FILLING_CLIENTS).map(|client| {
                let mut stub = stub.clone();
                async move {
                    let mut rng = Rng::with_seed(client as u64);
                    for number in (client..self.keys).step_by(FILLING_CLIENTS) {
                        let key = key(PREFIX, number).into();
                        let value = random_value(VALUE_BYTES, &mut rng);
                        stub.put(PutRequest { key, value, ..PutRequest::default() }).await?;
                    }
                    Ok(())
                }
            });
            try_join_all(clients).await.map(drop).map_err(BenchError)
        })
    }

    pub(crate) fn measure(
        &self,
        load: RateLoad,
        time: Duration,
    ) -> Result<LoadMetrics, BenchError> {
        wait_for_idle(&self.pids)?;
        let put = |value_bytes| Load::Put { keys: self.keys, value_bytes };
        let update = |value_bytes| Load::Txn { keys: self.keys, value_bytes };
        let get = Load::Get { keys: self.keys, serializable: false };
        let metrics = match load {
            RateLoad::Idle => return self.measure_idle(time),
            RateLoad::Puts50 => return self.measure_rate(put(VALUE_BYTES), 50, 2.0, time),
            RateLoad::Puts250 => return self.measure_rate(put(VALUE_BYTES), 250, 2.0, time),
            RateLoad::Gets1000 => return self.measure_rate(get, 1_000, 2.5, time),
            RateLoad::Updates => return self.measure_rate(update(POD_BYTES), 200, 2.0, time),
            RateLoad::Lone => {
                let latencies = self.run_clients(put(POD_BYTES), 1, time / 2)?.latencies;
                vec![
                    Metric("p50, ms", latencies.quantile_ms(0.5), Goal::Lower(2.0)),
                    Metric("p99, ms", latencies.quantile_ms(0.99), Goal::Lower(1.0)),
                ]
            }
            RateLoad::Gets => self.saturate(get, time / 2)?,
            RateLoad::Puts => self.saturate(put(VALUE_BYTES), time / 2)?,
            RateLoad::Txns => self.saturate(update(LARGE_VALUE_BYTES), time / 2)?,
        };
        Ok((metrics, Vec::new()))
    }

    fn measure_idle(&self, time: Duration) -> Result<LoadMetrics, BenchError> {
        let (window, _) = watch_during(&self.destination, || self.measure_window(time))?;
        let runs = "thread runs a second";
        Ok(window.metrics(3.0, runs, window.outcome.measured.as_secs_f64()))
    }

    /// Measures requests that start at a constant rate. `target` is for the CPU time.
    fn measure_rate(
        &self,
        load: Load,
        per_second: u32,
        target: f64,
        time: Duration,
    ) -> Result<LoadMetrics, BenchError> {
        let numbers_by_revision = Arc::new(Mutex::new(Vec::new()));
        let send = |stub, number| {
            let numbers_by_revision = Arc::clone(&numbers_by_revision);
            async move {
                let revision = send(stub, load, number).await?;
                numbers_by_revision.lock().extend(revision.map(|revision| (revision, number)));
                Ok(())
            }
        };
        let ((window, requests), arrivals) = watch_during(&self.destination, || {
            let stop = StopSignal::after(WARMUP + time);
            thread::scope(|scope| {
                let window = scope.spawn(|| self.measure_window(time));
                let requests = open_loop::run(&self.destination, per_second, &stop, send)?;
                Ok((window.join().expect("the measurement does not panic")?, requests))
            })
        })?;
        let period = window.started..window.started + window.outcome.measured;
        let outcome = open_loop::outcome(&requests, period.clone());
        outcome.require_success()?;
        let measured = requests.iter().filter(|request| period.contains(&request.due));
        let starts: HashMap<_, _> = measured.map(|request| (request.number, request.due)).collect();
        let starts = (numbers_by_revision.lock().iter())
            .filter_map(|(revision, number)| Some((*revision, *starts.get(number)?)))
            .collect();
        let runs = "thread runs for a request";
        let (mut metrics, threads) = window.metrics(target, runs, outcome.responses as f64);
        metrics.extend(latency_metrics(["p50, ms", "p99, ms"], &outcome.latencies));
        if !matches!(load, Load::Get { .. }) {
            let names = ["p50 of events, ms", "p99 of events, ms"];
            metrics.extend(latency_metrics(names, &arrivals.latencies(&starts)));
        }
        Ok((metrics, threads))
    }

    fn saturate(&self, load: Load, time: Duration) -> Result<Vec<Metric>, BenchError> {
        let outcome = self.run_clients(load, CLIENTS, time)?;
        Ok(vec![
            Metric("requests a second", outcome.per_second(), Goal::Higher(3.0)),
            Metric("servers' CPU µs each", outcome.cpu_per_thousand() * 1e3, Goal::Cost),
            Metric("generator's CPU µs each", outcome.generator_cpu_us(), Goal::Neutral),
        ])
    }

    fn run_clients(
        &self,
        load: Load,
        clients: usize,
        measured: Duration,
    ) -> Result<LoadOutcome, BenchError> {
        let destination = Destination { connections: CONNECTIONS, ..self.destination.clone() };
        let params = LoadParams { clients, warmup: WARMUP, measured };
        let run = || tonic_client::run(&destination, load, params, &self.pids);
        let (outcome, _) = watch_during(&self.destination, run)?;
        outcome.require_success()?;
        outcome.require_responses()
    }

    /// Waits for the warm-up, and then measures the members for `time`.
    fn measure_window(&self, time: Duration) -> Result<Window, BenchError> {
        thread::sleep(WARMUP);
        let mut threads = ThreadUsage::start(&self.pids)?;
        let meter = UsageMeter::start(&self.pids)?;
        let started = Instant::now();
        thread::sleep(time);
        let mut outcome = LoadOutcome::default();
        meter.stop(&mut outcome)?;
        threads.sample()?;
        Ok(Window { started, outcome, threads })
    }
}

/// What the members have used in a measurement window.
struct Window {
    started: Instant,
    outcome: LoadOutcome,
    threads: ThreadUsage,
}

impl Window {
    /// Returns the CPU time, and the thread runs divided by `divisor` as the metric `runs`.
    fn metrics(&self, target: f64, runs: &'static str, divisor: f64) -> LoadMetrics {
        let seconds = self.outcome.measured.as_secs_f64();
        let metrics = |work: ThreadWork, goal| {
            [
                Metric("CPU ms a second", work.cpu_seconds * 1e3 / seconds, goal),
                Metric(runs, work.runs / divisor, Goal::Cost),
            ]
        };
        // The processes' CPU time includes that of the threads that have exited.
        let cpu_seconds = self.outcome.servers.cpu_seconds;
        let total =
            metrics(ThreadWork { cpu_seconds, ..self.threads.total() }, Goal::Lower(target));
        let threads = self.threads.by_name().iter().filter(|(_, work)| work.runs > 0.0);
        let threads = threads.map(|(name, work)| (name.clone(), metrics(*work, Goal::Cost)));
        (total.into(), threads.collect())
    }
}

/// Sends the request with this number. Returns its revision if it is a write.
async fn send(mut stub: Stub, load: Load, number: usize) -> Result<Option<i64>, String> {
    let mut cursor = Cursor::new(number);
    let header = match load {
        Load::Put { keys, value_bytes } => {
            stub.put(random_put(keys, value_bytes, &mut cursor.rng)).await?.header
        }
        Load::Txn { keys, value_bytes } => {
            stub.txn(put_if_exists(random_put(keys, value_bytes, &mut cursor.rng))).await?.header
        }
        _ => return stub.send_next(load, &mut cursor).await.map(|()| None),
    };
    Ok(Some(header.ok_or("the response has no header")?.revision))
}

fn latency_metrics([p50, p99]: [&'static str; 2], latencies: &Histogram) -> [Metric; 2] {
    [(p50, 0.5), (p99, 0.99)]
        .map(|(name, quantile)| Metric(name, latencies.quantile_ms(quantile), Goal::Lower(1.0)))
}
