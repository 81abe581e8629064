//! The `threads` benchmark, and the per-thread CPU accounting that other benchmarks use too.
//!
//! With enough cores, throughput is limited by the busiest thread whose work cannot be spread over
//! a pool.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use clap::{ArgAction::Set, Args};

use crate::closed_loop::{LoadParams, run};
use crate::contender::{Contender, TestedServer, leader_first, names, pids};
use crate::fill::fill;
use crate::metric::{Goal, Metric};
use crate::options::{seconds, within};
use crate::pool::Pool;
use crate::report::Report;
use crate::request::{Load, VALUE_BYTES};
use crate::runner::Runner;
use crate::targets::loads::{CLIENTS, CONNECTIONS, KEYS};
use crate::wire::BenchError;

/// The names of threads in pools that grow with the number of cores.
const POOL_THREAD_NAMES: [&str; 3] = ["clients", "tokio-rt-worker", "tokio-runtime-w"];

/// Threads that use less than this fraction of the member's CPU time are not listed.
const SHARE_MIN: f64 = 0.01;

/// Measures the CPU time of each thread of the leader for a put, under 1,000 clients.
#[derive(Args, Debug)]
pub struct ThreadsBench {
    #[command(flatten)]
    tested: TestedServer,
    /// Another build of etcdd to compare with; default: none.
    #[arg(long)]
    reference: Option<String>,
    /// The sizes of clusters.
    #[arg(long, default_value = "1,3", value_delimiter = ',', action = Set)]
    #[arg(value_parser = within(1..))]
    members: Vec<usize>,
    /// The duration of the puts. The engine merges files only after some seconds.
    #[arg(long, default_value = "15", value_parser = seconds)]
    seconds: Duration,
}

impl ThreadsBench {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, BenchError> {
        let contenders = self.tested.with_references(self.reference.as_deref())?;
        if !contenders.iter().all(|contender| contender.server.is_etcdd()) {
            return Err(BenchError("only the threads of etcdd have fixed tasks".to_owned()));
        }
        let settings = format!("{CLIENTS} clients put for {:?}; generator: wire", self.seconds);
        let mut runner = Runner::new(Report::new(names(&contenders), &settings));
        for &members in &self.members {
            runner.members = Some(members);
            runner.run_rounds("put", &contenders, 1, |runner, contender| {
                self.measure(runner, contender, members)
            });
        }
        Ok(runner.finish())
    }

    fn measure(
        &self,
        runner: &mut Runner,
        contender: &Contender,
        members: usize,
    ) -> Result<(), BenchError> {
        let mut cluster = contender.start(members);
        let mut pool = Pool::open(&leader_first(&mut cluster), CONNECTIONS)?;
        fill(&mut pool, 0, KEYS, VALUE_BYTES, &[])?;
        let mut usage = ThreadUsage::start(&[pids(&mut cluster)[cluster.leader()]])?;
        let params =
            LoadParams { clients: CLIENTS, warmup: Duration::ZERO, measured: self.seconds };
        let load = Load::Put { keys: KEYS, value_bytes: VALUE_BYTES };
        let puts = run(&mut pool, load, params, &[])?.require_success()?.total_responses as f64;
        usage.sample()?;
        let mut busiest = 0.0_f64;
        for (name, ThreadWork { cpu_seconds, .. }) in &usage.by_name {
            if *cpu_seconds < SHARE_MIN * usage.total().cpu_seconds {
                continue;
            }
            let is_serial = !POOL_THREAD_NAMES.contains(&name.as_str());
            if is_serial {
                busiest = busiest.max(*cpu_seconds);
            }
            let load = format!("`{name}`{}", if is_serial { "" } else { " (parallel)" });
            runner.add(&load, &[Metric("CPU µs for a put", cpu_seconds * 1e6 / puts, Goal::Cost)]);
        }
        if busiest > 0.0 {
            runner.add("estimated bound", &[Metric("puts a second", puts / busiest, Goal::Rate)]);
        }
        Ok(())
    }
}

/// The CPU time and the wake-ups of one or more threads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ThreadWork {
    pub(crate) cpu_seconds: f64,
    /// The number of voluntary context switches.
    pub(crate) wake_ups: f64,
    /// How often a thread was put on a CPU, after a wake-up or a preemption.
    pub(crate) runs: f64,
}

/// Tracks the CPU time and wake-ups of the threads of some processes. The kernel drops a thread's
/// statistics when it exits, so its work after the last sample is not counted.
#[derive(Debug)]
pub(crate) struct ThreadUsage {
    pids: Vec<u32>,
    /// The last reading of each thread, by its directory in `/proc`.
    last: BTreeMap<PathBuf, ThreadWork>,
    by_name: BTreeMap<String, ThreadWork>,
}

impl ThreadUsage {
    pub(crate) fn start(pids: &[u32]) -> io::Result<Self> {
        let mut this =
            Self { pids: pids.to_vec(), last: BTreeMap::new(), by_name: BTreeMap::new() };
        this.sample()?;
        this.by_name.clear();
        Ok(this)
    }

    /// Reads the kernel's counters, and adds the work since the previous sample.
    pub(crate) fn sample(&mut self) -> io::Result<()> {
        for pid in &self.pids {
            for entry in fs::read_dir(format!("/proc/{pid}/task"))? {
                let directory = entry?.path();
                let Some((name, now)) = read_thread(&directory) else { continue };
                let before = self.last.insert(directory, now).unwrap_or_default();
                let sum = self.by_name.entry(name).or_default();
                sum.cpu_seconds += now.cpu_seconds - before.cpu_seconds;
                sum.runs += now.runs - before.runs;
                sum.wake_ups += now.wake_ups - before.wake_ups;
            }
        }
        if self.last.is_empty() {
            return Err(io::Error::other("the kernel has no statistics of threads (schedstat)"));
        }
        Ok(())
    }

    /// Returns the total CPU time since [`ThreadUsage::start`], in milliseconds.
    pub(crate) fn cpu_ms(mut self) -> io::Result<f64> {
        self.sample()?;
        Ok(self.total().cpu_seconds * 1e3)
    }

    pub(crate) fn by_name(&self) -> &BTreeMap<String, ThreadWork> {
        &self.by_name
    }

    pub(crate) fn total(&self) -> ThreadWork {
        ThreadWork {
            cpu_seconds: self.by_name.values().map(|work| work.cpu_seconds).sum(),
            runs: self.by_name.values().map(|work| work.runs).sum(),
            wake_ups: self.by_name.values().map(|work| work.wake_ups).sum(),
        }
    }
}

/// Returns a thread's name without its numeric suffix, and its counters. Returns `None` if the
/// thread has exited.
fn read_thread(directory: &Path) -> Option<(String, ThreadWork)> {
    let read = |name| fs::read_to_string(directory.join(name)).ok();
    let status = read("status")?;
    let field = |name| status.lines().find_map(|line| Some(line.strip_prefix(name)?.trim()));
    let schedstat = read("schedstat")?;
    let counter = |position| schedstat.split_whitespace().nth(position)?.parse::<f64>().ok();
    let cpu_seconds = counter(0)? / 1e9;
    let runs = counter(2)?;
    let wake_ups = field("voluntary_ctxt_switches:")?.parse().ok()?;
    let name = field("Name:")?;
    let numbered = name.rsplit_once('-').filter(|(_, id)| u64::from_str_radix(id, 16).is_ok());
    Some((
        numbered.map_or(name, |(name, _)| name).to_owned(),
        ThreadWork { cpu_seconds, wake_ups, runs },
    ))
}
