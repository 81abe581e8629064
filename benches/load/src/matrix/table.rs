//! The matrix as tables. Rows are measures of loads, columns are combinations.

use serde_json::json;

use super::cell::Cell;
use super::parts::Combination;
use crate::measure::Measure;
use crate::report::{self, Row, failed, plural, readable};

/// Explains the empty cells of a table.
pub(super) const EMPTY: &str = "An empty cell (–) was not measured: members without durable data \
     are not restarted, only transports are compared over a bad link, and only engines are \
     compared with 10,000,000 keys, on one member. Transports need more than one member, and solo \
     supports only one.";

/// All cells for one size of cluster. The default combination comes first.
pub(super) struct Table<'a> {
    pub(super) members: usize,
    pub(super) columns: Vec<Column<'a>>,
    pub(super) rows: Vec<(&'a str, Measure)>,
}

/// The cells of one combination.
pub(super) struct Column<'a> {
    pub(super) name: String,
    cells: Vec<&'a Cell>,
}

impl Column<'_> {
    pub(super) fn number(&self, row: (&str, Measure)) -> Option<f64> {
        self.cells.iter().find_map(|cell| cell.number(row.0, row.1))
    }
}

impl Table<'_> {
    /// A combination's number, and how many times better it is than that of the default
    /// combination.
    pub(super) fn compare(
        &self,
        column: &Column<'_>,
        row: (&str, Measure),
    ) -> (Option<f64>, Option<f64>) {
        let number = column.number(row);
        let usual = self.columns.first().and_then(|usual| usual.number(row));
        let gain = number.zip(usual).and_then(|(number, usual)| row.1.gain(number, usual));
        (number, gain)
    }
}

/// A table for each size of cluster.
pub(super) fn tables(cells: &[Cell]) -> Vec<Table<'_>> {
    let mut sizes: Vec<usize> = cells.iter().map(|cell| cell.members).collect();
    sizes.sort_unstable();
    sizes.dedup();
    sizes.into_iter().map(|members| table(cells, members)).collect()
}

fn table(cells: &[Cell], members: usize) -> Table<'_> {
    let (mut columns, mut rows): (Vec<Column<'_>>, Vec<(&str, Measure)>) = Default::default();
    for cell in cells.iter().filter(|cell| cell.members == members) {
        let name = cell.combination.name();
        match columns.iter_mut().find(|column| column.name == name) {
            Some(column) => column.cells.push(cell),
            None => columns.push(Column { name, cells: vec![cell] }),
        }
        for row in cell.report.rows() {
            let row = (row.load, row.measure);
            if row.1.is_of_servers() && !rows.contains(&row) {
                rows.push(row);
            }
        }
    }
    Table { members, columns, rows }
}

pub(super) fn markdown(cells: &[Cell], conditions: &str) -> String {
    let mut text = format!(
        "{conditions}\n\nEach cell contains a number, and how many times better it is than that of \
         the usual combination (below 1: worse). {EMPTY}\n"
    );
    for table in tables(cells) {
        text += &format!("\n## {}\n\n", plural(table.members, "member"));
        let headings = table.columns.iter().map(|column| column.name.clone());
        let rows = table.rows.iter().map(|&(load, measure)| Row { load, measure });
        text += &report::table(headings, rows, |row| {
            let columns = table.columns.iter();
            columns.map(|column| words(&table, column, (row.load, row.measure))).collect()
        });
    }
    text + &failed(failures(cells))
}

/// The columns of [`by_combination`]: heading, load and measure.
const HEADLINES: [(&str, &str, Measure); 7] = [
    ("puts per second", "put, 1000 clients", Measure::PerSecond),
    ("their p99", "put, 1000 clients", Measure::P99Ms),
    ("bytes written", "put, 1000 clients", Measure::WrittenKib),
    ("p50 of a lone put", "put, 1 client", Measure::P50Ms),
    ("gets per second", "linearizable get, 1000 clients", Measure::PerSecond),
    ("memory", "100000 keys", Measure::ResidentMib),
    ("disk space", "100000 keys", Measure::DiskMib),
];

/// A table with a row for each cell. Its numbers are divided by those of the first cell.
pub(super) fn by_combination(cells: &[Cell]) -> String {
    let headings = HEADLINES.map(|(heading, ..)| heading).join(" | ");
    let rule = "---|".repeat(3 + HEADLINES.len());
    let mut text = format!("| raft log | engine | transport | {headings} |\n|{rule}\n");
    for cell in cells {
        let ratios = HEADLINES.map(|(_, load, measure)| {
            let numbers = cell.number(load, measure).zip(cells[0].number(load, measure));
            numbers.map_or_else(|| "–".to_owned(), |(own, first)| format!("{:.2}", own / first))
        });
        let Combination { log, engine, transport, .. } = cell.combination;
        text += &format!("| `{log}` | `{engine}` | `{transport}` | {} |\n", ratios.join(" | "));
    }
    text + &failed(failures(cells))
}

/// The text of a table's cell: the number, and the gain over the default combination.
pub(super) fn words(table: &Table<'_>, column: &Column<'_>, row: (&str, Measure)) -> String {
    let (number, gain) = table.compare(column, row);
    let is_usual = table.columns.first().is_some_and(|usual| usual.name == column.name);
    let gain = gain.filter(|_| !is_usual);
    readable(number) + &gain.map_or_else(String::new, |gain| format!(" ({gain:.2}×)"))
}

pub(super) fn failures(cells: &[Cell]) -> impl Iterator<Item = &str> {
    cells.iter().flat_map(|cell| cell.report.failures.iter().map(String::as_str))
}

pub(super) fn json(cells: &[Cell], conditions: &str) -> String {
    let mut rows = Vec::new();
    for table in tables(cells) {
        for &row in &table.rows {
            for column in &table.columns {
                let (number, gain) = table.compare(column, row);
                rows.push(json!({
                    "members": table.members,
                    "load": row.0,
                    "measure": row.1.name(),
                    "combination": column.name,
                    "value": number,
                    "better_than_usual": gain,
                }));
            }
        }
    }
    let failures: Vec<&str> = failures(cells).collect();
    let value = json!({ "conditions": conditions, "rows": rows, "failures": failures });
    format!("{value:#}\n")
}
