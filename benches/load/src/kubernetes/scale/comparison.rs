//! The large-scale Kubernetes scenarios that run against both etcd and etcdd. They measure the
//! steady state, how members catch up under load, and the effect of a memory limit.

use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::ValueEnum;

use super::deployment::Deployment;
use super::traffic::{Latencies, Traffic, Workload};
use crate::contender::Contender;
use crate::metric::{Goal, Metric};
use crate::runner::Runner;
use crate::usage::MIB;
use crate::wire::BenchError;

/// How long to wait for the previous step's background work.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// The steady-state measurement runs for this long before its compaction starts, and for this long
/// after.
const HALF_PERIOD: Duration = Duration::from_secs(30);

/// How long a follower is stopped.
const DOWNTIME: Duration = Duration::from_secs(20);

const RECEIVED_BYTES: &str = "etcd_network_peer_received_bytes_total";

/// The steady-state results, with which other measurements are compared.
pub(super) struct SteadyCost {
    compaction_seconds: f64,
    pub(super) cpu_seconds: f64,
    pub(super) p99_ms: f64,
    /// The p99 write latency before the compaction.
    pub(super) baseline_p99_ms: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(super) enum CpuPriority {
    /// It competes with the other members.
    Normal,
    /// It takes no CPU time from them, as if it had its own machine. It still shares their disk.
    Idle,
}

pub(super) fn run_cluster(
    runner: &mut Runner,
    contender: &Contender,
    workload: &Workload,
    priority: CpuPriority,
) -> Result<(), BenchError> {
    let catch_up = |deployment: &mut Deployment, position: usize| {
        if priority == CpuPriority::Idle {
            deployment.member(position).set_launcher(&["chrt", "--idle", "0"]);
        }
        deployment.start_member(position)
    };
    let mut deployment = Deployment::prepare(contender, 3, &[])?;
    deployment.secured.cluster.start_all();
    let traffic = Traffic::start(&mut deployment, workload)?;
    let baseline_p99_ms =
        measure_steady_state(runner, "steady", &mut deployment, &traffic)?.baseline_p99_ms;

    let followers = deployment.followers();
    let stopped = followers[0];
    let other = followers[1];
    deployment.member(stopped).terminate();
    let before = deployment.scrape_metric(other, RECEIVED_BYTES)?;
    sleep(DOWNTIME);
    traffic.take_latencies();
    let took = catch_up(&mut deployment, stopped);
    runner.add("stopped follower", &step_metrics(took, &traffic.take_latencies(), baseline_p99_ms));
    // The other follower has received each missed entry exactly once, so it serves as the baseline.
    let missed = deployment.scrape_metric(other, RECEIVED_BYTES)? - before;
    let ratio = deployment.scrape_metric(stopped, RECEIVED_BYTES)? / missed;
    runner.add("stopped follower", &[Metric("received ÷ missed", ratio, Goal::Neutral)]);

    let added = deployment.replace_follower();
    sleep(SETTLE_TIME);
    traffic.take_latencies();
    let took = catch_up(&mut deployment, added);
    runner.add("empty member", &step_metrics(took, &traffic.take_latencies(), baseline_p99_ms));
    traffic.finish(&mut deployment)
}

pub(super) fn run_memory(
    runner: &mut Runner,
    contender: &Contender,
    workload: &Workload,
) -> Result<(), BenchError> {
    let mut measure = |pods: usize| -> Result<SteadyCost, BenchError> {
        let mut deployment = Deployment::prepare(contender, 1, &[])?;
        deployment.limit_memory(0, 1 << 10)?;
        deployment.start_member(0);
        let traffic = Traffic::start(&mut deployment, &Workload { pods, ..workload.clone() })?;
        let cost =
            measure_steady_state(runner, &format!("{pods} pods"), &mut deployment, &traffic)?;
        traffic.finish(&mut deployment).map(|()| cost)
    };
    let few = measure(workload.pods / 10)?;
    let all = measure(workload.pods)?;
    let ratios = [
        ("compaction", all.compaction_seconds / few.compaction_seconds),
        ("CPU time", all.cpu_seconds / few.cpu_seconds),
        ("p99 of writes", all.p99_ms / few.p99_ms),
    ];
    runner.add("all ÷ a tenth", &ratios.map(|(name, ratio)| Metric(name, ratio, Goal::Neutral)));
    Ok(())
}

/// Measures one minute of the workload, with a compaction in the middle.
pub(super) fn measure_steady_state(
    runner: &mut Runner,
    load: &str,
    deployment: &mut Deployment,
    traffic: &Traffic,
) -> Result<SteadyCost, BenchError> {
    sleep(SETTLE_TIME);
    traffic.take_latencies();
    let before = deployment.usage()?;
    let began = Instant::now();
    sleep(HALF_PERIOD);
    let baseline = traffic.take_latencies();
    let compaction = traffic.compact(traffic.watched_revision())?;
    sleep(HALF_PERIOD.saturating_sub(compaction));
    let after = deployment.usage()?;
    let seconds = began.elapsed().as_secs_f64();
    let mut all = traffic.take_latencies();
    all.writes.merge(&baseline.writes);
    all.events.merge(&baseline.events);
    let cost = SteadyCost {
        compaction_seconds: compaction.as_secs_f64(),
        cpu_seconds: (after.cpu_seconds - before.cpu_seconds) * 60.0 / seconds,
        p99_ms: all.writes.quantile_ms(0.99),
        baseline_p99_ms: baseline.writes.quantile_ms(0.99),
    };
    let succeeded = all.writes.len() - all.failed_writes - baseline.failed_writes;
    let resident =
        after.resident_bytes as f64 / MIB / deployment.secured.cluster.running().len() as f64;
    let metrics = [
        Metric("writes a second", succeeded as f64 / seconds, Goal::Neutral),
        Metric("CPU seconds a minute", cost.cpu_seconds, Goal::Cost),
        Metric("p99 of writes, ms", cost.p99_ms, Goal::Cost),
        Metric("p99 of events, ms", all.events.quantile_ms(0.99), Goal::Cost),
        Metric("compaction, s", cost.compaction_seconds, Goal::Cost),
        Metric("resident MiB a member", resident, Goal::Cost),
    ];
    runner.add(load, &metrics);
    Ok(cost)
}

/// Returns metrics for the duration of a step and its effect on writes.
pub(super) fn step_metrics(
    took: Duration,
    during: &Latencies,
    baseline_p99_ms: f64,
) -> [Metric; 4] {
    let p99_ms = during.writes.quantile_ms(0.99);
    [
        Metric("seconds", took.as_secs_f64(), Goal::Cost),
        Metric("p99 of writes, ms", p99_ms, Goal::Cost),
        Metric("p99 ÷ calm p99", p99_ms / baseline_p99_ms, Goal::Neutral),
        Metric("failed writes", during.failed_writes as f64, Goal::Neutral),
    ]
}
