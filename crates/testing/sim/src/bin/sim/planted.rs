//! Plants bugs on purpose, to test that the checks find them.

use std::process::ExitCode;

#[cfg(feature = "planted")]
use sim::{ConsensusPart, Options, Oracles, Violation};
#[cfg(feature = "planted")]
use units::planted::PlantedBug;

/// Fails, because this program was built without planted bugs.
#[cfg(not(feature = "planted"))]
pub(crate) fn run(_names: &[String]) -> ExitCode {
    eprintln!("built without planted bugs: use --features planted, or cargo xtask sim planted");
    ExitCode::from(2)
}

/// Fails, because this program was built without planted bugs.
#[cfg(not(feature = "planted"))]
pub(crate) fn plant(_name: &str) -> Option<()> {
    None
}

/// Plants the bug with this name.
#[cfg(feature = "planted")]
pub(crate) fn plant(name: &str) -> Option<()> {
    let mut bugs = PlantedBug::ALL.iter().map(|(bug, _)| *bug);
    PlantedBug::plant(Some(bugs.find(|bug| format!("{bug:?}") == name)?));
    Some(())
}

/// Plants each bug, or those that are named, and runs seeds until a check finds it. For bugs that
/// clients can see, this is repeated with the search for an order as the only check.
#[cfg(feature = "planted")]
pub(crate) fn run(names: &[String]) -> ExitCode {
    let is_chosen = |bug: &PlantedBug| names.is_empty() || names.contains(&format!("{bug:?}"));
    let mut all: Vec<_> = PlantedBug::ALL.iter().map(|(bug, _)| *bug).filter(is_chosen).collect();
    // The simulator does not run the crate `api`.
    all.retain(|bug| !format!("{bug:?}").starts_with("Api"));
    if all.len() < names.len() {
        eprintln!("not all of these bugs exist: {}", names.join(" "));
        return ExitCode::from(2);
    }
    let begun = crate::soak::cpu_time();
    println!("{:22} {:>6} {:>8}  violation", "bug", "seeds", "CPU s");
    let missed = all.iter().filter(|bug| !is_found(**bug, Oracles::Both)).count();
    println!("{} of {} found", all.len() - missed, all.len());
    println!("with the search for an order as the only check:");
    let seen: Vec<_> = SEEN_BY_CLIENTS.into_iter().filter(is_chosen).collect();
    let unseen = seen.iter().filter(|bug| !is_found(**bug, Oracles::OrderAlone)).count();
    println!("{} of {} found", seen.len() - unseen, seen.len());
    if let (Some(begun), Some(end)) = (begun, crate::soak::cpu_time()) {
        println!("all in {:.0} CPU s", end.saturating_sub(begun).as_secs_f64());
    }
    if missed + unseen == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Bugs that the search for an order must find without other checks.
#[cfg(feature = "planted")]
const SEEN_BY_CLIENTS: [PlantedBug; 4] = [
    PlantedBug::CompareOfNothing,
    PlantedBug::ReadBeforeApplied,
    PlantedBug::ReadBeforeOpened,
    PlantedBug::StaleRead,
];

/// Bugs in the consensus part `journal`. All others are looked for with `raft`.
#[cfg(feature = "planted")]
const OF_JOURNAL: [PlantedBug; 9] = [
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

/// Prints how soon the bug is found. Returns whether it was found.
#[cfg(feature = "planted")]
fn is_found(bug: PlantedBug, judge: Oracles) -> bool {
    let name = format!("{bug:?}");
    match look_for(bug, judge) {
        Some(Found { seeds, cpu, words }) => {
            println!("{name:22} {seeds:>6} {:>8.2}  {}", cpu.as_secs_f64(), short(&words));
            true
        }
        None => {
            println!("{name:22} was not found in {SEEDS_MAX} seeds");
            false
        }
    }
}

/// The maximum number of seeds for each bug. They take less than a minute of CPU, because 2,000
/// take 50 s. The number is the same on every machine, regardless of its speed.
#[cfg(feature = "planted")]
const SEEDS_MAX: u64 = 2_200;

#[cfg(feature = "planted")]
struct Found {
    seeds: u64,
    cpu: std::time::Duration,
    words: String,
}

/// Runs on one thread and from seed 1 on, so that the results are those of one core.
#[cfg(feature = "planted")]
fn look_for(bug: PlantedBug, judge: Oracles) -> Option<Found> {
    let begun = crate::soak::cpu_time()?;
    PlantedBug::plant(Some(bug));
    let part = if OF_JOURNAL.contains(&bug) { ConsensusPart::Journal } else { ConsensusPart::Raft };
    let mut found = None;
    for (runs, seed) in (1..=SEEDS_MAX).zip((1..).filter(|seed| sim::can_show(bug, *seed, part))) {
        let failure = sim::run(seed, &Options { part, judge, ..Options::of(crate::EVENTS) });
        // If the search is tested alone, violations that other checks find do not count.
        let counts = |it: &Violation| judge == Oracles::Both || it.is_of_order();
        let failure = failure.err().filter(|failure| counts(&failure.violation));
        let cpu = crate::soak::cpu_time()?.saturating_sub(begun);
        if let Some(failure) = failure {
            found = Some(Found { seeds: runs, cpu, words: failure.violation.to_string() });
        }
        if found.is_some() {
            break;
        }
    }
    PlantedBug::plant(None);
    found
}

#[cfg(feature = "planted")]
fn short(words: &str) -> String {
    let line = words.lines().next().unwrap_or_default();
    line.chars().take(90).collect()
}
