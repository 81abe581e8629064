//! Prints rows in the chosen format. No format passes control characters to the terminal.

use std::mem;

use cmdline::table;
use tools::inspect::{Cell, escape, json};

use crate::call::Call;
use crate::failure::{Failure, write_out};
use crate::print::{Format, Printer};

/// Rows in a table. Its widths depend on all rows, so longer output consists of several tables.
const TABLE_ROWS_MAX: usize = 2_000;

/// Prints rows with `N` named columns.
pub(super) struct Report<const N: usize> {
    printer: Printer,
    names: [&'static str; N],
    table: Vec<[String; N]>,
}

impl<const N: usize> Report<N> {
    pub(super) fn new(call: &Call, names: [&'static str; N]) -> Result<Self, Failure> {
        let printer = call.printer()?;
        if printer.format == Format::Protobuf {
            return Err(Failure::feature("protobuf not supported as output format"));
        }
        Ok(Self { printer, names, table: Vec::new() })
    }

    /// A key as the formats `simple` and `table` show it.
    pub(super) fn key(&self, key: &[u8]) -> String {
        match self.printer.hex {
            true => go::escape_all(key),
            false => escape(key),
        }
    }

    /// The lines of a value in the format `simple`: the fields of a binary Kubernetes object, or
    /// one line with its bytes.
    pub(super) fn value(&self, value: &[u8]) -> Vec<String> {
        let is_readable = self.printer.format == Format::Simple && !self.printer.hex;
        match is_readable.then_some(value).and_then(objects::to_yaml) {
            Some(fields) => fields.lines().map(str::to_owned).collect(),
            None => vec![self.key(value)],
        }
    }

    /// Prints a line that only the format `simple` has.
    pub(super) fn heading(&self, line: &str) -> Result<(), Failure> {
        match self.printer.format {
            Format::Simple => write_out(format!("{line}\n").as_bytes()),
            _ => Ok(()),
        }
    }

    /// Prints a row. `simple` is its line in the format `simple`, and must be escaped.
    pub(super) fn row(&mut self, simple: &str, cells: [Cell<'_>; N]) -> Result<(), Failure> {
        let named = self.names.into_iter().zip(cells);
        let text = match self.printer.format {
            Format::Json => json(named),
            Format::Fields => named.map(|(name, cell)| self.field(name, cell)).collect(),
            Format::Table => {
                self.table.push(cells.map(|cell| self.text(cell).replace('│', "\\u2502")));
                return if self.table.len() == TABLE_ROWS_MAX { self.finish() } else { Ok(()) };
            }
            Format::Simple | Format::Protobuf | Format::Yaml => simple.to_owned(),
        };
        write_out((text + "\n").as_bytes())
    }

    /// Prints the rows that wait for the end of their table.
    pub(super) fn finish(&mut self) -> Result<(), Failure> {
        if self.table.is_empty() {
            return Ok(());
        }
        let titles = self.names.map(|name| name.to_uppercase().replace('_', " "));
        let rows = mem::take(&mut self.table);
        write_out(table::draw(titles.each_ref().map(String::as_str), rows).as_bytes())
    }

    fn text(&self, cell: Cell<'_>) -> String {
        match cell {
            Cell::Absent => String::new(),
            Cell::Bool(value) => value.to_string(),
            Cell::Bytes(bytes) => self.key(bytes),
            Cell::Number(number) => number.to_string(),
            Cell::Text(text) => escape(text.as_bytes()),
        }
    }

    fn field(&self, name: &str, cell: Cell<'_>) -> String {
        match cell {
            Cell::Absent => String::new(),
            Cell::Bool(_) | Cell::Number(_) => format!("\"{name}\" : {}\n", self.text(cell)),
            Cell::Bytes(_) | Cell::Text(_) => format!("\"{name}\" : \"{}\"\n", self.text(cell)),
        }
    }
}
