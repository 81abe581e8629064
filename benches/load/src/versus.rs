//! The `versus` benchmark: runs the same workloads against several servers, one at a time on the
//! same machine, and compares the results.

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use clap::{ArgAction::Set, Args};
use integration::{Cluster, JoinMode};
use nemesis::SimulatedNetwork;

use crate::closed_loop::{LoadParams, run};
use crate::contender::{Contender, ETCD, TestedServer, leader_first, names, pids};
use crate::fill::fill;
use crate::lease::run_keep_alives;
use crate::maintenance::{PhaseResult, SteadyPuts, run_maintenance};
use crate::metric::Metric;
use crate::options::Choice;
use crate::outcome::LoadOutcome;
use crate::plan::{Generator, Plan, Stage, Trial, VERSIONS_PER_KEY};
use crate::pool::Pool;
use crate::report::{LatencyTimeline, Report, format_estimate, plural};
use crate::request::{Load, PAGE_CLIENTS, PAGE_LEN, RANGE, VALUE_BYTES, probe_get};
use crate::runner::Runner;
use crate::setting::Setting;
use crate::tonic_client::{self, Destination};
use crate::usage::{MIB, Usage, directory_bytes, disk_written, engine_bytes};
use crate::users;
use crate::watch::{WatchParams, watch};
use crate::wire::BenchError;

/// The size of many Kubernetes objects.
const LARGE_VALUE_BYTES: usize = 1_024;

/// The value size and the client count of [`Trial::Put256k`]. Together they put 8 MB in flight.
const HUGE_VALUE_BYTES: usize = 256_000;
const HUGE_CLIENTS: usize = 32;

/// Watch fan-out workloads, as `(watchers, streams, puts per second)`. Most servers can deliver all
/// events at the first rate, but not at the second.
const FAN_OUTS: [(usize, usize, u32); 2] = [(1_000, 1_000, 300), (1_000, 1_000, 600)];
const FAN_OUT_10K: (usize, usize, u32) = (10_000, 1_000, 30);

/// The number of leases that are kept alive, and the number of keep-alive requests in flight.
const LEASES: usize = 10_000;
const KEEP_ALIVES: usize = 1_000;

/// Puts per second during compaction and defragmentation. This is far below a server's capacity, so
/// that latencies show the effect of the maintenance.
const STEADY_PUTS: u32 = 1_000;

/// How long a member is left idle before its memory is measured.
const IDLE_TIME: Duration = Duration::from_secs(3);

/// How long a restart or a join may take before it counts as failed.
const RESTART_TIMEOUT: Duration = Duration::from_secs(600);

/// The timeout for one read during a restart. A cluster without a leader does not respond.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay between two attempts. It limits the precision of the measurement, so it is much
/// shorter than the fastest restart.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(2);

/// Compares servers that accept etcd's flags, one after the other.
#[derive(Args, Debug)]
#[command(after_help = duration_help())]
pub struct VersusBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The servers to compare with, each `[NAME=]PATH` or a version of etcd that
    /// integration/setup installs; default: 3.7.
    #[arg(long, value_name = "SERVER,…")]
    reference: Option<String>,
    /// Enable authentication on the server to test, and send all requests as a user with a role.
    ///
    /// By default, the reference is then the same server without it, and the loads are get,put.
    #[arg(long)]
    authenticated: bool,
    #[arg(long, value_name = "LOAD,…", help = Trial::help())]
    loads: Option<String>,
    /// One short round, with 200,000 keys instead of a million.
    #[arg(long, conflicts_with = "full")]
    quick: bool,
    /// All loads, longer, also with 100 clients.
    #[arg(long)]
    full: bool,
    /// The client; wire always sends watches, keep-alives and the puts during maintenance.
    #[arg(long, default_value = "tonic")]
    generator: Generator,
    /// The sizes of clusters.
    #[arg(long, default_value = "1,3", value_delimiter = ',', action = Set)]
    members: Vec<usize>,
    /// The disks, and the distance between members. A distance needs root, ip and /dev/net/tun.
    #[arg(long, default_value = "local", value_delimiter = ',', action = Set)]
    settings: Vec<Setting>,
    /// The runs of each server.
    #[arg(long)]
    rounds: Option<usize>,
    /// The duration of each measurement.
    #[arg(long)]
    seconds: Option<u64>,
    /// The numbers of concurrent clients; default: 1,1000.
    #[arg(long, value_delimiter = ',', action = Set)]
    clients: Option<Vec<usize>>,
    /// The connections that the clients share.
    #[arg(long)]
    connections: Option<usize>,
    /// The keys for most loads.
    #[arg(long)]
    keys: Option<usize>,
    /// The keys for the loads million and restart.
    #[arg(long)]
    keys_max: Option<usize>,
    /// The folder for versus.md, versus.json and *.svg. They are updated after each step.
    #[arg(long)]
    output: Option<PathBuf>,
}

impl VersusBench {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, BenchError> {
        let plan = self.plan()?;
        let mut contenders = match &self.reference {
            Some(references) => self.tested.with_references(references.split(','))?,
            None if self.authenticated => vec![self.tested.contender()?; 2],
            None => self.tested.with_references([ETCD])?,
        };
        if let Some(tested) = contenders.last_mut().filter(|_| self.authenticated) {
            tested.name += " with authentication";
            tested.authenticated = true;
        }
        eprintln!("this takes {}", format_estimate(plan.estimate(contenders.len())));
        Ok(compare(&contenders, &plan, self.output.clone()).finish())
    }

    fn plan(&self) -> Result<Plan, BenchError> {
        let base = match (self.quick, self.full) {
            (true, _) => Plan::quick(),
            (_, true) => Plan::full(),
            _ => Plan::standard(),
        };
        let trials = match &self.loads {
            Some(names) => Trial::parse(names).map_err(BenchError)?,
            None if self.authenticated => vec![Trial::Get, Trial::Put],
            None => base.trials,
        };
        if let Some(unsupported) =
            trials.iter().find(|trial| self.authenticated && !trial.works_without_root())
        {
            return Err(BenchError(format!(
                "--authenticated does not support {}",
                unsupported.name()
            )));
        }
        let measured = self.seconds.filter(|n| *n > 0).map_or(base.measured, Duration::from_secs);
        let plan = Plan {
            trials,
            members: self.members.clone(),
            rounds: self.rounds.unwrap_or(base.rounds),
            clients: self.clients.clone().unwrap_or(base.clients),
            connections: self.connections.unwrap_or(base.connections),
            keys: self.keys.unwrap_or(base.keys),
            keys_max: self.keys_max.unwrap_or(base.keys_max),
            warmup: base.warmup.min(measured / 2),
            measured,
            settings: self.settings.clone(),
            generator: self.generator,
        };
        if plan.keys == 0 || plan.keys_max <= plan.keys {
            return Err(BenchError(
                "--keys must be at least 1, and less than --keys-max".to_owned(),
            ));
        }
        Ok(plan)
    }
}

fn duration_help() -> String {
    let plans = [Plan::standard(), Plan::quick(), Plan::full()];
    let [standard, quick, full] = plans.map(|plan| format_estimate(plan.estimate(2)));
    format!("On two cores this takes {standard}, with --quick {quick}, with --full {full}.")
}

/// Runs the plan against each server. A failure aborts only the current stage.
pub(crate) fn compare(contenders: &[Contender], plan: &Plan, directory: Option<PathBuf>) -> Runner {
    let mut runner = Runner::new(Report::new(names(contenders), &plan.settings()));
    runner.output_dir = directory;
    runner.estimated_total = Some(plan.estimate(contenders.len()));
    let with_sizes = |&setting| plan.members.iter().map(move |&members| (setting, members));
    for (setting, members) in plan.settings.iter().flat_map(with_sizes) {
        runner.members = Some(members);
        runner.suffix = setting.suffix();
        for trials in plan.stages() {
            let stage = trials[0].stage();
            runner.run_rounds(
                &Trial::list(trials),
                contenders,
                plan.rounds,
                |runner, contender| {
                    // The members must stop before their network is removed.
                    let link = setting.create_networks(members)?;
                    let networks = link.as_ref().map_or(&[][..], SimulatedNetwork::namespaces);
                    let cluster =
                        contender.start_at(networks, members, stage.flags(), |position, member| {
                            let prefix = setting.command_prefix(networks.get(position));
                            member.set_launcher(
                                &prefix.iter().map(String::as_str).collect::<Vec<_>>(),
                            );
                        });
                    StageRun { plan, members, runner, cluster, first_values: Vec::new() }
                        .run_trials(contender, trials)
                },
            );
        }
    }
    // Save the report once more, because a failed last step has not saved it.
    runner.completed(Duration::ZERO);
    runner
}

/// Runs the trials of one stage against a new cluster of one server.
struct StageRun<'a> {
    plan: &'a Plan,
    members: usize,
    runner: &'a mut Runner,
    cluster: Cluster,
    /// The first value of each metric passed to [`StageRun::add_growth`], which is measured with
    /// few keys.
    first_values: Vec<(&'static str, f64)>,
}

impl StageRun<'_> {
    /// Fills the cluster, and runs the trials, which must all have the same stage.
    fn run_trials(mut self, contender: &Contender, trials: &[Trial]) -> Result<(), BenchError> {
        if contender.authenticated {
            self.cluster.user = Some(users::enable(&mut self.pool()?)?);
        }
        if trials.contains(&Trial::Idle) {
            self.measure_idle()?;
        }
        let stage = trials[0].stage();
        let Plan { keys, keys_max, .. } = self.plan;
        let versions = if stage == Stage::Maintenance { VERSIONS_PER_KEY } else { 1 };
        for _ in 0..versions {
            self.fill(0, *keys)?;
        }
        if stage == Stage::ManyKeys {
            self.measure_footprint(*keys)?;
            self.fill(*keys, *keys_max)?;
            self.measure_footprint(*keys_max)?;
        }
        self.runner.completed(self.plan.stage_estimate(stage, self.members));
        for &trial in trials {
            self.run_trial(trial)?;
            self.runner.completed(self.plan.trial_estimate(trial, self.members));
        }
        Ok(())
    }

    /// Measures the memory of newly started, empty members.
    fn measure_idle(&mut self) -> Result<(), BenchError> {
        thread::sleep(IDLE_TIME);
        let usage = Usage::of(&pids(&mut self.cluster))?;
        let each = MIB * self.members as f64;
        add_metric(self.runner, "idle, each", "resident MiB", usage.resident_bytes as f64 / each);
        let anonymous = usage.anonymous_bytes as f64 / each;
        add_metric(self.runner, "idle, each", "of it anonymous", anonymous);
        Ok(())
    }

    /// Runs a trial on a filled cluster.
    fn run_trial(&mut self, trial: Trial) -> Result<(), BenchError> {
        let keys = self.plan.keys;
        let value_bytes = VALUE_BYTES;
        let (name, load) = match trial {
            Trial::Page => {
                let name = format!("page of {PAGE_LEN} of {keys} keys");
                let load = Load::Page { keys, limit: PAGE_LEN };
                return self.run(&name, load, PAGE_CLIENTS);
            }
            Trial::Range => {
                let name = format!("whole range of {keys} keys");
                return self.run(&name, Load::Range { keys }, 1);
            }
            Trial::Put256k => {
                let load = Load::Put { keys, value_bytes: HUGE_VALUE_BYTES };
                return self.run("put of 256 kB", load, HUGE_CLIENTS);
            }
            Trial::Get => ("linearizable get", Load::Get { keys, serializable: false }),
            Trial::SerializableGet => ("serializable get", Load::Get { keys, serializable: true }),
            Trial::Put => ("put", Load::Put { keys, value_bytes }),
            Trial::Put1k => ("put of 1 KiB", Load::Put { keys, value_bytes: LARGE_VALUE_BYTES }),
            Trial::Mix => ("nine gets for a put", Load::Mix { keys, value_bytes }),
            Trial::Txn => ("transaction", Load::Txn { keys, value_bytes }),
            Trial::Watch => return self.measure_watch(None),
            Trial::FanOut => {
                return FAN_OUTS
                    .into_iter()
                    .try_for_each(|fan_out| self.measure_watch(Some(fan_out)));
            }
            Trial::FanOut10k => return self.measure_watch(Some(FAN_OUT_10K)),
            Trial::Lease => return self.measure_keep_alives(),
            Trial::Unsynced => ("put without syncs", Load::Put { keys, value_bytes }),
            Trial::Maintenance => return self.measure_maintenance(),
            Trial::Join => return self.measure_join(keys),
            // These trials are measured before or while the cluster is filled.
            Trial::Idle | Trial::Million | Trial::Restart => return Ok(()),
        };
        for &clients in &self.plan.clients {
            self.run(name, load, clients)?;
        }
        Ok(())
    }

    fn run(&mut self, name: &str, load: Load, clients: usize) -> Result<(), BenchError> {
        let Plan { warmup, measured, .. } = *self.plan;
        let pids = pids(&mut self.cluster);
        let mut pool = self.pool()?;
        let before = disk_written(self.cluster.path())?;
        let params = LoadParams { clients, warmup, measured };
        let outcome = match self.plan.generator {
            Generator::Wire => run(&mut pool, load, params, &pids)?,
            Generator::Tonic => {
                let token = self.cluster.user.map(|_| users::token(&mut pool, users::CLIENT));
                let destination = Destination {
                    tls: None,
                    endpoints: leader_first(&mut self.cluster),
                    connections: self.plan.connections,
                    token: token.transpose()?,
                };
                tonic_client::run(&destination, load, params, &pids)?
            }
        };
        let after = disk_written(self.cluster.path())?;
        let name = format!("{name}, {}", plural(clients, "client"));
        add_outcome(self.runner, &name, &outcome);
        if matches!(load, Load::Put { .. } | Load::Txn { .. }) {
            self.add_bytes_written(&name, before, after, outcome.total_responses as f64);
        }
        Ok(())
    }

    fn add_bytes_written(
        &mut self,
        name: &str,
        before: Option<u64>,
        after: Option<u64>,
        each: f64,
    ) {
        if let (Some(before), Some(after)) = (before, after) {
            let written = (after - before) as f64 / 1_024.0 / each;
            add_metric(self.runner, name, "KiB written each", written);
        }
    }

    /// Measures watch event latency. Without `fan_out`, a single watcher receives each put before
    /// the next is sent. With it, many watchers receive puts that are sent at a constant rate.
    fn measure_watch(&mut self, fan_out: Option<(usize, usize, u32)>) -> Result<(), BenchError> {
        let (watchers, streams, _) = fan_out.unwrap_or((1, 1, 0));
        let params = WatchParams {
            watchers,
            streams,
            per_second: fan_out.map(|(.., rate)| rate),
            value_bytes: VALUE_BYTES,
            warmup: self.plan.warmup,
            measured: self.plan.measured,
        };
        let pids = pids(&mut self.cluster);
        let outcome = watch(&mut self.pool()?, params, &pids)?;
        let name = match fan_out {
            None => "one watcher, one put after the other".to_owned(),
            Some((.., rate)) => format!("{watchers} watchers of {rate} puts a second"),
        };
        add_outcome(self.runner, &name, &outcome);
        Ok(())
    }

    fn measure_keep_alives(&mut self) -> Result<(), BenchError> {
        let Plan { warmup, measured, .. } = *self.plan;
        let pids = pids(&mut self.cluster);
        let params = LoadParams { clients: KEEP_ALIVES, warmup, measured };
        let outcome = run_keep_alives(&mut self.pool()?, LEASES, params, &pids)?;
        add_outcome(self.runner, &format!("keep-alives of {LEASES} leases"), &outcome);
        Ok(())
    }

    fn measure_maintenance(&mut self) -> Result<(), BenchError> {
        let steady = SteadyPuts {
            per_second: STEADY_PUTS,
            keys: self.plan.keys,
            value_bytes: VALUE_BYTES,
            phase_min: self.plan.measured,
        };
        let pids = pids(&mut self.cluster);
        let results = run_maintenance(&mut self.pool()?, steady, self.members, &pids)?;
        let load = format!("{STEADY_PUTS} puts a second");
        add_phase(self.runner, &format!("{load} in calm"), &results.baseline);
        let mut marks = Vec::new();
        for (operation, phase) in
            [("compaction", results.compaction), ("Defragment", results.defragment)]
        {
            let load = format!("{load} during {operation}");
            add_phase(self.runner, &load, &phase);
            for (name, quantile) in [("p99 ÷ calm p99", 0.99), ("longest ÷ calm longest", 1.0)] {
                let baseline = results.baseline.outcome.latencies.quantile_ms(quantile);
                add_metric(
                    self.runner,
                    &load,
                    name,
                    phase.outcome.latencies.quantile_ms(quantile) / baseline,
                );
            }
            add_metric(self.runner, &load, "seconds", phase.operation_time.as_secs_f64());
            marks.push((operation, phase.began.as_secs_f64()));
        }
        let case = self.runner.case(&load);
        let server = self.runner.server;
        let longest_ms = results.timeline.iter().map(|time| time.as_secs_f64() * 1e3).collect();
        self.runner.report.timelines.push(LatencyTimeline { case, server, longest_ms, marks });
        Ok(())
    }

    /// Measures memory, disk space and restart time for a store with `keys` keys.
    fn measure_footprint(&mut self, keys: usize) -> Result<(), BenchError> {
        let name = format!("{keys} keys");
        if self.plan.has(Trial::Million) {
            let resident = self.add_memory(&name)?;
            self.add_growth(&name, "resident ÷ that with few keys", resident);
            let mut files = 0;
            let mut engines = 0;
            for member in &self.cluster.members {
                files += directory_bytes(&member.data_dir)?;
                engines += engine_bytes(&member.data_dir.join("member"))?;
            }
            add_metric(self.runner, &name, "disk MiB", files as f64 / MIB);
            let of_engines = format!("engine's files with {name}");
            add_metric(self.runner, &of_engines, "disk MiB", engines as f64 / MIB);
            // A restart must follow the writes immediately, so that there are log entries to
            // replay.
            if !self.plan.has(Trial::Restart) {
                thread::sleep(IDLE_TIME);
                self.add_memory(&format!("{name}, {IDLE_TIME:?} later"))?;
            }
        }
        if self.plan.has(Trial::Restart) {
            self.measure_restart(&format!("restart with {name}"))?;
        }
        Ok(())
    }

    /// Kills and restarts all members, and measures the time until the first linearizable get
    /// succeeds.
    fn measure_restart(&mut self, name: &str) -> Result<(), BenchError> {
        thread::scope(|scope| {
            for member in &mut self.cluster.members {
                scope.spawn(|| member.kill());
            }
        });
        let started = Instant::now();
        for member in &mut self.cluster.members {
            member.spawn();
        }
        let endpoints = self.cluster.endpoints();
        let seconds = seconds_until(name, started, || Ok(is_serving(&endpoints)))?;
        add_metric(self.runner, name, "seconds", seconds);
        self.add_growth(name, "seconds ÷ those with few keys", seconds);
        for member in &mut self.cluster.members {
            member.wait_until_ready();
        }
        self.cluster.leader();
        self.add_memory(name)?;
        Ok(())
    }

    /// Measures the time from a new member's start until it has the same revision as the others. It
    /// needs a snapshot, because the others have trimmed their Raft logs.
    fn measure_join(&mut self, keys: usize) -> Result<(), BenchError> {
        let name = format!("a new member with {keys} keys");
        let position = self.cluster.add(JoinMode::AsLearner);
        let started = Instant::now();
        self.cluster.members[position].start();
        let seconds = seconds_until(&name, started, || have_same_revision(&mut self.cluster))?;
        add_metric(self.runner, &name, "seconds", seconds);
        Ok(())
    }

    /// Remembers the first value of a metric. For each later value, reports its ratio to the first.
    fn add_growth(&mut self, load: &str, name: &'static str, value: f64) {
        match self.first_values.iter().find(|(known, _)| *known == name) {
            Some((_, few)) => add_metric(self.runner, load, name, value / few),
            None => self.first_values.push((name, value)),
        }
    }

    /// Adds the members' memory usage to the report, and returns the resident memory in MiB.
    fn add_memory(&mut self, name: &str) -> Result<f64, BenchError> {
        let usage = Usage::of(&pids(&mut self.cluster))?;
        let resident = usage.resident_bytes as f64 / MIB;
        add_metric(self.runner, name, "resident MiB", resident);
        add_metric(self.runner, name, "of it anonymous", usage.anonymous_bytes as f64 / MIB);
        Ok(resident)
    }

    fn fill(&mut self, from: usize, to: usize) -> Result<(), BenchError> {
        let pids = pids(&mut self.cluster);
        let mut pool = self.pool()?;
        let before = disk_written(self.cluster.path())?;
        let outcome = fill(&mut pool, from, to, VALUE_BYTES, &pids)?;
        if to == self.plan.keys_max {
            let after = disk_written(self.cluster.path())?;
            let LoadOutcome { servers, measured, .. } = outcome;
            let name = format!("fill up to {to} keys");
            let keys = (to - from) as f64;
            add_metric(self.runner, &name, "per second", keys / measured.as_secs_f64());
            let cpu = servers.cpu_seconds * 1_000.0 / keys;
            add_metric(self.runner, &name, "CPU s per 1,000", cpu);
            self.add_bytes_written(&name, before, after, keys);
        }
        Ok(())
    }

    /// Connects to all members, and waits until earlier requests have been processed.
    fn pool(&mut self) -> Result<Pool, BenchError> {
        let mut pool = Pool::open(&leader_first(&mut self.cluster), self.plan.connections)?;
        if self.cluster.user.is_some() {
            users::log_in(&mut pool)?;
        }
        pool.settle()?;
        Ok(pool)
    }
}

fn add_metric(runner: &mut Runner, load: &str, name: &str, value: f64) {
    runner.add(load, &[Metric::by_name(name, value).expect("it lists each figure of this module")]);
}

/// Adds a workload's throughput, latencies and CPU time to the report.
fn add_outcome(runner: &mut Runner, load: &str, outcome: &LoadOutcome) {
    runner.run_step(load, |_| outcome.require_success().map(drop));
    if outcome.responses == 0 {
        return runner.add_failure(load, "no response in the measured time");
    }
    add_metric(runner, load, "per second", outcome.per_second());
    add_latencies(runner, load, outcome);
    add_metric(runner, load, "CPU s per 1,000", outcome.cpu_per_thousand());
    add_metric(runner, load, "generator's CPU µs each", outcome.generator_cpu_us());
}

/// Adds the latencies of the puts that were due in one phase of [`run_maintenance`].
fn add_phase(runner: &mut Runner, load: &str, PhaseResult { outcome, .. }: &PhaseResult) {
    runner.run_step(load, |_| outcome.require_success().map(drop));
    add_latencies(runner, load, outcome);
    add_metric(runner, load, "longest ms", outcome.latencies.quantile_ms(1.0));
    if outcome.responses > 0 {
        add_metric(runner, load, "CPU s per 1,000", outcome.cpu_per_thousand());
    }
}

fn add_latencies(runner: &mut Runner, load: &str, outcome: &LoadOutcome) {
    for (name, quantile) in [("p50 ms", 0.5), ("p99 ms", 0.99), ("p99.9 ms", 0.999)] {
        add_metric(runner, load, name, outcome.latencies.quantile_ms(quantile));
    }
    runner.report.add_histogram(runner.server, runner.case(load), &outcome.latencies);
}

/// Polls `is_complete` until it returns `true`, and returns the seconds since `started`.
fn seconds_until(
    name: &str,
    started: Instant,
    mut is_complete: impl FnMut() -> Result<bool, BenchError>,
) -> Result<f64, BenchError> {
    while !is_complete()? {
        if started.elapsed() > RESTART_TIMEOUT {
            return Err(BenchError(format!("{name}: not complete after {RESTART_TIMEOUT:?}")));
        }
        thread::sleep(ATTEMPT_INTERVAL);
    }
    Ok(started.elapsed().as_secs_f64())
}

/// Returns whether any member serves a linearizable get.
fn is_serving(endpoints: &[String]) -> bool {
    endpoints.iter().any(|endpoint| {
        let pool = Pool::open(std::slice::from_ref(endpoint), 1);
        pool.is_ok_and(|mut pool| pool.call(RANGE, &probe_get(), ATTEMPT_TIMEOUT).is_ok())
    })
}

/// Returns whether all members have the same revision.
fn have_same_revision(cluster: &mut Cluster) -> Result<bool, BenchError> {
    let statuses = cluster.statuses().map_err(BenchError)?;
    let mut revisions = statuses.iter().map(|(_, status)| status.revision);
    let first = revisions.next();
    Ok(revisions.all(|revision| Some(revision) == first))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_workload_is_reported_without_metrics() {
        let mut runner = Runner::new(Report::new(vec!["a".to_owned()], "here"));
        let mut outcome = LoadOutcome::default();
        outcome.record_failure("too many".to_owned());
        add_outcome(&mut runner, "put", &outcome);
        let Report { lines, failures, .. } = runner.report;
        assert_eq!((lines.len(), failures.len()), (0, 2));
        assert_eq!(failures[0], "put, a: 1 failed requests, the last one with: too many");
    }
}
