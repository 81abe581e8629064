//! One server with one store, and the measurements on it.

use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use integration::{Cluster, Process, eventually};
use proto::etcdserverpb::{CompactionRequest, RangeRequest};

use super::rows::{Row, Store};
use super::table::{Figure, Goal};
use crate::closed::Amount;
use crate::fill::{fill, fill_shuffled};
use crate::message::number_of;
use crate::ordinary::{self, Destination, Stub};
use crate::outcome::{Meter, Outcome};
use crate::pace::Stop;
use crate::paced;
use crate::pool::Pool;
use crate::request::{Cursor, Load, RANGE, range_from};
use crate::upkeep::COMPACT;
use crate::usage::{MIB, Usage, bytes_below, engine_bytes};
use crate::versus::{
    PAGE_CLIENTS, PAGE_LEN, Side, VALUE_BYTES, attempt, leader_first, pids, start,
};
use crate::wire::{Broken, framed};

/// The keys of [`Store::Small`] and of [`Store::Shuffled`].
const KEYS: usize = 100_000;
const SHUFFLED_KEYS: usize = 400_000;

/// [`Store::History`] has 200,000 versions of 4 kB, which are 0.8 GB.
const HISTORY_KEYS: usize = 20_000;
const VERSIONS: usize = 10;
const LARGE_VALUE_BYTES: usize = 4_000;

/// The large keys that are written at once, and again after a failure.
const STEP_KEYS: usize = 2_000;

/// The clients of a full load, and the connections that they share, as in `versus`.
const CLIENTS: usize = 1_000;
const CONNECTIONS: usize = 20;

/// Puts per second during a snapshot or a compaction, and of [`Row::Steady`].
const UPKEEP_PUTS: u32 = 500;
const STEADY_PUTS: u32 = 1_000;

/// How long a load runs before it is measured.
const WARMUP: Duration = Duration::from_secs(1);

/// The timeout of a snapshot, a compaction, a restore, and a step of filling. Each takes seconds.
const WORK_MAX: Duration = Duration::from_secs(120);

/// Servers have finished the work of earlier loads if they use less than this share of a core in an
/// interval. The measurement begins anyway after [`REST_MAX`], so that a round stays short.
const IDLE_SHARE: f64 = 0.15;
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
const REST_MAX: Duration = Duration::from_secs(8);

/// A server and its tools.
#[derive(Clone, Debug)]
pub struct Programs {
    /// The server.
    pub side: Side,
    /// The program that saves a snapshot.
    pub etcdctl: PathBuf,
    /// The program that restores a snapshot.
    pub etcdutl: PathBuf,
}

impl Programs {
    /// The usual path of a server's tool: in the server's folder, or in `bin` below it.
    pub fn tool_beside(side: &Side, name: &str) -> PathBuf {
        let below = side.server.path.with_file_name("bin").join(name);
        if below.is_file() { below } else { side.server.path.with_file_name(name) }
    }

    /// Checks that the tools of these rows exist.
    pub(super) fn check(&self, rows: &[Row]) -> Result<(), String> {
        let needs = [
            (Row::Snapshot, &self.etcdctl),
            (Row::Restore, &self.etcdctl),
            (Row::Restore, &self.etcdutl),
        ];
        match needs.into_iter().find(|(row, tool)| rows.contains(row) && !tool.is_file()) {
            Some((row, tool)) => Err(format!("the row {} needs {}", row.name(), tool.display())),
            None => Ok(()),
        }
    }
}

/// A running cluster with the data of a store.
pub(super) struct Turn<'a> {
    programs: &'a Programs,
    cluster: Cluster,
    pids: Vec<u32>,
    keys: usize,
    measured: Duration,
}

impl<'a> Turn<'a> {
    /// Starts and fills the store that these rows share.
    pub(super) fn start(
        programs: &'a Programs,
        rows: &[Row],
        measured: Duration,
    ) -> Result<Self, Broken> {
        let store = rows[0].store();
        let (members, keys) = match store {
            Store::History => (1, HISTORY_KEYS),
            Store::Small(members) => (members, KEYS),
            Store::Shuffled => (1, SHUFFLED_KEYS),
        };
        let mut cluster = start(&programs.side, members);
        let endpoints = leader_first(&mut cluster);
        let pool = || Pool::open(&endpoints, 1);
        match store {
            Store::History => {
                for from in (0..HISTORY_KEYS * VERSIONS).step_by(STEP_KEYS).map(|n| n % keys) {
                    let step =
                        || fill(&mut pool()?, from, from + STEP_KEYS, LARGE_VALUE_BYTES, &[]);
                    // Requests time out when the disk stalls.
                    eventually(WORK_MAX, "writing keys", step);
                }
            }
            Store::Small(_) => {
                fill(&mut pool()?, 0, keys, VALUE_BYTES, &[])?;
            }
            Store::Shuffled => {
                fill_shuffled(&mut pool()?, keys, VALUE_BYTES)?;
            }
        }
        let pids = pids(&mut cluster);
        let turn = Self { programs, cluster, pids, keys, measured };
        // The file must be saved before a compaction, so that it has all versions.
        if rows.contains(&Row::Restore) && !rows.contains(&Row::Snapshot) {
            turn.save()?;
        }
        Ok(turn)
    }

    /// Measures a row. [`Row::Restore`] replaces the member, so no other row may follow it.
    pub(super) fn measure(&mut self, row: Row) -> Result<Vec<Figure>, Broken> {
        self.rest()?;
        let keys = self.keys;
        let put = Load::Put { keys, value_bytes: VALUE_BYTES };
        Ok(match row {
            Row::Snapshot => {
                let mut figures = self.upkeep(1.2, Self::save)?;
                figures.push(Figure(
                    "file, MiB",
                    self.file().metadata()?.len() as f64 / MIB,
                    Goal::Cost,
                ));
                figures
            }
            Row::Compact => self.upkeep(1.5, Self::compact)?,
            Row::Restore => self.restore()?,
            Row::Single1 | Row::Single3 => latency(&self.run(put, 1)?, 1.5),
            Row::Sixteen => latency(&self.run(put, 16)?, 2.5),
            Row::Puts1 => throughput(&self.run(put, CLIENTS)?, 3.3, Goal::Lower(5.0)),
            Row::Puts3 => throughput(&self.run(put, CLIENTS)?, 3.0, Goal::Cost),
            Row::Gets => {
                let get = Load::Get { keys, serializable: false };
                throughput(&self.run(get, CLIENTS)?, 3.0, Goal::Cost)
            }
            Row::Txn => {
                let txn = Load::Txn { keys, value_bytes: LARGE_VALUE_BYTES };
                throughput(&self.run(txn, CLIENTS)?, 4.0, Goal::Cost)
            }
            Row::Pages => self.pages()?,
            Row::Steady => self.steady()?,
        })
    }

    /// Waits until the servers and the disk have finished the work of earlier loads.
    fn rest(&self) -> Result<(), Broken> {
        let stop = Stop::after(REST_MAX);
        while !stop.is_reached() {
            let before = Usage::of(&self.pids)?;
            thread::sleep(IDLE_INTERVAL);
            let used = Usage::of(&self.pids)? - before;
            if used.cpu_seconds < IDLE_SHARE * IDLE_INTERVAL.as_secs_f64() {
                break;
            }
        }
        rustix::fs::sync();
        Ok(())
    }

    fn destination(&mut self, connections: usize) -> Destination {
        Destination { endpoints: leader_first(&mut self.cluster), connections, token: None }
    }

    fn run(&mut self, load: Load, clients: usize) -> Result<Outcome, Broken> {
        let amount = Amount { clients, warmup: WARMUP, measured: self.measured };
        let outcome = ordinary::run(&self.destination(CONNECTIONS), load, amount, &self.pids)?;
        if outcome.answered == 0 {
            let reason = outcome.failure.unwrap_or_default();
            return Err(Broken(format!("{load:?}: no response in the measured time. {reason}")));
        }
        Ok(outcome)
    }

    fn pages(&mut self) -> Result<Vec<Figure>, Broken> {
        let outcome = self.run(Load::Page { keys: self.keys, limit: PAGE_LEN }, PAGE_CLIENTS)?;
        let mut figures = throughput(&outcome, 30.0, Goal::Cost);
        let folder = &self.cluster.members[0].data_dir;
        let (all, engine) = (bytes_below(folder)?, engine_bytes(&folder.join("member"))?);
        figures.push(Figure("data directory, MiB", all as f64 / MIB, Goal::Lower(1.0)));
        figures.push(Figure("engine's files, MiB", engine as f64 / MIB, Goal::Lower(1.0)));
        Ok(figures)
    }

    fn steady(&mut self) -> Result<Vec<Figure>, Broken> {
        let (_, puts) = self.beside_puts(STEADY_PUTS, Duration::ZERO, |turn| {
            thread::sleep(turn.measured);
            Ok(())
        })?;
        let p50 = Figure("p50, ms", puts.latencies.quantile_ms(0.5), Goal::Cost);
        Ok(with_costs(p50, &puts, Goal::Lower(2.0)))
    }

    /// Measures some work and the puts beside it. `target` is the goal for the ratio of its speed.
    fn upkeep(
        &mut self,
        target: f64,
        work: fn(&Self) -> Result<(), Broken>,
    ) -> Result<Vec<Figure>, Broken> {
        let (calm, busy) = self.beside_puts(UPKEEP_PUTS, self.measured, work)?;
        let [calm_p99, p99] = [&calm, &busy].map(|puts| puts.latencies.quantile_ms(0.99));
        let mut figures = vec![
            Figure("seconds", busy.measured.as_secs_f64(), Goal::Lower(target)),
            Figure("p99 of puts before, ms", calm_p99, Goal::Cost),
            Figure("p99 of puts meanwhile, ms", p99, Goal::Lower(2.0)),
            Figure("p99 meanwhile / before", p99 / calm_p99, Goal::AtMost(5.0)),
            Figure("longest put meanwhile, ms", busy.latencies.quantile_ms(1.0), Goal::Cost),
            Figure("server's CPU seconds", busy.servers.cpu_seconds, Goal::Cost),
        ];
        figures.extend(failures(&busy));
        Ok(figures)
    }

    /// Sends puts at a steady rate: for the time `calm`, and then during `work`. Returns the
    /// outcomes of both periods. Only the second one has the time and the resources.
    fn beside_puts(
        &mut self,
        per_second: u32,
        calm: Duration,
        work: fn(&Self) -> Result<(), Broken>,
    ) -> Result<(Outcome, Outcome), Broken> {
        let destination = self.destination(self.pids.len());
        let load = Load::Put { keys: self.keys, value_bytes: VALUE_BYTES };
        let put = move |mut stub: Stub, number: usize| async move {
            stub.ask(load, &mut Cursor::new(number)).await
        };
        let stop = Stop::after(WARMUP + calm + self.measured + WORK_MAX);
        let mut busy = Outcome::default();
        let (began, puts) = thread::scope(|scope| {
            let puts = scope.spawn(|| paced::run(&destination, per_second, &stop, put));
            thread::sleep(WARMUP + calm);
            let began = attempt(|| {
                let meter = Meter::start(&self.pids)?;
                let began = Instant::now();
                work(self)?;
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

    fn file(&self) -> PathBuf {
        self.cluster.path().join("snapshot")
    }

    fn save(&self) -> Result<(), Broken> {
        let mut save = Command::new(&self.programs.etcdctl);
        save.args(["--endpoints", &self.cluster.members[0].client_url, "snapshot", "save"]);
        finish(save.arg(self.file()))
    }

    fn compact(&self) -> Result<(), Broken> {
        let status = self.cluster.members[0].client().status();
        let revision = status.map_err(|failure| Broken(failure.to_string()))?.revision;
        self.ask(COMPACT, &framed(&CompactionRequest { revision, physical: true })).map(drop)
    }

    fn restore(&mut self) -> Result<Vec<Figure>, Broken> {
        let file = self.file();
        let member = &mut self.cluster.members[0];
        member.kill();
        member.wipe();
        rustix::fs::sync();
        let began = Instant::now();
        finish(&mut member.restore_command(&self.programs.etcdutl, &file, &member.listing()))?;
        let seconds = began.elapsed().as_secs_f64();
        member.start();
        let started = began.elapsed().as_secs_f64();
        let count = RangeRequest { count_only: true, ..range_from(0, 0, 0) };
        let keys = number_of(&self.ask(RANGE, &framed(&count))?, 4);
        if keys != self.keys as u64 {
            return Err(Broken(format!("the restored member has {keys} of {} keys", self.keys)));
        }
        Ok(vec![
            Figure("seconds", seconds, Goal::Lower(1.0)),
            Figure("seconds until the member serves", started, Goal::Cost),
        ])
    }

    fn ask(&self, path: &'static str, message: &[u8]) -> Result<Vec<u8>, Broken> {
        let answer = Pool::open(&self.cluster.endpoints(), 1)?.ask(path, message, WORK_MAX);
        answer.map_err(|failure| Broken(format!("{path}: {failure}")))
    }
}

/// Runs a tool, which must succeed.
fn finish(command: &mut Command) -> Result<(), Broken> {
    let mut process = Process::spawn(command, None);
    if process.wait(WORK_MAX).map_err(Broken)?.success() {
        return Ok(());
    }
    Err(Broken(format!("{command:?}: {}", process.tail(5))))
}

fn throughput(outcome: &Outcome, target: f64, cpu: Goal) -> Vec<Figure> {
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
    let servers = Figure("servers' CPU µs each", outcome.cpu_per_thousand() * 1_000.0, cpu);
    let own = Figure("generator's CPU µs each", outcome.own_cpu_us(), Goal::Cost);
    [first, servers, own].into_iter().chain(failures(outcome)).collect()
}

/// The number of failed requests, if there are any. Prints the last reason to stderr.
fn failures(outcome: &Outcome) -> Option<Figure> {
    let reason = outcome.failure.as_ref()?;
    eprintln!("{} requests failed, the last one with: {reason}", outcome.failed);
    Some(Figure("failed requests", outcome.failed as f64, Goal::AtMost(0.0)))
}
