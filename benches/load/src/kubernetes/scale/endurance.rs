//! The large-scale Kubernetes scenarios that run only against etcdd. They check that it stays
//! correct over a long run, and with a store far larger than its memory.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use integration::{Etcdctl, JoinMode};
use tempfile::TempDir;

use super::backups::BACKUP_SAVED;
use super::comparison::{measure_steady_state, step_metrics};
use super::deployment::{Deployment, STEP_TIMEOUT};
use super::traffic::{Traffic, Workload};
use crate::contender::Contender;
use crate::kubernetes::growth;
use crate::kubernetes::samples::{Sample, mean, series, values};
use crate::metric::{Goal, Metric};
use crate::runner::Runner;
use crate::usage::{MIB, Usage, directory_bytes, open_descriptors, peak_resident};
use crate::wire::BenchError;

/// A long run is divided into this many periods, each with one compaction. In a 90-minute run, that
/// matches Kubernetes' compaction interval of five minutes.
const PERIODS: u32 = 18;
const SAMPLES_PER_PERIOD: u32 = 10;

/// Each third of a long run has one rolling restart, so that the thirds can be compared.
const PERIODS_PER_RESTART: u32 = PERIODS / 3;

/// The maximum time between the oldest and the newest backup. Backups are retained for two periods,
/// and expire together with their chain (a full backup and its increments). A chain grows for two
/// periods, and the next full backup can take three.
const RETAINED_PERIODS_MAX: u32 = 7;

const LARGE_MEMORY_MIB: usize = 4 << 10;

pub(super) fn run_long(
    runner: &mut Runner,
    contender: &Contender,
    workload: &Workload,
    duration: Duration,
) -> Result<(), BenchError> {
    let target = TempDir::new()?;
    let period = duration / PERIODS;
    let flags = [
        format!("--backup-target={}", target.path().display()),
        format!("--backup-interval={}s", period.as_secs()),
        // With a retention of only one period, no backup would be incremental.
        format!("--backup-keep-for={}s", 2 * period.as_secs()),
    ];
    let mut deployment = Deployment::prepare(contender, 3, &flags.each_ref().map(String::as_str))?;
    deployment.secured.cluster.start_all();
    let traffic = Traffic::start(&mut deployment, workload)?;
    let began = Instant::now();
    let mut samples = Vec::new();
    let mut compact_to = None;
    let mut backups = 0;
    for number in 0..PERIODS {
        for sample in 1..=SAMPLES_PER_PERIOD {
            let due = period * number + period * sample / SAMPLES_PER_PERIOD;
            sleep(due.saturating_sub(began.elapsed()));
            samples.extend(measure(&mut deployment, began.elapsed())?);
        }
        let watched = traffic.watched_revision();
        if let Some(revision) = compact_to.replace(watched).filter(|previous| *previous < watched) {
            traffic.compact(revision)?;
        }
        if number % PERIODS_PER_RESTART == 1 {
            for position in deployment.secured.cluster.running() {
                backups += backups_saved(&mut deployment, position);
                deployment.member(position).terminate();
                runner.add("restart", &[seconds(deployment.start_member(position))]);
            }
        } else if number == PERIODS / 2 {
            let added = deployment.replace_follower();
            runner.add("replacement", &[seconds(deployment.start_member(added))]);
        }
        traffic.connect(&mut deployment)?;
    }
    let running = deployment.secured.cluster.running().into_iter();
    backups += running.map(|position| backups_saved(&mut deployment, position)).sum::<usize>();
    let latencies = traffic.take_latencies();
    runner.add("writes", &Metric::latencies(&latencies.writes));
    runner.add("writes", &[Metric("failed", latencies.failed_writes as f64, Goal::Neutral)]);
    report_growth(runner, &samples, duration);
    traffic.finish(&mut deployment)?;
    // Stop the members first, so that they do not prune backups during the verification.
    let endpoints = deployment.secured.cluster.endpoints();
    for position in deployment.secured.cluster.running() {
        deployment.member(position).terminate();
    }
    report_backups(runner, backups, target.path(), period)?;
    let etcdctl = Etcdctl { path: contender.tool("etcdctl"), endpoints, flags: Vec::new() };
    let verify = ["backup", "verify", &target.path().to_string_lossy()];
    etcdctl.try_run(&verify).map(drop).map_err(BenchError)
}

pub(super) fn run_large(
    runner: &mut Runner,
    contender: &Contender,
    workload: &Workload,
) -> Result<(), BenchError> {
    let mut deployment = Deployment::prepare(contender, 1, &["--learner-serves"])?;
    deployment.limit_memory(0, LARGE_MEMORY_MIB)?;
    deployment.start_member(0);
    let began = Instant::now();
    let traffic = Traffic::start(&mut deployment, workload)?;
    let disk_mib = directory_bytes(&deployment.member(0).data_dir)? as f64 / MIB;
    runner.add("fill", &[seconds(began.elapsed()), Metric("disk MiB", disk_mib, Goal::Cost)]);
    let baseline_p99_ms =
        measure_steady_state(runner, "steady", &mut deployment, &traffic)?.baseline_p99_ms;
    let metrics = |took: Duration| step_metrics(took, &traffic.take_latencies(), baseline_p99_ms);

    let target = TempDir::new()?;
    deployment.member(0).kill();
    deployment.member(0).add_flag(format!("--backup-target={}", target.path().display()));
    runner.add("start after a kill", &metrics(deployment.start_member(0)));
    let began = Instant::now();
    deployment.member(0).process().wait_for_line(BACKUP_SAVED, STEP_TIMEOUT).map_err(BenchError)?;
    runner.add("backup", &metrics(began.elapsed()));
    let peak_mib = peak_resident(deployment.member(0).process().pid())? as f64 / MIB;
    runner.add("backup", &[Metric("peak resident MiB", peak_mib, Goal::Cost)]);

    // Delete the backup first, so that the disk need not hold both it and the second member.
    deployment.member(0).terminate();
    deployment.member(0).remove_flags("--backup-target");
    target.close()?;
    deployment.start_member(0);
    let added = deployment.secured.cluster.add(JoinMode::AsLearner);
    deployment.limit_memory(added, LARGE_MEMORY_MIB)?;
    traffic.take_latencies();
    runner.add("second member", &metrics(deployment.start_member(added)));
    traffic.finish(&mut deployment)
}

fn seconds(took: Duration) -> Metric {
    Metric("seconds", took.as_secs_f64(), Goal::Cost)
}

fn report_backups(
    runner: &mut Runner,
    saved: usize,
    target: &Path,
    period: Duration,
) -> Result<(), BenchError> {
    let mut times = Vec::new();
    for chain in target.read_dir()? {
        let chain = chain?.path();
        for entry in chain.is_dir().then(|| chain.read_dir()).transpose()?.into_iter().flatten() {
            let entry = entry?;
            if entry.path().extension().is_some_and(|extension| extension == "json") {
                times.push(entry.metadata()?.modified()?);
            }
        }
    }
    let oldest = times.iter().min();
    let newest = times.iter().max();
    let span = newest.zip(oldest).and_then(|(newest, oldest)| newest.duration_since(*oldest).ok());
    let span = span.ok_or_else(|| BenchError("the target has no backup".to_owned()))?;
    let metrics = [
        Metric("saved", saved as f64, Goal::Neutral),
        Metric("kept", times.len() as f64, Goal::Neutral),
        Metric("oldest to newest, s", span.as_secs_f64(), Goal::Neutral),
    ];
    runner.add("backups", &metrics);
    if saved < PERIODS as usize / 2 {
        runner.add_failure("backups", "most of them are missing");
    }
    if times.len() >= saved || span > period * RETAINED_PERIODS_MAX {
        runner.add_failure("backups", "expired ones are not deleted");
    }
    Ok(())
}

/// Returns the number of backups that a member has saved since it last started.
fn backups_saved(deployment: &mut Deployment, position: usize) -> usize {
    let lines = deployment.member(position).process().lines();
    lines.iter().filter(|line| line.contains(BACKUP_SAVED)).count()
}

fn measure(deployment: &mut Deployment, at: Duration) -> Result<Vec<Sample>, BenchError> {
    let mut samples = Vec::new();
    for position in deployment.secured.cluster.running() {
        let pid = deployment.member(position).process().pid();
        let metrics = [
            (series::DATA_BYTES, directory_bytes(&deployment.member(position).data_dir)? as f64),
            (series::RESIDENT_BYTES, Usage::of(&[pid])?.resident_bytes as f64),
            (series::DESCRIPTORS, open_descriptors(pid)? as f64),
        ];
        let member = Some(position);
        samples.extend(metrics.map(|(name, value)| Sample {
            at,
            system: 0,
            member,
            series: name.into(),
            value,
        }));
    }
    Ok(samples)
}

fn report_growth(runner: &mut Runner, samples: &[Sample], duration: Duration) {
    for (load, third) in [("middle third", 1), ("last third", 2)] {
        let within = duration * third / 3..duration * (third + 1) / 3;
        for (name, series, unit) in [
            ("disk MiB a member", series::DATA_BYTES, MIB),
            ("resident MiB a member", series::RESIDENT_BYTES, MIB),
            ("open files a member", series::DESCRIPTORS, 1.0),
        ] {
            if let Some(mean) = mean(values(samples, 0, series, within.clone())) {
                runner.add(load, &[Metric(name, mean / unit, Goal::Cost)]);
            }
        }
    }
    growth::find(samples, 0, duration)
        .iter()
        .for_each(|growth| runner.add_failure("growth", growth));
}
