//! The simulator's entry point: runs one seed, first with faults and then without, and reports the
//! result.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use units::Time;

use super::World;
use crate::checks::Violation;
use crate::checks::linearizability::{self, Linearizability};
use crate::consensus_kind::ConsensusKind;
use crate::fault_kinds::{FaultKind, FaultKinds};
use crate::tally::{RunLog, Tally};
use crate::{backups, disasters, fleet};

/// How often a run with the autopilot also runs the startup model in `fleet.rs`. That takes far
/// less time than the main simulation.
const FLEET_RUNS: u64 = 10;

/// How often a run also runs the model in `disasters.rs`. Its rare cases take thousands of
/// sequences, and each costs about a hundredth of the main simulation.
const DISASTER_RUNS: u64 = 10;

/// How often a run also runs the model in `backups.rs`.
const BACKUP_RUNS: u64 = 2;

/// The options of a run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The consensus implementation of the members.
    pub consensus: ConsensusKind,
    /// Whether the members run the autopilot, which manages the membership. The same seed then
    /// produces a different run.
    pub autopilot: bool,
    /// The number of events with fault injection, after which all faults are repaired.
    pub events: u64,
    /// Faults that are not injected.
    pub without: FaultKinds,
    /// The maximum number of clients.
    pub clients_max: usize,
    /// Whether to write a log of the run.
    pub keeps_log: bool,
    /// Which checks verify the responses to clients.
    pub oracles: Oracles,
}

/// Which checks verify the responses to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Oracles {
    /// Both the comparison with the reference model and the linearizability search, independently
    /// of each other.
    Both,
    /// Only the linearizability search, which does not use the model. This tests the search itself.
    LinearizabilityOnly,
}

impl Options {
    /// Returns options with all faults, clients and checks, for this many events.
    #[must_use]
    pub fn new(events: u64) -> Self {
        let without = FaultKinds::default();
        let clients_max = usize::MAX;
        let keeps_log = false;
        let consensus = ConsensusKind::default();
        let oracles = Oracles::Both;
        Self { consensus, autopilot: false, events, without, clients_max, keeps_log, oracles }
    }
}

/// The result of a run without violations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The number of events.
    pub events: u64,
    /// The faults, and how often each happened.
    pub faults: BTreeMap<FaultKind, u64>,
    /// How many frames were lost, duplicated or delayed.
    pub disturbed: u64,
    /// How often other situations occurred.
    pub tally: Tally,
    /// The number of completed client requests.
    pub completed: u64,
    /// The number of comparisons that the checks have made.
    pub compared: u64,
    /// The number of client calls that the search has linearized.
    pub ordered: u64,
    /// The number of histories on which the search gave up: 1 or 0.
    pub too_hard: u64,
    /// The duration of the run in simulated time.
    pub simulated: Duration,
    /// A hash of all events. It is the same for the same seed.
    pub trace: u64,
}

/// The first violation of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The violated invariant.
    pub violation: Violation,
    /// The number of events before it.
    pub events: u64,
    /// The log of the run, if it was requested.
    pub log: Vec<String>,
}

/// Simulates a cluster with the faults of a seed. Then repairs all faults, and checks that the
/// cluster finishes its work.
///
/// # Errors
///
/// Returns the first invariant violation. A failed assertion in a member's code also counts as a
/// violation.
pub fn run(seed: u64, options: &Options) -> Result<Report, Box<Failure>> {
    let mut world = World::new(seed, options);
    // After a panic, only the log and the number of events are read from the world.
    let result = catch_unwind(AssertUnwindSafe(|| {
        for nth in 0..DISASTER_RUNS {
            let random = world.root.stream("disasters", nth);
            disasters::run(random, &mut world.checks.tally, &mut world.log)?;
            world.log = RunLog::new(options.keeps_log);
        }
        for nth in 0..BACKUP_RUNS {
            let random = world.root.stream("backups", nth);
            backups::run(random, &mut world.checks.tally, &mut world.log)?;
            world.log = RunLog::new(options.keeps_log);
        }
        for nth in (0..FLEET_RUNS).filter(|_| options.autopilot) {
            fleet::run(world.root.stream("fleet", nth), &mut world.checks.tally, &mut world.log)?;
            world.log = RunLog::new(options.keeps_log);
        }
        world.start_cluster()?;
        while world.events < options.events {
            world.step()?;
        }
        if world.has_lossy_failover() {
            world.lose_entries(options.events / 2)?;
        } else {
            world.heal()?;
        }
        let summary = world.check_linearizability()?;
        world.converge().map(|()| summary)
    }));
    let violation = match result {
        Ok(Ok(summary)) => return Ok(world.report(summary)),
        Ok(Err(violation)) => violation,
        Err(panic) => {
            let message = panic.downcast_ref::<String>().cloned();
            let message =
                message.or_else(|| panic.downcast_ref::<&str>().map(|it| (*it).to_owned()));
            Violation(format!("panic: {}", message.unwrap_or_default()))
        }
    };
    let log = std::mem::take(&mut world.log).into_lines();
    Err(Box::new(Failure { violation, events: world.events, log }))
}

/// The number of calls that the linearizability search has ordered, and whether it gave up.
struct SearchSummary {
    calls: u64,
    too_hard: bool,
}

impl World {
    /// Searches for an order of the clients' calls that explains their responses.
    fn check_linearizability(&self) -> Result<SearchSummary, Violation> {
        let calls = self.clients.calls.relevant();
        match linearizability::search(&calls) {
            Linearizability::Linearizable => {
                Ok(SearchSummary { calls: calls.len() as u64, too_hard: false })
            }
            Linearizability::NotLinearizable { call } => {
                let linearizability::ClientCall { operation, outcome, .. } = &calls[call];
                Err(Violation::not_linearizable(&format!(
                    "that {operation:?} was answered with {outcome:?}"
                )))
            }
            Linearizability::TooHard => Ok(SearchSummary { calls: 0, too_hard: true }),
        }
    }

    fn report(&self, summary: SearchSummary) -> Report {
        let mut tally = self.checks.tally.clone();
        tally.merge(&self.network.tally);
        let mut faults = self.faults.clone();
        for member in self.members.values() {
            member.disk.add_to_tally(&mut tally);
            if member.disk.misdirected() > 0 {
                *faults.entry(FaultKind::Misdirect).or_default() += member.disk.misdirected();
            }
        }
        Report {
            tally,
            events: self.events,
            faults,
            disturbed: self.network.disturbed,
            completed: self.clients.completed,
            compared: self.checks.compared,
            ordered: summary.calls,
            too_hard: u64::from(summary.too_hard),
            simulated: self.now.since(Time::ZERO),
            trace: self.trace.finish(),
        }
    }
}
