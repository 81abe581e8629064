//! One server with one store, and the measurements on it.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::process::{self, Command};
use std::time::Instant;

use integration::{Cluster, Process, eventually};
use proto::etcdserverpb::{CompactionRequest, RangeRequest};

use super::disk::seconds_to_write;
use super::loads::{
    KEYS, LARGE_VALUE_BYTES, LoadRunner, Measurement, WORK_MAX, failures, rest, throughput,
};
use super::rows::{Row, Store};
use crate::figure::{Figure, Goal};
use crate::fill::{fill, fill_others, fill_shuffled};
use crate::message::number_of;
use crate::options::Choice;
use crate::pool::Pool;
use crate::request::{Load, PAGE_CLIENTS, PAGE_LEN, RANGE, VALUE_BYTES, range_from};
use crate::side::{Side, leader_first, pids};
use crate::upkeep::COMPACT;
use crate::usage::{MIB, bytes_below, cpu_with_children, engine_bytes};
use crate::wire::{Broken, framed};

/// The keys of [`Store::Shuffled`].
const SHUFFLED_KEYS: usize = 400_000;

/// The keys of [`Store::Overwritten`] that no page reads.
const OTHER_KEYS: usize = 100_000;

/// [`Store::History`] has 200,000 versions of 4 kB, which are 0.8 GB.
const HISTORY_KEYS: usize = 20_000;
const VERSIONS: usize = 10;

/// The large keys that are written at once, and again after a failure.
const STEP_KEYS: usize = 2_000;

/// The disk alone writes the values of so many transactions, which takes about a second.
const DISK_TRANSACTIONS: usize = 20_000;

/// Puts per second during a snapshot or a compaction.
const UPKEEP_PUTS: u32 = 500;

/// A server and its tools.
#[derive(Clone, Debug)]
pub(super) struct Programs {
    /// The server.
    side: Side,
    /// The program that saves a snapshot.
    etcdctl: PathBuf,
    /// The program that restores a snapshot.
    etcdutl: PathBuf,
}

impl Programs {
    /// Uses the given `etcdctl` and `etcdutl`, or those beside the server. Checks that the tools of
    /// these rows exist.
    pub(super) fn find(
        side: &Side,
        given: [&Option<PathBuf>; 2],
        rows: &[Row],
    ) -> Result<Self, Broken> {
        let etcdctl = given[0].clone().unwrap_or_else(|| side.tool("etcdctl"));
        let etcdutl = given[1].clone().unwrap_or_else(|| side.tool("etcdutl"));
        let needs = [(Row::Snapshot, &etcdctl), (Row::Restore, &etcdctl), (Row::Restore, &etcdutl)];
        for (row, tool) in needs {
            if rows.contains(&row) && !tool.is_file() {
                return Err(Broken(format!("the row {} needs {}", row.name(), tool.display())));
            }
        }
        Ok(Self { side: side.clone(), etcdctl, etcdutl })
    }
}

/// A running cluster with the data of a store.
pub(super) struct ServerRun<'a> {
    programs: &'a Programs,
    cluster: Cluster,
    pids: Vec<u32>,
    keys: usize,
    measurement: Measurement,
}

impl<'a> ServerRun<'a> {
    /// Starts and fills the store that these rows share.
    pub(super) fn start(
        programs: &'a Programs,
        rows: &[Row],
        measurement: Measurement,
    ) -> Result<Self, Broken> {
        let store = rows[0].store();
        let (members, keys) = match store {
            Store::History => (1, HISTORY_KEYS),
            Store::Small(members) => (members, KEYS),
            Store::Shuffled | Store::Overwritten => (1, SHUFFLED_KEYS),
        };
        let mut cluster = programs.side.start(members);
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
            Store::Overwritten => {
                fill_others(&mut pool()?, OTHER_KEYS, VALUE_BYTES)?;
                fill(&mut pool()?, 0, keys, VALUE_BYTES, &[])?;
                fill_shuffled(&mut pool()?, keys, VALUE_BYTES)?;
            }
            Store::Shuffled => {
                fill_shuffled(&mut pool()?, keys, VALUE_BYTES)?;
            }
        }
        let pids = pids(&mut cluster);
        let turn = Self { programs, cluster, pids, keys, measurement };
        // The file must be saved before a compaction, so that it has all versions.
        if rows.contains(&Row::Restore) && !rows.contains(&Row::Snapshot) {
            turn.save()?;
        }
        Ok(turn)
    }

    /// Measures a row. [`Row::Restore`] replaces the member, so no other row may follow it.
    pub(super) fn measure(&mut self, row: Row) -> Result<Vec<Figure>, Broken> {
        rest(&self.pids)?;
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
            Row::Pages | Row::Overwritten => self.pages()?,
            Row::Txn => self.transactions()?,
            _ => self.runner().measure(row)?,
        })
    }

    fn runner(&mut self) -> LoadRunner {
        let (endpoints, pids) = (leader_first(&mut self.cluster), self.pids.clone());
        LoadRunner { endpoints, pids, keys: self.keys, measurement: self.measurement }
    }

    fn transactions(&mut self) -> Result<Vec<Figure>, Broken> {
        let mut figures = self.runner().measure(Row::Txn)?;
        rest(&self.pids)?;
        // Each member writes a value to its log and to its engine.
        let bytes = DISK_TRANSACTIONS * self.pids.len() * 2 * LARGE_VALUE_BYTES;
        let micros = seconds_to_write(bytes as u64)? * 1e6 / DISK_TRANSACTIONS as f64;
        figures.push(Figure("the disk alone, µs for the values of each", micros, Goal::Cost));
        Ok(figures)
    }

    fn pages(&mut self) -> Result<Vec<Figure>, Broken> {
        let page = Load::Page { keys: self.keys, limit: PAGE_LEN };
        let outcome = self.runner().run(page, PAGE_CLIENTS)?;
        let mut figures = throughput(&outcome, 30.0, Goal::Cost);
        let folder = &self.cluster.members[0].data_dir;
        let (all, engine) = (bytes_below(folder)?, engine_bytes(&folder.join("member"))?);
        figures.push(Figure("data directory, MiB", all as f64 / MIB, Goal::Lower(1.0)));
        figures.push(Figure("engine's files, MiB", engine as f64 / MIB, Goal::Lower(1.0)));
        Ok(figures)
    }

    /// Measures some work and the puts beside it. `target` is the goal for the ratio of its speed.
    fn upkeep(
        &mut self,
        target: f64,
        work: fn(&Self) -> Result<(), Broken>,
    ) -> Result<Vec<Figure>, Broken> {
        let runner = self.runner();
        let (calm, busy) = runner.beside_puts(UPKEEP_PUTS, self.measurement.time, || work(self))?;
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

    fn file(&self) -> PathBuf {
        self.cluster.path().join("snapshot")
    }

    fn save(&self) -> Result<(), Broken> {
        let mut save = Command::new(&self.programs.etcdctl);
        save.args(["--endpoints", &self.cluster.members[0].client_url, "snapshot", "save"]);
        finish(save.arg(self.file()))
    }

    fn compact(&self) -> Result<(), Broken> {
        let revision = self.cluster.members[0].client().status()?.revision;
        self.ask(COMPACT, &framed(&CompactionRequest { revision, physical: true })).map(drop)
    }

    fn restore(&mut self) -> Result<Vec<Figure>, Broken> {
        let file = self.file();
        let member = &mut self.cluster.members[0];
        member.kill();
        member.wipe();
        // etcd's `etcdctl` leaves its file in the kernel's cache, and etcdd's does not. Both
        // restores must read from the same place.
        io::copy(&mut File::open(&file)?, &mut io::sink())?;
        rustix::fs::sync();
        let (cpu_before, began) = (cpu_with_children(process::id())?, Instant::now());
        finish(&mut member.restore_command(&self.programs.etcdutl, &file, &member.listing()))?;
        let seconds = began.elapsed().as_secs_f64();
        let cpu_seconds = cpu_with_children(process::id())? - cpu_before;
        let starting = Instant::now();
        member.start();
        let started = seconds + starting.elapsed().as_secs_f64();
        let count = RangeRequest { count_only: true, ..range_from(0, 0, 0) };
        let keys = number_of(&self.ask(RANGE, &framed(&count))?, 4);
        if keys != self.keys as u64 {
            return Err(Broken(format!("the restored member has {keys} of {} keys", self.keys)));
        }
        rest(&pids(&mut self.cluster))?;
        let disk_seconds = seconds_to_write(file.metadata()?.len())?;
        Ok(vec![
            Figure("seconds", seconds, Goal::Lower(1.0)),
            Figure("tool's CPU seconds", cpu_seconds, Goal::Cost),
            Figure("seconds until the member serves", started, Goal::Cost),
            Figure("the disk alone, seconds for the file", disk_seconds, Goal::Cost),
        ])
    }

    fn ask(&self, path: &'static str, message: &[u8]) -> Result<Vec<u8>, Broken> {
        Pool::open(&self.cluster.endpoints(), 1)?.ask(path, message, WORK_MAX)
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
