//! The `matrix` benchmark: compares combinations of etcdd's pluggable components, which are the
//! Raft log, the storage engine, the peer transport and the consensus implementation.
//!
//! Most combinations differ from the default in one component, and a few others are ones that users
//! commonly want. `--durable` measures all durable combinations instead.
//!
//! A *cell* is one combination at one cluster size. Each cell is measured separately, and stored in
//! its own file. A run skips the cells whose files exist, so an aborted run can be resumed. To
//! measure a cell again, delete its file.

mod cell;
mod combination;
mod output;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use clap::{ArgAction::Set, Args, ValueEnum};

use self::cell::MatrixCell;
use self::combination::{Combination, combinations};
use crate::contender::{Contender, TestedServer};
use crate::plan::{Generator, Plan, Trial};
use crate::report::{Report, format_estimate};
use crate::runner::save;
use crate::setting::Setting;
use crate::wire::BenchError;

/// The CPU time of a regular gRPC client would hide the differences between components.
const GENERATOR: Generator = Generator::Wire;

/// The number of keys in the cells that compare storage engines on a large store.
const MANY_KEYS: usize = 10_000_000;

/// The cluster size in the cells that compare transports.
const TRANSPORT_MEMBERS: usize = 3;

/// Compares etcdd with each log, engine, transport and consensus in place of the default one.
///
/// The server needs all parts. Run the command again to continue after an abort.
#[derive(Args, Debug)]
#[command(after_help = duration_help())]
pub struct MatrixBench {
    #[command(flatten)]
    tested: TestedServer,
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

impl MatrixBench {
    /// Runs the benchmark, and prints the path of its table. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, BenchError> {
        let size = match self {
            Self { durable: true, .. } => RunSize::Durable,
            Self { many_keys: true, .. } => RunSize::QuickWithManyKeys,
            Self { quick: true, .. } => RunSize::Quick,
            _ => RunSize::Full,
        };
        let matrix = Matrix::new(size, &self.only.iter().map(String::as_str).collect::<Vec<_>>());
        let cells = matrix.run(&self.tested.contender()?, &self.output)?;
        if self.durable {
            println!("{}", output::by_combination(&cells));
        }
        println!("{}", self.output.join(matrix.table_file()).display());
        Ok(cells.iter().all(|cell| cell.failures.is_empty()))
    }
}

fn duration_help() -> String {
    let sizes = [RunSize::Full, RunSize::Quick, RunSize::Durable];
    let [long, short, durable] =
        sizes.map(|size| format_estimate(Matrix::new(size, &[]).estimate()));
    format!("On two cores this takes {long}, with --quick {short}, with --durable {durable}.")
}

/// Which cells and workloads a run includes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum RunSize {
    /// Fewer and shorter workloads, with fewer keys. This takes minutes.
    Quick,
    /// Like [`Quick`](Self::Quick), plus every storage engine with 10 million keys.
    QuickWithManyKeys,
    /// All workloads on all combinations. This takes hours.
    Full,
    /// Puts, gets, memory and disk space for every combination of durable log, durable engine and
    /// transport.
    Durable,
}

/// The cells to measure.
#[derive(Clone, Debug)]
struct Matrix {
    size: RunSize,
    /// The base plan, from which each cell's plan is derived.
    plan: Plan,
    /// For each cell: the combination, the cluster size, and the measurements to run.
    cells: Vec<(Combination, usize, Plan)>,
}

impl Matrix {
    /// Selects the cells for a run. If `words` is not empty, only cells whose names contain one of
    /// them are included.
    fn new(size: RunSize, words: &[&str]) -> Self {
        let plan = match size {
            RunSize::Quick | RunSize::QuickWithManyKeys => quick_plan(),
            RunSize::Full => full_plan(),
            RunSize::Durable => {
                Plan { trials: vec![Trial::Get, Trial::Put, Trial::Million], ..quick_plan() }
            }
        };
        let mut cells = Vec::new();
        if size == RunSize::Durable {
            for combination in combination::durable_combinations() {
                cells.push((
                    combination,
                    TRANSPORT_MEMBERS,
                    cell_plan(&plan, combination, TRANSPORT_MEMBERS),
                ));
            }
        } else {
            for combination in combinations() {
                for &members in combination.cluster_sizes() {
                    cells.push((combination, members, cell_plan(&plan, combination, members)));
                }
                if size != RunSize::Quick && combination.differs_only_in_engine() {
                    cells.push((combination, 1, many_keys_plan(&plan, combination)));
                }
                if combination.differs_only_in_transport() {
                    cells.push((combination, TRANSPORT_MEMBERS, bad_link_plan(&plan, combination)));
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
        Self { size, plan, cells }
    }

    /// Estimates the duration of all cells on two cores.
    fn estimate(&self) -> Duration {
        self.cells.iter().map(|(.., plan)| plan.estimate(1)).sum()
    }

    /// Returns the file name of the Markdown table.
    fn table_file(&self) -> &'static str {
        if self.size == RunSize::Durable { "durable.md" } else { "matrix.md" }
    }

    /// Measures the cells that have no file in `directory` yet. Rewrites the Markdown, JSON and
    /// HTML reports after each cell.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be read or written, or if a cell's file is malformed.
    fn run(&self, contender: &Contender, directory: &Path) -> io::Result<Vec<MatrixCell>> {
        // `--durable` has its own directory, because its cells have the same names but fewer
        // workloads.
        let cell_dir =
            directory.join(if self.size == RunSize::Durable { "durable" } else { "cells" });
        fs::create_dir_all(&cell_dir)?;
        let mut done = Vec::new();
        // The ratio of actual to estimated time for the cells so far corrects the remaining
        // estimate.
        let mut estimated = Duration::ZERO;
        let mut actual = Duration::ZERO;
        for (position, (combination, members, plan)) in self.cells.iter().enumerate() {
            let name = cell::name(*combination, *members, plan);
            let left: Duration = self.cells[position..].iter().map(|cell| cell.2.estimate(1)).sum();
            let pace = if estimated.is_zero() { 1.0 } else { actual.div_duration_f64(estimated) };
            let left = format_estimate(left.mul_f64(pace));
            eprintln!("cell {} of {}, {left} left: {name}", position + 1, self.cells.len());
            let file = format!("{name}.json");
            let cell = match fs::read_to_string(cell_dir.join(&file)) {
                Ok(text) => MatrixCell::from_json(&text).map_err(io::Error::other)?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    let began = Instant::now();
                    let cell = MatrixCell::measure(contender, *combination, plan);
                    estimated += plan.estimate(1);
                    actual += began.elapsed();
                    save(&cell_dir, &file, &cell.to_json())?;
                    cell
                }
                Err(error) => return Err(error),
            };
            done.push(cell);
            self.write_reports(&done, directory)?;
        }
        Ok(done)
    }

    fn write_reports(&self, cells: &[MatrixCell], directory: &Path) -> io::Result<()> {
        if self.size == RunSize::Durable {
            return save(directory, self.table_file(), &output::by_combination(cells));
        }
        let conditions = Report::new(Vec::new(), &self.plan.settings()).conditions;
        save(directory, self.table_file(), &output::markdown(cells, &conditions))?;
        save(directory, "matrix.json", &output::json(cells, &conditions))?;
        save(directory, "matrix.html", &output::html(cells, &conditions))
    }
}

fn full_plan() -> Plan {
    let mut trials = Trial::value_variants().to_vec();
    // The in-memory components would need gigabytes for these values.
    trials.retain(|trial| *trial != Trial::Put256k);
    Plan {
        trials,
        rounds: 1,
        measured: Duration::from_secs(5),
        generator: GENERATOR,
        ..Plan::full()
    }
}

fn quick_plan() -> Plan {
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

fn cell_plan(plan: &Plan, combination: Combination, members: usize) -> Plan {
    let applies = |trial: &Trial| match trial {
        // A member with in-memory storage loses its data when it restarts.
        Trial::Restart => !combination.is_volatile(),
        Trial::Join => members > 1,
        _ => true,
    };
    let trials = plan.trials.iter().copied().filter(applies).collect();
    Plan { trials, members: vec![members], ..plan.clone() }
}

fn many_keys_plan(plan: &Plan, combination: Combination) -> Plan {
    let trials = vec![Trial::Million, Trial::Restart];
    let plan = Plan { trials, keys_max: MANY_KEYS, ..plan.clone() };
    cell_plan(&plan, combination, 1)
}

fn bad_link_plan(plan: &Plan, combination: Combination) -> Plan {
    let plan = Plan {
        trials: vec![Trial::Put],
        clients: vec![1, 100],
        // Packet loss is rare and slow to recover from, so measuring its effect takes longer.
        measured: 4 * plan.measured,
        settings: vec![Setting::BadLink],
        ..plan.clone()
    };
    cell_plan(&plan, combination, TRANSPORT_MEMBERS)
}

#[cfg(test)]
mod tests;
