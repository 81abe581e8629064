//! Compares servers with the project's goals for speed, with an ordinary gRPC client.
//!
//! Rows that need the same data share a cluster. The servers take turns on each such store, so the
//! figures of a row are measured close in time. Rows of puts, gets and transactions have a third
//! side, the floor: a server that only receives, replicates, syncs and answers.

mod disk;
mod floor;
pub(crate) mod loads;
mod profile;
mod rows;
mod server_run;

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction::Set, Args};

use crate::options::{Choice, seconds, within};
use crate::report::{Report, plural};
use crate::runner::Runner;
use crate::side::{ETCD, Tested, names};
use crate::wire::Broken;
pub use floor::Floor;
use floor::FloorCluster;
use loads::{KEYS, LoadRunner, Measurement, rest};
use rows::{Row, Store};
use server_run::{Programs, ServerRun};

/// Compares servers with the goals for speed, with an ordinary gRPC client.
///
/// A round takes about six minutes, and 5 GiB in TMPDIR. Fails if a measurement fails, not if a
/// target is missed.
#[derive(Args, Debug)]
pub struct Targets {
    #[command(flatten)]
    tested: Tested,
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
    rows: Vec<Row>,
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

impl Targets {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, Broken> {
        let sides = self.tested.after(self.reference.split(','))?;
        let (rows, mut programs) = (Row::selected(&self.rows), Vec::new());
        for (position, side) in sides.iter().enumerate() {
            let tools = match position {
                0 => [&self.reference_etcdctl, &self.reference_etcdutl],
                _ if position + 1 == sides.len() => [&self.etcdctl, &self.etcdutl],
                _ => [&None; 2],
            };
            programs.push(Some(Programs::find(side, tools, &rows)?));
        }
        let rounds = plural(self.rounds, "round");
        let settings = format!("{rounds} of {:?} a load; generator: tonic", self.seconds);
        let mut runner = Runner::new(Report::new(names(&sides), &settings));
        if !self.no_floor {
            runner.report.servers.push("floor".to_owned());
            programs.push(None);
        }
        for rows in rows.chunk_by(|one, next| one.store() == next.store()) {
            runner.turns(&Row::list(rows), &programs, self.rounds, |runner, programs| {
                let Some(programs) = programs else { return self.measure_floor(rows, runner) };
                let mut turn = ServerRun::start(programs, rows, self.measurement())?;
                for &row in rows {
                    runner.add(row.title(), &turn.measure(row)?);
                }
                Ok(())
            });
        }
        Ok(runner.finish())
    }

    fn measurement(&self) -> Measurement {
        Measurement { time: self.seconds, has_profile: self.profile }
    }

    fn measure_floor(&self, rows: &[Row], runner: &mut Runner) -> Result<(), Broken> {
        let Store::Small(members) = rows[0].store() else { return Ok(()) };
        let floor = FloorCluster::start(members)?;
        let (endpoints, pids) = (floor.endpoints()?, floor.pids());
        let loads = LoadRunner { endpoints, pids, keys: KEYS, measurement: self.measurement() };
        for &row in rows {
            rest(&loads.pids)?;
            runner.add(row.title(), &loads.measure(row)?);
        }
        Ok(())
    }
}
