//! The results of all rounds: as tables with the targets, as JSON, and as a plot.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::clients::{PER_SECOND, TIMEOUT};
use super::fault::Fault;
use super::history::{Errors, Experience};
use super::round::{RECOVERY_MAX, Round};
use crate::plot::chart::{Dot, Scatter, scatters};
use crate::report::{median, plural};

/// The plot has at most one dot of each kind in a field of a grid, so that its file stays small.
/// The grid has this many columns in a panel, and this many rows for each factor of ten.
const COLUMNS: f64 = 80.0;
const ROWS_PER_DECADE: f64 = 8.0;

/// The results of a comparison of failovers.
#[derive(Clone, Debug)]
pub struct FailoverReport {
    servers: Vec<String>,
    cells: Vec<Cell>,
}

/// The rounds with one server, one size of cluster and one fault.
#[derive(Clone, Debug)]
pub(super) struct Cell {
    /// The position of the server in the report.
    pub(super) server: usize,
    /// Whether the targets apply to the server.
    pub(super) is_candidate: bool,
    pub(super) members: usize,
    pub(super) fault: Fault,
    /// How many rounds ran at the same time.
    pub(super) overlap: usize,
    pub(super) rounds: Vec<Round>,
    /// For each round without a result, the reason.
    pub(super) failures: Vec<String>,
}

impl FailoverReport {
    /// Whether all rounds have a result with correct versions, and the candidate has recovered in
    /// each of its rounds. Targets do not count, because they depend on the machine.
    pub fn is_clean(&self) -> bool {
        self.cells.iter().all(Cell::is_clean)
    }

    /// The report as Markdown.
    pub fn markdown(&self) -> String {
        let mut text = format!("# Failover\n\n{}\n\n", self.conditions());
        text += "## Clients at surviving members\n\n\
            | fault | members | server | rounds | at once | pause, median | pause, longest \
            | errors | new leader, median | target |\n\
            |---|--:|---|--:|--:|--:|--:|--:|--:|---|\n";
        for cell in &self.cells {
            let (row, rounds, overlap) = (self.row(cell), cell.rounds.len(), cell.overlap);
            let (usual, longest) = (seconds(cell.median_pause()), seconds(cell.longest_pause()));
            let errors: usize = cell.errors(|round| &round.survivors).values().sum();
            let (leader, target) = (cell.new_leader(), cell.verdict());
            text += &format!("{row} {rounds} | {overlap} | {usual} | {longest} | {errors} ");
            text += &format!("| {leader} | {target} |\n");
        }
        text += &self.list("Their errors", |cell| counted(&cell.errors(|round| &round.survivors)));
        text += "\n## Clients at the member that was hit\n\n\
            A round does not wait for these clients. They stop if their connection is lost.\n\n\
            | fault | members | server | successes | hanging at the end | errors |\n\
            |---|--:|---|--:|--:|---|\n";
        for cell in &self.cells {
            let successes: usize = cell.rounds.iter().map(|round| round.hit.successes).sum();
            let hanging: usize = cell.rounds.iter().map(|round| round.hit.hanging).sum();
            let errors = counted(&cell.errors(|round| &round.hit)).join("; ");
            text += &format!("{} {successes} | {hanging} | {errors} |\n", self.row(cell));
        }
        text += &self.list("Lost or repeated puts, and failed rounds", Cell::problems);
        text
    }

    pub(super) fn new(servers: Vec<String>) -> Self {
        Self { servers, cells: Vec::new() }
    }

    pub(super) fn add(&mut self, cell: Cell) {
        self.cells.push(cell);
    }

    pub(super) fn name(&self, cell: &Cell) -> String {
        let size = plural(cell.members, "member");
        format!("{}, {size}, {}", cell.fault.name(), self.servers[cell.server])
    }

    /// The report as JSON, with the numbers of every round. Times are in seconds.
    pub(super) fn json(&self) -> Value {
        let cell = |cell: &Cell| {
            json!({
                "server": self.servers[cell.server],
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
        let cells: Vec<Value> = self.cells.iter().map(cell).collect();
        json!({ "conditions": self.conditions(), "cells": cells })
    }

    /// A panel for each fault, with the requests of all rounds and sizes. `None` without requests.
    pub(super) fn plot(&self) -> Option<String> {
        let panel = |fault: Fault| Scatter { title: fault.name().into(), dots: self.dots(fault) };
        let panels = Fault::ALL.into_iter().map(panel).filter(|panel| !panel.dots.is_empty());
        let title = "Latency in ms at surviving members, by the end of the request in seconds \
            since the fault; crosses are errors";
        scatters(title, &self.servers, &panels.collect::<Vec<_>>())
    }

    fn dots(&self, fault: Fault) -> Vec<Dot> {
        let mut dots = Vec::new();
        for cell in self.cells.iter().filter(|cell| cell.fault == fault) {
            dots.extend(cell.rounds.iter().flat_map(|round| &round.latencies).map(|latency| Dot {
                server: cell.server,
                x: latency.ended,
                y: latency.ms,
                is_cross: latency.has_failed,
            }));
        }
        let width = dots.iter().map(|dot| dot.x).fold(1.0, f64::max);
        let mut taken = BTreeSet::new();
        dots.retain(|dot| {
            let field = [dot.x / width * COLUMNS, dot.y.log10() * ROWS_PER_DECADE];
            taken.insert((dot.server, dot.is_cross, field.map(|place| place.floor() as i64)))
        });
        dots
    }

    fn conditions(&self) -> String {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        // Writers have every second turn, and one of them is at the member that was hit.
        let gap = Duration::from_secs(4) / PER_SECOND;
        let mut text = format!(
            "{cores} cores, shared by all members and the generator; default timers; a new cluster \
             in each round. Each member has a client that puts and one that gets linearizably. \
             Together they send up to {PER_SECOND} requests a second, each one at a time. They \
             never repeat a request, and time out after {TIMEOUT:?}. The pause of a round is the \
             longest time from the start of a request to the next success of the same client. \
             The first put can follow the fault by {gap:?}, which a pause does not include. Until \
             there is a new leader, the surviving members are also asked for their status. \
             Versions of keys are checked after each round."
        );
        if self.cells.iter().any(|cell| cell.overlap > 1) {
            text += " Rounds that mostly wait for timers run at once, with staggered starts.";
        }
        if self.cells.iter().any(|cell| cell.fault.is_stall()) {
            text +=
                " In a stall, strace delays the syncs. It also slows that member's other calls.";
        }
        if self.cells.iter().any(|cell| cell.fault == Fault::Cut) {
            text += " For a cut, packets between members pass a router in the generator.";
        }
        text
    }

    /// The first three columns of a table.
    fn row(&self, cell: &Cell) -> String {
        format!("| {} | {} | {} |", cell.fault.name(), cell.members, self.servers[cell.server])
    }

    /// A section with the items of all cells.
    fn list(&self, title: &str, items: impl Fn(&Cell) -> Vec<String>) -> String {
        let mut lines = String::new();
        for cell in &self.cells {
            for item in items(cell) {
                lines += &format!("- {}: {item}\n", self.name(cell));
            }
        }
        format!("\n## {title}\n\n{}", if lines.is_empty() { "None.\n" } else { lines.as_str() })
    }
}

impl Cell {
    /// The main figures, for a line of progress.
    pub(super) fn brief(&self) -> String {
        let (usual, longest) = (seconds(self.median_pause()), seconds(self.longest_pause()));
        let errors = plural(self.errors(|round| &round.survivors).values().sum(), "error");
        format!("pause {usual} in the median, {longest} at most; {errors}")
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

    /// The errors of a group of clients in all rounds.
    fn errors(&self, group: fn(&Round) -> &Experience) -> Errors {
        let mut errors = Errors::new();
        for (text, count) in self.rounds.iter().flat_map(|round| &group(round).errors) {
            *errors.entry(text.clone()).or_default() += count;
        }
        errors
    }

    /// The median time to a new leader, and in how many rounds there was one if not in all.
    fn new_leader(&self) -> String {
        let times = self.rounds.iter().filter_map(|round| round.new_leader);
        let times: Vec<f64> = times.map(|time| time.as_secs_f64()).collect();
        let (count, time) = (times.len(), seconds(median(times)));
        if count == 0 || count == self.rounds.len() {
            return time;
        }
        format!("{time} in {}", plural(count, "round"))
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

    fn is_clean(&self) -> bool {
        let is_bad = |round: &Round| {
            !round.violations.is_empty() || (self.is_candidate && round.is_unrecovered)
        };
        self.failures.is_empty() && !self.rounds.iter().any(is_bad)
    }

    /// The limits for the median and for the longest pause, in seconds. No target allows errors.
    fn target(&self) -> Option<[Option<f64>; 2]> {
        let limits = match self.fault {
            Fault::Kill => [Some(0.15), Some(0.35)],
            Fault::Freeze | Fault::Cut => [Some(1.5), None],
            Fault::Stall => [None, Some(2.0)],
            Fault::Term => [Some(0.02), None],
            Fault::FollowerFreeze | Fault::FollowerStall => return None,
        };
        self.is_candidate.then_some(limits)
    }

    fn meets_target(&self) -> Option<bool> {
        let mut pairs = [self.median_pause(), self.longest_pause()].into_iter().zip(self.target()?);
        let is_fast = pairs.all(|(pause, limit)| {
            pause.is_some_and(|pause| limit.is_none_or(|limit| pause <= limit))
        });
        Some(is_fast && self.is_clean() && self.errors(|round| &round.survivors).is_empty())
    }

    fn verdict(&self) -> String {
        let Some(limits) = self.target() else { return "–".to_owned() };
        let named = ["median", "longest"].into_iter().zip(limits);
        let limits: Vec<String> =
            named.filter_map(|(name, limit)| Some(format!("{name} {} s", limit?))).collect();
        let verdict = if self.meets_target() == Some(true) { "met" } else { "**missed**" };
        format!("{verdict}: {}, no errors", limits.join(", "))
    }
}

fn round_json(round: &Round) -> Value {
    let group = |seen: &Experience| {
        json!({
            "pause": seen.pause.as_secs_f64(),
            "successes": seen.successes,
            "errors": seen.errors,
            "hanging": seen.hanging,
        })
    };
    json!({
        "survivors": group(&round.survivors),
        "hit": group(&round.hit),
        "new_leader": round.new_leader.as_ref().map(Duration::as_secs_f64),
        "recovered": !round.is_unrecovered,
        "violations": round.violations,
    })
}

fn counted(errors: &Errors) -> Vec<String> {
    errors.iter().map(|(text, count)| format!("{count} × {text}")).collect()
}

fn seconds(value: Option<f64>) -> String {
    value.map_or_else(|| "–".to_owned(), |value| format!("{value:.3} s"))
}

#[cfg(test)]
mod tests;
