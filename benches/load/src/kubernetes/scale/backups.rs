//! Measures what scheduled backups cost under the large-scale Kubernetes workload.
//!
//! The engines merge more tables as a store ages, so the baseline is a second cluster that is
//! measured at the same age.

use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use tempfile::TempDir;

use super::comparison::{SteadyCost, measure_steady_state, step_metrics};
use super::deployment::{Deployment, STEP_TIMEOUT};
use super::traffic::{Traffic, Workload};
use crate::contender::Contender;
use crate::metric::{Goal, Metric};
use crate::runner::Runner;
use crate::wire::BenchError;

/// The log message of a member that has saved a backup.
pub(super) const BACKUP_SAVED: &str = "saved a backup";

const INTERVAL: Duration = Duration::from_secs(10);

/// How long the storage engines merge their tables after the store is filled.
const FILL_SETTLE_TIME: Duration = Duration::from_secs(20);

/// The number of measured periods, each with a compaction. Merges come in bursts, so one period
/// varies by more than backups cost.
const PERIODS: usize = 3;

pub(super) fn run(
    runner: &mut Runner,
    contender: &Contender,
    workload: &Workload,
) -> Result<(), BenchError> {
    let directory = TempDir::new()?;
    let target = directory.path().join("target");
    let (with, delay) = run_with_backups(runner, start(contender, workload, &target)?, &target)?;
    let (mut deployment, traffic) = start(contender, workload, &directory.path().join("missing"))?;
    sleep(delay);
    let without = measure_periods(runner, "no backups", &mut deployment, &traffic)?;
    let ratio = |figure: fn(&SteadyCost) -> f64| {
        with.iter().map(figure).sum::<f64>() / without.iter().map(figure).sum::<f64>()
    };
    let metrics = [
        Metric("CPU time ÷ none", ratio(|it| it.cpu_seconds), Goal::Neutral),
        Metric("p99 of writes ÷ none", ratio(|it| it.p99_ms), Goal::Neutral),
    ];
    runner.add("increments", &metrics);
    traffic.finish(&mut deployment)
}

/// Fills a cluster, and starts its workload. The members save backups once `target` exists.
fn start(
    contender: &Contender,
    workload: &Workload,
    target: &Path,
) -> Result<(Deployment, Traffic), BenchError> {
    let target = format!("--backup-target={}", target.display());
    let interval = format!("--backup-interval={}s", INTERVAL.as_secs());
    let mut deployment = Deployment::prepare(contender, 3, &[&target, &interval])?;
    deployment.secured.cluster.start_all();
    let traffic = Traffic::start(&mut deployment, workload)?;
    sleep(FILL_SETTLE_TIME);
    Ok((deployment, traffic))
}

fn measure_periods(
    runner: &mut Runner,
    load: &str,
    deployment: &mut Deployment,
    traffic: &Traffic,
) -> Result<Vec<SteadyCost>, BenchError> {
    (0..PERIODS).map(|_| measure_steady_state(runner, load, deployment, traffic)).collect()
}

/// Measures the first backup, and then the increments. Also returns how long after the call their
/// measurement has begun.
fn run_with_backups(
    runner: &mut Runner,
    (mut deployment, traffic): (Deployment, Traffic),
    target: &Path,
) -> Result<(Vec<SteadyCost>, Duration), BenchError> {
    let called = Instant::now();
    traffic.take_latencies();
    sleep(INTERVAL);
    let calm_p99_ms = traffic.take_latencies().writes.quantile_ms(0.99);
    let followers = deployment.followers();
    let leader = (0..3).find(|position| !followers.contains(position)).expect("one member leads");
    fs::create_dir(target)?;
    harness::until("the first backup has begun", || {
        target.read_dir().is_ok_and(|it| it.count() > 0)
    });
    traffic.take_latencies();
    let began = Instant::now();
    let wait_for_backup = |deployment: &mut Deployment, number: u32| {
        let text = format!(r#""{BACKUP_SAVED}","number":{number},"#);
        deployment.member(leader).process().wait_for_line(&text, STEP_TIMEOUT).map_err(BenchError)
    };
    wait_for_backup(&mut deployment, 1)?;
    let latencies = traffic.take_latencies();
    runner.add("full backup", &step_metrics(began.elapsed(), &latencies, calm_p99_ms));
    // The member reads the full backup back, and then saves the changes from all that time.
    wait_for_backup(&mut deployment, 2)?;
    let seconds = began.elapsed().as_secs_f64();
    runner.add("full backup", &[Metric("until the next backup, s", seconds, Goal::Cost)]);

    let delay = called.elapsed();
    let costs = measure_periods(runner, "increments", &mut deployment, &traffic)?;
    let lines = deployment.member(leader).process().lines();
    let saved = Vec::from_iter(lines.iter().filter(|line| line.contains(BACKUP_SAVED)).skip(1));
    let times = saved.iter().map(|line| time_of(line)).collect::<Result<Vec<_>, _>>()?;
    let gaps = times.windows(2).map(|pair| pair[1].duration_since(pair[0]).unsigned_abs());
    let longest_gap = gaps.max().unwrap_or(Duration::MAX);
    let metric = Metric("longest time between two, s", longest_gap.as_secs_f64(), Goal::Cost);
    runner.add("increments", &[metric]);
    if longest_gap >= 2 * INTERVAL || !saved.iter().all(|line| line.contains(r#""changes""#)) {
        runner.add_failure("increments", "a backup was skipped, or was a full one");
    }
    traffic.finish(&mut deployment).map(|()| (costs, delay))
}

/// Returns the timestamp of a log line.
fn time_of(line: &str) -> Result<Timestamp, BenchError> {
    let fields: serde_json::Value = line.parse().unwrap_or_default();
    let time = fields["ts"].as_str().and_then(|text| text.parse().ok());
    time.ok_or_else(|| BenchError(format!("the log line has no time: {line}")))
}
