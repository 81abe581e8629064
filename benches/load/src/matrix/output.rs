//! Formats the results of the `matrix` benchmark as Markdown, as JSON, and as a self-contained HTML
//! page with colours and plots.

use std::collections::BTreeSet;

use serde_json::json;

use super::cell::MatrixCell;
use super::combination::Combination;
use crate::plot::chart::{Bar, COLOURS, bars};
use crate::report::{
    LEGEND, LoadCase, MetricRow, Report, format_failures, format_value, plural, table,
};

const STYLE: &str = "body{font:14px sans-serif;margin:2em;max-width:110em}\
    table{border-collapse:collapse;margin:1em 0}\
    td,th{border:1px solid #d4d4d4;padding:2px 8px;text-align:right;font-size:12px}\
    td:first-child,td:nth-child(2),th{text-align:left}\
    .g2{background:#86efac}.g1{background:#dcfce7}.b1{background:#fee2e2}.b2{background:#fca5a5}\
    svg{display:inline-block;width:34em;height:auto;margin:.5em}";

/// The metrics that get a bar chart.
const PLOTTED_METRICS: [&str; 5] = ["per second", "p50 ms", "p99 ms", "seconds", "resident MiB"];

/// Explains the reference and the empty cells of a table.
const EMPTY_CELL_NOTE: &str = "The reference is the first combination. \
    An empty cell (–) was not measured: members without durable data \
     are not restarted, only transports are compared over a bad link, and only engines are \
     compared with 10,000,000 keys, on one member. Transports need more than one member, and solo \
     supports only one.";

/// The columns of [`by_combination`], each as a heading, a workload name and a metric name.
const SUMMARY_COLUMNS: [(&str, &str, &str); 7] = [
    ("puts per second", "put, 1000 clients", "per second"),
    ("their p99", "put, 1000 clients", "p99 ms"),
    ("bytes written", "put, 1000 clients", "KiB written each"),
    ("p50 of a lone put", "put, 1 client", "p50 ms"),
    ("gets per second", "linearizable get, 1000 clients", "per second"),
    ("memory", "100000 keys", "resident MiB"),
    ("disk space", "100000 keys", "disk MiB"),
];

pub(super) fn markdown(cells: &[MatrixCell], conditions: &str) -> String {
    let mut text = format!("{conditions}\n\n{LEGEND} {EMPTY_CELL_NOTE}\n");
    for (members, report) in reports(cells) {
        text += &format!("\n## {}\n\n{}", plural(members, "member"), report.table());
    }
    text + &format_failures(&failures(cells))
}

/// Formats a table with one row per cell. Its values are relative to those of the first cell.
pub(super) fn by_combination(cells: &[MatrixCell]) -> String {
    let report = report(cells.iter());
    let row = |(server, cell): (usize, &MatrixCell)| {
        let ratios = SUMMARY_COLUMNS.map(|(_, load, name)| {
            let numbers = report.median(server, load, name).zip(report.median(0, load, name));
            numbers.map_or_else(|| "–".to_owned(), |(own, first)| format!("{:.2}", own / first))
        });
        let Combination { log, engine, transport, .. } = cell.combination;
        [&[log, engine, transport].map(|component| format!("`{component}`"))[..], &ratios].concat()
    };
    let headings = [&["raft log", "engine", "transport"][..], &SUMMARY_COLUMNS.map(|line| line.0)];
    table(&headings.concat(), cells.iter().enumerate().map(row))
        + &format_failures(&failures(cells))
}

pub(super) fn json(cells: &[MatrixCell], conditions: &str) -> String {
    let mut rows = Vec::new();
    for (members, report) in reports(cells) {
        for line in &report.lines {
            for (server, name) in report.servers.iter().enumerate() {
                rows.push(json!({
                    "members": members,
                    "load": line.case.load,
                    "measure": line.name,
                    "combination": name,
                    "value": line.median(server),
                    "better_than_usual": line.gain(0, server),
                }));
            }
        }
    }
    let value = json!({ "conditions": conditions, "rows": rows, "failures": failures(cells) });
    format!("{value:#}\n")
}

pub(super) fn html(cells: &[MatrixCell], conditions: &str) -> String {
    let mut text = format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><title>etcdd, part by part\
         </title>\n<style>{STYLE}</style>\n<h1>etcdd, part by part</h1>\n<p>{}</p>\n\
         <p>{LEGEND} {EMPTY_CELL_NOTE}</p>\n",
        escape_html(conditions),
    );
    for (members, report) in reports(cells) {
        text += &format!("<h2>{}</h2>\n<table>\n<tr><th>load<th>figure", plural(members, "member"));
        text.extend(report.servers.iter().map(|name| format!("<th>{}", escape_html(name))));
        for line in &report.lines {
            text += &format!("\n<tr><td>{}<td>{}", escape_html(&line.case.load), line.name);
            for server in 0..report.servers.len() {
                let css = css_class(line.gain(0, server));
                text += &format!("<td class=\"{css}\">{}", report.cell(line, server));
            }
        }
        text += "\n</table>\n";
        let plotted = report.lines.iter().filter(|line| PLOTTED_METRICS.contains(&line.name));
        text.extend(plotted.map(|line| bar_chart(&report.servers, line)));
    }
    text.extend(failures(cells).iter().map(|why| format!("<p>Failed: {}</p>\n", escape_html(why))));
    text + "</html>\n"
}

/// Builds one report per cluster size.
fn reports(cells: &[MatrixCell]) -> impl Iterator<Item = (usize, Report)> {
    let sizes: BTreeSet<usize> = cells.iter().map(|cell| cell.members).collect();
    sizes.into_iter().map(|size| (size, report(cells.iter().filter(|cell| cell.members == size))))
}

/// Builds a report with one column per combination. The cells of a combination must be adjacent.
fn report<'a>(cells: impl Iterator<Item = &'a MatrixCell>) -> Report {
    let cells: Vec<&MatrixCell> = cells.collect();
    let columns = || cells.chunk_by(|one, next| one.combination == next.combination);
    let servers = columns().map(|column| column[0].combination.name()).collect();
    let mut report = Report { servers, tested: 1, ..Report::default() };
    for (server, column) in columns().enumerate() {
        for (load, metric) in column.iter().flat_map(|cell| &cell.metrics) {
            report.add(server, &LoadCase::new(load, None), &[*metric]);
        }
    }
    report
}

fn failures(cells: &[MatrixCell]) -> Vec<String> {
    cells.iter().flat_map(|cell| cell.failures.clone()).collect()
}

/// Returns the CSS class of a table cell: green (`g`) if it is better than the default combination,
/// and red (`b`) if it is worse.
fn css_class(gain: Option<f64>) -> &'static str {
    match gain {
        Some(gain) if gain >= 1.5 => "g2",
        Some(gain) if gain >= 1.1 => "g1",
        Some(gain) if gain <= 1.0 / 1.5 => "b2",
        Some(gain) if gain <= 1.0 / 1.1 => "b1",
        _ => "",
    }
}

/// Draws a chart with one bar per combination.
fn bar_chart(names: &[String], line: &MetricRow) -> String {
    let numbers = names.iter().zip(0..).filter_map(|(name, at)| Some((name, line.median(at)?)));
    let rows = numbers.enumerate().map(|(position, (name, number))| Bar {
        name: name.clone(),
        span: 0.0..number,
        label: format_value(Some(number)),
        colour: COLOURS[position.min(1)],
    });
    let rows: Vec<Bar> = rows.collect();
    let most = rows.iter().map(|bar| bar.span.end).fold(0.001, f64::max);
    bars(&format!("{}: {}", line.case, line.name), &[], 0.0..most, &rows)
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}
