//! Compares etcdd on PostgreSQL with kine, and measures what etcdd costs the database.
//!
//! One PostgreSQL with a synchronous standby serves the whole run. kine runs all its rows first.
//! Each store gets an empty database, so no side pays for the vacuum of the other's tables.
//!
//! The rows, which `--rows` selects:
//!
//! - `pages`: 4 clients read random pages of 500 among 100,000 keys at a fixed revision. Each
//!   response counts the remaining keys, for which kine needs a second query.
//! - `gets`: 1,000 clients on 20 connections send linearizable gets for these keys.
//! - `put`: one client puts new keys, which is kine's cheapest put, and then sends updates. `psql`
//!   then commits single rows, which shows the database's share.
//! - `updates`: 1,000 clients send Kubernetes' update transaction, each for its own keys.
//! - `events`: one of two servers gets 200 puts a second, and the other has the watcher. The time
//!   runs from a put's planned start. kine polls once a second, and in a second run every 10 ms.
//! - `members`: 200 updates and 200 gets a second are spread over 1, 3, 5 and 9 members.
//! - `idle`: 100 clusters with one member each have no clients.
//! - `long`: three members get 500 updates a second for 100,000 keys, and 30 compactions. The
//!   database's size includes indexes and dead rows, with the default autovacuum.
//!
//! One SQL statement inserts kine's keys, and the reads run before any update. kine is limited to
//! 20 connections (`--kine-connections`), because 1,000 clients would exceed `max_connections`.

mod costs;
mod database;
mod events;
mod long;
mod objects;
mod rows;
mod servers;
mod speed;

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use crate::targets::loads::KEYS;
use crate::targets::table::{Figure, Goal, Table};
use crate::usage::MachineTime;
use crate::versus::{Side, attempt};
use crate::wire::Broken;

use database::Database;
pub use rows::JournalRow;
use rows::RowResult;
use servers::{Program, Servers};

/// The largest pool of one kine. Two such pools fit into the database's connections.
const KINE_CONNECTIONS_MAX: usize = 100;

/// The rows to measure, and how long.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Journal {
    /// The rows, in the order of [`JournalRow::ALL`].
    pub rows: Vec<JournalRow>,
    /// How long each load is measured.
    pub measured: Duration,
    /// The duration of [`JournalRow::Long`].
    pub long_run: Duration,
    /// The program kine. `None` stands for the one that `integration/setup kine` installs.
    pub kine: Option<PathBuf>,
    /// How many connections to the database each kine may have.
    pub kine_connections: usize,
}

impl Journal {
    /// Measures kine and then the server to test. Passes each part of a Markdown page to `print`
    /// when it is known. Returns whether all measurements, and all requests to the tested server,
    /// have succeeded.
    ///
    /// # Errors
    ///
    /// If kine is needed and missing, if its pool is too large, or if PostgreSQL does not start.
    pub fn compare(&self, tested: &Side, print: &mut dyn FnMut(&str)) -> Result<bool, Broken> {
        if self.kine_connections > KINE_CONNECTIONS_MAX {
            return Err(Broken(format!("kine's pool must not exceed {KINE_CONNECTIONS_MAX}")));
        }
        let of_kine: Vec<_> = self.rows.iter().copied().filter(|row| row.is_compared()).collect();
        let find = || Program::kine(self.kine.as_deref(), self.kine_connections);
        let kine = (!of_kine.is_empty()).then(find).transpose()?;
        let database = attempt(|| Ok(Database::start()))?;
        print(&format!(
            "{} cores, shared by the servers, PostgreSQL {} with a synchronous standby, and a \
             generator on tonic; {:?} a load; kine has a pool of {}. A ratio above 1 means that \
             the second server is better.\n\n",
            thread::available_parallelism().map_or(1, usize::from),
            attempt(|| Ok(database.version()))?,
            self.measured,
            self.kine_connections,
        ));
        let start = MachineTime::now();
        let mut page = Page { table: Table::new(false), notes: String::new(), is_clean: true };
        let reference = kine.as_ref().map_or("kine", |(name, _)| name.as_str());
        print(&page.table.heading(reference, &tested.name));
        if let Some((_, kine)) = &kine {
            self.run(kine, &database, &of_kine, &mut |row, result| {
                page.note(row, 0, reference, result);
            });
        }
        let etcdd = Program::Etcdd(tested.server.path.clone());
        self.run(&etcdd, &database, &self.rows, &mut |row, result| {
            page.note(row, 1, &tested.name, result);
            print(&page.table.take(row.name()));
        });
        print(&page.notes);
        print(&MachineTime::now().report_since(start));
        Ok(page.is_clean)
    }

    /// Measures rows of one program, and passes each result to `note`.
    fn run(
        &self,
        program: &Program,
        database: &Database,
        rows: &[JournalRow],
        note: &mut dyn FnMut(JournalRow, Result<RowResult, Broken>),
    ) {
        let mut filled = None;
        for &row in rows {
            if !row.shares_store() {
                filled = None;
            }
            let result = attempt(|| match row {
                JournalRow::Events => events::measure(program, database, self.measured),
                JournalRow::Members => costs::members(program, database, self.measured),
                JournalRow::Idle => costs::idle(program, database, self.measured),
                JournalRow::Long => long::measure(program, database, self.long_run),
                JournalRow::Pages | JournalRow::Gets | JournalRow::Put | JournalRow::Updates => {
                    // After a failure, the next row gets a new store.
                    let fill = || Servers::filled(program, database, KEYS);
                    let (servers, objects) = filled.take().map_or_else(fill, Ok)?;
                    let result = speed::measure(row, &servers, &objects, self.measured)?;
                    filled = Some((servers, objects));
                    Ok(result)
                }
            });
            note(row, result);
        }
    }
}

/// The table, and the text below it.
struct Page {
    table: Table,
    notes: String,
    is_clean: bool,
}

impl Page {
    /// Adds the result of a server. The server 0 is kine, whose failed requests are only shown.
    fn note(
        &mut self,
        row: JournalRow,
        server: usize,
        name: &str,
        result: Result<RowResult, Broken>,
    ) {
        let place = format!("{}, {name}", row.name());
        match result {
            Ok(RowResult { mut figures, details, failed, failure }) => {
                eprintln!("{place}: measured");
                self.notes += &details;
                if let Some(reason) = failure {
                    figures.push(Figure("failed requests", failed as f64, Goal::AtMost(0.0)));
                    self.notes += &format!("\n{place}: the last failed request: {reason}\n");
                    self.is_clean &= server == 0;
                }
                self.table.note(row.name(), server, figures);
            }
            Err(reason) => {
                eprintln!("{place}: FAILED: {reason}");
                self.notes += &format!("\nFAILED: {place}: {reason}\n");
                self.is_clean = false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_requests_of_both_servers_are_shown_and_only_those_of_etcdd_fail_the_run() {
        let mut page = Page { table: Table::new(false), notes: String::new(), is_clean: true };
        let failing = |failed| {
            Ok(RowResult { failed, failure: Some("refused".to_owned()), ..RowResult::default() })
        };
        page.note(JournalRow::Gets, 0, "kine", failing(200));
        assert!(
            page.is_clean && page.notes.contains("gets, kine: the last failed request: refused")
        );
        page.note(JournalRow::Gets, 1, "etcdd", failing(100));
        assert!(!page.is_clean);
        assert!(page.table.take("gets").starts_with("| gets | failed requests | 200 | 100 |"));
    }
}
