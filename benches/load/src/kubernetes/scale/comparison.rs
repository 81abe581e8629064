//! Measures the steady load, and how members catch up under it.

use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::ValueEnum;

use super::site::Site;
use super::traffic::{Latencies, Traffic, Workload};
use crate::figure::{Figure, Goal};
use crate::runner::Runner;
use crate::side::Side;
use crate::usage::MIB;
use crate::wire::Broken;

/// The time for the background work of the previous step.
const SETTLE: Duration = Duration::from_secs(10);

/// The steady load runs this long before its compaction, and as long from then on.
const HALF: Duration = Duration::from_secs(30);

/// How long a follower is stopped.
const DOWNTIME: Duration = Duration::from_secs(20);

const RECEIVED_BYTES: &str = "etcd_network_peer_received_bytes_total";

/// The results of the steady load that other figures are compared with.
pub(super) struct SteadyCost {
    compaction_seconds: f64,
    cpu_seconds: f64,
    p99_ms: f64,
    /// The p99 of writes before the compaction.
    pub(super) calm_p99_ms: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(super) enum CpuPriority {
    /// It competes with the other members.
    Normal,
    /// It takes no CPU time from them, as if it had its own machine. It still shares their disk.
    Idle,
}

pub(super) fn cluster(
    runner: &mut Runner,
    side: &Side,
    workload: &Workload,
    priority: CpuPriority,
) -> Result<(), Broken> {
    let catch_up = |site: &mut Site, position: usize| {
        if priority == CpuPriority::Idle {
            site.member(position).run_by(&["chrt", "--idle", "0"]);
        }
        site.start_member(position)
    };
    let mut site = Site::prepare(side, 3, &[])?;
    site.secured.cluster.start_all();
    let traffic = Traffic::start(&mut site, workload)?;
    let calm_p99_ms = steady(runner, "steady", &mut site, &traffic)?.calm_p99_ms;

    let followers = site.followers();
    let (stopped, other) = (followers[0], followers[1]);
    site.member(stopped).terminate();
    let before = site.metric(other, RECEIVED_BYTES)?;
    sleep(DOWNTIME);
    traffic.take_latencies();
    let took = catch_up(&mut site, stopped);
    runner.add("stopped follower", &step_figures(took, &traffic.take_latencies(), calm_p99_ms));
    // The other follower has received the same entries, once each.
    let missed = site.metric(other, RECEIVED_BYTES)? - before;
    let ratio = site.metric(stopped, RECEIVED_BYTES)? / missed;
    runner.add("stopped follower", &[Figure("received ÷ missed", ratio, Goal::Neutral)]);

    let added = site.replace_follower();
    sleep(SETTLE);
    traffic.take_latencies();
    let took = catch_up(&mut site, added);
    runner.add("empty member", &step_figures(took, &traffic.take_latencies(), calm_p99_ms));
    traffic.finish(&mut site)
}

pub(super) fn memory(runner: &mut Runner, side: &Side, workload: &Workload) -> Result<(), Broken> {
    let mut measure = |pods: usize| -> Result<SteadyCost, Broken> {
        let mut site = Site::prepare(side, 1, &[])?;
        site.limit_memory(0, 1 << 10)?;
        site.start_member(0);
        let traffic = Traffic::start(&mut site, &Workload { pods, ..workload.clone() })?;
        let cost = steady(runner, &format!("{pods} pods"), &mut site, &traffic)?;
        traffic.finish(&mut site).map(|()| cost)
    };
    let (few, all) = (measure(workload.pods / 10)?, measure(workload.pods)?);
    let ratios = [
        ("compaction", all.compaction_seconds / few.compaction_seconds),
        ("CPU time", all.cpu_seconds / few.cpu_seconds),
        ("p99 of writes", all.p99_ms / few.p99_ms),
    ];
    runner.add("all ÷ a tenth", &ratios.map(|(name, ratio)| Figure(name, ratio, Goal::Neutral)));
    Ok(())
}

/// Measures a minute of the load, with a compaction in its middle.
pub(super) fn steady(
    runner: &mut Runner,
    load: &str,
    site: &mut Site,
    traffic: &Traffic,
) -> Result<SteadyCost, Broken> {
    sleep(SETTLE);
    traffic.take_latencies();
    let (before, began) = (site.usage()?, Instant::now());
    sleep(HALF);
    let calm = traffic.take_latencies();
    let compaction = traffic.compact(traffic.watched_revision())?;
    sleep(HALF.saturating_sub(compaction));
    let (after, seconds) = (site.usage()?, began.elapsed().as_secs_f64());
    let mut all = traffic.take_latencies();
    all.writes.merge(&calm.writes);
    all.events.merge(&calm.events);
    let cost = SteadyCost {
        compaction_seconds: compaction.as_secs_f64(),
        cpu_seconds: (after.cpu_seconds - before.cpu_seconds) * 60.0 / seconds,
        p99_ms: all.writes.quantile_ms(0.99),
        calm_p99_ms: calm.writes.quantile_ms(0.99),
    };
    let succeeded = all.writes.len() - all.failed_writes - calm.failed_writes;
    let resident = after.resident_bytes as f64 / MIB / site.secured.cluster.running().len() as f64;
    let figures = [
        Figure("writes a second", succeeded as f64 / seconds, Goal::Neutral),
        Figure("CPU seconds a minute", cost.cpu_seconds, Goal::Cost),
        Figure("p99 of writes, ms", cost.p99_ms, Goal::Cost),
        Figure("p99 of events, ms", all.events.quantile_ms(0.99), Goal::Cost),
        Figure("compaction, s", cost.compaction_seconds, Goal::Cost),
        Figure("resident MiB a member", resident, Goal::Cost),
    ];
    runner.add(load, &figures);
    Ok(cost)
}

/// The duration of a step, and its effect on writes.
pub(super) fn step_figures(took: Duration, during: &Latencies, calm_p99_ms: f64) -> [Figure; 4] {
    let p99_ms = during.writes.quantile_ms(0.99);
    [
        Figure("seconds", took.as_secs_f64(), Goal::Cost),
        Figure("p99 of writes, ms", p99_ms, Goal::Cost),
        Figure("p99 ÷ calm p99", p99_ms / calm_p99_ms, Goal::Neutral),
        Figure("failed writes", during.failed_writes as f64, Goal::Neutral),
    ]
}
