//! The `checks` benchmark: measures how much periodic corruption checks (`--corrupt-check-time`)
//! delay puts.

use std::thread;
use std::time::Duration;

use clap::Args;
use integration::Cluster;

use crate::contender::{ETCD, TestedServer, names};
use crate::fill::fill;
use crate::metric::{Goal, Metric};
use crate::pool::Pool;
use crate::report::Report;
use crate::request::VALUE_BYTES;
use crate::runner::Runner;
use crate::snapshot::put_p99_during;
use crate::wire::BenchError;

/// With this many keys, a check takes much longer than the check interval.
const KEYS: usize = 500_000;
/// How often each pair of measurements is repeated. The report uses the medians.
const ROUNDS: usize = 3;
/// How long the members run before a measurement, and how long the measurement lasts.
const WARMUP: Duration = Duration::from_secs(2);
const MEASURED: Duration = Duration::from_secs(6);

/// Measures the p99 of puts to three members without corruption checks, and with constant ones.
#[derive(Args, Debug)]
pub struct ChecksBench {
    #[command(flatten)]
    tested: TestedServer,
    /// Leave out the reference.
    #[arg(long)]
    alone: bool,
}

impl ChecksBench {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, BenchError> {
        let contenders = self.tested.with_references((!self.alone).then_some(ETCD))?;
        let mut runner = Runner::new(Report::new(names(&contenders), &format!("{KEYS} keys")));
        runner.run_rounds("puts", &contenders, 1, |runner, contender| {
            let mut cluster = contender.start(3);
            fill(&mut Pool::open(&cluster.endpoints(), 1)?, 0, KEYS, VALUE_BYTES, &[])?;
            let periods = [("p99 in calm, ms", "0s"), ("p99 during checks, ms", "100ms")];
            for (name, check_interval) in periods.repeat(ROUNDS) {
                runner.add(
                    "puts",
                    &[Metric(name, put_p99_ms(&mut cluster, check_interval)?, Goal::Cost)],
                );
            }
            let p99 = |name| runner.report.median(runner.server, "puts", name);
            let [baseline, busy] = periods.map(|(name, _)| p99(name).expect("it was added"));
            runner
                .add("puts", &[Metric("during checks / in calm", busy / baseline, Goal::Neutral)]);
            Ok(())
        });
        Ok(runner.finish())
    }
}

/// Restarts all members with the given check interval, and returns the p99 latency of puts to the
/// leader.
fn put_p99_ms(cluster: &mut Cluster, check_interval: &str) -> Result<f64, BenchError> {
    for member in &mut cluster.members {
        member.kill();
        member.remove_flags("--corrupt-check-time");
        member.add_flag(format!("--corrupt-check-time={check_interval}"));
    }
    cluster.start_all();
    let leader = cluster.leader();
    thread::sleep(WARMUP);
    let wait = || {
        thread::sleep(MEASURED);
        Ok(())
    };
    Ok(put_p99_during(cluster.members[leader].client(), wait)?.1)
}
