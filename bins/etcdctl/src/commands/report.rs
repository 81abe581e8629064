//! Prints the rows of commands such as `du`, `diff` and `top` in the selected output format. Every
//! format escapes control characters, so that data cannot control the terminal.

use std::mem;

use cmdline::table;
use tools::inspect::{Cell, escape, json_line};

use crate::call::CommandCall;
use crate::failure::{CliFailure, write_stdout};
use crate::print::{OutputFormat, Printer};

/// The maximum number of rows per table. Rows are buffered to compute the column widths, so longer
/// output is split into several tables.
const TABLE_ROWS_MAX: usize = 2_000;

/// Prints rows with `N` named columns.
pub(super) struct RowPrinter<const N: usize> {
    printer: Printer,
    columns: [&'static str; N],
    buffered_rows: Vec<[String; N]>,
}

impl<const N: usize> RowPrinter<N> {
    pub(super) fn new(call: &CommandCall, columns: [&'static str; N]) -> Result<Self, CliFailure> {
        let printer = call.printer()?;
        if printer.format == OutputFormat::Protobuf {
            return Err(CliFailure::bad_feature("protobuf not supported as output format"));
        }
        Ok(Self { printer, columns, buffered_rows: Vec::new() })
    }

    /// Formats a key for the `simple` and `table` formats.
    pub(super) fn format_key(&self, key: &[u8]) -> String {
        match self.printer.hex {
            true => go::escape_all(key),
            false => escape(key),
        }
    }

    /// Formats a value for the `simple` format: a binary Kubernetes object as lines of YAML, and
    /// anything else as one escaped line.
    pub(super) fn format_value(&self, value: &[u8]) -> Vec<String> {
        let is_readable = self.printer.format == OutputFormat::Simple && !self.printer.hex;
        match is_readable.then_some(value).and_then(objects::to_yaml) {
            Some(fields) => fields.lines().map(str::to_owned).collect(),
            None => vec![self.format_key(value)],
        }
    }

    /// Prints a line in the `simple` format, and nothing in the others.
    pub(super) fn heading(&self, line: &str) -> Result<(), CliFailure> {
        match self.printer.format {
            OutputFormat::Simple => write_stdout(format!("{line}\n").as_bytes()),
            _ => Ok(()),
        }
    }

    /// Prints a row, or buffers it in the `table` format. `simple_line` is the row's text in the
    /// `simple_line` format, and must already be escaped.
    pub(super) fn row(
        &mut self,
        simple_line: &str,
        cells: [Cell<'_>; N],
    ) -> Result<(), CliFailure> {
        let named_cells = self.columns.into_iter().zip(cells);
        let text = match self.printer.format {
            OutputFormat::Json => json_line(named_cells),
            OutputFormat::Fields => {
                named_cells.map(|(name, cell)| self.format_field(name, cell)).collect()
            }
            OutputFormat::Table => {
                self.buffered_rows
                    .push(cells.map(|cell| self.format_cell(cell).replace('│', "\\u2502")));
                return if self.buffered_rows.len() == TABLE_ROWS_MAX {
                    self.finish()
                } else {
                    Ok(())
                };
            }
            OutputFormat::Simple | OutputFormat::Protobuf | OutputFormat::Yaml => {
                simple_line.to_owned()
            }
        };
        write_stdout((text + "\n").as_bytes())
    }

    /// Prints the buffered rows as a table.
    pub(super) fn finish(&mut self) -> Result<(), CliFailure> {
        if self.buffered_rows.is_empty() {
            return Ok(());
        }
        let titles = self.columns.map(|name| name.to_uppercase().replace('_', " "));
        let rows = mem::take(&mut self.buffered_rows);
        write_stdout(table::draw(titles.each_ref().map(String::as_str), rows).as_bytes())
    }

    fn format_cell(&self, cell: Cell<'_>) -> String {
        match cell {
            Cell::Absent => String::new(),
            Cell::Bool(value) => value.to_string(),
            Cell::Bytes(bytes) => self.format_key(bytes),
            Cell::Number(number) => number.to_string(),
            Cell::Text(text) => escape(text.as_bytes()),
        }
    }

    fn format_field(&self, name: &str, cell: Cell<'_>) -> String {
        match cell {
            Cell::Absent => String::new(),
            Cell::Bool(_) | Cell::Number(_) => format!("\"{name}\" : {}\n", self.format_cell(cell)),
            Cell::Bytes(_) | Cell::Text(_) => {
                format!("\"{name}\" : \"{}\"\n", self.format_cell(cell))
            }
        }
    }
}
