//! Compares combinations of parts. Most of them differ from the default combination in one part. A
//! few others are common wishes of users. `--durable` has all durable ones instead.
//!
//! A *cell* is one combination with a certain number of members. Each cell is measured separately
//! and stored in its own file. A run skips the cells whose files exist, so it continues after an
//! abort. To measure a cell again, remove its file.

mod cell;
mod output;
mod parts;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use clap::{ArgAction::Set, Args, ValueEnum};

use self::cell::Cell;
use self::parts::{Combination, combinations};
use crate::plan::{Generator, Plan, Trial};
use crate::report::{Report, about};
use crate::runner::save;
use crate::setting::Setting;
use crate::side::{Side, Tested};
use crate::wire::Broken;

/// The CPU time of an ordinary client would hide the differences between parts.
const GENERATOR: Generator = Generator::Wire;

/// How many keys the cells contain that compare engines with many keys.
const KEYS_OF_ENGINES: usize = 10_000_000;

/// How many members the cells have that compare transports.
const PEER_MEMBERS: usize = 3;

/// Compares etcdd with each log, engine, transport and consensus in place of the default one.
///
/// The server needs all parts. Run the command again to continue after an abort.
#[derive(Args, Debug)]
#[command(after_help = durations())]
pub struct MatrixOptions {
    #[command(flatten)]
    tested: Tested,
    /// Only combinations with one of these words in their names.
    #[arg(long, value_delimiter = ',', action = Set)]
    only: Vec<String>,
    /// Fewer loads, shorter, with fewer keys.
    #[arg(long)]
    quick: bool,
    /// With --quick: also every engine with 10,000,000 keys.
    #[arg(long, requires = "quick")]
    many_keys: bool,
    /// Every durable log with every engine and transport, relative to the first, in durable.md.
    #[arg(long, conflicts_with_all = ["quick", "many_keys"])]
    durable: bool,
    /// The folder for matrix.md, matrix.json, matrix.html and a file for each combination.
    #[arg(long)]
    output: PathBuf,
}

impl MatrixOptions {
    /// Runs the benchmark, and prints the path of its table. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, Broken> {
        let extent = match self {
            Self { durable: true, .. } => Extent::Durable,
            Self { many_keys: true, .. } => Extent::LookAndManyKeys,
            Self { quick: true, .. } => Extent::Look,
            _ => Extent::Whole,
        };
        let matrix = Matrix::new(extent, &self.only.iter().map(String::as_str).collect::<Vec<_>>());
        let cells = matrix.run(&self.tested.side()?, &self.output)?;
        if self.durable {
            println!("{}", output::by_combination(&cells));
        }
        println!("{}", self.output.join(matrix.table_file()).display());
        Ok(cells.iter().all(|cell| cell.failures.is_empty()))
    }
}

fn durations() -> String {
    let extents = [Extent::Whole, Extent::Look, Extent::Durable];
    let [whole, look, durable] = extents.map(|extent| about(Matrix::new(extent, &[]).estimate()));
    format!("On two cores this takes {whole}, with --quick {look}, with --durable {durable}.")
}

/// The size of a run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Extent {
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
struct Matrix {
    extent: Extent,
    /// The settings that the plans of all cells begin with.
    plan: Plan,
    /// Each cell: the combination, the number of members, and the measurements.
    cells: Vec<(Combination, usize, Plan)>,
}

impl Matrix {
    /// Chooses the cells for an extent. If there are `words`, only cells whose names contain one of
    /// them.
    fn new(extent: Extent, words: &[&str]) -> Self {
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
    fn estimate(&self) -> Duration {
        self.cells.iter().map(|(.., plan)| plan.estimate(1)).sum()
    }

    /// The name of the file with the Markdown table.
    fn table_file(&self) -> &'static str {
        if self.extent == Extent::Durable { "durable.md" } else { "matrix.md" }
    }

    /// Measures the cells that have no file in the folder. After each cell, writes a table, JSON
    /// and an HTML page.
    ///
    /// # Errors
    ///
    /// If the folder cannot be read or written, or the file of a cell is malformed.
    fn run(&self, side: &Side, folder: &Path) -> io::Result<Vec<Cell>> {
        // Cells with the same name have fewer loads in this extent.
        let kept = folder.join(if self.extent == Extent::Durable { "durable" } else { "cells" });
        fs::create_dir_all(&kept)?;
        let mut done = Vec::new();
        // The estimated and the actual duration of the measured cells improve the next estimates.
        let (mut guessed, mut taken) = (Duration::ZERO, Duration::ZERO);
        for (position, (combination, members, plan)) in self.cells.iter().enumerate() {
            let name = cell::name(*combination, *members, plan);
            let left: Duration = self.cells[position..].iter().map(|cell| cell.2.estimate(1)).sum();
            let pace = if guessed.is_zero() { 1.0 } else { taken.div_duration_f64(guessed) };
            let left = about(left.mul_f64(pace));
            eprintln!("cell {} of {}, {left} left: {name}", position + 1, self.cells.len());
            let file = format!("{name}.json");
            let cell = match fs::read_to_string(kept.join(&file)) {
                Ok(text) => Cell::read(&text).map_err(io::Error::other)?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    let began = Instant::now();
                    let cell = Cell::measure(side, *combination, plan);
                    guessed += plan.estimate(1);
                    taken += began.elapsed();
                    save(&kept, &file, &cell.write())?;
                    cell
                }
                Err(error) => return Err(error),
            };
            done.push(cell);
            self.show(&done, folder)?;
        }
        Ok(done)
    }

    fn show(&self, cells: &[Cell], folder: &Path) -> io::Result<()> {
        if self.extent == Extent::Durable {
            return save(folder, self.table_file(), &output::by_combination(cells));
        }
        let conditions = Report::new(Vec::new(), &self.plan.settings()).conditions;
        save(folder, self.table_file(), &output::markdown(cells, &conditions))?;
        save(folder, "matrix.json", &output::json(cells, &conditions))?;
        save(folder, "matrix.html", &output::html(cells, &conditions))
    }
}

fn full() -> Plan {
    let mut trials = Trial::value_variants().to_vec();
    // The parts in memory would need gigabytes.
    trials.retain(|trial| *trial != Trial::Put256k);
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
        settings: vec![Setting::BadLink],
        ..plan.clone()
    };
    plan_of(&plan, combination, PEER_MEMBERS)
}

#[cfg(test)]
mod tests;
