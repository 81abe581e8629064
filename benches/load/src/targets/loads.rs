//! The loads that need only the addresses of members, and the figures of their outcomes.

use std::thread;
use std::time::{Duration, Instant};

use super::profile::Profile;
use super::rows::Row;
use crate::closed::Amount;
use crate::figure::{Figure, Goal};
use crate::options::Choice;
use crate::ordinary::{self, Destination, Stub};
use crate::outcome::{Meter, Outcome};
use crate::pace::Stop;
use crate::paced;
use crate::request::{Cursor, Load, VALUE_BYTES};
use crate::runner::attempt;
use crate::usage::Usage;
use crate::wire::Broken;

/// The keys of a store with small values.
pub(crate) const KEYS: usize = 100_000;

/// The values of transactions, and of the store with many versions.
pub(crate) const LARGE_VALUE_BYTES: usize = 4_000;

/// The clients of a full load, and the connections that they share, as in `versus`.
pub(crate) const CLIENTS: usize = 1_000;
pub(crate) const CONNECTIONS: usize = 20;

/// Puts per second of [`Row::Steady`].
const STEADY_PUTS: u32 = 1_000;

/// How long a load runs before it is measured.
pub(crate) const WARMUP: Duration = Duration::from_secs(1);

/// The timeout of a snapshot, a compaction, a restore, and a step of filling. Each takes seconds.
pub(super) const WORK_MAX: Duration = Duration::from_secs(120);

/// Servers have finished the work of earlier loads if they use less than this share of a core in an
/// interval. The measurement begins anyway after [`REST_MAX`], so that a round stays short.
const IDLE_SHARE: f64 = 0.15;
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
const REST_MAX: Duration = Duration::from_secs(8);

/// The name of the figure that a profile divides.
const SERVERS_CPU: &str = "servers' CPU µs each";

/// How each load is measured.
#[derive(Clone, Copy)]
pub(super) struct Measurement {
    pub(super) time: Duration,
    pub(super) has_profile: bool,
}

/// Sends loads to running members, and measures their processes.
pub(super) struct LoadRunner {
    /// The URLs of the members, with the leader's first.
    pub(super) endpoints: Vec<String>,
    pub(super) pids: Vec<u32>,
    pub(super) keys: usize,
    pub(super) measurement: Measurement,
}

impl LoadRunner {
    /// Measures a row that consists of a load.
    pub(super) fn measure(&self, row: Row) -> Result<Vec<Figure>, Broken> {
        if !self.measurement.has_profile {
            return self.send_load(row);
        }
        let (figures, profile) = thread::scope(|scope| {
            let profile = scope.spawn(|| {
                thread::sleep(WARMUP);
                Profile::record(&self.pids, self.measurement.time)
            });
            (self.send_load(row), profile.join().expect("the profile does not panic"))
        });
        let (figures, profile) = (figures?, profile?);
        let with_parts = |figure @ Figure(name, time, _)| {
            let parts = if name == SERVERS_CPU { profile.divide(time) } else { Vec::new() };
            [figure].into_iter().chain(parts)
        };
        Ok(figures.into_iter().flat_map(with_parts).collect())
    }

    fn send_load(&self, row: Row) -> Result<Vec<Figure>, Broken> {
        let keys = self.keys;
        let put = Load::Put { keys, value_bytes: VALUE_BYTES };
        Ok(match row {
            Row::Single1 | Row::Single3 => latency(&self.run(put, 1)?, 1.5),
            Row::Sixteen => latency(&self.run(put, 16)?, 2.5),
            Row::Puts1 => throughput(&self.run(put, CLIENTS)?, 3.3, Goal::Lower(4.0)),
            Row::Puts3 => throughput(&self.run(put, CLIENTS)?, 3.0, Goal::Cost),
            Row::Gets1 | Row::Gets => {
                let get = Load::Get { keys, serializable: false };
                let cpu = if row == Row::Gets1 { Goal::Lower(4.0) } else { Goal::Cost };
                throughput(&self.run(get, CLIENTS)?, 3.0, cpu)
            }
            Row::Txn => {
                let txn = Load::Txn { keys, value_bytes: LARGE_VALUE_BYTES };
                throughput(&self.run(txn, CLIENTS)?, 4.0, Goal::Cost)
            }
            Row::Steady => self.steady()?,
            Row::Snapshot | Row::Compact | Row::Restore | Row::Pages | Row::Overwritten => {
                return Err(Broken(format!("the row {} needs a data directory", row.name())));
            }
        })
    }

    pub(super) fn run(&self, load: Load, clients: usize) -> Result<Outcome, Broken> {
        let amount = Amount { clients, warmup: WARMUP, measured: self.measurement.time };
        ordinary::run(&self.destination(CONNECTIONS), load, amount, &self.pids)?.require_answers()
    }

    /// Sends puts at a steady rate: for the time `calm`, and then during `work`. Returns the
    /// outcomes of both periods. Only the second one has the time and the resources.
    pub(super) fn beside_puts(
        &self,
        per_second: u32,
        calm: Duration,
        work: impl FnOnce() -> Result<(), Broken>,
    ) -> Result<(Outcome, Outcome), Broken> {
        let destination = self.destination(self.pids.len());
        let load = Load::Put { keys: self.keys, value_bytes: VALUE_BYTES };
        let put = move |mut stub: Stub, number: usize| async move {
            stub.ask(load, &mut Cursor::new(number)).await
        };
        let stop = Stop::after(WARMUP + calm + self.measurement.time + WORK_MAX);
        let mut busy = Outcome::default();
        let (began, puts) = thread::scope(|scope| {
            let puts = scope.spawn(|| paced::run(&destination, per_second, &stop, put));
            thread::sleep(WARMUP + calm);
            let began = attempt(|| {
                let meter = Meter::start(&self.pids)?;
                let began = Instant::now();
                work()?;
                meter.stop(&mut busy)?;
                Ok(began)
            });
            stop.now();
            (began, puts.join().expect("the puts do not panic"))
        });
        let (began, puts) = (began?, puts?);
        busy.merge(paced::outcome(&puts, began..began + busy.measured));
        Ok((paced::outcome(&puts, began - calm..began), busy))
    }

    fn steady(&self) -> Result<Vec<Figure>, Broken> {
        let (_, puts) = self.beside_puts(STEADY_PUTS, Duration::ZERO, || {
            thread::sleep(self.measurement.time);
            Ok(())
        })?;
        let p50 = Figure("p50, ms", puts.latencies.quantile_ms(0.5), Goal::Cost);
        Ok(with_costs(p50, &puts, Goal::Lower(2.0)))
    }

    fn destination(&self, connections: usize) -> Destination {
        Destination { endpoints: self.endpoints.clone(), connections, token: None }
    }
}

/// Waits until the servers and the disk have finished the work of earlier loads.
pub(super) fn rest(pids: &[u32]) -> Result<(), Broken> {
    rest_within(REST_MAX, || Ok(Usage::of(pids)?.cpu_seconds))
}

/// As [`rest`], with another limit, for servers whose CPU time this function returns.
pub(crate) fn rest_within(
    limit: Duration,
    cpu_seconds: impl Fn() -> Result<f64, Broken>,
) -> Result<(), Broken> {
    let stop = Stop::after(limit);
    while !stop.is_reached() {
        let before = cpu_seconds()?;
        thread::sleep(IDLE_INTERVAL);
        if cpu_seconds()? - before < IDLE_SHARE * IDLE_INTERVAL.as_secs_f64() {
            break;
        }
    }
    rustix::fs::sync();
    Ok(())
}

pub(super) fn throughput(outcome: &Outcome, target: f64, cpu: Goal) -> Vec<Figure> {
    let rate = Figure("requests a second", outcome.per_second(), Goal::Higher(target));
    with_costs(rate, outcome, cpu)
}

fn latency(outcome: &Outcome, target: f64) -> Vec<Figure> {
    let p50 = Figure("p50, ms", outcome.latencies.quantile_ms(0.5), Goal::Lower(target));
    with_costs(p50, outcome, Goal::Cost)
}

/// A figure, and the CPU times of a request. The cores divided by the sum of these times are the
/// highest possible throughput.
fn with_costs(first: Figure, outcome: &Outcome, cpu: Goal) -> Vec<Figure> {
    let servers = Figure(SERVERS_CPU, outcome.cpu_per_thousand() * 1_000.0, cpu);
    let own = Figure("generator's CPU µs each", outcome.own_cpu_us(), Goal::Cost);
    [first, servers, own].into_iter().chain(failures(outcome)).collect()
}

/// The number of failed requests, if there are any. Prints the last reason to stderr.
pub(super) fn failures(outcome: &Outcome) -> Option<Figure> {
    let reason = outcome.failure.as_ref()?;
    eprintln!("{} requests failed, the last one with: {reason}", outcome.failed);
    Some(Figure("failed requests", outcome.failed as f64, Goal::AtMost(0.0)))
}
