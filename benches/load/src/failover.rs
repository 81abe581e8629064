//! Measures what clients see when a cluster loses its leader.
//!
//! A *round* starts a new cluster with default timers, puts a light load on all members, and hits
//! one member with a fault. It ends when the clients of the other members succeed again. A
//! *cell* contains the rounds with one server, one size of cluster and one fault.
//!
//! ```text
//!       run ──► round ──► fault      signals, strace, or a router that drops packets
//!      │          ├─────► clients    a writer and a reader at each member
//!      │          └─────► history    all requests; pauses, errors and possible versions
//!      ├──────► libraries            instead: Go's client and ours, which choose their member
//!      └──────► report               table, targets, JSON and plot, after every cell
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
use self::libraries::{Comparison, Scenario};
use self::report::Cell;
use self::round::{Setup, check_signals, spread};
use crate::options::{Choice, within};
use crate::report::Report;
use crate::runner::{Runner, attempt, save};
use crate::side::{ETCD, Side, Tested, names};
use crate::wire::Broken;

/// A smaller cluster has no quorum after a fault.
const MEMBERS_MIN: u64 = 3;

/// With these two limits, the members of all clusters that run at the same time have addresses in
/// a [`Link`](nemesis::Link).
const MEMBERS_MAX: u64 = 7;
const OVERLAP_MAX: u64 = 9;

/// Twenty rounds then take as long as three. Most clients of etcd hang for seven of a round's nine
/// seconds, so about one of these clusters is busy at a time.
const OVERLAP_USUAL: usize = 7;

/// The report keeps the latencies of all rounds in memory.
const ROUNDS_MAX: u64 = 1_000;

/// Hits the leader of a new cluster under load, and reports the pauses and errors of clients.
///
/// This takes about 15 minutes, and 5 GiB in TMPDIR. Fails if a put is lost or applied twice, a
/// round has no result, or etcdd does not recover. Targets do not count, because they depend on the
/// machine.
#[derive(Args, Debug)]
pub struct Failover {
    #[command(flatten)]
    tested: Tested,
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
    #[arg(long, default_value_t = OVERLAP_USUAL, value_parser = within(1..=OVERLAP_MAX))]
    overlap: usize,
    /// The folder for failover.md, failover.json and failover.svg, or for libraries.md.
    #[arg(long)]
    output: Option<PathBuf>,
}

impl Failover {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    ///
    /// From this call on, SIGINT and SIGTERM do not end the process. They end the comparison, which
    /// kills its members and removes their data and networks.
    pub fn run(&self) -> Result<bool, Broken> {
        let has = |name| self.servers.iter().any(|server| server == name);
        let both = [
            has("etcd").then(|| Side::find(&self.reference)),
            has("etcdd").then(|| self.tested.side()),
        ];
        let sides: Vec<Side> = both.into_iter().flatten().collect::<Result<_, _>>()?;
        let interrupted = watch_signals()?;
        let tested = usize::from(has("etcd"));
        if let Some(given) = &self.libraries {
            let runner = Comparison {
                scenarios: Scenario::selected(given),
                sides: &sides,
                tested,
                rounds: self.rounds,
                overlap: self.overlap,
                interrupted: &interrupted,
            }
            .run()?;
            if let Some(folder) = &self.output {
                save(folder, "libraries.md", &runner.report.markdown())?;
            }
            return Ok(runner.finish());
        }
        self.faults.iter().try_for_each(|fault| fault.check_possible())?;
        let mut runner = Runner::new(Report::new(names(&sides), &report::settings()));
        runner.report.tested = tested;
        let mut cells = Vec::new();
        self.save(&runner.report, &cells)?;
        for &fault in &self.faults {
            for &members in &self.members {
                runner.members = Some(members);
                runner.turns(&fault.name(), &sides, 1, |runner, side| {
                    let (server, is_candidate) = (runner.server, runner.is_tested());
                    let is_slow = !is_candidate && fault.hits_leader() && fault != Fault::Term;
                    let overlap = if is_slow { self.overlap.min(self.rounds) } else { 1 };
                    let (rounds, failures) = (Vec::new(), Vec::new());
                    let cell =
                        Cell { server, is_candidate, members, fault, overlap, rounds, failures };
                    let cell = fill(cell, side, self.rounds, &interrupted);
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

    fn save(&self, report: &Report, cells: &[Cell]) -> io::Result<()> {
        let Some(folder) = &self.output else { return Ok(()) };
        save(folder, "failover.md", &format!("# Failover\n\n{}", report.markdown()))?;
        save(folder, "failover.json", &format!("{:#}\n", report::json(report, cells)))?;
        report::plot(report, cells).map_or(Ok(()), |plot| save(folder, "failover.svg", &plot))
    }
}

/// Runs the rounds of a cell.
fn fill(cell: Cell, side: &Side, rounds: usize, interrupted: &AtomicBool) -> Cell {
    let (members, fault, overlap) = (cell.members, cell.fault, cell.overlap);
    let cell = Mutex::new(cell);
    spread(rounds, overlap, interrupted, |_, lane| {
        match attempt(|| Setup { side, members, fault, lane, interrupted }.run()) {
            Ok(round) => cell.lock().rounds.push(round),
            Err(Broken(why)) => cell.lock().failures.push(why),
        }
    });
    cell.into_inner()
}

/// Returns a flag that SIGINT and SIGTERM set. If they ended the process, a frozen member would
/// stay, because it does not handle the terminal's signal.
fn watch_signals() -> io::Result<Arc<AtomicBool>> {
    let interrupted = Arc::new(AtomicBool::new(false));
    let runtime = Builder::new_current_thread().enable_io().build()?;
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let _context = runtime.enter();
        let (mut signals, interrupted) = (signal(kind)?, Arc::clone(&interrupted));
        runtime.spawn(async move {
            signals.recv().await;
            interrupted.store(true, Ordering::Relaxed);
        });
    }
    let wait = move || runtime.block_on(std::future::pending::<()>());
    thread::Builder::new().name("signals".into()).spawn(wait)?;
    Ok(interrupted)
}
