//! The figures of several servers side by side, as Markdown and as JSON.

use std::fmt;
use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::histogram::Histogram;
use crate::maintenance::SLOT;
use crate::metric::{Goal, Metric};
use crate::usage::cores;

/// Explains the cells of a table.
pub(crate) const LEGEND: &str = "A cell has the median of the rounds, their range if they differ, \
    and how many times better the server is than each reference (below 1: worse).";

/// The quantiles of the latency that [`Report::json`] contains.
const QUANTILES: [f64; 8] = [0.1, 0.5, 0.75, 0.9, 0.99, 0.999, 0.9999, 1.0];

/// The measurements of a comparison. It may still be running.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    pub(crate) servers: Vec<String>,
    /// The position of the server to which targets apply. The servers before it are references.
    pub(crate) tested: usize,
    /// The machine, and the settings that apply to all measurements.
    pub(crate) conditions: String,
    pub(crate) lines: Vec<MetricRow>,
    /// Paragraphs that follow the table.
    pub(crate) notes: Vec<String>,
    pub(crate) failures: Vec<String>,
    /// The latencies of all rounds together, with the position of their server.
    pub(crate) histograms: Vec<(LoadCase, usize, Histogram)>,
    pub(crate) timelines: Vec<LatencyTimeline>,
}

/// A load, with the size of its cluster if a benchmark has several sizes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LoadCase {
    pub(crate) load: String,
    pub(crate) members: Option<usize>,
}

/// A row of the table: one figure of one case.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MetricRow {
    pub(crate) case: LoadCase,
    pub(crate) name: &'static str,
    pub(crate) goal: Goal,
    /// For each server, the values of all rounds.
    pub(crate) rounds: Vec<Vec<f64>>,
}

/// The longest latencies in the course of one run.
#[derive(Clone, Debug)]
pub(crate) struct LatencyTimeline {
    pub(crate) case: LoadCase,
    pub(crate) server: usize,
    /// The longest latency in each [`SLOT`], in milliseconds.
    pub(crate) longest_ms: Vec<f64>,
    /// Names of maintenance operations, and the seconds at which they began.
    pub(crate) marks: Vec<(&'static str, f64)>,
}

impl Report {
    /// An empty report in which the last server is tested.
    pub(crate) fn new(servers: Vec<String>, settings: &str) -> Self {
        let conditions =
            format!("{} cores, shared by the servers and the generator; {settings}.", cores());
        Self { tested: servers.len().saturating_sub(1), servers, conditions, ..Self::default() }
    }

    /// Adds figures of one round. The figures of a case stay together, and a figure that only this
    /// server has follows the figure before it.
    pub(crate) fn add(&mut self, server: usize, case: &LoadCase, metrics: &[Metric]) {
        let last = self.lines.iter().rposition(|line| line.case == *case);
        let mut next = last.map_or(self.lines.len(), |last| last + 1);
        for &Metric(name, value, goal) in metrics {
            let known = self.lines.iter().position(|line| line.case == *case && line.name == name);
            let at = known.unwrap_or(next);
            if known.is_none() {
                let rounds = vec![Vec::new(); self.servers.len()];
                self.lines.insert(at, MetricRow { case: case.clone(), name, goal, rounds });
            }
            self.lines[at].rounds[server].push(value);
            next = at + 1;
        }
    }

    /// Adds the latencies of one round.
    pub(crate) fn add_histogram(&mut self, server: usize, case: LoadCase, latencies: &Histogram) {
        match self
            .histograms
            .iter_mut()
            .find(|histogram| histogram.0 == case && histogram.1 == server)
        {
            Some((.., earlier)) => earlier.merge(latencies),
            None => self.histograms.push((case, server, latencies.clone())),
        }
    }

    /// The median of a figure, in a report with one size of cluster.
    pub(crate) fn median(&self, server: usize, load: &str, name: &str) -> Option<f64> {
        self.lines.iter().find(|line| line.case.load == load && line.name == name)?.median(server)
    }

    /// Whether the tested server misses no target.
    pub(crate) fn meets_targets(&self) -> bool {
        self.lines.iter().all(|line| self.is_met(line, self.tested) != Some(false))
    }

    /// The conditions, the table, the notes and the failures.
    pub(crate) fn markdown(&self) -> String {
        let notes: String = self.notes.iter().map(|note| format!("\n{}\n", note.trim())).collect();
        let (table, failures) = (self.table(), format_failures(&self.failures));
        format!("{}\n\n{LEGEND}\n\n{table}{notes}{failures}", self.conditions)
    }

    /// A table with a column for each server, and two more if a figure has a target.
    pub(crate) fn table(&self) -> String {
        let has_targets = self.lines.iter().any(|line| line.goal.target().is_some());
        let mut headings = vec!["load", "figure"];
        headings.extend(self.servers.iter().map(String::as_str));
        if has_targets {
            headings.extend(["target", "met"]);
        }
        let row = |line: &MetricRow| {
            let mut cells = vec![line.case.to_string(), line.name.to_owned()];
            cells.extend((0..self.servers.len()).map(|server| self.cell(line, server)));
            if has_targets {
                cells.extend([line.goal.target().unwrap_or_default(), self.verdict(line)]);
            }
            cells
        };
        table(&headings, self.lines.iter().map(row))
    }

    /// The text that [`LEGEND`] explains.
    pub(crate) fn cell(&self, line: &MetricRow, server: usize) -> String {
        let mut text = format_value(line.median(server));
        let values = || line.rounds[server].iter().copied();
        let (least, most) = (values().reduce(f64::min), values().reduce(f64::max));
        if least < most {
            text += &format!(" ({}–{})", format_value(least), format_value(most));
        }
        let gains = || (0..self.tested).map(|reference| line.gain(reference, server));
        if server >= self.tested && gains().any(|gain| gain.is_some()) {
            let word = |gain: Option<f64>| gain.map_or("–".into(), |gain| format!("{gain:.2}×"));
            text += &format!(" = {}", gains().map(word).collect::<Vec<_>>().join(", "));
        }
        text
    }

    /// The report as JSON, with the numbers of every round.
    pub(crate) fn json(&self) -> Value {
        let row = |line: &MetricRow| {
            let numbers = |(server, name): (usize, &String)| {
                let (rounds, median) = (&line.rounds[server], line.median(server));
                let gain = line.gain(server, self.tested);
                let all = json!({ "rounds": rounds, "median": median, "candidate_better": gain });
                (name.clone(), all)
            };
            let servers: Map<_, _> = self.servers.iter().enumerate().map(numbers).collect();
            let LoadCase { load, members } = &line.case;
            json!({ "members": members, "load": load, "measure": line.name, "servers": servers })
        };
        let histogram = |(case, server, latencies): &(LoadCase, usize, Histogram)| {
            json!({
                "members": case.members,
                "load": case.load,
                "server": self.servers[*server],
                "answers": latencies.len(),
                "shares": QUANTILES.map(|quantile| [quantile, latencies.quantile_ms(quantile)]),
            })
        };
        let timeline = |line: &LatencyTimeline| {
            json!({
                "members": line.case.members,
                "load": line.case.load,
                "server": self.servers[line.server],
                "slot_seconds": SLOT.as_secs_f64(),
                "longest_ms": line.longest_ms,
                "marks": line.marks,
            })
        };
        json!({
            "servers": self.servers,
            "conditions": self.conditions,
            "failures": self.failures,
            "rows": self.lines.iter().map(row).collect::<Value>(),
            "latencies_ms": self.histograms.iter().map(histogram).collect::<Value>(),
            "timelines": self.timelines.iter().map(timeline).collect::<Value>(),
        })
    }

    fn is_met(&self, line: &MetricRow, server: usize) -> Option<bool> {
        line.goal.is_met(line.median(0).filter(|_| self.tested > 0), line.median(server))
    }

    /// Whether the tested server meets the target, and whether the server after it misses it.
    fn verdict(&self, line: &MetricRow) -> String {
        let next = self.tested + 1;
        // A missing figure says nothing about that server.
        let misses = line.gain(0, next).is_some() && self.is_met(line, next) == Some(false);
        match (self.is_met(line, self.tested), misses) {
            (None, _) => String::new(),
            (Some(true), false) => "yes".to_owned(),
            (Some(true), true) => format!("yes, but not by the {}", self.servers[next]),
            (Some(false), false) => "NO".to_owned(),
            (Some(false), true) => format!("NO, nor by the {}", self.servers[next]),
        }
    }
}

impl LoadCase {
    pub(crate) fn new(load: &str, members: Option<usize>) -> Self {
        Self { load: load.to_owned(), members }
    }
}

impl fmt::Display for LoadCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.load)?;
        self.members.map_or(Ok(()), |members| write!(f, ", {}", plural(members, "member")))
    }
}

impl MetricRow {
    pub(crate) fn median(&self, server: usize) -> Option<f64> {
        median(self.rounds.get(server)?.clone())
    }

    /// How many times better a server is than a reference, if the two can be compared.
    pub(crate) fn gain(&self, reference: usize, server: usize) -> Option<f64> {
        self.goal.ratio(self.median(reference), self.median(server)).filter(|gain| gain.is_finite())
    }
}

/// A Markdown table.
pub(crate) fn table(headings: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows: String = rows.into_iter().map(|row| format!("| {} |\n", row.join(" | "))).collect();
    format!("| {} |\n|{}\n{rows}", headings.join(" | "), "---|".repeat(headings.len()))
}

/// A paragraph for each failure.
pub(crate) fn format_failures(failures: &[String]) -> String {
    failures.iter().map(|failure| format!("\nFAILED: {failure}\n")).collect()
}

/// A duration in minutes and seconds.
pub(crate) fn format_clock(time: Duration) -> String {
    format!("{}:{:02}", time.as_secs() / 60, time.as_secs() % 60)
}

/// An estimated duration in minutes.
pub(crate) fn format_estimate(time: Duration) -> String {
    format!("about {}", plural(time.as_secs().div_ceil(60) as usize, "minute"))
}

/// A number with a noun, in the plural unless the number is 1.
pub(crate) fn plural(number: usize, what: &str) -> String {
    if number == 1 { format!("1 {what}") } else { format!("{number} {what}s") }
}

/// The median. For an even number of values, the mean of the two in the middle.
pub(crate) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => None,
        even if even % 2 == 0 => Some(f64::midpoint(values[middle - 1], values[middle])),
        _ => Some(values[middle]),
    }
}

/// A whole number, or one with at least three significant digits.
pub(crate) fn format_value(value: Option<f64>) -> String {
    match value {
        None => "–".to_owned(),
        Some(value) if value >= 100.0 || value.fract() == 0.0 => format!("{value:.0}"),
        Some(value) if value >= 10.0 => format!("{value:.1}"),
        Some(value) if value >= 1.0 => format!("{value:.2}"),
        Some(value) => format!("{value:.4}"),
    }
}

#[cfg(test)]
mod tests;
