//! The `rollback` and `audit` benchmarks. They measure how long `etcdctl rollback` takes to restore
//! deleted keys, and how much CPU time the audit log adds to a put.

use std::fs;
use std::process::Command;
use std::time::Duration;

use clap::{ArgAction::Set, Args};
use integration::Etcdctl;
use tempfile::TempDir;

use crate::closed_loop::{self, LoadParams};
use crate::contender::{Contender, TestedServer, names, pids};
use crate::fill::fill;
use crate::metric::{Goal, Metric};
use crate::pool::Pool;
use crate::report::Report;
use crate::request::{Load, PREFIX, VALUE_BYTES};
use crate::runner::Runner;
use crate::snapshot::wait_until_idle;
use crate::wire::BenchError;
use crate::{tool, users};

/// Deletes keys, and rolls them back with the etcdctl next to the tested server.
#[derive(Args, Debug)]
pub struct RollbackBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The numbers of keys.
    #[arg(long, default_value = "100000,1000000", value_delimiter = ',', action = Set)]
    keys: Vec<usize>,
}

/// Measures the CPU time of authenticated puts to one member, without and with the audit log.
#[derive(Args, Debug)]
pub struct AuditBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The pairs of measurements, of which the medians count.
    #[arg(long, default_value_t = 9)]
    rounds: usize,
}

impl RollbackBench {
    /// Runs the benchmark, and prints its report. Returns whether all keys were restored.
    pub fn run(&self) -> Result<bool, BenchError> {
        let contenders = self.tested.with_references([])?;
        let mut runner = Runner::new(Report::new(names(&contenders), "one member"));
        for &keys in &self.keys {
            runner.run_rounds("rollback", &contenders, 1, |runner, contender| {
                roll_back(runner, contender, keys)
            });
        }
        Ok(runner.finish())
    }
}

impl AuditBench {
    /// Runs the benchmark, and prints its report. Returns whether every put was logged.
    pub fn run(&self) -> Result<bool, BenchError> {
        let tested = self.tested.contender()?;
        let directory = TempDir::new()?;
        let log = directory.path().join("audit.log");
        let contenders = [("audit off", String::new()), ("audit on", log.display().to_string())]
            .map(|(name, output)| Contender {
                name: name.to_owned(),
                flags: vec![format!("--audit-log-outputs={output}")],
                ..tested.clone()
            });
        let mut runner = Runner::new(Report::new(names(&contenders), "one member, 100 clients"));
        runner.run_rounds("put", &contenders, self.rounds, |runner, contender| {
            fs::write(&log, "")?;
            let mut cluster = contender.start(1);
            let mut pool = Pool::open(&cluster.endpoints(), 4)?;
            users::enable(&mut pool)?;
            users::log_in(&mut pool)?;
            let params = LoadParams {
                clients: 100,
                warmup: Duration::from_secs(1),
                measured: Duration::from_secs(3),
            };
            let load = Load::Put { keys: 100_000, value_bytes: VALUE_BYTES };
            let puts = closed_loop::run(&mut pool, load, params, &pids(&mut cluster))?;
            let cpu_us = puts.require_success()?.servers.cpu_seconds * 1e6 / puts.responses as f64;
            drop(pool);
            cluster.members[0].terminate();
            if runner.is_tested()
                && (fs::read_to_string(&log)?.lines().count() as u64) < puts.total_responses
            {
                return Err(BenchError("the audit log lacks records".to_owned()));
            }
            runner.add("put", &[Metric("CPU time, µs", cpu_us, Goal::Neutral)]);
            Ok(())
        });
        Ok(runner.finish())
    }
}

fn roll_back(runner: &mut Runner, contender: &Contender, keys: usize) -> Result<(), BenchError> {
    let mut cluster = contender.start(1);
    let pid = pids(&mut cluster)[0];
    let endpoints = cluster.endpoints();
    let ctl = Etcdctl { path: contender.tool("etcdctl"), endpoints, flags: Vec::new() }
        .with_long_timeout();
    fill(&mut Pool::open(&ctl.endpoints, 1)?, 0, keys, VALUE_BYTES, &[])?;
    let first = || ctl.json(&["get", PREFIX, "--prefix", "--limit=1"]);
    let backups = cluster.path().join("backups").display().to_string();
    ctl.run(&["backup", "save", &backups]);
    let sources = [
        ("history", format!("--rev={}", first()["header"]["revision"])),
        ("a backup", format!("--from-backup={backups}")),
    ];
    for (source, flag) in sources {
        ctl.run(&["del", PREFIX, "--prefix"]);
        wait_until_idle(pid)?;
        let mut command = Command::new(&ctl.path);
        command.args(["--endpoints", &ctl.endpoints[0], "rollback", PREFIX, "--yes", &flag]);
        let cost = tool::run(command.current_dir(cluster.path()), &[])?;
        if first()["count"] != keys {
            return Err(BenchError("some keys were not restored".to_owned()));
        }
        let metrics = [("seconds", cost.seconds), ("peak MiB of etcdctl", cost.tool_mib)];
        runner.add(
            &format!("{keys} keys from {source}"),
            &metrics.map(|it| Metric(it.0, it.1, Goal::Cost)),
        );
    }
    Ok(())
}
