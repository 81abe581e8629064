//! The nemesis: runs real members and etcd's Go client under random faults and operator actions.
//!
//! A seed determines a cluster setup and a sequence of rounds (`plan`). In each round, a simulated
//! operator starts a procedure such as replacing a member, several faults are injected, the
//! operator continues, and the faults are healed (`run`). Each member has its own network namespace
//! behind a simulated router (`link`), and a `powercut` disk. The clients and their consistency
//! checks are in `integration/clients/nemesis`. `parity` uses the same clusters to compare etcdd
//! with etcd.
//!
//! # Invariants
//!
//! - Each run has its own network, mount and PID namespaces, so runs cannot interfere with each
//!   other or leave anything behind.
//! - Checks wait for conditions, with a timeout of one minute. Only `--server=both` compares
//!   latencies.
//! - At most one member is without its data at any time.
//! - A seed reproduces the schedule, but not the timing.

mod autopilot;
mod cluster;
mod faults;
mod machine;
mod operator;
mod parity;
mod plan;
mod run;
mod timeline;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{env, io, iter, thread};

use clap::{Parser, Subcommand, ValueEnum};
use integration::Server;
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::cluster::Cluster;
use crate::parity::Parity;
use crate::plan::{Pacing, Round, Setup, SetupKind, Traffic};
use crate::run::{isolated, isolated_in};
use crate::timeline::RunTimeline;

/// Runs real members and etcd's own clients under random faults and operators' steps.
#[derive(Parser)]
#[command(bin_name = "cargo xtask nemesis")]
struct Options {
    /// The seeds, separated by commas; by default, new ones whose components the server has
    #[arg(long, value_delimiter = ',')]
    seeds: Vec<u64>,
    /// The number of new seeds
    #[arg(long, default_value_t = 4, conflicts_with = "seeds")]
    runs: usize,
    /// The rounds of each seed; a round has one to four faults
    #[arg(long, default_value_t = 10)]
    rounds: usize,
    /// How many seeds run at a time
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// The server; `both` fails if etcd's clients fare better in three runs of three
    #[arg(long, value_enum, default_value_t = Servers::Etcdd)]
    server: Servers,
    /// Members have --autopilot, and the operator adds and removes none of them
    #[arg(long, conflicts_with = "server")]
    autopilot: bool,
    /// The faults hit while members catch up from a long log, or from a slow snapshot
    #[arg(long, conflicts_with = "autopilot")]
    catch_up: bool,
    /// Uses the traffic, the model and the watch validators of etcd's robustness tests
    #[arg(long, conflicts_with = "autopilot")]
    robustness: bool,
    /// A folder with etcdd, etcdctl and etcdutl; that of this program by default
    #[arg(long)]
    programs: Option<PathBuf>,
    /// Prints the setups and schedules, and runs nothing
    #[arg(long)]
    plan: bool,
    /// Plays one seed in the present namespaces and directory
    #[arg(long, hide = true)]
    inside: Option<u64>,
    #[command(subcommand)]
    mode: Option<Mode>,
}

#[derive(Subcommand)]
enum Mode {
    Parity(Parity),
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
enum Servers {
    Etcdd,
    Etcd,
    Both,
}

#[derive(Default)]
struct Totals {
    runs: usize,
    faults: usize,
    actions: usize,
    calls: usize,
    failures: usize,
}

/// Runs a set of seeds in parallel, and adds up their results.
struct Campaign {
    options: Options,
    /// Copies of the binaries, because a build may replace the originals during the campaign.
    bin_dir: TempDir,
    totals: Mutex<Totals>,
}

/// The difference in failed or late calls that is normal between two runs of the same server: about
/// one second's worth of calls.
const DISRUPTION_NOISE: usize = 20;

fn main() -> io::Result<ExitCode> {
    let mut options = Options::parse();
    let current_exe = env::current_exe()?;
    let source = options.programs.clone().unwrap_or_else(|| current_exe.with_file_name(""));
    if let Some(seed) = options.inside {
        let (setup, rounds) = options.plan_for(seed);
        let setup = if options.server == Servers::Etcd { setup.for_etcd() } else { setup };
        let pace = if options.server == Servers::Etcdd { Pacing::Adaptive } else { Pacing::Fixed };
        println!("seed {seed}: {setup:?}");
        // The global generator chooses the details of each fault.
        fastrand::seed(seed);
        run::run_rounds(
            Cluster::new(setup, seed, pace, &source),
            rounds.take(options.rounds),
            pace,
        );
    }
    if let Some(Mode::Parity(parity)) = &options.mode {
        if let Some(server_kind) = parity.trial_of {
            parity.run_trial(server_kind, &source);
        }
    } else if options.seeds.is_empty() {
        let server = Server::at(source.join("etcdd"));
        let seeds = iter::repeat_with(|| fastrand::u32(..).into());
        let runnable =
            seeds.filter(|seed| server.has_components(options.plan_for(*seed).0.components));
        options.seeds = runnable.take(options.runs).collect();
    }
    if options.plan {
        for &seed in &options.seeds {
            let (setup, rounds) = options.plan_for(seed);
            println!("seed {seed}: {setup:?}");
            rounds.take(options.rounds).for_each(|round| println!("  {round:?}"));
        }
        return Ok(ExitCode::SUCCESS);
    }
    let can_open = |device| File::options().write(true).open(device).is_ok();
    let can_isolate = isolated().arg("true").output().is_ok_and(|output| output.status.success());
    if !(can_isolate && can_open("/dev/fuse") && can_open("/dev/net/tun")) {
        eprintln!("the nemesis needs root, unshare, ip, /dev/fuse and /dev/net/tun");
        return Ok(ExitCode::FAILURE);
    }
    let bin_dir = TempDir::with_prefix("etcdd-programs-")?;
    fs::copy(current_exe, bin_dir.path().join("etcdd-nemesis"))?;
    for name in ["etcdd", "etcdctl", "etcdutl"] {
        fs::copy(source.join(name), bin_dir.path().join(name))?;
    }
    if let Some(Mode::Parity(parity)) = &options.mode {
        return Ok(parity.run(bin_dir.path(), options.jobs.div_ceil(2)));
    }
    if options
        .seeds
        .iter()
        .any(|seed| options.plan_for(*seed).0.kind == SetupKind::MixedWithRelease)
    {
        fs::copy(Server::of_previous_release().path, bin_dir.path().join("release"))?;
    }
    Ok(Campaign { options, bin_dir, totals: Mutex::default() }.run())
}

impl Options {
    fn plan_for(&self, seed: u64) -> (Setup, impl Iterator<Item = Round>) {
        let traffic = if self.robustness { Traffic::Robustness } else { Traffic::Own };
        plan::generate(seed, self.chosen_kind().map_or(plan::KINDS, |(kind, _)| kind), traffic)
    }

    /// Returns the setup kind selected by `--autopilot` or `--catch-up`, together with that flag.
    fn chosen_kind(&self) -> Option<(&'static [SetupKind], &'static str)> {
        match (self.autopilot, self.catch_up) {
            (true, _) => Some((&[SetupKind::Autopilot], "--autopilot")),
            (_, true) => Some((&[SetupKind::CatchUp], "--catch-up")),
            _ => None,
        }
    }
}

impl Campaign {
    fn run(&self) -> ExitCode {
        let seeds = Mutex::new(self.options.seeds.iter());
        let next = || seeds.lock().next().copied();
        thread::scope(|scope| {
            for _ in 0..self.options.jobs {
                scope.spawn(|| iter::from_fn(next).for_each(|seed| self.try_seed(seed)));
            }
        });
        let Totals { runs, faults, actions, calls, failures } = *self.totals.lock();
        println!(
            "{runs} runs, {faults} faults, {actions} actions, {calls} calls: {failures} failed"
        );
        if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    fn try_seed(&self, seed: u64) {
        let components = self.options.plan_for(seed).0.components;
        if !Server::at(self.bin_dir.path().join("etcdd")).has_components(components) {
            self.totals.lock().failures += 1;
            return println!("seed {seed}: FAILED, because the server lacks {components:?}");
        }
        if self.options.server != Servers::Both {
            return drop(self.run_seed(seed, self.options.server));
        }
        let run_and_compare = |_| {
            let ours = self.run_seed(seed, Servers::Both)?;
            let etcd = self.run_seed(seed, Servers::Etcd)?;
            (ours.1 > etcd.1 + etcd.1 / 10 + DISRUPTION_NOISE).then_some([ours.0, etcd.0])
        };
        if let Some(lost) = (0..3).map(run_and_compare).collect::<Option<Vec<_>>>() {
            self.totals.lock().failures += 1;
            println!("seed {seed}: FAILED, because etcd's clients fare better in three runs");
            lost.into_iter().flatten().for_each(|dir| self.save_artifacts(seed, &dir.keep()));
        }
    }

    /// Runs one seed in a child process. If the run passes, returns its directory and the number of
    /// failed or late client calls.
    fn run_seed(&self, seed: u64, server: Servers) -> Option<(TempDir, usize)> {
        let dir = TempDir::with_prefix(format!("etcdd-nemesis-{seed}-")).expect("it is created");
        let mut command = isolated_in(dir.path());
        command.arg(self.bin_dir.path().join("etcdd-nemesis")).arg(format!("--inside={seed}"));
        command.args(self.flags(server));
        let has_passed = command.status().expect("unshare has run before").success();

        let timeline = RunTimeline::read(dir.path());
        let faults = timeline.count("fault");
        let disruptions = timeline.disruptions();
        let calls = timeline.calls.iter().filter(|call| call.watcher.is_none()).count();
        let mut totals = self.totals.lock();
        totals.runs += 1;
        totals.faults += faults;
        totals.actions += timeline.count("step");
        totals.calls += calls;
        let (title, rest) = timeline.log.split_once('\n').unwrap_or_default();
        println!(
            "{title}\n  {faults} faults, {calls} calls, {disruptions} errors and late answers"
        );
        if self.options.catch_up {
            let resumed = timeline::count_log_lines(dir.path(), "resuming database snapshot");
            println!("  {resumed} snapshot transfers were resumed");
        }
        if has_passed {
            return Some((dir, disruptions));
        }
        // In a comparison, a failed run of etcd does not count as a failure.
        totals.failures += usize::from(server == self.options.server);
        let lines: Vec<_> = rest.lines().collect();
        println!("  FAILED:\n    {}", lines[lines.len().saturating_sub(12)..].join("\n    "));
        self.save_artifacts(seed, &dir.keep());
        None
    }

    /// Writes the timeline plot and the command that reproduces the run into the run's directory.
    fn save_artifacts(&self, seed: u64, dir: &Path) {
        let flags = self.flags(self.options.server).join(" ");
        let command = format!("cargo xtask nemesis --seeds={seed} {flags}\n");
        print!("  logs and timeline.svg: {}\n  to repeat it: {command}", dir.display());
        for (name, text) in [("timeline.svg", RunTimeline::read(dir).plot()), ("repeat", command)] {
            fs::write(dir.join(name), text).expect("the folder is writable");
        }
    }

    fn flags(&self, server: Servers) -> Vec<String> {
        let mut flags = vec![format!("--rounds={}", self.options.rounds)];
        flags.extend(
            (server != Servers::Etcdd).then(|| format!("--server={server:?}").to_lowercase()),
        );
        flags.extend(self.options.chosen_kind().map(|(_, flag)| flag.to_owned()));
        flags.extend(self.options.robustness.then(|| "--robustness".to_owned()));
        flags
    }
}
