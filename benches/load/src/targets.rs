//! The `targets` benchmark: checks servers against the project's performance targets, using a
//! regular gRPC client.
//!
//! Each measurement is a *row* of the result table. Rows that need the same data share a cluster.
//! All servers are measured on one data set before the next, so the values in a row are measured
//! close together in time.
//!
//! The rows for puts, gets and transactions also measure the *floor*: a minimal server that only
//! receives, replicates, syncs and responds. It shows the best result that this machine allows.

mod disk;
mod floor;
pub(crate) mod loads;
mod profile;
mod rows;
mod server_run;

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction::Set, Args};

use crate::contender::{ETCD, TestedServer, names};
use crate::options::{Choice, seconds, within};
use crate::report::{Report, plural};
use crate::runner::Runner;
use crate::wire::BenchError;
use floor::FloorCluster;
pub use floor::FloorOptions;
use loads::{KEYS, LoadRunner, MeasureOptions, wait_for_idle};
use rows::{DataSet, TargetRow};
use server_run::{ServerBinaries, ServerRun};

/// Compares servers with the goals for speed, with an ordinary gRPC client.
///
/// A round takes about six minutes, and 5 GiB in TMPDIR. Fails if a measurement fails, not if a
/// target is missed.
#[derive(Args, Debug)]
pub struct TargetsBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The servers to compare with, as for versus.
    #[arg(long, default_value = ETCD)]
    reference: String,
    /// The tool that saves a snapshot of the server to test; default: the one beside it.
    #[arg(long)]
    etcdctl: Option<PathBuf>,
    /// The tool that restores this snapshot; default: the one beside the server.
    #[arg(long)]
    etcdutl: Option<PathBuf>,
    /// As --etcdctl, for the first server to compare with.
    #[arg(long)]
    reference_etcdctl: Option<PathBuf>,
    /// As --etcdutl, for that server.
    #[arg(long)]
    reference_etcdutl: Option<PathBuf>,
    /// The measurements; default: all.
    #[arg(long, value_delimiter = ',', action = Set)]
    rows: Vec<TargetRow>,
    /// The runs of each server, each with new data.
    #[arg(long, default_value_t = 1, value_parser = within(1..))]
    rounds: usize,
    /// The duration of each load.
    #[arg(long, default_value = "4", value_parser = seconds)]
    seconds: Duration,
    /// Leave out the floor: a server that only receives, replicates, syncs and answers.
    #[arg(long)]
    no_floor: bool,
    /// Divide the servers' CPU time for puts, gets and transactions into its parts, with perf.
    #[arg(long)]
    profile: bool,
}

impl TargetsBench {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, BenchError> {
        let contenders = self.tested.with_references(self.reference.split(','))?;
        let rows = TargetRow::selected(&self.rows);
        let mut binaries = Vec::new();
        for (position, contender) in contenders.iter().enumerate() {
            let tools = match position {
                0 => [&self.reference_etcdctl, &self.reference_etcdutl],
                _ if position + 1 == contenders.len() => [&self.etcdctl, &self.etcdutl],
                _ => [&None; 2],
            };
            binaries.push(Some(ServerBinaries::find(contender, tools, &rows)?));
        }
        let rounds = plural(self.rounds, "round");
        let settings = format!("{rounds} of {:?} a load; generator: tonic", self.seconds);
        let mut runner = Runner::new(Report::new(names(&contenders), &settings));
        if !self.no_floor {
            runner.report.servers.push("floor".to_owned());
            binaries.push(None);
        }
        for rows in rows.chunk_by(|one, next| one.data_set() == next.data_set()) {
            runner.run_rounds(
                &TargetRow::list(rows),
                &binaries,
                self.rounds,
                |runner, binaries| {
                    let Some(binaries) = binaries else { return self.measure_floor(rows, runner) };
                    let mut run = ServerRun::start(binaries, rows, self.measurement())?;
                    for &row in rows {
                        runner.add(row.title(), &run.measure(row)?);
                    }
                    Ok(())
                },
            );
        }
        Ok(runner.finish())
    }

    fn measurement(&self) -> MeasureOptions {
        MeasureOptions { time: self.seconds, has_profile: self.profile }
    }

    fn measure_floor(&self, rows: &[TargetRow], runner: &mut Runner) -> Result<(), BenchError> {
        let DataSet::Small(members) = rows[0].data_set() else { return Ok(()) };
        let floor = FloorCluster::start(members)?;
        let endpoints = floor.endpoints()?;
        let pids = floor.pids();
        let loads = LoadRunner { endpoints, pids, keys: KEYS, options: self.measurement() };
        for &row in rows {
            wait_for_idle(&loads.pids)?;
            runner.add(row.title(), &loads.measure(row)?);
        }
        Ok(())
    }
}
