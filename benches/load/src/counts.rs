//! The `counts` benchmark: counts the instructions, allocations, system calls and thread wake-ups
//! per request. These counts reveal changes that are too small to show up in timings.
//!
//! The requests are sent separately for each counter, so that tracing does not distort the number
//! of wake-ups.

mod budgets;
mod callgrind;
mod counter;
pub(crate) mod script;

use std::path::PathBuf;

use clap::{ArgAction::Set, Args};
use integration::{Cluster, Member, WAIT_MAX, eventually};
use proto::etcdserverpb::DefragmentRequest;

use self::callgrind::Instructions;
use self::counter::Counter;
use self::script::{KEYS, RequestKind, RequestScript};
use crate::contender::{Contender, TestedServer, leader_first, names};
use crate::fill::fill;
use crate::maintenance::DEFRAGMENT;
use crate::metric::{Goal, Metric};
use crate::options::{Choice, within};
use crate::pool::Pool;
use crate::report::{Report, median, plural};
use crate::request::VALUE_BYTES;
use crate::runner::{Runner, save};
use crate::wire::{BenchError, framed};
pub use budgets::BudgetCheck;

/// A traced member is slow. These flags suppress its slow-request warnings, and make heartbeats
/// rare.
const FLAGS: [&str; 3] = [
    "--warning-unary-request-duration=1h",
    "--warning-apply-duration=1h",
    "--heartbeat-interval=500",
];

/// The number of runs per count. A timer makes the storage engine flush during some runs, so the
/// report uses the lowest instruction count. It uses the median of the other counts, which vary in
/// both directions.
const RUNS: usize = 3;

/// Counts instructions, allocations, system calls and wake-ups for each request.
///
/// This needs valgrind, strace and the permission to trace. Instructions are counted only for
/// etcdd, and by crate only if the program has symbols.
#[derive(Args, Debug)]
pub struct CountsBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The server to compare with, as for versus; default: none.
    #[arg(long)]
    reference: Option<String>,
    /// The requests; default: all.
    #[arg(long, value_delimiter = ',', action = Set)]
    calls: Vec<RequestKind>,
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

impl CountsBench {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, BenchError> {
        let contenders = self.tested.with_references(self.reference.as_deref())?;
        let settings = "sums of all members for one request or event";
        let mut runner = Runner::new(Report::new(names(&contenders), settings));
        for &members in &self.members {
            runner.members = Some(members);
            runner.run_rounds("counts", &contenders, 1, |runner, contender| {
                if contender.server.is_etcdd() && !self.no_instructions {
                    runner.run_step("instructions", |runner| {
                        self.count_instructions(runner, contender, members)
                    });
                }
                self.count_events(runner, contender, members)
            });
        }
        Ok(runner.finish())
    }

    fn cases(&self) -> impl Iterator<Item = (RequestKind, usize)> {
        let with_groups = |call| self.groups.iter().map(move |&group| (call, group));
        RequestKind::selected(&self.calls).into_iter().flat_map(with_groups)
    }

    fn count_events(
        &self,
        runner: &mut Runner,
        contender: &Contender,
        members: usize,
    ) -> Result<(), BenchError> {
        let (mut cluster, leader) = start_filled(contender, members, |_| ())?;
        for (call, group) in self.cases() {
            let mut script = RequestScript::open_and_warm_up(&leader, call, group)?;
            for counter in [Counter::Allocations, Counter::SystemCalls, Counter::WakeUps] {
                let runs = (0..RUNS).map(|_| counter.count(&mut cluster, || script.run()));
                let middle = median(runs.collect::<Result<_, _>>()?).expect("there are runs");
                let each = middle / script.operations_per_run();
                runner.add(&script.name(), &[Metric(counter.name(), each, Goal::Cost)]);
            }
        }
        Ok(())
    }

    fn count_instructions(
        &self,
        runner: &mut Runner,
        contender: &Contender,
        members: usize,
    ) -> Result<(), BenchError> {
        let (mut cluster, leader) =
            start_filled(contender, members, callgrind::run_under_callgrind)?;
        callgrind::send_command(&mut cluster, "instrumentation on");
        let mut columns = Vec::new();
        for (call, group) in self.cases() {
            let mut script = RequestScript::open_and_warm_up(&leader, call, group)?;
            let mut runs = Vec::new();
            for run in 0..RUNS {
                callgrind::send_command(&mut cluster, "zero");
                script.run()?;
                let profiles = callgrind::dump(&mut cluster, columns.len() * RUNS + run)?;
                let mut counted = Instructions::default();
                profiles
                    .iter()
                    .for_each(|profile| counted.add(profile, script.operations_per_run()));
                runs.push((counted, profiles));
            }
            runs.sort_by(|one, next| one.0.total().total_cmp(&next.0.total()));
            let (counted, profiles) = runs.swap_remove(0);
            for (at, profile) in profiles.iter().enumerate() {
                if let Some(directory) = self.output.as_ref().filter(|_| runner.is_tested()) {
                    let name = format!("{}-{group}-member-{}-of-{members}", call.name(), at + 1);
                    save(directory, &name, profile)?;
                }
            }
            runner.add(&script.name(), &[Metric("instructions", counted.total(), Goal::Cost)]);
            columns.push((script.name(), counted));
        }
        if runner.is_tested() {
            let title = format!("instructions of {}", plural(members, "member"));
            runner.report.notes.push(callgrind::table_by_crate(&title, &columns));
        }
        Ok(())
    }
}

/// Starts a cluster, and writes the keys that the scripts need. Also returns the leader's endpoint.
fn start_filled(
    contender: &Contender,
    members: usize,
    prepare: fn(&mut Member),
) -> Result<(Cluster, String), BenchError> {
    // `Contender::start` is not used: it would wait for the disk writes of all other processes,
    // which do not affect the counts.
    let mut cluster = Cluster::prepare(&contender.server, members, &FLAGS);
    for (position, member) in cluster.members.iter_mut().enumerate() {
        // The first member times out first and becomes the leader. The long timeout of the others
        // keeps them from starting an election when it is slow.
        let timeout_ms = if position == 0 { 2_500 } else { 20_000 };
        member.add_flag(format!("--election-timeout={timeout_ms}"));
        prepare(member);
    }
    cluster.start_all();
    let mut endpoints = leader_first(&mut cluster);
    let write = || {
        let mut pool = Pool::open(&endpoints, 1)?;
        fill(&mut pool, 0, KEYS, VALUE_BYTES, &[])?;
        // Defragmenting flushes the keys to disk. Otherwise a timer would decide whether reads find
        // them in memory or in files.
        pool.call(DEFRAGMENT, &framed(&DefragmentRequest {}), WAIT_MAX)
    };
    // Requests time out when the disk stalls.
    eventually(WAIT_MAX, "writing keys", write);
    Ok((cluster, endpoints.swap_remove(0)))
}
