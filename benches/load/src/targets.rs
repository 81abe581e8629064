//! Compares two servers with the project's goals for speed, with an ordinary gRPC client.
//!
//! Rows that need the same data share a cluster. The servers take turns on each such store, so the
//! figures of a row are measured close in time. Rows of puts, gets and transactions have a third
//! side, the floor: a server that only receives, replicates, syncs and answers.

mod disk;
mod floor;
pub(crate) mod loads;
mod profile;
mod rows;
pub(crate) mod table;
mod turn;

use std::thread;
use std::time::Duration;

use crate::report::plural;
use crate::usage::MachineTime;
use crate::versus::attempt;
use crate::wire::Broken;

use floor::FloorCluster;
pub use floor::FloorRole;
use loads::{KEYS, LoadRunner, Measurement, rest};
pub use rows::Row;
use rows::Store;
use table::{FLOOR, Table};
pub use turn::Programs;
use turn::Turn;

/// The rows to measure, and how long.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Targets {
    /// The rows, in the order of [`Row::ALL`].
    pub rows: Vec<Row>,
    /// How many times each server is measured, each time with new data.
    pub rounds: usize,
    /// How long each load is measured.
    pub measured: Duration,
    /// Whether the floor is measured too. Its members are processes of the current program, whose
    /// command `floor` must call [`FloorRole::serve`].
    pub has_floor: bool,
    /// Whether `perf` divides the CPU time of puts, gets and transactions into its parts.
    pub has_profile: bool,
}

impl Targets {
    /// Measures the reference and the server to test, in this order. Passes each part of a Markdown
    /// table to `print` when it is known. Returns whether all measurements have succeeded.
    ///
    /// # Errors
    ///
    /// If a tool that a row needs does not exist.
    pub fn compare(
        &self,
        both: &[Programs; 2],
        print: &mut dyn FnMut(&str),
    ) -> Result<bool, String> {
        both.iter().try_for_each(|programs| programs.check(&self.rows))?;
        let cores = thread::available_parallelism().map_or(1, usize::from);
        print(&format!(
            "{cores} cores, shared by all members and a generator on tonic; {} of {:?} a load. \
             A ratio above 1 means that the second server is better.\n\n",
            plural(self.rounds, "round"),
            self.measured,
        ));
        let start = MachineTime::now();
        let (mut table, mut failures) = (Table::new(self.has_floor), Vec::new());
        print(&table.heading(&both[0].side.name, &both[1].side.name));
        for rows in self.rows.chunk_by(|one, next| one.store() == next.store()) {
            for round in 1..=self.rounds {
                let mut check = |name: &str, result: Result<(), Broken>| {
                    if let Err(Broken(reason)) = result {
                        let names: Vec<&str> = rows.iter().map(|row| row.name()).collect();
                        let names = names.join(",");
                        failures.push(format!("{name}, round {round} of {names}: {reason}"));
                    }
                };
                if let (true, Store::Small(members)) = (self.has_floor, rows[0].store()) {
                    check("floor", attempt(|| self.measure_floor(members, rows, &mut table)));
                }
                for (server, programs) in both.iter().enumerate() {
                    let is_last = round == self.rounds && server == 1;
                    let result = attempt(|| {
                        let mut turn = Turn::start(programs, rows, self.measurement())?;
                        for &row in rows {
                            table.note(row.name(), server, turn.measure(row)?);
                            if is_last {
                                print(&table.take(row.name()));
                            }
                        }
                        Ok(())
                    });
                    check(&programs.side.name, result);
                }
            }
            // These rows remain if the last turn has failed.
            for &row in rows {
                print(&table.take(row.name()));
            }
        }
        print(&MachineTime::now().report_since(start));
        for failure in &failures {
            print(&format!("\nFAILED: {failure}\n"));
        }
        Ok(failures.is_empty())
    }

    fn measurement(&self) -> Measurement {
        Measurement { time: self.measured, has_profile: self.has_profile }
    }

    fn measure_floor(&self, members: usize, rows: &[Row], table: &mut Table) -> Result<(), Broken> {
        let floor = FloorCluster::start(members)?;
        let (endpoints, pids) = (floor.endpoints()?, floor.pids());
        let runner = LoadRunner { endpoints, pids, keys: KEYS, measurement: self.measurement() };
        for &row in rows {
            rest(&runner.pids)?;
            table.note(row.name(), FLOOR, runner.measure(row)?);
        }
        Ok(())
    }
}
