//! The cost of a rollback, and of the audit log.

use std::fs;
use std::process::Command;
use std::time::Duration;

use clap::{ArgAction::Set, Args};
use integration::Etcdctl;
use tempfile::TempDir;

use crate::closed::{self, Amount};
use crate::figure::{Figure, Goal};
use crate::fill::fill;
use crate::pool::Pool;
use crate::report::Report;
use crate::request::{Load, PREFIX, VALUE_BYTES};
use crate::runner::Runner;
use crate::side::{Side, Tested, names, pids};
use crate::snapshot::wait_until_idle;
use crate::wire::Broken;
use crate::{tool, users};

/// Deletes keys, and rolls them back with the etcdctl next to the tested server.
#[derive(Args, Debug)]
pub struct Rollback {
    #[command(flatten)]
    tested: Tested,
    /// The numbers of keys.
    #[arg(long, default_value = "100000,1000000", value_delimiter = ',', action = Set)]
    keys: Vec<usize>,
}

/// Measures the CPU time of authenticated puts to one member, without and with the audit log.
#[derive(Args, Debug)]
pub struct Audit {
    #[command(flatten)]
    tested: Tested,
    /// The pairs of measurements, of which the medians count.
    #[arg(long, default_value_t = 9)]
    rounds: usize,
}

impl Rollback {
    /// Runs the benchmark, and prints its report. Returns whether all keys were restored.
    pub fn run(&self) -> Result<bool, Broken> {
        let sides = self.tested.after([])?;
        let mut runner = Runner::new(Report::new(names(&sides), "one member"));
        for &keys in &self.keys {
            runner.turns("rollback", &sides, 1, |runner, side| roll_back(runner, side, keys));
        }
        Ok(runner.finish())
    }
}

impl Audit {
    /// Runs the benchmark, and prints its report. Returns whether every put was logged.
    pub fn run(&self) -> Result<bool, Broken> {
        let (tested, folder) = (self.tested.side()?, TempDir::new()?);
        let log = folder.path().join("audit.log");
        let sides = [("audit off", String::new()), ("audit on", log.display().to_string())].map(
            |(name, output)| Side {
                name: name.to_owned(),
                flags: vec![format!("--audit-log-outputs={output}")],
                ..tested.clone()
            },
        );
        let mut runner = Runner::new(Report::new(names(&sides), "one member, 100 clients"));
        runner.turns("put", &sides, self.rounds, |runner, side| {
            fs::write(&log, "")?;
            let mut cluster = side.start(1);
            let mut pool = Pool::open(&cluster.endpoints(), 4)?;
            users::enable(&mut pool)?;
            users::log_in(&mut pool)?;
            let amount = Amount {
                clients: 100,
                warmup: Duration::from_secs(1),
                measured: Duration::from_secs(3),
            };
            let load = Load::Put { keys: 100_000, value_bytes: VALUE_BYTES };
            let puts = closed::run(&mut pool, load, amount, &pids(&mut cluster))?;
            let cpu_us = puts.require_success()?.servers.cpu_seconds * 1e6 / puts.answered as f64;
            drop(pool);
            cluster.members[0].terminate();
            if runner.is_tested()
                && (fs::read_to_string(&log)?.lines().count() as u64) < puts.answered_ever
            {
                return Err(Broken("the audit log lacks records".to_owned()));
            }
            runner.add("put", &[Figure("CPU time, µs", cpu_us, Goal::Neutral)]);
            Ok(())
        });
        Ok(runner.finish())
    }
}

fn roll_back(runner: &mut Runner, side: &Side, keys: usize) -> Result<(), Broken> {
    let mut cluster = side.start(1);
    let (pid, endpoints) = (pids(&mut cluster)[0], cluster.endpoints());
    let ctl = Etcdctl { path: side.tool("etcdctl"), endpoints, flags: Vec::new() }.patient();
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
            return Err(Broken("some keys were not restored".to_owned()));
        }
        let figures = [("seconds", cost.seconds), ("peak MiB of etcdctl", cost.tool_mib)];
        runner.add(
            &format!("{keys} keys from {source}"),
            &figures.map(|it| Figure(it.0, it.1, Goal::Cost)),
        );
    }
    Ok(())
}
