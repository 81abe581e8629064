//! Compares servers: each one runs alone on the same machine, with the same loads.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::{Duration, Instant};

use integration::{Cluster, Joining, Server};

use crate::closed::{Amount, run};
use crate::fill::fill;
use crate::lease::keep_alives;
use crate::link::Link;
use crate::measure::Measure;
use crate::ordinary::{self, Destination};
use crate::outcome::Outcome;
use crate::plan::{Generator, HISTORY, Plan, Stage, Trial};
use crate::pool::Pool;
use crate::recorder::Recorder;
use crate::report::{Report, plural};
use crate::request::{Load, RANGE, get_any};
use crate::upkeep::{Steady, upkeep};
use crate::usage::{MIB, Usage, bytes_below, disk_written, engine_bytes};
use crate::users;
use crate::watch::{Watching, watch};
use crate::wire::Broken;

/// The length of values, except for [`Trial::Put1k`].
pub(crate) const VALUE_BYTES: usize = 256;

/// The length of many Kubernetes objects.
const LARGE_VALUE_BYTES: usize = 1_024;

/// The page size of Kubernetes.
pub(crate) const PAGE_LEN: usize = 500;

/// Few clients list at the same time in practice, so this does not depend on [`Plan::clients`].
pub(crate) const PAGE_CLIENTS: usize = 4;

/// Watchers, the streams that they share, and puts per second. Most servers can deliver all events
/// at the first rate, but not at the second one.
const FAN_OUTS: [(usize, usize, u32); 2] = [(1_000, 1_000, 300), (1_000, 1_000, 600)];
const FAN_OUT_10K: (usize, usize, u32) = (10_000, 1_000, 30);

/// How many leases are kept alive, and how many keep-alive requests wait for a response at a time.
const LEASES: usize = 10_000;
const KEEP_ALIVES: usize = 1_000;

/// Puts per second during compaction and defragmentation: far below the maximum of a server, so
/// that the latencies show the effect of the maintenance.
const STEADY_PUTS: u32 = 1_000;

/// Flags for all servers. etcd and etcdd reject puts above 2 GiB by default, which is too little
/// for some loads. etcd accepts more than 8 GiB with a warning.
pub(crate) const FLAGS: [&str; 1] = ["--quota-backend-bytes=34359738368"];

/// How long a member has been idle before its memory is measured.
const IDLE: Duration = Duration::from_secs(3);

/// How long a restart or a join may take before it counts as failed.
const RESTART_MAX: Duration = Duration::from_secs(600);

/// The timeout of one read during a restart. A cluster without a leader does not respond.
const ATTEMPT_MAX: Duration = Duration::from_secs(1);

/// How long to wait between two attempts. It limits the precision, so it is much shorter than the
/// shortest restart.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(2);

/// A server that takes part in a comparison.
#[derive(Clone, Debug)]
pub struct Side {
    /// Its name in the table.
    pub name: String,
    /// Its program.
    pub server: Server,
    /// Flags for this server only.
    pub flags: Vec<String>,
    /// Whether authentication is enabled. A user with a role then makes all requests of the loads.
    pub authenticated: bool,
}

impl Plan {
    /// An empty report for these servers.
    pub fn report(&self, sides: &[Side]) -> Report {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let conditions = format!(
            "{cores} cores, shared by all members and the generator; values of {VALUE_BYTES} bytes \
             that cannot be compressed; {} keys; {} of {:?} a load; {}; generator: {}.",
            self.keys,
            plural(self.rounds, "round"),
            self.measured,
            plural(self.connections, "connection"),
            self.generator.name()
        );
        let servers = sides.iter().map(|side| side.name.clone()).collect();
        Report { servers, conditions, ..Report::default() }
    }
}

/// Runs the plan with each server in turn. A failure ends the current stage only and is added to
/// the report.
pub fn compare(sides: &[Side], plan: &Plan, recorder: &mut Recorder) {
    let mut stages: Vec<Stage> = plan.trials.iter().map(|trial| trial.stage()).collect();
    stages.dedup();
    for round in 1..=plan.rounds {
        for &members in &plan.members {
            for (position, side) in sides.iter().enumerate() {
                let words = format!(
                    "round {round}/{}, {}, {}",
                    plan.rounds,
                    plural(members, "member"),
                    side.name
                );
                recorder.begin_turn(position, members, words);
                for &stage in &stages {
                    let mut turn = Turn {
                        plan,
                        members,
                        recorder,
                        seconds_with_few: None,
                        resident_with_few: None,
                    };
                    if let Err(Broken(reason)) = attempt(|| turn.take(side, stage)) {
                        recorder.fail(&reason);
                    }
                }
            }
        }
    }
}

/// The message of a panic.
pub(crate) fn reason(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_owned()
}

/// One stage of one server, with a new cluster.
struct Turn<'a> {
    plan: &'a Plan,
    members: usize,
    recorder: &'a mut Recorder,
    /// Seconds that the first restart took, with few keys.
    seconds_with_few: Option<f64>,
    /// Resident MiB at the first measurement, with few keys.
    resident_with_few: Option<f64>,
}

impl Turn<'_> {
    fn take(&mut self, side: &Side, stage: Stage) -> Result<(), Broken> {
        let own = side.flags.iter().map(String::as_str);
        let flags: Vec<&str> = FLAGS.iter().chain(stage.flags()).copied().chain(own).collect();
        // Declared before `cluster`, because the members must stop before their network is removed.
        let link =
            self.plan.weather.map(|weather| Link::make(self.members, weather)).transpose()?;
        let places = link.as_ref().map_or(&[][..], Link::places);
        // The disk may still write the data of the previous server, which would delay the syncs of
        // this one.
        rustix::fs::sync();
        let mut cluster = Cluster::prepare_at(places, &side.server, self.members, &flags);
        cluster.start_all();
        cluster.leader();
        if side.authenticated {
            cluster.user = Some(users::enable(&mut self.pool(&mut cluster)?)?);
        }
        let Plan { keys, keys_max, .. } = *self.plan;
        match stage {
            Stage::Few => {
                if self.plan.has(Trial::Idle) {
                    self.idle(&mut cluster)?;
                }
                self.fill(&mut cluster, 0, keys)?;
                self.recorder.done(self.plan.stage_estimate(stage, self.members));
                for &trial in self.plan.trials.iter().filter(|trial| trial.stage() == stage) {
                    self.ask(&mut cluster, trial)?;
                    self.recorder.done(self.plan.trial_estimate(trial, self.members));
                }
            }
            Stage::Upkeep => {
                for _ in 0..HISTORY {
                    self.fill(&mut cluster, 0, keys)?;
                }
                self.recorder.done(self.plan.stage_estimate(stage, self.members));
                self.upkeep(&mut cluster)?;
                self.recorder.done(self.plan.trial_estimate(Trial::Maintenance, self.members));
            }
            Stage::Unsynced => {
                self.fill(&mut cluster, 0, keys)?;
                self.recorder.done(self.plan.stage_estimate(stage, self.members));
                let load = Load::Put { keys, value_bytes: VALUE_BYTES };
                for &clients in &self.plan.clients {
                    self.run(&mut cluster, "put without syncs", load, clients)?;
                }
                self.recorder.done(self.plan.trial_estimate(Trial::Unsynced, self.members));
            }
            Stage::Trimmed => {
                self.fill(&mut cluster, 0, keys)?;
                self.recorder.done(self.plan.stage_estimate(stage, self.members));
                self.join(&mut cluster, keys)?;
                self.recorder.done(self.plan.trial_estimate(Trial::Join, self.members));
            }
            Stage::Many => {
                self.fill(&mut cluster, 0, keys)?;
                self.weigh(&mut cluster, keys)?;
                self.fill(&mut cluster, keys, keys_max)?;
                self.recorder.done(self.plan.stage_estimate(stage, self.members));
                self.weigh(&mut cluster, keys_max)?;
                // `weigh` has already run these trials.
                for &trial in self.plan.trials.iter().filter(|trial| trial.stage() == stage) {
                    self.recorder.done(self.plan.trial_estimate(trial, self.members));
                }
            }
        }
        Ok(())
    }

    /// Measures the memory of members that have only been started.
    fn idle(&mut self, cluster: &mut Cluster) -> Result<(), Broken> {
        thread::sleep(IDLE);
        let usage = Usage::of(&pids(cluster))?;
        let each = MIB * self.members as f64;
        self.recorder.note("idle, each", Measure::ResidentMib, usage.resident_bytes as f64 / each);
        let anonymous = usage.anonymous_bytes as f64 / each;
        self.recorder.note("idle, each", Measure::AnonymousMib, anonymous);
        Ok(())
    }

    /// Runs a trial of [`Stage::Few`].
    fn ask(&mut self, cluster: &mut Cluster, trial: Trial) -> Result<(), Broken> {
        let keys = self.plan.keys;
        let value_bytes = VALUE_BYTES;
        let (name, load) = match trial {
            Trial::Page => {
                let name = format!("page of {PAGE_LEN} of {keys} keys");
                let load = Load::Page { keys, limit: PAGE_LEN };
                return self.run(cluster, &name, load, PAGE_CLIENTS);
            }
            Trial::Range => {
                let name = format!("whole range of {keys} keys");
                return self.run(cluster, &name, Load::Range { keys }, 1);
            }
            Trial::Get => ("linearizable get", Load::Get { keys, serializable: false }),
            Trial::SerializableGet => ("serializable get", Load::Get { keys, serializable: true }),
            Trial::Put => ("put", Load::Put { keys, value_bytes }),
            Trial::Put1k => ("put of 1 KiB", Load::Put { keys, value_bytes: LARGE_VALUE_BYTES }),
            Trial::Mix => ("nine gets for a put", Load::Mix { keys, value_bytes }),
            Trial::Txn => ("transaction", Load::Txn { keys, value_bytes }),
            Trial::Watch => return self.watch(cluster, None),
            Trial::FanOut => {
                for fan_out in FAN_OUTS {
                    self.watch(cluster, Some(fan_out))?;
                }
                return Ok(());
            }
            Trial::FanOut10k => return self.watch(cluster, Some(FAN_OUT_10K)),
            Trial::Lease => return self.keep_alives(cluster),
            Trial::Idle
            | Trial::Maintenance
            | Trial::Million
            | Trial::Restart
            | Trial::Unsynced
            | Trial::Join => return Ok(()),
        };
        for &clients in &self.plan.clients {
            self.run(cluster, name, load, clients)?;
        }
        Ok(())
    }

    fn run(
        &mut self,
        cluster: &mut Cluster,
        name: &str,
        load: Load,
        clients: usize,
    ) -> Result<(), Broken> {
        let Plan { warmup, measured, .. } = *self.plan;
        let pids = pids(cluster);
        let mut pool = self.pool(cluster)?;
        let before = disk_written(cluster.path())?;
        let amount = Amount { clients, warmup, measured };
        let outcome = match self.plan.generator {
            Generator::Wire => run(&mut pool, load, amount, &pids)?,
            Generator::Tonic => {
                let token = cluster.user.map(|_| users::token(&mut pool, users::CLIENT));
                let destination = Destination {
                    endpoints: leader_first(cluster),
                    connections: self.plan.connections,
                    token: token.transpose()?,
                };
                ordinary::run(&destination, load, amount, &pids)?
            }
        };
        let after = disk_written(cluster.path())?;
        let far = if self.plan.weather.is_some() { " over a bad link" } else { "" };
        let name = format!("{name}{far}, {}", plural(clients, "client"));
        self.recorder.note_outcome(&name, &outcome);
        if matches!(load, Load::Put { .. } | Load::Txn { .. }) {
            self.note_written(&name, before, after, outcome.answered_ever as f64);
        }
        Ok(())
    }

    fn note_written(&mut self, name: &str, before: Option<u64>, after: Option<u64>, each: f64) {
        if let (Some(before), Some(after)) = (before, after) {
            let written = (after - before) as f64 / 1_024.0 / each;
            self.recorder.note(name, Measure::WrittenKib, written);
        }
    }

    /// Measures the latency of events: for one watcher that receives each put before the next one
    /// is sent, or for a `crowd` and puts at a steady rate.
    fn watch(
        &mut self,
        cluster: &mut Cluster,
        crowd: Option<(usize, usize, u32)>,
    ) -> Result<(), Broken> {
        let (watchers, streams, _) = crowd.unwrap_or((1, 1, 0));
        let watching = Watching {
            watchers,
            streams,
            per_second: crowd.map(|(.., rate)| rate),
            value_bytes: VALUE_BYTES,
            warmup: self.plan.warmup,
            measured: self.plan.measured,
        };
        let pids = pids(cluster);
        let outcome = watch(&mut self.pool(cluster)?, watching, &pids)?;
        let name = match crowd {
            None => "one watcher, one put after the other".to_owned(),
            Some((.., rate)) => format!("{watchers} watchers of {rate} puts a second"),
        };
        self.recorder.note_outcome(&name, &outcome);
        Ok(())
    }

    fn keep_alives(&mut self, cluster: &mut Cluster) -> Result<(), Broken> {
        let Plan { warmup, measured, .. } = *self.plan;
        let pids = pids(cluster);
        let amount = Amount { clients: KEEP_ALIVES, warmup, measured };
        let outcome = keep_alives(&mut self.pool(cluster)?, LEASES, amount, &pids)?;
        self.recorder.note_outcome(&format!("keep-alives of {LEASES} leases"), &outcome);
        Ok(())
    }

    fn upkeep(&mut self, cluster: &mut Cluster) -> Result<(), Broken> {
        let steady = Steady {
            per_second: STEADY_PUTS,
            keys: self.plan.keys,
            value_bytes: VALUE_BYTES,
            phase: self.plan.measured,
        };
        let pids = pids(cluster);
        let upkeep = upkeep(&mut self.pool(cluster)?, steady, self.members, &pids)?;
        let load = format!("{STEADY_PUTS} puts a second");
        let (p99, longest) = {
            let calm = &upkeep.calm.outcome.latencies;
            (calm.quantile(0.99).as_secs_f64(), calm.longest().as_secs_f64())
        };
        self.recorder.note_phase(&format!("{load} in calm"), &upkeep.calm);
        for (chore, phase) in
            [("compaction", &upkeep.compaction), ("Defragment", &upkeep.defragment)]
        {
            let load = format!("{load} during {chore}");
            self.recorder.note_phase(&load, phase);
            let latencies = &phase.outcome.latencies;
            let p99 = latencies.quantile(0.99).as_secs_f64() / p99;
            self.recorder.note(&load, Measure::P99ToCalm, p99);
            let longest = latencies.longest().as_secs_f64() / longest;
            self.recorder.note(&load, Measure::LongestToCalm, longest);
            self.recorder.note(&load, Measure::Seconds, phase.chore.as_secs_f64());
        }
        self.recorder.note_timeline(&load, upkeep);
        Ok(())
    }

    /// Measures memory and disk space with this number of keys, and the time of a restart.
    fn weigh(&mut self, cluster: &mut Cluster, keys: usize) -> Result<(), Broken> {
        let name = format!("{keys} keys");
        if self.plan.has(Trial::Million) {
            let resident = self.note_memory(&name, cluster)?;
            match self.resident_with_few {
                None => self.resident_with_few = Some(resident),
                Some(few) => self.recorder.note(&name, Measure::ResidentToFew, resident / few),
            }
            let (mut files, mut engines) = (0, 0);
            for member in &cluster.members {
                files += bytes_below(&member.data_dir)?;
                engines += engine_bytes(&member.data_dir.join("member"))?;
            }
            self.recorder.note(&name, Measure::DiskMib, files as f64 / MIB);
            let of_engines = format!("engine's files with {name}");
            self.recorder.note(&of_engines, Measure::DiskMib, engines as f64 / MIB);
        }
        if self.plan.has(Trial::Restart) {
            self.restart(&format!("restart with {name}"), cluster)?;
        }
        Ok(())
    }

    /// Kills all members, and measures the time from their start to the first linearizable get.
    fn restart(&mut self, name: &str, cluster: &mut Cluster) -> Result<(), Broken> {
        thread::scope(|scope| {
            for member in &mut cluster.members {
                scope.spawn(|| member.kill());
            }
        });
        let started = Instant::now();
        for member in &mut cluster.members {
            member.spawn();
        }
        let endpoints = cluster.endpoints();
        while !serves(&endpoints) {
            if started.elapsed() > RESTART_MAX {
                let reason = format!("{name}: no member serves a get after {RESTART_MAX:?}");
                return Err(Broken(reason));
            }
            thread::sleep(ATTEMPT_INTERVAL);
        }
        let seconds = started.elapsed().as_secs_f64();
        self.recorder.note(name, Measure::Seconds, seconds);
        match self.seconds_with_few {
            None => self.seconds_with_few = Some(seconds),
            Some(few) => self.recorder.note(name, Measure::SecondsToFew, seconds / few),
        }
        for member in &mut cluster.members {
            member.wait_until_ready();
        }
        cluster.leader();
        self.note_memory(name, cluster)?;
        Ok(())
    }

    /// Measures the time from a new member's start until it has the same revision as the others. It
    /// needs a snapshot, because the logs of the others are trimmed.
    fn join(&mut self, cluster: &mut Cluster, keys: usize) -> Result<(), Broken> {
        let name = format!("a new member with {keys} keys");
        let position = cluster.add(Joining::AsLearner);
        let started = Instant::now();
        cluster.members[position].start();
        while !have_same_revision(cluster)? {
            if started.elapsed() > RESTART_MAX {
                return Err(Broken(format!("{name}: still behind after {RESTART_MAX:?}")));
            }
            thread::sleep(ATTEMPT_INTERVAL);
        }
        self.recorder.note(&name, Measure::Seconds, started.elapsed().as_secs_f64());
        Ok(())
    }

    /// Adds the members' memory to the report, and returns the resident part in MiB.
    fn note_memory(&mut self, name: &str, cluster: &mut Cluster) -> Result<f64, Broken> {
        let usage = Usage::of(&pids(cluster))?;
        let resident = usage.resident_bytes as f64 / MIB;
        self.recorder.note(name, Measure::ResidentMib, resident);
        self.recorder.note(name, Measure::AnonymousMib, usage.anonymous_bytes as f64 / MIB);
        Ok(resident)
    }

    fn fill(&mut self, cluster: &mut Cluster, from: usize, to: usize) -> Result<(), Broken> {
        let pids = pids(cluster);
        let mut pool = self.pool(cluster)?;
        let before = disk_written(cluster.path())?;
        let outcome = fill(&mut pool, from, to, VALUE_BYTES, &pids)?;
        if to == self.plan.keys_max {
            let after = disk_written(cluster.path())?;
            let Outcome { servers, measured, .. } = outcome;
            let (name, keys) = (format!("fill up to {to} keys"), (to - from) as f64);
            self.recorder.note(&name, Measure::PerSecond, keys / measured.as_secs_f64());
            let cpu = servers.cpu_seconds * 1_000.0 / keys;
            self.recorder.note(&name, Measure::CpuPerThousand, cpu);
            self.note_written(&name, before, after, keys);
        }
        Ok(())
    }

    /// Connects to all members. Waits until earlier requests are done.
    fn pool(&self, cluster: &mut Cluster) -> Result<Pool, Broken> {
        let mut pool = Pool::open(&leader_first(cluster), self.plan.connections)?;
        if cluster.user.is_some() {
            users::log_in(&mut pool)?;
        }
        pool.settle()?;
        Ok(pool)
    }
}

/// Whether any member serves a linearizable get.
fn serves(endpoints: &[String]) -> bool {
    endpoints.iter().any(|endpoint| {
        let pool = Pool::open(std::slice::from_ref(endpoint), 1);
        pool.is_ok_and(|mut pool| pool.ask(RANGE, &get_any(), ATTEMPT_MAX).is_ok())
    })
}

/// Whether all members have the same revision.
fn have_same_revision(cluster: &mut Cluster) -> Result<bool, Broken> {
    let statuses = cluster.statuses().map_err(Broken)?;
    let mut revisions = statuses.iter().map(|(_, status)| status.revision);
    let first = revisions.next();
    Ok(revisions.all(|revision| Some(revision) == first))
}

/// The endpoints of all members. The leader comes first, so that a single client is connected to
/// it.
pub(crate) fn leader_first(cluster: &mut Cluster) -> Vec<String> {
    let mut endpoints = cluster.endpoints();
    endpoints.rotate_left(cluster.leader());
    endpoints
}

/// Runs a measurement. `integration` panics if a server does not start or behave as expected, and
/// this function returns the panic as an error.
pub(crate) fn attempt<T>(measure: impl FnOnce() -> Result<T, Broken>) -> Result<T, Broken> {
    catch_unwind(AssertUnwindSafe(measure)).unwrap_or_else(|panic| Err(Broken(reason(&*panic))))
}

/// Starts a cluster with the flags of all servers and of this one.
pub(crate) fn start(side: &Side, members: usize) -> Cluster {
    let flags: Vec<&str> = FLAGS.into_iter().chain(side.flags.iter().map(String::as_str)).collect();
    // The disk may still write the data of the previous server.
    rustix::fs::sync();
    let mut cluster = Cluster::start_of(&side.server, members, &flags);
    cluster.leader();
    cluster
}

pub(crate) fn pids(cluster: &mut Cluster) -> Vec<u32> {
    cluster.members.iter_mut().map(|member| member.process().pid()).collect()
}
