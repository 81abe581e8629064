//! The report of a benchmark: the metrics of several servers side by side, formatted as Markdown or
//! JSON.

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

/// The latency quantiles that [`Report::json`] includes.
const QUANTILES: [f64; 8] = [0.1, 0.5, 0.75, 0.9, 0.99, 0.999, 0.9999, 1.0];

/// The results of a benchmark, which may still be running.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    pub(crate) servers: Vec<String>,
    /// The position of the server under test, to which the targets apply. The servers before it are
    /// references.
    pub(crate) tested: usize,
    /// A description of the machine, and of the settings that apply to all measurements.
    pub(crate) conditions: String,
    pub(crate) lines: Vec<MetricRow>,
    /// Paragraphs that follow the table.
    pub(crate) notes: Vec<String>,
    pub(crate) failures: Vec<String>,
    /// The latencies of all rounds, merged for each case and server position.
    pub(crate) histograms: Vec<(LoadCase, usize, Histogram)>,
    pub(crate) timelines: Vec<LatencyTimeline>,
}

/// A workload's name, and its cluster size if the benchmark measures several sizes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LoadCase {
    pub(crate) load: String,
    pub(crate) members: Option<usize>,
}

/// A row of the table, which holds one metric for one case.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MetricRow {
    pub(crate) case: LoadCase,
    pub(crate) name: &'static str,
    pub(crate) goal: Goal,
    /// For each server, the values of all rounds.
    pub(crate) rounds: Vec<Vec<f64>>,
}

/// The maximum latency over time during one run.
#[derive(Clone, Debug)]
pub(crate) struct LatencyTimeline {
    pub(crate) case: LoadCase,
    pub(crate) server: usize,
    /// The maximum latency in each [`SLOT`], in milliseconds.
    pub(crate) longest_ms: Vec<f64>,
    /// The name of each maintenance operation, and its start time in seconds.
    pub(crate) marks: Vec<(&'static str, f64)>,
}

impl Report {
    /// Creates an empty report in which the last server is the one under test.
    pub(crate) fn new(servers: Vec<String>, settings: &str) -> Self {
        let conditions =
            format!("{} cores, shared by the servers and the generator; {settings}.", cores());
        Self { tested: servers.len().saturating_sub(1), servers, conditions, ..Self::default() }
    }

    /// Adds a server's metrics from one round. The rows of a case stay together, and a new row is
    /// inserted after the row of the preceding metric.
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

    /// Returns the median of a metric. The report must have only one cluster size.
    pub(crate) fn median(&self, server: usize, load: &str, name: &str) -> Option<f64> {
        self.lines.iter().find(|line| line.case.load == load && line.name == name)?.median(server)
    }

    /// Returns whether the server under test meets all targets.
    pub(crate) fn meets_targets(&self) -> bool {
        self.lines.iter().all(|line| self.is_met(line, self.tested) != Some(false))
    }

    /// Formats the conditions, the table, the notes and the failures as Markdown.
    pub(crate) fn markdown(&self) -> String {
        let notes: String = self.notes.iter().map(|note| format!("\n{}\n", note.trim())).collect();
        let table = self.table();
        let failures = format_failures(&self.failures);
        format!("{}\n\n{LEGEND}\n\n{table}{notes}{failures}", self.conditions)
    }

    /// Formats a table with one column per server, and two more columns if any metric has a target.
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

    /// Formats one table cell, as described by [`LEGEND`].
    pub(crate) fn cell(&self, line: &MetricRow, server: usize) -> String {
        let mut text = format_value(line.median(server));
        let values = || line.rounds[server].iter().copied();
        let least = values().reduce(f64::min);
        let most = values().reduce(f64::max);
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

    /// Returns the report as JSON, including the values of every round.
    pub(crate) fn json(&self) -> Value {
        let row = |line: &MetricRow| {
            let numbers = |(server, name): (usize, &String)| {
                let rounds = &line.rounds[server];
                let median = line.median(server);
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

    /// Formats whether the server under test meets the target. Also says if the server after it,
    /// which is the minimal *floor* server of the `targets` benchmark, misses the target.
    fn verdict(&self, line: &MetricRow) -> String {
        let next = self.tested + 1;
        // A server that has no value for this metric does not count as missing the target.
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

    /// Returns how many times better `server` is than `reference`, or `None` if they cannot be
    /// compared.
    pub(crate) fn gain(&self, reference: usize, server: usize) -> Option<f64> {
        self.goal.ratio(self.median(reference), self.median(server)).filter(|gain| gain.is_finite())
    }
}

/// Formats a Markdown table.
pub(crate) fn table(headings: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows: String = rows.into_iter().map(|row| format!("| {} |\n", row.join(" | "))).collect();
    format!("| {} |\n|{}\n{rows}", headings.join(" | "), "---|".repeat(headings.len()))
}

/// Formats one paragraph per failure.
pub(crate) fn format_failures(failures: &[String]) -> String {
    failures.iter().map(|failure| format!("\nFAILED: {failure}\n")).collect()
}

/// Formats a duration as `minutes:seconds`.
pub(crate) fn format_clock(time: Duration) -> String {
    format!("{}:{:02}", time.as_secs() / 60, time.as_secs() % 60)
}

/// Formats an estimated duration, rounded up to minutes.
pub(crate) fn format_estimate(time: Duration) -> String {
    format!("about {}", plural(time.as_secs().div_ceil(60) as usize, "minute"))
}

/// Formats a number with a noun, which is plural unless the number is 1.
pub(crate) fn plural(number: usize, what: &str) -> String {
    if number == 1 { format!("1 {what}") } else { format!("{number} {what}s") }
}

/// Returns the median. For an even number of values, this is the mean of the middle two.
pub(crate) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => None,
        even if even % 2 == 0 => Some(f64::midpoint(values[middle - 1], values[middle])),
        _ => Some(values[middle]),
    }
}

/// Formats a value as a whole number, or with at least three significant digits.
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
