//! The `scaling` benchmark: measures etcdd's own commands and periodic background tasks at two
//! store sizes, to show which of them grow with the store.

use std::thread;
use std::time::Duration;

use clap::Args;
use integration::{Cluster, WAIT_MAX, eventually};
use tempfile::TempDir;

use crate::contender::{Contender, TestedServer, pids};
use crate::fill::fill;
use crate::message::key;
use crate::metric::{Goal, Metric};
use crate::options::within;
use crate::pool::Pool;
use crate::report::Report;
use crate::request::{PREFIX, VALUE_BYTES};
use crate::runner::Runner;
use crate::shell::Shell;
use crate::snapshot::wait_until_idle;
use crate::usage::Usage;
use crate::wire::BenchError;

/// The number of keys that are overwritten before each incremental step.
const CHANGES: usize = 5;

const BEFORE_CHANGES: &str = "etcdctl export -o export
    etcdctl du
    etcdctl du --exact
    etcdctl tree
    etcdctl backup save backups --full";

const AFTER_CHANGES: &str = "etcdctl backup save backups
    etcdctl backup list backups
    etcdctl backup verify backups
    etcdctl backup restore backups db
    etcdctl diff --from-rev $REVISION
    etcdctl diff --to-snapshot db
    etcdctl export --snapshot db
    etcdctl history load/ --prefix --from-rev $((REVISION + 1))
    etcdctl rollback load/ --rev $REVISION --yes
    etcdctl import export --dry-run";

/// A background task that a member runs periodically.
struct PeriodicTask {
    name: &'static str,
    members: usize,
    /// Flags that make the task run every second. `TARGET` is replaced by an empty directory.
    flags: &'static str,
    /// The line that the leader logs after each run. If `None`, a run is simply one second.
    log_line: Option<&'static str>,
    runs: usize,
}

const TASKS: [PeriodicTask; 5] = [
    PeriodicTask {
        name: "a second with the default tasks and a metrics scrape",
        members: 1,
        flags: "",
        log_line: None,
        runs: 10,
    },
    PeriodicTask {
        name: "a scheduled incremental backup",
        members: 1,
        flags: "--backup-target=TARGET --backup-interval=1s",
        log_line: Some("saved a backup"),
        // The member reads back a full backup of 500,000 keys about once in this many runs.
        runs: 45,
    },
    PeriodicTask {
        name: "an automatic compaction",
        members: 1,
        flags: "--auto-compaction-retention=1s",
        log_line: Some("finished scheduled compaction"),
        runs: 5,
    },
    PeriodicTask {
        name: "a compaction hash check, 3 members",
        members: 3,
        flags: "--feature-gates=CompactHashCheck=true --compact-hash-check-time=1s",
        log_line: Some("finished compaction hash check"),
        runs: 5,
    },
    PeriodicTask {
        name: "a corruption check, 3 members",
        members: 3,
        flags: "--corrupt-check-time=1s",
        log_line: Some("finished peer corruption check"),
        runs: 3,
    },
];

/// Measures etcdd's own commands and periodic tasks with some keys, and with ten times as many.
#[derive(Args, Debug)]
pub struct ScalingBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The smaller number of keys.
    #[arg(long, default_value_t = 50_000, value_parser = within(100..))]
    keys: usize,
    /// Leave out the periodic tasks.
    #[arg(long)]
    no_tasks: bool,
}

impl ScalingBench {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, BenchError> {
        let contender = self.tested.contender()?;
        let sizes = [self.keys, 10 * self.keys];
        let names = sizes.map(|keys| format!("{keys} keys")).to_vec();
        let mut runner = Runner::new(Report::new(names, &contender.name));
        runner.run_rounds("commands", &sizes, 1, |runner, &keys| {
            time_commands(runner, &contender, keys)
        });
        for task in TASKS.iter().filter(|_| !self.no_tasks) {
            runner.run_rounds(task.name, &sizes, 1, |runner, &keys| {
                let cpu = Metric("server CPU ms", task.cpu_ms(&contender, keys)?, Goal::Neutral);
                runner.add(task.name, &[cpu]);
                Ok(())
            });
        }
        Ok(runner.finish())
    }
}

impl PeriodicTask {
    /// Returns the CPU time of all members per run of the task, including the puts before it.
    fn cpu_ms(&self, contender: &Contender, keys: usize) -> Result<f64, BenchError> {
        let target = TempDir::new()?;
        let mut cluster = start_filled(contender, self.members, keys)?;
        for member in &mut cluster.members {
            for flag in self.flags.split_whitespace() {
                member.add_flag(flag.replace("TARGET", &target.path().to_string_lossy()));
            }
            member.terminate();
            member.start();
        }
        let revision = overwrite_keys(&cluster, keys, 0)?;
        Shell::new(contender, &mut cluster)?.output(&format!("etcdctl compaction {revision}"));
        // The first runs are not measured, because they process the initial keys.
        (1..4).try_for_each(|run| self.run(&mut cluster, keys, run))?;
        // Backups run on short-lived threads, whose CPU time appears only in the per-process
        // counter.
        let pids = pids(&mut cluster);
        let before = Usage::of(&pids)?;
        (4..4 + self.runs).try_for_each(|run| self.run(&mut cluster, keys, run))?;
        Ok((Usage::of(&pids)? - before).cpu_seconds * 1e3 / self.runs as f64)
    }

    fn run(&self, cluster: &mut Cluster, keys: usize, run: usize) -> Result<(), BenchError> {
        overwrite_keys(cluster, keys, run)?;
        let Some(text) = self.log_line else {
            cluster.client().http_get("/metrics").map_err(|error| BenchError(error.to_string()))?;
            thread::sleep(Duration::from_secs(1));
            return Ok(());
        };
        let leader = cluster.leader();
        let process = cluster.members[leader].process();
        let seen = process.lines().len();
        eventually(WAIT_MAX, text, || {
            let is_logged = process.lines()[seen..].iter().any(|line| line.contains(text));
            is_logged.then_some(()).ok_or("it is not logged")
        });
        Ok(())
    }
}

fn time_commands(
    runner: &mut Runner,
    contender: &Contender,
    keys: usize,
) -> Result<(), BenchError> {
    let mut cluster = start_filled(contender, 1, keys)?;
    let mut shell = Shell::new(contender, &mut cluster)?;
    shell.goal = Goal::Neutral;
    shell.time(runner, BEFORE_CHANGES);
    shell.time_as(runner, "`etcdctl doctor`", "etcdctl doctor || [ $? = 1 ]");
    shell.set_env("REVISION", overwrite_keys(&cluster, keys, 0)?);
    shell.output("etcdctl backup save backups");
    overwrite_keys(&cluster, keys, 1)?;
    shell.time(runner, AFTER_CHANGES);
    shell.output("etcdctl del '' --prefix");
    shell.time(runner, "etcdctl import export");

    cluster.members[0].terminate();
    shell.pids.clear();
    shell.set_env("DATA", cluster.members[0].data_dir.display());
    shell.time(
        runner,
        "etcdutl snapshot save --data-dir $DATA saved
        etcdutl convert --to etcd --data-dir $DATA --output-dir etcd",
    );
    Ok(())
}

fn start_filled(contender: &Contender, members: usize, keys: usize) -> Result<Cluster, BenchError> {
    let mut cluster = contender.start(members);
    fill(&mut Pool::open(&cluster.endpoints(), 1)?, 0, keys, VALUE_BYTES, &[])?;
    pids(&mut cluster).into_iter().try_for_each(wait_until_idle)?;
    Ok(cluster)
}

/// Overwrites a few keys that are spread across the store. Returns the last revision.
fn overwrite_keys(cluster: &Cluster, keys: usize, run: usize) -> Result<i64, BenchError> {
    let mut client = cluster.client();
    (0..CHANGES).try_fold(0, |_, number| {
        let key = key(PREFIX, number * keys / CHANGES + run);
        let put = client.put(&String::from_utf8_lossy(&key), "changed");
        put.map_err(|error| BenchError(error.to_string()))
    })
}
