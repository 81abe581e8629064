//! Mutation testing for the simulator: enables deliberate ("planted") bugs in the production code,
//! one at a time, and verifies that the checks detect each of them.

use std::process::ExitCode;

#[cfg(feature = "planted")]
use sim::{ConsensusKind, Options, Oracles, Violation};
#[cfg(feature = "planted")]
use units::planted::PlantedBug;

/// Fails, because this binary was built without the `planted` feature.
#[cfg(not(feature = "planted"))]
pub(crate) fn run(_names: &[String]) -> ExitCode {
    eprintln!("built without planted bugs: use --features planted, or cargo xtask sim planted");
    ExitCode::from(2)
}

/// Returns `None`, because this binary was built without the `planted` feature.
#[cfg(not(feature = "planted"))]
pub(crate) fn plant(_name: &str) -> Option<()> {
    None
}

/// Enables the bug with this name. Returns `None` if there is no such bug.
#[cfg(feature = "planted")]
pub(crate) fn plant(name: &str) -> Option<()> {
    let mut bugs = PlantedBug::ALL.iter().map(|(bug, _)| *bug);
    PlantedBug::plant(Some(bugs.find(|bug| format!("{bug:?}") == name)?));
    Some(())
}

/// Enables each named bug, or each bug if `names` is empty, and runs seeds until a check detects
/// it. Bugs that are visible to clients are tested again with the linearizability search as the
/// only check.
#[cfg(feature = "planted")]
pub(crate) fn run(names: &[String]) -> ExitCode {
    let is_chosen = |bug: &PlantedBug| names.is_empty() || names.contains(&format!("{bug:?}"));
    let mut all: Vec<_> = PlantedBug::ALL.iter().map(|(bug, _)| *bug).filter(is_chosen).collect();
    // The simulator does not run the `api` crate.
    all.retain(|bug| !format!("{bug:?}").starts_with("Api"));
    if all.len() < names.len() {
        eprintln!("not all of these bugs exist: {}", names.join(" "));
        return ExitCode::from(2);
    }
    let cpu_start = crate::soak::cpu_time();
    println!("{:22} {:>6} {:>8}  violation", "bug", "seeds", "CPU s");
    let missed = all.iter().filter(|bug| !detect_and_report(**bug, Oracles::Both)).count();
    println!("{} of {} found", all.len() - missed, all.len());
    println!("with the search for an order as the only check:");
    let visible: Vec<_> = CLIENT_VISIBLE_BUGS.into_iter().filter(is_chosen).collect();
    let unseen = visible
        .iter()
        .filter(|bug| !detect_and_report(**bug, Oracles::LinearizabilityOnly))
        .count();
    println!("{} of {} found", visible.len() - unseen, visible.len());
    if let (Some(cpu_start), Some(end)) = (cpu_start, crate::soak::cpu_time()) {
        println!("all in {:.0} CPU s", end.saturating_sub(cpu_start).as_secs_f64());
    }
    if missed + unseen == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Bugs that the linearizability search must detect without the other checks.
#[cfg(feature = "planted")]
const CLIENT_VISIBLE_BUGS: [PlantedBug; 4] = [
    PlantedBug::CompareOfNothing,
    PlantedBug::ReadBeforeApplied,
    PlantedBug::ReadBeforeOpened,
    PlantedBug::StaleRead,
];

/// Bugs that need `journal` consensus. All others are tested with `raft`.
#[cfg(feature = "planted")]
const JOURNAL_BUGS: [PlantedBug; 9] = [
    PlantedBug::CheckpointUnverified,
    PlantedBug::FencedBatchRepeated,
    PlantedBug::FormerMemberKeepsUrl,
    PlantedBug::HeardMemberExpires,
    PlantedBug::HistoryUnchecked,
    PlantedBug::ReadUnconfirmed,
    PlantedBug::TrimPassesReader,
    PlantedBug::UnknownTakenAsDone,
    PlantedBug::VisibleEntryApplied,
];

/// Runs seeds until the bug is detected, and prints how long that took. Returns whether it was
/// detected.
#[cfg(feature = "planted")]
fn detect_and_report(bug: PlantedBug, oracles: Oracles) -> bool {
    let name = format!("{bug:?}");
    match detect(bug, oracles) {
        Some(Detection { seeds, cpu, message }) => {
            println!("{name:22} {seeds:>6} {:>8.2}  {}", cpu.as_secs_f64(), truncate(&message));
            true
        }
        None => {
            println!("{name:22} was not found in {SEEDS_MAX} seeds");
            false
        }
    }
}

/// The maximum number of seeds per bug. They take less than a minute of CPU time, because 2,000
/// take 50 s. The limit is a count, so that the result does not depend on the machine's speed.
#[cfg(feature = "planted")]
const SEEDS_MAX: u64 = 2_200;

#[cfg(feature = "planted")]
struct Detection {
    seeds: u64,
    cpu: std::time::Duration,
    message: String,
}

/// Runs seeds from 1 upward until one detects the bug. It uses one thread, so the measured time is
/// that of one core.
#[cfg(feature = "planted")]
fn detect(bug: PlantedBug, oracles: Oracles) -> Option<Detection> {
    let cpu_start = crate::soak::cpu_time()?;
    PlantedBug::plant(Some(bug));
    let consensus =
        if JOURNAL_BUGS.contains(&bug) { ConsensusKind::Journal } else { ConsensusKind::Raft };
    let mut found = None;
    for (runs, seed) in
        (1..=SEEDS_MAX).zip((1..).filter(|seed| sim::can_trigger(bug, *seed, consensus)))
    {
        let failure =
            sim::run(seed, &Options { consensus, oracles, ..Options::new(crate::EVENTS) });
        // If the search is tested alone, violations that other checks find do not count.
        let counts = |it: &Violation| oracles == Oracles::Both || it.is_linearizability();
        let failure = failure.err().filter(|failure| counts(&failure.violation));
        let cpu = crate::soak::cpu_time()?.saturating_sub(cpu_start);
        if let Some(failure) = failure {
            found = Some(Detection { seeds: runs, cpu, message: failure.violation.to_string() });
        }
        if found.is_some() {
            break;
        }
    }
    PlantedBug::plant(None);
    found
}

#[cfg(feature = "planted")]
fn truncate(message: &str) -> String {
    let line = message.lines().next().unwrap_or_default();
    line.chars().take(90).collect()
}
