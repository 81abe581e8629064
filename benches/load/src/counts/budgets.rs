//! A regression check that compares the allocations and system calls per request with recorded
//! budgets. Requests are sent one at a time.
//!
//! The result must not depend on the machine:
//!
//! - A budget is the median of several runs plus a margin, and the check passes if any run stays
//!   within it.
//! - Background timers add more to a run on a slow machine. So if a run exceeds its budget, the
//!   count of an equally long idle period is subtracted.
//! - If the runs are so slow that the storage engine flushes during each one, the check reports
//!   that it cannot be done, instead of reporting an exceeded budget.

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

/// The check fails after this many runs over budget. Usually the first run passes.
const RUNS_MAX: usize = 12;

/// A run that takes longer than this does not count as over budget, because the storage engine
/// flushes every few seconds. A typical run takes a fifth of this time.
const RUN_TIME_MAX: Duration = Duration::from_millis(1_500);

/// The check gives up after this many slow or failed runs.
const INVALID_RUNS_MAX: usize = 4;

/// The number of runs whose median becomes the budget with `--record`.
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
    /// Prints each count and its budget. Returns whether all counts are within their budgets.
    pub fn run(&self) -> Result<bool, BenchError> {
        let mut budgets = if self.record { BTreeMap::new() } else { self.read()? };
        let (cluster, leader) = start_filled(&self.tested.contender()?, 1, |_| ())?;
        let mut member = TracedMember { cluster, leader, script: None };
        let mut within_budget = true;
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

/// The single-member cluster whose allocations and system calls are counted.
struct TracedMember {
    cluster: Cluster,
    leader: String,
    /// The client of the previous run, for reuse. `None` if that run failed.
    script: Option<RequestScript>,
}

impl TracedMember {
    /// Runs the script once, and returns the count per request and the duration of the run. If the
    /// count is over budget, the count of an equally long idle period is subtracted.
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
            // Use the lower of two idle periods. The engine may flush during one, and subtracting
            // that work would hide a regression.
            let first = counter.count(&mut self.cluster, wait)?;
            count -= first.min(counter.count(&mut self.cluster, wait)?);
        }
        Ok((count / self.script.insert(script).operations_per_run(), took))
    }
}

/// Returns the budget for a typical count, which adds a margin for noise.
fn with_margin(call: RequestKind, counter: Counter, count: f64) -> f64 {
    match (call, counter) {
        // The allocation counter lags behind, which matters more in a run of only a few pages.
        (RequestKind::Page, Counter::Allocations) => count * 1.25,
        (_, Counter::Allocations) => count * 1.03 + 2.0,
        // Races decide how many socket writes a page needs, and whether a watch event shares a
        // write with the response to its put.
        (RequestKind::Page | RequestKind::Event, _) => count + 2.6,
        _ => count + 0.6,
    }
}

/// Repeats `run` until its count is within the budget. Returns the lowest count, or `None` if the
/// runs are too slow. A failed run is retried too, because requests time out when the disk stalls.
fn retry_until_within_budget(
    budget: f64,
    mut run: impl FnMut() -> Result<(f64, Duration), BenchError>,
) -> Result<Option<f64>, BenchError> {
    let mut excesses = Vec::new();
    let mut invalid_runs = 0;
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
        let fast = RUN_TIME_MAX;
        let slow = 2 * RUN_TIME_MAX;
        assert_eq!(lowest(&[None, Some(9.0), Some(5.0), Some(1.0)], slow), Some(Some(5.0)));
        assert_eq!(lowest(&[Some(6.0), Some(9.0)], fast), Some(Some(6.0)));
        assert_eq!(lowest(&[Some(6.0), Some(9.0)], slow), Some(None));
        assert_eq!(lowest(&[None], fast), None);
    }
}
