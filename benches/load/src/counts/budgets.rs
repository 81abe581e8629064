//! Checks the allocations and system calls of lone requests against recorded budgets.
//!
//! The result must not depend on the machine. A budget is the median of several runs with a margin,
//! and one run within it is enough. Timers add more to a run on a slow machine, so a run above the
//! budget is reduced by the count of an equally long time without requests. If the runs are
//! so slow that the engine writes files during each one, the check says so and does not fail.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, thread};

use clap::{Args, ValueEnum};
use integration::Cluster;

use super::counter::Counter;
use super::script::{RequestKind, RequestScript};
use super::start_filled;
use crate::contender::TestedServer;
use crate::options::Choice;
use crate::report::median;
use crate::runner::catch_panic;
use crate::wire::BenchError;

/// The check fails after this number of runs above a budget. Usually the first run passes.
const RUNS_MAX: usize = 12;

/// A longer run proves no excess. The engine writes files every few seconds, and a usual run takes
/// a fifth of this time.
const RUN_TIME_MAX: Duration = Duration::from_millis(1_500);

/// The check fails after this number of slow or failed runs.
const INVALID_RUNS_MAX: usize = 4;

/// The runs whose median is recorded.
const RECORDED_RUNS: usize = 7;

/// Fails if a lone request to one member exceeds its budget of allocations or system calls.
///
/// The budgets are for an unoptimized etcdd. This needs strace, and the permission to trace.
#[derive(Args, Debug)]
pub struct BudgetCheck {
    #[command(flatten)]
    tested: TestedServer,
    /// The file with the budgets.
    #[arg(long, default_value = "benches/budgets.json")]
    file: PathBuf,
    /// Replace the budgets with the counts of this server.
    #[arg(long)]
    record: bool,
}

impl BudgetCheck {
    /// Prints each count with its budget. Returns whether none is exceeded.
    pub fn run(&self) -> Result<bool, BenchError> {
        let mut budgets = if self.record { BTreeMap::new() } else { self.read()? };
        let (cluster, leader) = start_filled(&self.tested.contender()?, 1, |_| ())?;
        let (mut member, mut within_budget) =
            (TracedMember { cluster, leader, script: None }, true);
        for &call in RequestKind::value_variants() {
            member.script = None;
            for counter in [Counter::Allocations, Counter::IoCalls] {
                let name = format!("{}: {}", call.name(), counter.name());
                let mut run = |budget| catch_panic(|| member.count(call, counter, budget));
                if self.record {
                    let runs: Vec<f64> = (0..RECORDED_RUNS)
                        .map(|_| run(0.0).map(|(count, _)| count))
                        .collect::<Result<_, _>>()?;
                    println!("{name}: {runs:.1?}");
                    let budget = with_margin(call, counter, median(runs).expect("there are runs"));
                    budgets.insert(name, (budget * 10.0).round() / 10.0);
                    continue;
                }
                let missing = || BenchError(format!("{} lacks {name:?}", self.file.display()));
                let budget = *budgets.get(&name).ok_or_else(missing)?;
                let Some(count) = retry_until_within_budget(budget, || run(budget))? else {
                    let why = "cannot be checked, because this machine is too slow or too busy";
                    return Err(BenchError(format!("{name} {why}")));
                };
                let verdict = if count <= budget { "within" } else { "EXCEEDS" };
                println!("{name}: {count:.1}, {verdict} the budget of {budget}");
                within_budget &= count <= budget;
            }
        }
        if self.record {
            fs::write(&self.file, format!("{:#}\n", serde_json::json!(budgets)))?;
        } else if !within_budget {
            println!("If the work is necessary, run `cargo xtask bench budgets --record`.");
        }
        Ok(within_budget)
    }

    fn read(&self) -> Result<BTreeMap<String, f64>, BenchError> {
        let read = fs::read(&self.file).and_then(|text| Ok(serde_json::from_slice(&text)?));
        read.map_err(|error| BenchError(format!("{}: {error}", self.file.display())))
    }
}

/// The member whose work is counted.
struct TracedMember {
    cluster: Cluster,
    leader: String,
    /// The client of the last run, unless that run has failed.
    script: Option<RequestScript>,
}

impl TracedMember {
    /// The events for each request of one run, and its duration. Above the budget, the events of
    /// timers are subtracted.
    fn count(
        &mut self,
        call: RequestKind,
        counter: Counter,
        budget: f64,
    ) -> Result<(f64, Duration), BenchError> {
        let mut script = self
            .script
            .take()
            .map_or_else(|| RequestScript::open_and_warm_up(&self.leader, call, 1), Ok)?;
        let mut took = Duration::ZERO;
        let mut count = counter.count(&mut self.cluster, || {
            let began = Instant::now();
            script.run().map(|()| took = began.elapsed())
        })?;
        if count == 0.0 {
            return Err(BenchError(format!("no {} were counted", counter.name())));
        }
        if count > budget * script.operations_per_run() && took <= RUN_TIME_MAX {
            let wait = || {
                thread::sleep(took);
                Ok(())
            };
            // The engine's files can be written in one of these times, which would hide an excess.
            let first = counter.count(&mut self.cluster, wait)?;
            count -= first.min(counter.count(&mut self.cluster, wait)?);
        }
        Ok((count / self.script.insert(script).operations_per_run(), took))
    }
}

/// The budget for a usual count.
fn with_margin(call: RequestKind, counter: Counter, count: f64) -> f64 {
    match (call, counter) {
        // A run has few pages, so the lag of the counter weighs more.
        (RequestKind::Page, Counter::Allocations) => count * 1.25,
        (_, Counter::Allocations) => count * 1.03 + 2.0,
        // Races decide how many writes a page needs, and whether an event shares that of its put.
        (RequestKind::Page | RequestKind::Event, _) => count + 2.6,
        _ => count + 0.6,
    }
}

/// Repeats a run until its count is within the budget. Returns the least count, or `None` if the
/// runs are too slow. A failed run is repeated too, because requests time out when the disk stalls.
fn retry_until_within_budget(
    budget: f64,
    mut run: impl FnMut() -> Result<(f64, Duration), BenchError>,
) -> Result<Option<f64>, BenchError> {
    let (mut excesses, mut invalid_runs) = (Vec::new(), 0);
    while excesses.len() < RUNS_MAX {
        match run() {
            Ok((count, _)) if count <= budget => return Ok(Some(count)),
            Ok((count, took)) if took <= RUN_TIME_MAX => excesses.push(count),
            last if invalid_runs + 1 == INVALID_RUNS_MAX => return last.map(|_| None),
            _ => invalid_runs += 1,
        }
    }
    Ok(excesses.into_iter().reduce(f64::min))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_is_exceeded_only_if_many_fast_runs_exceed_it() {
        let lowest = |runs: &[Option<f64>], took| {
            let mut runs = runs.iter().cycle().map(|count| count.zip(Some(took)));
            retry_until_within_budget(5.0, || runs.next().unwrap().ok_or(BenchError(String::new())))
                .ok()
        };
        let (fast, slow) = (RUN_TIME_MAX, 2 * RUN_TIME_MAX);
        assert_eq!(lowest(&[None, Some(9.0), Some(5.0), Some(1.0)], slow), Some(Some(5.0)));
        assert_eq!(lowest(&[Some(6.0), Some(9.0)], fast), Some(Some(6.0)));
        assert_eq!(lowest(&[Some(6.0), Some(9.0)], slow), Some(None));
        assert_eq!(lowest(&[None], fast), None);
    }
}
