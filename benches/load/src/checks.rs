//! Measures how much corruption checks delay puts.

use std::thread;
use std::time::Duration;

use clap::Args;
use integration::Cluster;

use crate::figure::{Figure, Goal};
use crate::fill::fill;
use crate::pool::Pool;
use crate::report::Report;
use crate::request::VALUE_BYTES;
use crate::runner::Runner;
use crate::side::{ETCD, Tested, names};
use crate::snapshot::with_puts;
use crate::wire::Broken;

/// With so many keys, a check takes much longer than the time between two checks.
const KEYS: usize = 500_000;
/// The pairs of measurements, of which the medians count.
const ROUNDS: usize = 3;
/// How long the members run before a measurement, and during it.
const WARMUP: Duration = Duration::from_secs(2);
const MEASURED: Duration = Duration::from_secs(6);

/// Measures the p99 of puts to three members without corruption checks, and with constant ones.
#[derive(Args, Debug)]
pub struct Checks {
    #[command(flatten)]
    tested: Tested,
    /// Leave out the reference.
    #[arg(long)]
    alone: bool,
}

impl Checks {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, Broken> {
        let sides = self.tested.after((!self.alone).then_some(ETCD))?;
        let mut runner = Runner::new(Report::new(names(&sides), &format!("{KEYS} keys")));
        runner.turns("puts", &sides, 1, |runner, side| {
            let mut cluster = side.start(3);
            fill(&mut Pool::open(&cluster.endpoints(), 1)?, 0, KEYS, VALUE_BYTES, &[])?;
            let periods = [("p99 in calm, ms", "0s"), ("p99 during checks, ms", "100ms")];
            for (name, every) in periods.repeat(ROUNDS) {
                runner.add("puts", &[Figure(name, measure(&mut cluster, every)?, Goal::Cost)]);
            }
            let p99 = |name| runner.report.median(runner.server, "puts", name);
            let [calm, busy] = periods.map(|(name, _)| p99(name).expect("it was added"));
            runner.add("puts", &[Figure("during checks / in calm", busy / calm, Goal::Neutral)]);
            Ok(())
        });
        Ok(runner.finish())
    }
}

fn measure(cluster: &mut Cluster, every: &str) -> Result<f64, Broken> {
    for member in &mut cluster.members {
        member.kill();
        member.remove_flags("--corrupt-check-time");
        member.add_flag(format!("--corrupt-check-time={every}"));
    }
    cluster.start_all();
    let leader = cluster.leader();
    thread::sleep(WARMUP);
    let wait = || {
        thread::sleep(MEASURED);
        Ok(())
    };
    Ok(with_puts(cluster.members[leader].client(), wait)?.1)
}
