//! Measures what clients see when a cluster loses its leader.
//!
//! A *round* starts a new cluster with default timers, puts a light load on all members, and hits
//! one member with a [`Fault`]. It ends when the clients of the other members succeed again. A
//! *cell* contains the rounds with one server, one size of cluster and one fault.
//!
//! ```text
//!   compare ──► round ──► fault      signals, strace, or a router that drops packets
//!      │          ├─────► clients    a writer and a reader at each member
//!      │          └─────► history    all requests; pauses, errors and possible versions
//!      └──────► report               table, targets, JSON and plot, after every cell
//! ```

mod clients;
mod fault;
mod history;
mod report;
mod round;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use parking_lot::Mutex;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

pub use self::fault::Fault;
use self::report::Cell;
pub use self::report::FailoverReport;
use self::round::Setup;
use crate::recorder::{clock, write_whole};
use crate::report::plural;
use crate::versus::{Side, reason};
use crate::wire::Broken;

/// A smaller cluster has no quorum after a fault.
const MEMBERS_MIN: usize = 3;

/// With these two limits, the members of all clusters that run at the same time have addresses in
/// a [`Link`](crate::Link).
const MEMBERS_MAX: usize = 7;
const OVERLAP_MAX: usize = 9;

/// Twenty rounds then take as long as three. Most clients of etcd hang for seven of a round's nine
/// seconds, so about one of these clusters is busy at a time.
const OVERLAP_USUAL: usize = 7;

/// The report keeps the latencies of all rounds in memory.
const ROUNDS_MAX: usize = 1_000;

/// About the duration of a round in which etcd waits for its timeouts. The starts of overlapping
/// rounds are spread over it.
const SLOW_ROUND: Duration = Duration::from_secs(9);

/// The rounds of a comparison.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Schedule {
    /// The sizes of clusters.
    pub members: Vec<usize>,
    /// The faults.
    pub faults: Vec<Fault>,
    /// The rounds for each server, size and fault.
    pub rounds: usize,
    /// How many rounds of the reference run at the same time, if they mostly wait for timers.
    pub overlap: usize,
}

impl Schedule {
    /// Twenty rounds of each fault of the leader, with three and five members.
    pub fn usual() -> Self {
        let faults = Fault::ALL.into_iter().filter(|fault| fault.hits_leader()).collect();
        Self { members: vec![3, 5], faults, rounds: 20, overlap: OVERLAP_USUAL }
    }

    fn check(&self) -> Result<(), Broken> {
        let within = |name: &str, value: usize, least: usize, most: usize| {
            if (least..=most).contains(&value) {
                return Ok(());
            }
            Err(Broken(format!("{name} must be from {least} to {most}, not {value}")))
        };
        for &members in &self.members {
            within("--members", members, MEMBERS_MIN, MEMBERS_MAX)?;
        }
        within("--rounds", self.rounds, 1, ROUNDS_MAX)?;
        within("--overlap", self.overlap, 1, OVERLAP_MAX)
    }
}

/// Runs the schedule with each server that is given. After each cell, it prints a line to stderr
/// and updates `failover.md`, `failover.json` and `failover.svg` in the folder.
///
/// From this call on, SIGINT and SIGTERM do not end the process. They end the comparison, which
/// kills its members and removes their data and networks.
///
/// # Errors
///
/// If the schedule is invalid, this machine cannot cause one of its faults, the folder cannot be
/// written, or a signal arrives. A round that fails is listed in the report instead.
pub fn compare(
    reference: Option<&Side>,
    candidate: Option<&Side>,
    schedule: &Schedule,
    folder: Option<&Path>,
) -> Result<FailoverReport, Broken> {
    schedule.check()?;
    let interrupted = watch_signals()?;
    schedule.faults.iter().try_for_each(|fault| fault.check_possible())?;
    let roles = [(reference, false), (candidate, true)].into_iter();
    let sides: Vec<(&Side, bool)> =
        roles.filter_map(|(side, is_candidate)| Some((side?, is_candidate))).collect();
    let names = sides.iter().map(|(side, _)| side.name.clone()).collect();
    let mut report = FailoverReport::new(names);
    save(&report, folder)?;
    let started = Instant::now();
    for &fault in &schedule.faults {
        for &members in &schedule.members {
            for (server, &(side, is_candidate)) in sides.iter().enumerate() {
                let is_slow = !is_candidate && fault.hits_leader() && fault != Fault::Term;
                let overlap = if is_slow { schedule.overlap.min(schedule.rounds) } else { 1 };
                let (rounds, failures) = (Vec::new(), Vec::new());
                let cell = Cell { server, is_candidate, members, fault, overlap, rounds, failures };
                let cell = fill(cell, side, schedule.rounds, &interrupted);
                if interrupted.load(Ordering::Relaxed) {
                    return Err(Broken("interrupted by a signal".to_owned()));
                }
                eprintln!("{} {}: {}", clock(started.elapsed()), report.name(&cell), cell.brief());
                report.add(cell);
                save(&report, folder)?;
            }
        }
    }
    Ok(report)
}

/// Runs the rounds of a cell, on one thread for each of those that overlap.
fn fill(cell: Cell, side: &Side, rounds: usize, interrupted: &AtomicBool) -> Cell {
    let (members, fault, overlap) = (cell.members, cell.fault, cell.overlap);
    let (cell, begun) = (Mutex::new(cell), AtomicUsize::new(0));
    let work = |lane: usize| {
        thread::sleep(SLOW_ROUND.mul_f64(lane as f64 / overlap as f64));
        let setup = Setup { side, members, fault, lane, interrupted };
        while !interrupted.load(Ordering::Relaxed) && begun.fetch_add(1, Ordering::Relaxed) < rounds
        {
            // `integration` panics if a server does not start.
            let result = catch_unwind(AssertUnwindSafe(|| setup.run()));
            match result.unwrap_or_else(|panic| Err(Broken(reason(&*panic)))) {
                Ok(round) => cell.lock().rounds.push(round),
                Err(Broken(why)) => {
                    eprintln!(
                        "{}, {}: a round failed: {why}",
                        side.name,
                        plural(members, "member")
                    );
                    cell.lock().failures.push(why);
                }
            }
        }
    };
    thread::scope(|scope| {
        let work = &work;
        for lane in 0..overlap {
            scope.spawn(move || work(lane));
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

fn save(report: &FailoverReport, folder: Option<&Path>) -> Result<(), Broken> {
    let Some(folder) = folder else { return Ok(()) };
    let write = || -> io::Result<()> {
        fs::create_dir_all(folder)?;
        write_whole(folder, "failover.md", &report.markdown())?;
        write_whole(folder, "failover.json", &format!("{:#}\n", report.json()))?;
        report.plot().map_or(Ok(()), |plot| write_whole(folder, "failover.svg", &plot))
    };
    write().map_err(|error| Broken(format!("cannot write to {}: {error}", folder.display())))
}

#[cfg(test)]
mod tests {
    use super::Schedule;

    #[test]
    fn the_usual_schedule_has_every_fault_of_the_leader() {
        let names: Vec<_> = Schedule::usual().faults.iter().map(|fault| fault.name()).collect();
        assert_eq!(names, ["kill", "freeze", "cut", "stall", "term"]);
        assert_eq!(Schedule::usual().check(), Ok(()));
    }

    #[test]
    fn numbers_out_of_range_are_rejected() {
        let error = |schedule: Schedule| schedule.check().expect_err("it is invalid").to_string();
        let small = Schedule { members: vec![3, 2], ..Schedule::usual() };
        assert_eq!(error(small), "--members must be from 3 to 7, not 2");
        assert!(error(Schedule { rounds: 0, ..Schedule::usual() }).starts_with("--rounds"));
        assert!(error(Schedule { overlap: 0, ..Schedule::usual() }).starts_with("--overlap"));
        assert!(error(Schedule { overlap: 10, ..Schedule::usual() }).starts_with("--overlap"));
    }
}
