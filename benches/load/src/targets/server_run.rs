//! Runs the `targets` benchmark for one server and one data set: starts and fills a cluster, and
//! measures the rows that use this data.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::process::{self, Command};
use std::time::Instant;

use integration::{Cluster, Process, eventually};
use proto::etcdserverpb::{CompactionRequest, RangeRequest};

use super::disk::seconds_to_write;
use super::loads::{
    KEYS, LARGE_VALUE_BYTES, LoadRunner, MeasureOptions, OPERATION_TIMEOUT, failure_metric,
    throughput_metrics, wait_for_idle,
};
use super::rows::{DataSet, TargetRow};
use crate::contender::{Contender, leader_first, pids};
use crate::fill::{fill, fill_others, fill_shuffled};
use crate::maintenance::COMPACT;
use crate::message::varint_field;
use crate::metric::{Goal, Metric};
use crate::options::Choice;
use crate::pool::Pool;
use crate::request::{Load, PAGE_CLIENTS, PAGE_LEN, RANGE, VALUE_BYTES, range_from};
use crate::usage::{MIB, cpu_with_children, directory_bytes, engine_bytes};
use crate::wire::{BenchError, framed};

/// The number of keys in [`DataSet::Shuffled`].
const SHUFFLED_KEYS: usize = 400_000;

/// The number of keys in [`DataSet::Overwritten`] that are never read.
const OTHER_KEYS: usize = 100_000;

/// [`DataSet::History`] has 200,000 versions of 4 kB, which total 0.8 GB.
const HISTORY_KEYS: usize = 20_000;
const VERSIONS: usize = 10;

/// The number of large keys written in one step. A step that fails is retried as a whole.
const STEP_KEYS: usize = 2_000;

/// The raw disk baseline writes the values of this many transactions, which takes about a second.
const DISK_TRANSACTIONS: usize = 20_000;

/// Puts per second during a snapshot or a compaction.
const MAINTENANCE_PUTS: u32 = 500;

/// A server and its command-line tools.
#[derive(Clone, Debug)]
pub(super) struct ServerBinaries {
    contender: Contender,
    /// The binary that saves a snapshot.
    etcdctl: PathBuf,
    /// The binary that restores a snapshot.
    etcdutl: PathBuf,
}

impl ServerBinaries {
    /// Uses the `etcdctl` and `etcdutl` in `overrides`, or else those next to the server. Fails if
    /// a tool that one of the rows needs is missing.
    pub(super) fn find(
        contender: &Contender,
        overrides: [&Option<PathBuf>; 2],
        rows: &[TargetRow],
    ) -> Result<Self, BenchError> {
        let etcdctl = overrides[0].clone().unwrap_or_else(|| contender.tool("etcdctl"));
        let etcdutl = overrides[1].clone().unwrap_or_else(|| contender.tool("etcdutl"));
        let needs = [
            (TargetRow::Snapshot, &etcdctl),
            (TargetRow::Restore, &etcdctl),
            (TargetRow::Restore, &etcdutl),
        ];
        for (row, tool) in needs {
            if rows.contains(&row) && !tool.is_file() {
                return Err(BenchError(format!("the row {} needs {}", row.name(), tool.display())));
            }
        }
        Ok(Self { contender: contender.clone(), etcdctl, etcdutl })
    }
}

/// A running cluster that is filled with one data set.
pub(super) struct ServerRun<'a> {
    binaries: &'a ServerBinaries,
    cluster: Cluster,
    pids: Vec<u32>,
    keys: usize,
    options: MeasureOptions,
}

impl<'a> ServerRun<'a> {
    /// Starts a cluster, and writes the data set that the rows share.
    pub(super) fn start(
        binaries: &'a ServerBinaries,
        rows: &[TargetRow],
        options: MeasureOptions,
    ) -> Result<Self, BenchError> {
        let data_set = rows[0].data_set();
        let (members, keys) = match data_set {
            DataSet::History => (1, HISTORY_KEYS),
            DataSet::Small(members) => (members, KEYS),
            DataSet::Shuffled | DataSet::Overwritten => (1, SHUFFLED_KEYS),
        };
        let mut cluster = binaries.contender.start(members);
        let endpoints = leader_first(&mut cluster);
        let pool = || Pool::open(&endpoints, 1);
        match data_set {
            DataSet::History => {
                for from in (0..HISTORY_KEYS * VERSIONS).step_by(STEP_KEYS).map(|n| n % keys) {
                    let step =
                        || fill(&mut pool()?, from, from + STEP_KEYS, LARGE_VALUE_BYTES, &[]);
                    // Requests time out when the disk stalls.
                    eventually(OPERATION_TIMEOUT, "writing keys", step);
                }
            }
            DataSet::Small(_) => {
                fill(&mut pool()?, 0, keys, VALUE_BYTES, &[])?;
            }
            DataSet::Overwritten => {
                fill_others(&mut pool()?, OTHER_KEYS, VALUE_BYTES)?;
                fill(&mut pool()?, 0, keys, VALUE_BYTES, &[])?;
                fill_shuffled(&mut pool()?, keys, VALUE_BYTES)?;
            }
            DataSet::Shuffled => {
                fill_shuffled(&mut pool()?, keys, VALUE_BYTES)?;
            }
        }
        let pids = pids(&mut cluster);
        let run = Self { binaries, cluster, pids, keys, options };
        // The snapshot to restore must be saved before any compaction, so that it contains all
        // versions.
        if rows.contains(&TargetRow::Restore) && !rows.contains(&TargetRow::Snapshot) {
            run.save_snapshot()?;
        }
        Ok(run)
    }

    /// Measures a row. [`TargetRow::Restore`] replaces the member, so no other row may follow it.
    pub(super) fn measure(&mut self, row: TargetRow) -> Result<Vec<Metric>, BenchError> {
        wait_for_idle(&self.pids)?;
        Ok(match row {
            TargetRow::Snapshot => {
                let mut metrics = self.measure_maintenance(1.2, Self::save_snapshot)?;
                metrics.push(Metric(
                    "file, MiB",
                    self.snapshot_path().metadata()?.len() as f64 / MIB,
                    Goal::Cost,
                ));
                metrics
            }
            TargetRow::Compact => self.measure_maintenance(1.5, Self::compact)?,
            TargetRow::Restore => self.measure_restore()?,
            TargetRow::Pages | TargetRow::Overwritten => self.measure_pages()?,
            TargetRow::Txn => self.measure_transactions()?,
            _ => self.runner().measure(row)?,
        })
    }

    fn runner(&mut self) -> LoadRunner {
        let endpoints = leader_first(&mut self.cluster);
        let pids = self.pids.clone();
        LoadRunner { endpoints, pids, keys: self.keys, options: self.options }
    }

    fn measure_transactions(&mut self) -> Result<Vec<Metric>, BenchError> {
        let mut metrics = self.runner().measure(TargetRow::Txn)?;
        wait_for_idle(&self.pids)?;
        // Each member writes a value twice: to its Raft log and to its storage engine.
        let bytes = DISK_TRANSACTIONS * self.pids.len() * 2 * LARGE_VALUE_BYTES;
        let micros = seconds_to_write(bytes as u64)? * 1e6 / DISK_TRANSACTIONS as f64;
        metrics.push(Metric("the disk alone, µs for the values of each", micros, Goal::Cost));
        Ok(metrics)
    }

    fn measure_pages(&mut self) -> Result<Vec<Metric>, BenchError> {
        let page = Load::Page { keys: self.keys, limit: PAGE_LEN };
        let outcome = self.runner().run(page, PAGE_CLIENTS)?;
        let mut metrics = throughput_metrics(&outcome, 30.0, Goal::Cost);
        let directory = &self.cluster.members[0].data_dir;
        let all = directory_bytes(directory)?;
        let engine = engine_bytes(&directory.join("member"))?;
        metrics.push(Metric("data directory, MiB", all as f64 / MIB, Goal::Lower(1.0)));
        metrics.push(Metric("engine's files, MiB", engine as f64 / MIB, Goal::Lower(1.0)));
        Ok(metrics)
    }

    /// Measures a maintenance operation, and the latency of concurrent puts. `target` is how many
    /// times faster than the reference server the operation should be.
    fn measure_maintenance(
        &mut self,
        target: f64,
        work: fn(&Self) -> Result<(), BenchError>,
    ) -> Result<Vec<Metric>, BenchError> {
        let runner = self.runner();
        let (baseline, busy) =
            runner.puts_during(MAINTENANCE_PUTS, self.options.time, || work(self))?;
        let [baseline_p99, p99] = [&baseline, &busy].map(|puts| puts.latencies.quantile_ms(0.99));
        let mut metrics = vec![
            Metric("seconds", busy.measured.as_secs_f64(), Goal::Lower(target)),
            Metric("p99 of puts before, ms", baseline_p99, Goal::Cost),
            Metric("p99 of puts meanwhile, ms", p99, Goal::Lower(2.0)),
            Metric("p99 meanwhile / before", p99 / baseline_p99, Goal::AtMost(5.0)),
            Metric("longest put meanwhile, ms", busy.latencies.quantile_ms(1.0), Goal::Cost),
            Metric("server's CPU seconds", busy.servers.cpu_seconds, Goal::Cost),
        ];
        metrics.extend(failure_metric(&busy));
        Ok(metrics)
    }

    fn snapshot_path(&self) -> PathBuf {
        self.cluster.path().join("snapshot")
    }

    fn save_snapshot(&self) -> Result<(), BenchError> {
        let mut save = Command::new(&self.binaries.etcdctl);
        save.args(["--endpoints", &self.cluster.members[0].client_url, "snapshot", "save"]);
        run_tool(save.arg(self.snapshot_path()))
    }

    fn compact(&self) -> Result<(), BenchError> {
        let revision = self.cluster.members[0].client().status()?.revision;
        self.call(COMPACT, &framed(&CompactionRequest { revision, physical: true })).map(drop)
    }

    fn measure_restore(&mut self) -> Result<Vec<Metric>, BenchError> {
        let file = self.snapshot_path();
        let member = &mut self.cluster.members[0];
        member.kill();
        member.wipe();
        // etcd's `etcdctl` leaves its file in the page cache, and etcdd's does not. Read the file
        // once, so that both restores start with it cached.
        io::copy(&mut File::open(&file)?, &mut io::sink())?;
        rustix::fs::sync();
        let cpu_before = cpu_with_children(process::id())?;
        let began = Instant::now();
        run_tool(&mut member.restore_command(
            &self.binaries.etcdutl,
            &file,
            &member.initial_cluster_entry(),
        ))?;
        let seconds = began.elapsed().as_secs_f64();
        let cpu_seconds = cpu_with_children(process::id())? - cpu_before;
        let starting = Instant::now();
        member.start();
        let started = seconds + starting.elapsed().as_secs_f64();
        let count = RangeRequest { count_only: true, ..range_from(0, 0, 0) };
        let keys = varint_field(&self.call(RANGE, &framed(&count))?, 4);
        if keys != self.keys as u64 {
            return Err(BenchError(format!(
                "the restored member has {keys} of {} keys",
                self.keys
            )));
        }
        wait_for_idle(&pids(&mut self.cluster))?;
        let disk_seconds = seconds_to_write(file.metadata()?.len())?;
        Ok(vec![
            Metric("seconds", seconds, Goal::Lower(1.0)),
            Metric("tool's CPU seconds", cpu_seconds, Goal::Cost),
            Metric("seconds until the member serves", started, Goal::Cost),
            Metric("the disk alone, seconds for the file", disk_seconds, Goal::Cost),
        ])
    }

    fn call(&self, path: &'static str, message: &[u8]) -> Result<Vec<u8>, BenchError> {
        Pool::open(&self.cluster.endpoints(), 1)?.call(path, message, OPERATION_TIMEOUT)
    }
}

/// Runs a tool, and fails unless it exits successfully.
fn run_tool(command: &mut Command) -> Result<(), BenchError> {
    let mut process = Process::spawn(command, None);
    if process.wait(OPERATION_TIMEOUT).map_err(BenchError)?.success() {
        return Ok(());
    }
    Err(BenchError(format!("{command:?}: {}", process.tail(5))))
}
