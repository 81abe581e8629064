//! The matrix as a self-contained HTML page: tables with colours, and plots.

use std::fmt::Write;

use super::cell::Cell;
use super::table::{EMPTY, Table, failures, tables, words};
use crate::measure::Measure;
use crate::plot::chart::{Bar, COLOURS, bars};
use crate::report::{plural, readable};

const STYLE: &str = "body{font:14px sans-serif;margin:2em;max-width:110em}\
    table{border-collapse:collapse;margin:1em 0}\
    td,th{border:1px solid #d4d4d4;padding:2px 8px;text-align:right;font-size:12px}\
    td:first-child,td:nth-child(2),th{text-align:left}\
    .g2{background:#86efac}.g1{background:#dcfce7}.b1{background:#fee2e2}.b2{background:#fca5a5}\
    svg{display:inline-block;width:34em;height:auto;margin:.5em}";

/// The measures that have plots.
const PICTURED: [Measure; 5] =
    [Measure::PerSecond, Measure::P50Ms, Measure::P99Ms, Measure::Seconds, Measure::ResidentMib];

pub(super) fn html(cells: &[Cell], conditions: &str) -> String {
    let mut text = format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><title>etcdd, part by part\
         </title>\n<style>{STYLE}</style>\n<h1>etcdd, part by part</h1>\n<p>{}</p>\n<p>Each cell \
         contains a number, and how many times better it is than that of the usual combination. {}\
         </p>\n",
        escaped(conditions),
        escaped(EMPTY)
    );
    for table in tables(cells) {
        section(&mut text, &table).expect("writing to a String does not fail");
    }
    for failure in failures(cells) {
        text += &format!("<p>Failed: {}</p>\n", escaped(failure));
    }
    text + "</html>\n"
}

fn section(text: &mut String, table: &Table<'_>) -> std::fmt::Result {
    writeln!(text, "<h2>{}</h2>\n<table>", plural(table.members, "member"))?;
    write!(text, "<tr><th>load<th>measure")?;
    for column in &table.columns {
        write!(text, "<th>{}", escaped(&column.name))?;
    }
    for &row in &table.rows {
        write!(text, "\n<tr><td>{}<td>{}", escaped(row.0), row.1.name())?;
        for column in &table.columns {
            let (_, gain) = table.compare(column, row);
            write!(text, "<td class=\"{}\">{}", class(gain), words(table, column, row))?;
        }
    }
    writeln!(text, "\n</table>")?;
    for &row in table.rows.iter().filter(|(_, measure)| PICTURED.contains(measure)) {
        text.push_str(&picture(table, row));
    }
    Ok(())
}

/// The CSS class of a cell: green (`g`) if it is better than the default combination, red (`b`) if
/// it is worse.
fn class(gain: Option<f64>) -> &'static str {
    match gain {
        Some(gain) if gain >= 1.5 => "g2",
        Some(gain) if gain >= 1.1 => "g1",
        Some(gain) if gain <= 1.0 / 1.5 => "b2",
        Some(gain) if gain <= 1.0 / 1.1 => "b1",
        _ => "",
    }
}

/// A plot with a bar for each combination.
fn picture(table: &Table<'_>, row: (&str, Measure)) -> String {
    let numbers = table.columns.iter().filter_map(|column| Some((column, column.number(row)?)));
    let rows = numbers.enumerate().map(|(position, (column, number))| Bar {
        name: column.name.clone(),
        span: 0.0..number,
        label: readable(Some(number)),
        colour: COLOURS[position.min(1)],
    });
    let rows: Vec<Bar> = rows.collect();
    let most = rows.iter().map(|bar| bar.span.end).fold(0.001, f64::max);
    bars(&format!("{}: {}", row.0, row.1.name()), &[], 0.0..most, &rows)
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}
