//! Parses the Markdown reports that benchmarks print, and reformats selected metrics as a table for
//! the documentation.

use crate::plot;
use crate::report::table;

/// Whether a table has a row per metric, a column per metric, or only medians and ratios.
#[derive(Clone, Copy, Debug)]
pub(super) enum Layout {
    Rows,
    Columns,
    Summary,
}

/// The selected rows of one or more reports. The reports must list their common servers first, in
/// the same order.
#[derive(Debug, Default)]
pub(super) struct ParsedReports {
    servers: Vec<String>,
    /// Each row has a workload name, a metric name, and one cell per server.
    rows: Vec<Vec<String>>,
    /// Tables in other formats, and failure messages, which are copied unchanged.
    verbatim: String,
}

impl ParsedReports {
    /// Adds the named metrics from a printed report. Returns whether the report has any of them, or
    /// has a table in another format.
    pub(super) fn add(&mut self, report: &str, metrics: &[String]) -> bool {
        let known = self.rows.len();
        let mut has_table = false;
        let cells = |line: &str| -> Vec<String> {
            line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect()
        };
        for block in report.split("\n\n").map(str::trim) {
            if let Some(rest) = block.strip_prefix("| load | figure |") {
                let mut lines = rest.lines().map(cells);
                let headings = lines.next().into_iter().flatten();
                let servers: Vec<_> = headings.take_while(|name| name != "target").collect();
                let chosen = lines.filter(|row| metrics.contains(&row[1]));
                self.rows.extend(chosen.map(|row| row[..2 + servers.len()].to_vec()));
                if servers.len() > self.servers.len() {
                    self.servers = servers;
                }
            } else if block.starts_with('|') || block.starts_with("FAILED") {
                has_table |= block.starts_with('|');
                self.verbatim += &format!("{block}\n\n");
            }
        }
        has_table || self.rows.len() > known
    }

    /// Formats the tables, surrounded by blank lines.
    pub(super) fn markdown(&self, layout: Layout, metrics: &[String]) -> String {
        let first = match layout {
            _ if self.rows.is_empty() => String::new(),
            Layout::Rows => self.rows_table() + "\n",
            Layout::Summary => self.summary_table() + "\n",
            Layout::Columns => self.columns_table(metrics) + "\n",
        };
        format!("\n{first}{}", self.verbatim)
    }

    /// Draws how many times better the second server is in the first metric of each workload.
    pub(super) fn chart(&self) -> Option<String> {
        let gain = |rows: &[Vec<String>]| {
            let [load, metric, _, cell, ..] = &rows[0][..] else { return None };
            let gain = cell.split_once(" = ")?.1.strip_suffix('×')?.parse().ok()?;
            Some((format!("{load}: {metric}"), 0, gain))
        };
        plot::draw_gains(self.servers.get(..2)?, self.loads().filter_map(gain))
    }

    fn loads(&self) -> impl Iterator<Item = &[Vec<String>]> {
        self.rows.chunk_by(|one, next| one[0] == next[0])
    }

    fn rows_table(&self) -> String {
        let mut headings = vec!["load", "figure"];
        headings.extend(self.servers.iter().map(String::as_str));
        let rows = self.loads().flat_map(|rows| rows.iter().cloned().enumerate());
        let rows = rows.map(|(position, mut row)| {
            if position > 0 {
                row[0].clear();
            }
            row.resize(headings.len(), "–".to_owned());
            row
        });
        table(&headings, rows)
    }

    fn summary_table(&self) -> String {
        let servers = self.servers.iter().map(String::as_str);
        let headings: Vec<&str> =
            ["Workload", "Measure"].into_iter().chain(servers).chain(["Times better"]).collect();
        let rows = self.rows.iter().map(|row| {
            let medians = row[2..].iter().filter_map(|cell| cell.split(' ').next());
            let ratio = row
                .last()
                .and_then(|cell| cell.split_once(" = "))
                .map_or("–", |(_, ratio)| ratio);
            row[..2].iter().cloned().chain(medians.chain([ratio]).map(str::to_owned)).collect()
        });
        table(&headings, rows)
    }

    /// Formats a table with one column per metric. Each cell has the servers' medians, without
    /// ranges or ratios.
    fn columns_table(&self, metrics: &[String]) -> String {
        let corner = self.servers.join(" → ");
        let headings: Vec<&str> = [&corner].into_iter().chain(metrics).map(|s| &**s).collect();
        let rows = self.loads().map(|rows| {
            let cell = |metric: &String| {
                let cells = rows.iter().filter(|row| row[1] == *metric).flat_map(|row| &row[2..]);
                cells.filter_map(|cell| cell.split(' ').next()).collect::<Vec<_>>().join(" → ")
            };
            [rows[0][0].clone()].into_iter().chain(metrics.iter().map(cell)).collect()
        });
        table(&headings, rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metric::{Goal, Metric};
    use crate::report::{LoadCase, Report};

    #[test]
    fn a_page_gets_the_selected_metrics_and_all_failures() {
        let mut report = Report::new(vec!["a".into(), "b".into()], "here");
        for (server, value) in [(0, 6.0), (1, 2.0)] {
            let metrics = ["ms", "MiB"].map(|name| Metric(name, value, Goal::Lower(1.0)));
            report.add(server, &LoadCase::new("put", None), &metrics);
        }
        report.failures.push("get".into());
        let mut parsed = ParsedReports::default();
        let metrics = ["ms".to_owned()];
        assert!(!ParsedReports::default().add(&report.markdown(), &["seconds".to_owned()]));
        assert!(parsed.add(&report.markdown(), &metrics));
        assert_eq!(
            parsed.markdown(Layout::Columns, &metrics),
            "\n| a → b | ms |\n|---|---|\n| put | 6 → 2 |\n\nFAILED: get\n\n"
        );
        let rows = parsed.markdown(Layout::Rows, &metrics);
        assert!(rows.contains("---|\n| put | ms | 6 | 2 = 3.00× |\n\n"), "{rows}");
        let summary = parsed.markdown(Layout::Summary, &metrics);
        assert!(summary.contains("| put | ms | 6 | 2 | 3.00× |\n"), "{summary}");
        assert!(parsed.chart().unwrap().contains("3.00"));
    }
}
