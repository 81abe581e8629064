//! Compares combinations of parts. Most of them differ from the default combination in one part. A
//! few others are common wishes of users. [`Extent::Durable`] has all durable ones instead.
//!
//! A *cell* is one combination with a certain number of members. Each cell is measured separately
//! and stored in its own file. A run skips the cells whose files exist, so it continues after an
//! abort. To measure a cell again, remove its file.

mod cell;
mod page;
mod parts;
mod table;

use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use integration::Server;

pub use self::cell::Cell;
pub use self::parts::{Combination, combinations};

use crate::link::Weather;
use crate::plan::{Generator, Plan, Trial};
use crate::recorder::{Recorder, write_whole};
use crate::versus::{Side, compare};

/// The CPU time of an ordinary client would hide the differences between parts.
const GENERATOR: Generator = Generator::Wire;

/// How many keys the cells contain that compare engines with many keys.
const KEYS_OF_ENGINES: usize = 10_000_000;

/// How many members the cells have that compare transports.
const PEER_MEMBERS: usize = 3;

/// The size of a run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Extent {
    /// Fewer loads, shorter, with fewer keys: some minutes.
    Look,
    /// Like [`Look`](Self::Look), and every engine with 10 million keys.
    LookAndManyKeys,
    /// All loads on all combinations: some hours.
    Whole,
    /// Puts, gets, memory and disk space of every durable log, engine and transport together.
    Durable,
}

/// The combinations to compare, with their measurements.
#[derive(Clone, Debug)]
pub struct Matrix {
    extent: Extent,
    /// The settings that the plans of all cells begin with.
    plan: Plan,
    /// Each cell: the combination, the number of members, and the measurements.
    cells: Vec<(Combination, usize, Plan)>,
}

impl Matrix {
    /// Chooses the cells for an extent. If there are `words`, only cells whose names contain one of
    /// them.
    pub fn new(extent: Extent, words: &[&str]) -> Self {
        let plan = match extent {
            Extent::Look | Extent::LookAndManyKeys => quick(),
            Extent::Whole => full(),
            Extent::Durable => {
                Plan { trials: vec![Trial::Get, Trial::Put, Trial::Million], ..quick() }
            }
        };
        let mut cells = Vec::new();
        if extent == Extent::Durable {
            for combination in parts::durable_combinations() {
                cells.push((combination, PEER_MEMBERS, plan_of(&plan, combination, PEER_MEMBERS)));
            }
        } else {
            for combination in combinations() {
                for &members in combination.members() {
                    cells.push((combination, members, plan_of(&plan, combination, members)));
                }
                if extent != Extent::Look && combination.is_about_its_engine() {
                    cells.push((combination, 1, of_many_keys(&plan, combination)));
                }
                if combination.is_about_its_transport() {
                    cells.push((combination, PEER_MEMBERS, in_bad_weather(&plan, combination)));
                }
            }
        }
        if !words.is_empty() {
            let words: Vec<String> = words.iter().map(|word| cell::dashed(word)).collect();
            cells.retain(|(combination, members, plan)| {
                let name = cell::name(*combination, *members, plan);
                words.iter().any(|word| name.contains(word))
            });
        }
        Self { extent, plan, cells }
    }

    /// The approximate duration of all cells on two cores.
    pub fn estimate(&self) -> Duration {
        self.cells.iter().map(|(.., plan)| plan.estimate(1)).sum()
    }

    /// The name of the file with the Markdown table.
    pub fn table_file(&self) -> &'static str {
        if self.extent == Extent::Durable { "durable.md" } else { "matrix.md" }
    }

    /// Measures the cells that have no file in the folder. After each cell, writes a table, JSON
    /// and an HTML page.
    ///
    /// # Errors
    ///
    /// If the folder cannot be read or written, or the file of a cell is malformed.
    pub fn run(&self, server: &Server, folder: &Path) -> io::Result<Vec<Cell>> {
        // Cells with the same name have fewer loads in this extent.
        let kept = folder.join(if self.extent == Extent::Durable { "durable" } else { "cells" });
        fs::create_dir_all(&kept)?;
        let (mut done, mut pace) = (Vec::new(), Pace::default());
        for (position, (combination, members, plan)) in self.cells.iter().enumerate() {
            let name = cell::name(*combination, *members, plan);
            let left = self.cells[position..].iter().map(|(.., plan)| plan.estimate(1)).sum();
            eprintln!(
                "cell {} of {}, about {} minutes left: {name}",
                position + 1,
                self.cells.len(),
                pace.of(left).as_secs().div_ceil(60)
            );
            let file = format!("{name}.json");
            let found = match fs::read_to_string(kept.join(&file)) {
                Ok(text) => Some(Cell::read(&text).map_err(io::Error::other)?),
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                Err(error) => return Err(error),
            };
            let cell = match found {
                Some(cell) => cell,
                None => {
                    let began = Instant::now();
                    let cell = measure(server, *combination, *members, plan);
                    pace.add(plan.estimate(1), began.elapsed());
                    write_whole(&kept, &file, &cell.write())?;
                    cell
                }
            };
            done.push(cell);
            self.show(&done, folder)?;
        }
        Ok(done)
    }

    fn show(&self, cells: &[Cell], folder: &Path) -> io::Result<()> {
        if self.extent == Extent::Durable {
            return write_whole(folder, self.table_file(), &table::by_combination(cells));
        }
        let conditions = self.plan.report(&[]).conditions;
        write_whole(folder, self.table_file(), &table::markdown(cells, &conditions))?;
        write_whole(folder, "matrix.json", &table::json(cells, &conditions))?;
        write_whole(folder, "matrix.html", &page::html(cells, &conditions))
    }
}

/// Compares the estimated with the actual duration, to improve the next estimates.
#[derive(Default)]
struct Pace {
    guessed: Duration,
    taken: Duration,
}

impl Pace {
    fn add(&mut self, guessed: Duration, taken: Duration) {
        self.guessed += guessed;
        self.taken += taken;
    }

    fn of(&self, guess: Duration) -> Duration {
        if self.guessed.is_zero() {
            return guess;
        }
        guess.mul_f64(self.taken.as_secs_f64() / self.guessed.as_secs_f64())
    }
}

fn measure(server: &Server, combination: Combination, members: usize, plan: &Plan) -> Cell {
    let side = Side {
        name: combination.name(),
        server: server.clone(),
        flags: combination.flags(),
        authenticated: false,
    };
    let sides = [side];
    let mut recorder = Recorder::new(plan.report(&sides), None, plan.estimate(1));
    compare(&sides, plan, &mut recorder);
    Cell::of(combination, members, plan, recorder.into_report())
}

fn full() -> Plan {
    let mut trials = Trial::ALL.to_vec();
    trials.extend(Trial::OF_PARTS);
    Plan {
        trials,
        rounds: 1,
        measured: Duration::from_secs(5),
        generator: GENERATOR,
        ..Plan::full()
    }
}

fn quick() -> Plan {
    use Trial::{Get, Join, Maintenance, Million, Put, Range, Restart, Unsynced};
    Plan {
        trials: vec![Range, Get, Put, Maintenance, Million, Restart, Unsynced, Join],
        rounds: 1,
        measured: Duration::from_secs(2),
        warmup: Duration::from_millis(500),
        keys: 20_000,
        keys_max: 100_000,
        generator: GENERATOR,
        ..Plan::quick()
    }
}

fn plan_of(plan: &Plan, combination: Combination, members: usize) -> Plan {
    let can = |trial: &Trial| match trial {
        // A member that stores its data in memory has none after a restart.
        Trial::Restart => !combination.forgets(),
        Trial::Join => members > 1,
        _ => true,
    };
    let trials = plan.trials.iter().copied().filter(can).collect();
    Plan { trials, members: vec![members], ..plan.clone() }
}

fn of_many_keys(plan: &Plan, combination: Combination) -> Plan {
    let trials = vec![Trial::Million, Trial::Restart];
    let plan = Plan { trials, keys_max: KEYS_OF_ENGINES, ..plan.clone() };
    plan_of(&plan, combination, 1)
}

fn in_bad_weather(plan: &Plan, combination: Combination) -> Plan {
    let plan = Plan {
        trials: vec![Trial::Put],
        clients: vec![1, 100],
        // Lost packets are rare and slow, so it takes longer to measure their effect.
        measured: 4 * plan.measured,
        weather: Some(Weather::BAD),
        ..plan.clone()
    };
    plan_of(&plan, combination, PEER_MEMBERS)
}

#[cfg(test)]
mod tests;
