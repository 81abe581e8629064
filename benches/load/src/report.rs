//! The measurements of several servers side by side, as Markdown and as JSON.

use std::time::Duration;

use serde_json::{Value, json};

use crate::histogram::Histogram;
use crate::measure::Measure;
use crate::upkeep::SLOT;

/// One measured number.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    /// How many members the cluster had.
    pub members: usize,
    /// The name of the load.
    pub load: String,
    /// The quantity and its unit.
    pub measure: Measure,
    /// The position of the server in [`Report::servers`].
    pub server: usize,
    /// The number.
    pub value: f64,
}

/// The latencies of a load, from all rounds together.
#[derive(Clone, Debug)]
pub(crate) struct Curve {
    pub(crate) members: usize,
    pub(crate) load: String,
    pub(crate) server: usize,
    pub(crate) latencies: Histogram,
}

/// The longest latencies in the course of one run.
#[derive(Clone, Debug)]
pub(crate) struct Timeline {
    pub(crate) members: usize,
    pub(crate) load: String,
    pub(crate) server: usize,
    /// The longest latency in each [`SLOT`].
    pub(crate) longest: Vec<Duration>,
    /// Names of maintenance operations, and when they began.
    pub(crate) marks: Vec<(String, Duration)>,
}

/// The quantiles of the latency that [`Report::json`] contains.
const SHARES: [f64; 8] = [0.1, 0.5, 0.75, 0.9, 0.99, 0.999, 0.9999, 1.0];

/// The measurements of a comparison. It may still be running.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The names of the servers: the references first, and the candidate last.
    pub servers: Vec<String>,
    /// The machine, and the settings that apply to all measurements.
    pub conditions: String,
    /// All measured numbers, in the order of their measurement.
    pub samples: Vec<Sample>,
    /// All failures, as text.
    pub failures: Vec<String>,
    pub(crate) curves: Vec<Curve>,
    pub(crate) timelines: Vec<Timeline>,
}

/// A row of the table: one measure of one load.
pub(crate) struct Row<'a> {
    pub(crate) load: &'a str,
    pub(crate) measure: Measure,
}

impl Report {
    /// The median of all rounds.
    pub fn median(
        &self,
        server: usize,
        members: usize,
        load: &str,
        measure: Measure,
    ) -> Option<f64> {
        median(self.values(server, members, load, measure))
    }

    fn values(&self, server: usize, members: usize, load: &str, measure: Measure) -> Vec<f64> {
        let same = |sample: &&Sample| {
            (sample.server, sample.members, sample.measure) == (server, members, measure)
                && sample.load == load
        };
        self.samples.iter().filter(same).map(|sample| sample.value).collect()
    }

    /// How many times better the candidate is than a reference. `None` if the two cannot be
    /// compared by this measure, or one of them has no number.
    pub fn gain(
        &self,
        reference: usize,
        members: usize,
        load: &str,
        measure: Measure,
    ) -> Option<f64> {
        let candidate = self.median(self.servers.len() - 1, members, load, measure)?;
        measure.gain(candidate, self.median(reference, members, load, measure)?)
    }

    /// Adds the latencies of one round of a load.
    pub(crate) fn note_curve(
        &mut self,
        server: usize,
        members: usize,
        load: &str,
        latencies: &Histogram,
    ) {
        let same = |curve: &&mut Curve| {
            (curve.server, curve.members) == (server, members) && curve.load == load
        };
        if let Some(curve) = self.curves.iter_mut().find(same) {
            return curve.latencies.merge(latencies);
        }
        let (load, latencies) = (load.to_owned(), latencies.clone());
        self.curves.push(Curve { members, load, server, latencies });
    }

    /// The sizes of clusters, in the order of their first measurement.
    pub(crate) fn members(&self) -> Vec<usize> {
        let mut members = Vec::new();
        for sample in &self.samples {
            if !members.contains(&sample.members) {
                members.push(sample.members);
            }
        }
        members
    }

    /// The rows of the table. Loads have the order of their first measurement. All measures of a
    /// load follow each other.
    pub(crate) fn rows(&self) -> Vec<Row<'_>> {
        let mut rows: Vec<Row<'_>> = Vec::new();
        for Sample { load, measure, .. } in &self.samples {
            if rows.iter().any(|row| (row.load, row.measure) == (load, *measure)) {
                continue;
            }
            let behind = rows.iter().rposition(|row| row.load == load);
            let at = behind.map_or(rows.len(), |position| position + 1);
            rows.insert(at, Row { load, measure: *measure });
        }
        rows
    }

    /// The report as a Markdown table. It has a column for each reference and each size of cluster.
    pub fn markdown(&self) -> String {
        let Some((candidate, references)) = self.servers.split_last() else {
            return "Nothing was measured.\n".to_owned();
        };
        if references.is_empty() {
            return self.markdown_of_one();
        }
        let introduction = format!(
            "{}\n\nEach cell: reference / {candidate} = how many times better {candidate} is \
             (below 1: worse), by the medians of the rounds.\n\n",
            self.conditions
        );
        let members = self.members();
        let columns: Vec<(usize, usize)> = (0..references.len())
            .flat_map(|reference| members.iter().map(move |&members| (reference, members)))
            .collect();
        let heading = |&(reference, members): &(usize, usize)| self.heading(reference, members);
        let table = table(columns.iter().map(heading), self.rows(), |row| {
            columns.iter().map(|&column| self.cell(row, column)).collect()
        });
        format!("{introduction}{table}{}", failed(self.failures.iter().map(String::as_str)))
    }

    /// The table for a report with a single server, without comparisons.
    fn markdown_of_one(&self) -> String {
        let members = self.members();
        let headings = members.iter().map(|&members| self.heading(0, members));
        let table = table(headings, self.rows(), |row| {
            let median = |&members: &usize| self.median(0, members, row.load, row.measure);
            members.iter().map(median).map(readable).collect()
        });
        format!("{}\n\n{table}", self.conditions)
    }

    fn heading(&self, server: usize, members: usize) -> String {
        format!("{}, {}", self.servers[server], plural(members, "member"))
    }

    fn cell(&self, row: &Row<'_>, (reference, members): (usize, usize)) -> String {
        let of = |server| self.median(server, members, row.load, row.measure);
        let candidate = of(self.servers.len() - 1);
        let gain = self.gain(reference, members, row.load, row.measure);
        let (of_reference, of_candidate) = (readable(of(reference)), readable(candidate));
        let gain = gain.map_or_else(String::new, |gain| format!(" = {gain:.2}×"));
        format!("{of_reference} / {of_candidate}{gain}")
    }

    /// The report as JSON, with the numbers of every round.
    pub fn json(&self) -> Value {
        let members = self.members();
        let mut rows = Vec::new();
        for row in self.rows() {
            for &members in &members {
                let mut numbers = serde_json::Map::new();
                for (server, name) in self.servers.iter().enumerate() {
                    let rounds = self.values(server, members, row.load, row.measure);
                    let median = median(rounds.clone());
                    let better = self.gain(server, members, row.load, row.measure);
                    let value = json!({
                        "rounds": rounds,
                        "median": median,
                        "candidate_better": better,
                    });
                    numbers.insert(name.clone(), value);
                }
                rows.push(json!({
                    "members": members,
                    "load": row.load,
                    "measure": row.measure.name(),
                    "servers": numbers,
                }));
            }
        }
        let curves = self.curves.iter().map(|curve| self.curve_json(curve));
        let timelines = self.timelines.iter().map(|line| self.line_json(line));
        json!({
            "servers": self.servers,
            "conditions": self.conditions,
            "failures": self.failures,
            "rows": rows,
            "latencies_ms": curves.collect::<Vec<_>>(),
            "timelines": timelines.collect::<Vec<_>>(),
        })
    }

    fn curve_json(&self, curve: &Curve) -> Value {
        let ms = |share: &f64| json!([share, curve.latencies.quantile_ms(*share)]);
        json!({
            "members": curve.members,
            "load": curve.load,
            "server": self.servers[curve.server],
            "answers": curve.latencies.len(),
            "shares": SHARES.iter().map(ms).collect::<Vec<_>>(),
        })
    }

    fn line_json(&self, line: &Timeline) -> Value {
        let marks = line.marks.iter().map(|(name, at)| json!([name, at.as_secs_f64()]));
        json!({
            "members": line.members,
            "load": line.load,
            "server": self.servers[line.server],
            "slot_seconds": SLOT.as_secs_f64(),
            "longest_ms": line.longest.iter().map(|&time| millis(time)).collect::<Vec<_>>(),
            "marks": marks.collect::<Vec<_>>(),
        })
    }
}

/// A Markdown table. It leaves out the rows that describe the generator. `cells` returns a text for
/// each heading.
pub(crate) fn table<'a>(
    headings: impl Iterator<Item = String>,
    rows: impl IntoIterator<Item = Row<'a>>,
    cells: impl Fn(&Row<'a>) -> Vec<String>,
) -> String {
    let headings: Vec<String> = headings.map(|heading| format!(" {heading} |")).collect();
    let rule = "---|".repeat(headings.len());
    let mut text = format!("| load | measure |{}\n|---|---|{rule}\n", headings.concat());
    for row in rows.into_iter().filter(|row| row.measure.is_of_servers()) {
        let cells = cells(&row).join(" | ");
        text += &format!("| {} | {} | {cells} |\n", row.load, row.measure.name());
    }
    text
}

/// A paragraph for each failure.
pub(crate) fn failed<'a>(failures: impl Iterator<Item = &'a str>) -> String {
    failures.map(|failure| format!("\nFailed: {failure}\n")).collect()
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1_000.0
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

/// A number with at least three significant digits.
pub(crate) fn readable(value: Option<f64>) -> String {
    match value {
        None => "–".to_owned(),
        Some(value) if value >= 100.0 => format!("{value:.0}"),
        Some(value) if value >= 10.0 => format!("{value:.1}"),
        Some(value) if value >= 1.0 => format!("{value:.2}"),
        Some(value) => format!("{value:.4}"),
    }
}

#[cfg(test)]
mod tests;
