//! Counts the work of a request. Counts show changes that are too small for a measurement of time.
//!
//! Each counter has its own run of the requests, so that a tracer does not change the wake-ups.

mod budgets;
mod callgrind;
mod counter;
pub(crate) mod script;

use std::path::PathBuf;

use clap::{ArgAction::Set, Args};
use integration::{Cluster, Member, PATIENCE, eventually};
use proto::etcdserverpb::DefragmentRequest;

use self::callgrind::Instructions;
use self::counter::Counter;
use self::script::{Call, KEYS, Script};
use crate::figure::{Figure, Goal};
use crate::fill::fill;
use crate::options::{Choice, within};
use crate::pool::Pool;
use crate::report::{Report, median, plural};
use crate::request::VALUE_BYTES;
use crate::runner::{Runner, save};
use crate::side::{Side, Tested, leader_first, names};
use crate::upkeep::DEFRAGMENT;
use crate::wire::{Broken, framed};
pub use budgets::Budgets;

/// A traced member is slow. With these flags, it logs no warnings and sends few heartbeats.
const FLAGS: [&str; 3] = [
    "--warning-unary-request-duration=1h",
    "--warning-apply-duration=1h",
    "--heartbeat-interval=500",
];

/// A timer makes the engine write files during some runs. The report therefore has the least
/// instructions of these runs, and the median of the other counts, which vary in both directions.
const RUNS: usize = 3;

/// Counts instructions, allocations, system calls and wake-ups for each request.
///
/// This needs valgrind, strace and the permission to trace. Instructions are counted only for
/// etcdd, and by crate only if the program has symbols.
#[derive(Args, Debug)]
pub struct Counts {
    #[command(flatten)]
    tested: Tested,
    /// The server to compare with, as for versus; default: none.
    #[arg(long)]
    reference: Option<String>,
    /// The requests; default: all.
    #[arg(long, value_delimiter = ',', action = Set)]
    calls: Vec<Call>,
    /// How many requests are sent at once, or how many watchers receive a put.
    #[arg(long, default_value = "1,100", value_delimiter = ',', action = Set)]
    #[arg(value_parser = within(1..=1_000))]
    groups: Vec<usize>,
    /// The sizes of clusters.
    #[arg(long, default_value = "1,3", value_delimiter = ',', action = Set)]
    #[arg(value_parser = within(1..))]
    members: Vec<usize>,
    /// Leave out the instructions, which take most of the time.
    #[arg(long)]
    no_instructions: bool,
    /// A folder for the tested server's profiles, which `callgrind_annotate` reads.
    #[arg(long)]
    output: Option<PathBuf>,
}

impl Counts {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, Broken> {
        let sides = self.tested.after(self.reference.as_deref())?;
        let settings = "sums of all members for one request or event";
        let mut runner = Runner::new(Report::new(names(&sides), settings));
        for &members in &self.members {
            runner.members = Some(members);
            runner.turns("counts", &sides, 1, |runner, side| {
                if side.server.is_etcdd() && !self.no_instructions {
                    runner.step("instructions", |runner| self.instructions(runner, side, members));
                }
                self.events(runner, side, members)
            });
        }
        Ok(runner.finish())
    }

    fn cases(&self) -> impl Iterator<Item = (Call, usize)> {
        let with_groups = |call| self.groups.iter().map(move |&group| (call, group));
        Call::selected(&self.calls).into_iter().flat_map(with_groups)
    }

    fn events(&self, runner: &mut Runner, side: &Side, members: usize) -> Result<(), Broken> {
        let (mut cluster, leader) = start_filled(side, members, |_| ())?;
        for (call, group) in self.cases() {
            let mut script = Script::warm(&leader, call, group)?;
            for counter in [Counter::Allocations, Counter::SystemCalls, Counter::WakeUps] {
                let runs = (0..RUNS).map(|_| counter.count(&mut cluster, || script.run()));
                let middle = median(runs.collect::<Result<_, _>>()?).expect("there are runs");
                let each = middle / script.units();
                runner.add(&script.name(), &[Figure(counter.name(), each, Goal::Cost)]);
            }
        }
        Ok(())
    }

    fn instructions(&self, runner: &mut Runner, side: &Side, members: usize) -> Result<(), Broken> {
        let (mut cluster, leader) = start_filled(side, members, callgrind::wrap)?;
        callgrind::control(&mut cluster, "instrumentation on");
        let mut columns = Vec::new();
        for (call, group) in self.cases() {
            let mut script = Script::warm(&leader, call, group)?;
            let mut runs = Vec::new();
            for run in 0..RUNS {
                callgrind::control(&mut cluster, "zero");
                script.run()?;
                let profiles = callgrind::dump(&mut cluster, columns.len() * RUNS + run)?;
                let mut counted = Instructions::default();
                profiles.iter().for_each(|profile| counted.add(profile, script.units()));
                runs.push((counted, profiles));
            }
            runs.sort_by(|one, next| one.0.total().total_cmp(&next.0.total()));
            let (counted, profiles) = runs.swap_remove(0);
            for (at, profile) in profiles.iter().enumerate() {
                if let Some(folder) = self.output.as_ref().filter(|_| runner.is_tested()) {
                    let name = format!("{}-{group}-member-{}-of-{members}", call.name(), at + 1);
                    save(folder, &name, profile)?;
                }
            }
            runner.add(&script.name(), &[Figure("instructions", counted.total(), Goal::Cost)]);
            columns.push((script.name(), counted));
        }
        if runner.is_tested() {
            let title = format!("instructions of {}", plural(members, "member"));
            runner.report.notes.push(callgrind::by_crate(&title, &columns));
        }
        Ok(())
    }
}

/// Starts a cluster with the keys of the scripts. Also returns the leader's endpoint.
fn start_filled(
    side: &Side,
    members: usize,
    prepare: fn(&mut Member),
) -> Result<(Cluster, String), Broken> {
    // `Side::start` would wait for the writes of all other programs, which change no count.
    let mut cluster = Cluster::prepare(&side.server, members, &FLAGS);
    for (position, member) in cluster.members.iter_mut().enumerate() {
        // The first member is elected, and the others do not notice that it is slow.
        let timeout_ms = if position == 0 { 2_500 } else { 20_000 };
        member.add_flag(format!("--election-timeout={timeout_ms}"));
        prepare(member);
    }
    cluster.start_all();
    let mut endpoints = leader_first(&mut cluster);
    let write = || {
        let mut pool = Pool::open(&endpoints, 1)?;
        fill(&mut pool, 0, KEYS, VALUE_BYTES, &[])?;
        // A timer would otherwise decide whether reads find the keys in memory or in files.
        pool.ask(DEFRAGMENT, &framed(&DefragmentRequest {}), PATIENCE)
    };
    // Requests time out when the disk stalls.
    eventually(PATIENCE, "writing keys", write);
    Ok((cluster, endpoints.swap_remove(0)))
}
