//! Reports the results of the failover benchmark as a table with targets, as JSON, and as a plot.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::ValueEnum;
use serde_json::{Value, json};

use super::clients::{PER_SECOND, TIMEOUT};
use super::fault::Fault;
use super::history::{ClientImpact, ErrorCounts};
use super::round::{RECOVERY_MAX, RoundResult};
use crate::metric::{Goal, Metric};
use crate::options::Choice;
use crate::plot::chart::{Dot, Scatter, scatters};
use crate::report::{LoadCase, Report, median};
use crate::runner::Runner;

/// To keep the SVG file small, the plot draws at most one dot of each kind per grid square. The
/// grid has this many columns per panel, and this many rows per factor of ten.
const COLUMNS: f64 = 80.0;
const ROWS_PER_DECADE: f64 = 8.0;

/// The rounds for one combination of server, cluster size and fault.
#[derive(Clone, Debug)]
pub(super) struct FailoverCell {
    /// The position of the server in the report.
    pub(super) server: usize,
    /// Whether this is the server under test, to which the targets apply.
    pub(super) is_candidate: bool,
    pub(super) members: usize,
    pub(super) fault: Fault,
    /// How many rounds ran concurrently.
    pub(super) overlap: usize,
    pub(super) rounds: Vec<RoundResult>,
    /// The error of each round that produced no result.
    pub(super) failures: Vec<String>,
}

/// Returns the report as JSON, including the values of every round. Times are in seconds.
pub(super) fn json(report: &Report, cells: &[FailoverCell]) -> Value {
    let cell = |cell: &FailoverCell| {
        json!({
            "server": report.servers[cell.server],
            "members": cell.members,
            "fault": cell.fault.name(),
            "overlap": cell.overlap,
            "pause_median": cell.median_pause(),
            "pause_longest": cell.longest_pause(),
            "meets_target": cell.meets_target(),
            "rounds": cell.rounds.iter().map(round_json).collect::<Vec<_>>(),
            "failures": cell.failures,
        })
    };
    let cells: Vec<Value> = cells.iter().map(cell).collect();
    json!({ "conditions": report.conditions, "cells": cells })
}

/// Draws a scatter plot with one panel per fault, which shows the requests of all rounds and
/// cluster sizes. Returns `None` if there are no requests.
pub(super) fn plot(report: &Report, cells: &[FailoverCell]) -> Option<String> {
    let panel = |fault: Fault| Scatter { title: fault.name(), dots: dots(cells, fault) };
    let panels = Fault::value_variants().iter().copied().map(panel);
    let panels = panels.filter(|panel| !panel.dots.is_empty());
    let title = "Latency in ms at surviving members, by the end of the request in seconds \
            since the fault; crosses are errors";
    scatters(title, &report.servers, &panels.collect::<Vec<_>>())
}

fn dots(cells: &[FailoverCell], fault: Fault) -> Vec<Dot> {
    let mut dots = Vec::new();
    for cell in cells.iter().filter(|cell| cell.fault == fault) {
        dots.extend(cell.rounds.iter().flat_map(|round| &round.latencies).map(|latency| Dot {
            server: cell.server,
            x: latency.ended,
            y: latency.ms,
            is_cross: latency.has_failed,
        }));
    }
    let width = dots.iter().map(|dot| dot.x).fold(1.0, f64::max);
    let mut occupied = BTreeSet::new();
    dots.retain(|dot| {
        let square = [dot.x / width * COLUMNS, dot.y.log10() * ROWS_PER_DECADE];
        occupied.insert((dot.server, dot.is_cross, square.map(|place| place.floor() as i64)))
    });
    dots
}

pub(super) fn settings() -> String {
    // Writers send on every second tick, and one of them uses the faulty member. So up to four
    // ticks pass before a put reaches a surviving member.
    let gap = Duration::from_secs(4) / PER_SECOND;
    format!(
        "default timers; a new cluster in each round. Each member has a client that puts and one \
         that gets linearizably. Together they send up to {PER_SECOND} requests a second, each one \
         at a time. They never repeat a request, and time out after {TIMEOUT:?}. The pause of a \
         round is the longest time from the start of a request at a surviving member to the next \
         success of the same client. The first put can follow the fault by {gap:?}, which a pause \
         does not include. Until there is a new leader, the surviving members are also asked for \
         their status. A round does not wait for the clients of the member that was hit. They stop \
         if their connection is lost. Versions of keys are checked after each round. Rounds that \
         run at once have staggered starts. In a stall, strace delays the syncs, and slows that \
         member's other calls. For a cut, packets between members pass a router in the generator"
    )
}

impl FailoverCell {
    /// Adds this cell's metrics, client errors and failures to the report.
    pub(super) fn report(&self, runner: &mut Runner) {
        let load = &self.fault.name();
        runner.add(load, &self.metrics());
        for (text, count) in self.errors(|round| &round.survivors) {
            runner.add_note(load, &format!("{count} × {text}"));
        }
        for (text, count) in self.errors(|round| &round.victim) {
            runner.add_note(load, &format!("at the hit member, {count} × {text}"));
        }
        let add = if self.has_passed() { Runner::add_note } else { Runner::add_failure };
        self.problems().iter().for_each(|problem| add(runner, load, problem));
    }

    fn metrics(&self) -> Vec<Metric> {
        let [median, longest, none] = self.goals();
        let mut metrics: Vec<_> =
            self.pauses().map(|time| Metric("pause, s", time, median)).collect();
        metrics.extend(self.longest_pause().map(|time| Metric("longest pause, s", time, longest)));
        let times = self.rounds.iter().filter_map(|round| round.new_leader);
        metrics.extend(times.map(|time| Metric("new leader, s", time.as_secs_f64(), Goal::Cost)));
        let sum = |of: fn(&RoundResult) -> usize| self.rounds.iter().map(of).sum::<usize>() as f64;
        let count = |name, of| Metric(name, sum(of), Goal::Neutral);
        metrics.extend([
            Metric("errors", sum(|round| round.survivors.errors.values().sum()), none),
            Metric("wrong versions and failed rounds", self.problems().len() as f64, none),
            count("rounds", |_| 1),
            count("rounds with a new leader", |round| round.new_leader.iter().len()),
            Metric("rounds at once", self.overlap as f64, Goal::Neutral),
            count("successes at the hit member", |round| round.victim.successes),
            count("hanging there at the end", |round| round.victim.hanging),
        ]);
        metrics
    }

    fn pauses(&self) -> impl Iterator<Item = f64> {
        self.rounds.iter().map(|round| round.survivors.pause.as_secs_f64())
    }

    fn median_pause(&self) -> Option<f64> {
        median(self.pauses().collect())
    }

    fn longest_pause(&self) -> Option<f64> {
        self.pauses().reduce(f64::max)
    }

    /// Sums the errors of one group of clients over all rounds.
    fn errors(&self, group: fn(&RoundResult) -> &ClientImpact) -> ErrorCounts {
        let mut errors = ErrorCounts::new();
        for (text, count) in self.rounds.iter().flat_map(|round| &group(round).errors) {
            *errors.entry(text.clone()).or_default() += count;
        }
        errors
    }

    fn problems(&self) -> Vec<String> {
        let mut problems = self.failures.clone();
        for round in &self.rounds {
            problems.extend_from_slice(&round.violations);
            if round.is_unrecovered {
                problems.push(format!("no recovery within {RECOVERY_MAX:?}"));
            }
        }
        problems
    }

    fn has_passed(&self) -> bool {
        let is_bad = |round: &RoundResult| {
            !round.violations.is_empty() || (self.is_candidate && round.is_unrecovered)
        };
        self.failures.is_empty() && !self.rounds.iter().any(is_bad)
    }

    /// Returns the goals for the median pause and the longest pause, in seconds, and for the error
    /// count.
    fn goals(&self) -> [Goal; 3] {
        use Goal::{AtMost, Cost};
        match self.fault {
            Fault::Kill => [AtMost(0.15), AtMost(0.35), AtMost(0.0)],
            Fault::Freeze | Fault::Cut => [AtMost(1.5), Cost, AtMost(0.0)],
            Fault::Stall => [Cost, AtMost(2.0), AtMost(0.0)],
            Fault::Term => [AtMost(0.02), Cost, AtMost(0.0)],
            Fault::FollowerFreeze | Fault::FollowerStall => [Cost; 3],
        }
    }

    /// Returns whether all goals are met, or `None` if no target applies to this cell.
    fn meets_target(&self) -> Option<bool> {
        let mut alone = Report::new(vec![String::new()], "");
        alone.add(0, &LoadCase::new("", None), &self.metrics());
        let is_met = !self.rounds.is_empty() && alone.meets_targets();
        (self.is_candidate && self.fault.targets_leader()).then_some(is_met)
    }
}

fn round_json(round: &RoundResult) -> Value {
    let group = |impact: &ClientImpact| {
        json!({
            "pause": impact.pause.as_secs_f64(),
            "successes": impact.successes,
            "errors": impact.errors,
            "hanging": impact.hanging,
        })
    };
    json!({
        "survivors": group(&round.survivors),
        "hit": group(&round.victim),
        "new_leader": round.new_leader.as_ref().map(Duration::as_secs_f64),
        "recovered": !round.is_unrecovered,
        "violations": round.violations,
    })
}

#[cfg(test)]
mod tests;
