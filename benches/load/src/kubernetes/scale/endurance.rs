//! Checks that etcdd stays correct over a long time, and with a store far larger than its memory.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use integration::{Etcdctl, Joining};
use tempfile::TempDir;

use super::comparison::{steady, step_figures};
use super::site::{STEP_MAX, Site};
use super::traffic::{Traffic, Workload};
use crate::figure::{Figure, Goal};
use crate::kubernetes::growth;
use crate::kubernetes::samples::{Sample, mean, series, values};
use crate::runner::Runner;
use crate::side::Side;
use crate::usage::{MIB, Usage, bytes_below, descriptors, peak_resident};
use crate::wire::Broken;

/// A long run has so many periods, each with a compaction. In 90 minutes they have Kubernetes'
/// interval of five minutes.
const PERIODS: u32 = 18;
const SAMPLES_PER_PERIOD: u32 = 10;

/// Each third of a long run has one rolling restart, so that the thirds can be compared.
const PERIODS_PER_RESTART: u32 = PERIODS / 3;

/// Backups are kept for two periods, and expire with their chain. A chain grows for two periods,
/// and the full backup after it can take three, with the pause before it.
const KEPT_PERIODS_MAX: u32 = 7;

const LARGE_MEMORY_MIB: usize = 4 << 10;

const BACKUP_SAVED: &str = "saved a backup";

pub(super) fn long(
    runner: &mut Runner,
    side: &Side,
    workload: &Workload,
    duration: Duration,
) -> Result<(), Broken> {
    let (target, period) = (TempDir::new()?, duration / PERIODS);
    let flags = [
        format!("--backup-target={}", target.path().display()),
        format!("--backup-interval={}s", period.as_secs()),
        // With a single period, no backup would be incremental.
        format!("--backup-keep-for={}s", 2 * period.as_secs()),
    ];
    let mut site = Site::prepare(side, 3, &flags.each_ref().map(String::as_str))?;
    site.secured.cluster.start_all();
    let traffic = Traffic::start(&mut site, workload)?;
    let (began, mut samples, mut compact_to) = (Instant::now(), Vec::new(), None);
    let mut backups = 0;
    for number in 0..PERIODS {
        for sample in 1..=SAMPLES_PER_PERIOD {
            let due = period * number + period * sample / SAMPLES_PER_PERIOD;
            sleep(due.saturating_sub(began.elapsed()));
            samples.extend(measure(&mut site, began.elapsed())?);
        }
        let watched = traffic.watched_revision();
        if let Some(revision) = compact_to.replace(watched).filter(|former| *former < watched) {
            traffic.compact(revision)?;
        }
        if number % PERIODS_PER_RESTART == 1 {
            for position in site.secured.cluster.running() {
                backups += backups_saved(&mut site, position);
                site.member(position).terminate();
                runner.add("restart", &[seconds(site.start_member(position))]);
            }
        } else if number == PERIODS / 2 {
            let added = site.replace_follower();
            runner.add("replacement", &[seconds(site.start_member(added))]);
        }
        traffic.connect(&mut site)?;
    }
    let running = site.secured.cluster.running().into_iter();
    backups += running.map(|position| backups_saved(&mut site, position)).sum::<usize>();
    let latencies = traffic.take_latencies();
    runner.add("writes", &Figure::latencies(&latencies.writes));
    runner.add("writes", &[Figure("failed", latencies.failed_writes as f64, Goal::Neutral)]);
    report_growth(runner, &samples, duration);
    traffic.finish(&mut site)?;
    // The members stop first, so that they do not prune the backups meanwhile.
    let endpoints = site.secured.cluster.endpoints();
    for position in site.secured.cluster.running() {
        site.member(position).terminate();
    }
    report_backups(runner, backups, target.path(), period)?;
    let etcdctl = Etcdctl { path: side.tool("etcdctl"), endpoints, flags: Vec::new() };
    let verify = ["backup", "verify", &target.path().to_string_lossy()];
    etcdctl.attempt(&verify).map(drop).map_err(Broken)
}

pub(super) fn large(runner: &mut Runner, side: &Side, workload: &Workload) -> Result<(), Broken> {
    let mut site = Site::prepare(side, 1, &["--learner-serves"])?;
    site.limit_memory(0, LARGE_MEMORY_MIB)?;
    site.start_member(0);
    let began = Instant::now();
    let traffic = Traffic::start(&mut site, workload)?;
    let disk_mib = bytes_below(&site.member(0).data_dir)? as f64 / MIB;
    runner.add("fill", &[seconds(began.elapsed()), Figure("disk MiB", disk_mib, Goal::Cost)]);
    let calm_p99_ms = steady(runner, "steady", &mut site, &traffic)?.calm_p99_ms;
    let figures = |took: Duration| step_figures(took, &traffic.take_latencies(), calm_p99_ms);

    let target = TempDir::new()?;
    site.member(0).kill();
    site.member(0).add_flag(format!("--backup-target={}", target.path().display()));
    runner.add("start after a kill", &figures(site.start_member(0)));
    let began = Instant::now();
    site.member(0).process().wait_for_line(BACKUP_SAVED, STEP_MAX).map_err(Broken)?;
    runner.add("backup", &figures(began.elapsed()));
    let peak_mib = peak_resident(site.member(0).process().pid())? as f64 / MIB;
    runner.add("backup", &[Figure("peak resident MiB", peak_mib, Goal::Cost)]);

    // The disk need not hold the backup and the second member at once.
    site.member(0).terminate();
    site.member(0).remove_flags("--backup-target");
    target.close()?;
    site.start_member(0);
    let added = site.secured.cluster.add(Joining::AsLearner);
    site.limit_memory(added, LARGE_MEMORY_MIB)?;
    traffic.take_latencies();
    runner.add("second member", &figures(site.start_member(added)));
    traffic.finish(&mut site)
}

fn seconds(took: Duration) -> Figure {
    Figure("seconds", took.as_secs_f64(), Goal::Cost)
}

fn report_backups(
    runner: &mut Runner,
    saved: usize,
    target: &Path,
    period: Duration,
) -> Result<(), Broken> {
    let mut times = Vec::new();
    for entry in target.read_dir()? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "json") {
            times.push(entry.metadata()?.modified()?);
        }
    }
    let (oldest, newest) = (times.iter().min(), times.iter().max());
    let span = newest.zip(oldest).and_then(|(newest, oldest)| newest.duration_since(*oldest).ok());
    let span = span.ok_or_else(|| Broken("the target has no backup".to_owned()))?;
    let figures = [
        Figure("saved", saved as f64, Goal::Neutral),
        Figure("kept", times.len() as f64, Goal::Neutral),
        Figure("oldest to newest, s", span.as_secs_f64(), Goal::Neutral),
    ];
    runner.add("backups", &figures);
    if saved < PERIODS as usize / 2 {
        runner.fail("backups", "most of them are missing");
    }
    if times.len() >= saved || span > period * KEPT_PERIODS_MAX {
        runner.fail("backups", "expired ones are not deleted");
    }
    Ok(())
}

/// The backups that a member has saved since its last start.
fn backups_saved(site: &mut Site, position: usize) -> usize {
    let lines = site.member(position).process().lines();
    lines.iter().filter(|line| line.contains(BACKUP_SAVED)).count()
}

fn measure(site: &mut Site, at: Duration) -> Result<Vec<Sample>, Broken> {
    let mut samples = Vec::new();
    for position in site.secured.cluster.running() {
        let pid = site.member(position).process().pid();
        let figures = [
            (series::DATA_BYTES, bytes_below(&site.member(position).data_dir)? as f64),
            (series::RESIDENT_BYTES, Usage::of(&[pid])?.resident_bytes as f64),
            (series::DESCRIPTORS, descriptors(pid)? as f64),
        ];
        let member = Some(position);
        samples.extend(figures.map(|(name, value)| Sample {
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
                runner.add(load, &[Figure(name, mean / unit, Goal::Cost)]);
            }
        }
    }
    growth::find(samples, 0, duration).iter().for_each(|growth| runner.fail("growth", growth));
}
