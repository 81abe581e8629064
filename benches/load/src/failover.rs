//! The `failover` benchmark: measures the pause and the errors that clients see when a cluster
//! loses its leader.
//!
//! A *round* starts a new cluster with default timeouts, puts a light load on all members, and
//! injects a fault into one member. It ends when the clients of the other members succeed again. A
//! *cell* holds the rounds for one combination of server, cluster size and fault.
//!
//! ```text
//! run ──► round ──► fault      signals, strace, or a router that drops packets
//!  │        ├─────► clients    a writer and a reader for each member
//!  │        └─────► history    all requests; pauses, errors and possible key versions
//!  ├────► libraries            with --libraries: the Go and Rust clients, which fail over
//!  └────► report               table, targets, JSON and plot, updated after every cell
//! ```

mod clients;
mod fault;
mod history;
mod libraries;
mod report;
mod round;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{io, thread};

use clap::{ArgAction::Set, Args};
use parking_lot::Mutex;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use self::fault::Fault;
use self::libraries::{LibraryComparison, Scenario};
use self::report::FailoverCell;
use self::round::{RoundSetup, check_signals, run_staggered};
use crate::contender::{Contender, ETCD, TestedServer, names};
use crate::options::{Choice, within};
use crate::report::Report;
use crate::runner::{Runner, catch_panic, save};
use crate::wire::BenchError;

/// A smaller cluster has no quorum after a fault.
const MEMBERS_MIN: u64 = 3;

/// These two limits ensure that a [`SimulatedNetwork`](nemesis::SimulatedNetwork) has enough
/// addresses for the members of all concurrent clusters.
const MEMBERS_MAX: u64 = 7;
const OVERLAP_MAX: u64 = 9;

/// With this many concurrent rounds, twenty rounds take as long as three. Most of etcd's clients
/// hang for seven of a round's nine seconds, so only about one cluster is busy at a time.
const OVERLAP_DEFAULT: usize = 7;

/// The report keeps the latencies of all rounds in memory.
const ROUNDS_MAX: u64 = 1_000;

/// Hits the leader of a new cluster under load, and reports the pauses and errors of clients.
///
/// This takes about 15 minutes, and 5 GiB in TMPDIR. Fails if a put is lost or applied twice, a
/// round has no result, or etcdd does not recover. Targets do not count, because they depend on the
/// machine.
#[derive(Args, Debug)]
pub struct FailoverBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The server to compare with, as for versus.
    #[arg(long, default_value = ETCD)]
    reference: String,
    /// The reference, the server to test, or both.
    #[arg(long, default_value = "etcd,etcdd", value_delimiter = ',', action = Set)]
    #[arg(value_parser = ["etcd", "etcdd"])]
    servers: Vec<String>,
    /// The sizes of clusters.
    #[arg(long, default_value = "3,5", value_delimiter = ',', action = Set)]
    #[arg(value_parser = within(MEMBERS_MIN..=MEMBERS_MAX))]
    members: Vec<usize>,
    /// The faults. A cut needs root, ip and /dev/net/tun. A stall needs strace.
    #[arg(long, default_value = "kill,freeze,cut,stall,term", value_delimiter = ',', action = Set)]
    faults: Vec<Fault>,
    /// Measures client libraries and their watchers instead, in these scenarios or in all. Each
    /// hits a leader and a follower of three members. Three rounds take about six minutes.
    #[arg(long, num_args = 0..=1, value_delimiter = ',', action = Set)]
    #[arg(value_name = "SCENARIOS", conflicts_with_all = ["members", "faults"])]
    libraries: Option<Vec<Scenario>>,
    /// The rounds for each server, size and fault.
    #[arg(long, default_value_t = 20, value_parser = within(1..=ROUNDS_MAX))]
    rounds: usize,
    /// How many rounds of etcd run at the same time, if they mostly wait for timers. With
    /// --libraries, those of etcdd overlap too.
    #[arg(long, default_value_t = OVERLAP_DEFAULT, value_parser = within(1..=OVERLAP_MAX))]
    overlap: usize,
    /// The folder for failover.md, failover.json and failover.svg, or for libraries.md.
    #[arg(long)]
    output: Option<PathBuf>,
}

impl FailoverBench {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    ///
    /// Installs handlers for SIGINT and SIGTERM. Instead of terminating the process, these signals
    /// abort the benchmark, which kills its members and removes their data and networks.
    pub fn run(&self) -> Result<bool, BenchError> {
        let has = |name| self.servers.iter().any(|server| server == name);
        let both = [
            has("etcd").then(|| Contender::find(&self.reference)),
            has("etcdd").then(|| self.tested.contender()),
        ];
        let contenders: Vec<Contender> = both.into_iter().flatten().collect::<Result<_, _>>()?;
        let interrupted = watch_signals()?;
        let tested = usize::from(has("etcd"));
        if let Some(scenarios) = &self.libraries {
            let runner = LibraryComparison {
                scenarios: Scenario::selected(scenarios),
                contenders: &contenders,
                tested,
                rounds: self.rounds,
                overlap: self.overlap,
                interrupted: &interrupted,
            }
            .run()?;
            if let Some(directory) = &self.output {
                save(directory, "libraries.md", &runner.report.markdown())?;
            }
            return Ok(runner.finish());
        }
        self.faults.iter().try_for_each(|fault| fault.check_prerequisites())?;
        let mut runner = Runner::new(Report::new(names(&contenders), &report::settings()));
        runner.report.tested = tested;
        let mut cells = Vec::new();
        self.save(&runner.report, &cells)?;
        for &fault in &self.faults {
            for &members in &self.members {
                runner.members = Some(members);
                runner.run_rounds(&fault.name(), &contenders, 1, |runner, contender| {
                    let server = runner.server;
                    let is_candidate = runner.is_tested();
                    let is_slow = !is_candidate && fault.targets_leader() && fault != Fault::Term;
                    let overlap = if is_slow { self.overlap.min(self.rounds) } else { 1 };
                    let rounds = Vec::new();
                    let failures = Vec::new();
                    let cell = FailoverCell {
                        server,
                        is_candidate,
                        members,
                        fault,
                        overlap,
                        rounds,
                        failures,
                    };
                    let cell = run_cell(cell, contender, self.rounds, &interrupted);
                    check_signals(&interrupted)?;
                    cell.report(runner);
                    cells.push(cell);
                    Ok(self.save(&runner.report, &cells)?)
                });
                check_signals(&interrupted)?;
            }
        }
        Ok(runner.finish())
    }

    fn save(&self, report: &Report, cells: &[FailoverCell]) -> io::Result<()> {
        let Some(directory) = &self.output else { return Ok(()) };
        save(directory, "failover.md", &format!("# Failover\n\n{}", report.markdown()))?;
        save(directory, "failover.json", &format!("{:#}\n", report::json(report, cells)))?;
        report::plot(report, cells).map_or(Ok(()), |plot| save(directory, "failover.svg", &plot))
    }
}

/// Runs the rounds of a cell.
fn run_cell(
    cell: FailoverCell,
    contender: &Contender,
    rounds: usize,
    interrupted: &AtomicBool,
) -> FailoverCell {
    let members = cell.members;
    let fault = cell.fault;
    let overlap = cell.overlap;
    let cell = Mutex::new(cell);
    run_staggered(rounds, overlap, interrupted, |_, slot| {
        match catch_panic(|| RoundSetup { contender, members, fault, slot, interrupted }.run()) {
            Ok(round) => cell.lock().rounds.push(round),
            Err(BenchError(why)) => cell.lock().failures.push(why),
        }
    });
    cell.into_inner()
}

/// Returns a flag that is set on SIGINT or SIGTERM. If these signals terminated the process, a
/// frozen member would be left behind, because it does not handle the terminal's signal.
fn watch_signals() -> io::Result<Arc<AtomicBool>> {
    let interrupted = Arc::new(AtomicBool::new(false));
    let runtime = Builder::new_current_thread().enable_io().build()?;
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let _context = runtime.enter();
        let mut signals = signal(kind)?;
        let interrupted = Arc::clone(&interrupted);
        runtime.spawn(async move {
            signals.recv().await;
            interrupted.store(true, Ordering::Relaxed);
        });
    }
    let wait = move || runtime.block_on(std::future::pending::<()>());
    thread::Builder::new().name("signals".into()).spawn(wait)?;
    Ok(interrupted)
}
