//! Measures what scheduled backups cost under the large-scale Kubernetes workload.

use std::fs;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::comparison::{measure_steady_state, step_metrics};
use super::deployment::{Deployment, STEP_TIMEOUT};
use super::traffic::{Traffic, Workload};
use crate::contender::Contender;
use crate::metric::{Goal, Metric};
use crate::runner::Runner;
use crate::wire::BenchError;

/// The log message of a member that has saved a backup.
pub(super) const BACKUP_SAVED: &str = "saved a backup";

const INTERVAL: Duration = Duration::from_secs(10);

pub(super) fn run(
    runner: &mut Runner,
    contender: &Contender,
    workload: &Workload,
) -> Result<(), BenchError> {
    let mut deployment = Deployment::prepare(contender, 3, &[])?;
    deployment.secured.cluster.start_all();
    let traffic = Traffic::start(&mut deployment, workload)?;
    let without = measure_steady_state(runner, "no backups", &mut deployment, &traffic)?;

    // The members can see the target only after their restarts, so that the full backup is measured
    // alone.
    let directory = TempDir::new()?;
    let target = directory.path().join("target");
    for position in deployment.secured.cluster.running() {
        let member = deployment.member(position);
        member.terminate();
        member.add_flag(format!("--backup-target={}", target.display()));
        member.add_flag(format!("--backup-interval={}s", INTERVAL.as_secs()));
        deployment.start_member(position);
    }
    traffic.connect(&mut deployment)?;
    let followers = deployment.followers();
    let leader = (0..3).find(|position| !followers.contains(position)).expect("one member leads");
    fs::create_dir(&target)?;
    harness::until("the first backup has begun", || {
        target.read_dir().is_ok_and(|it| it.count() > 0)
    });
    traffic.take_latencies();
    let began = Instant::now();
    let process = deployment.member(leader).process();
    process.wait_for_line(BACKUP_SAVED, STEP_TIMEOUT).map_err(BenchError)?;
    let latencies = traffic.take_latencies();
    runner.add("full backup", &step_metrics(began.elapsed(), &latencies, without.baseline_p99_ms));

    let began = Instant::now();
    let with = measure_steady_state(runner, "increments", &mut deployment, &traffic)?;
    let due = began.elapsed().as_secs() / INTERVAL.as_secs();
    let lines = deployment.member(leader).process().lines();
    let saved = Vec::from_iter(lines.iter().filter(|line| line.contains(BACKUP_SAVED)).skip(1));
    let increments = saved.iter().filter(|line| line.contains(r#""changes""#)).count();
    let metrics = [
        Metric("backups due", due as f64, Goal::Neutral),
        Metric("incremental backups", increments as f64, Goal::Neutral),
        Metric("CPU time ÷ none", with.cpu_seconds / without.cpu_seconds, Goal::Neutral),
        Metric("p99 of writes ÷ none", with.p99_ms / without.p99_ms, Goal::Neutral),
    ];
    runner.add("increments", &metrics);
    if increments < saved.len() || (increments as u64) < due {
        runner.add_failure("increments", "a backup was skipped, or was a full one");
    }
    traffic.finish(&mut deployment)
}
