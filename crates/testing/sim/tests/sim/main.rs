//! Seeds that every change must pass. `cargo xtask sim` runs many more.

use sim::{ConsensusPart, Options, Tally, run};

/// The number of events of a run: a few seconds of a cluster with faults.
const EVENTS: u64 = 2_000;

/// Seeds in which a leader removes itself while others are behind. Consensus parts have failed
/// here.
const OF_LEAVING: [u64; 1] = [2_105];

/// Situations that the runs with a journal must contain.
const OF_JOURNALS: [&str; 7] = [
    "journal trimmed",
    "journal: write fenced",
    "journal: write unknown",
    "loss found",
    "member removed",
    "put",
    "snapshot installed",
];

/// Situations that the runs with the autopilot must contain.
const OF_AUTOPILOTS: [&str; 20] = [
    "autopilot: dead voter",
    "autopilot: leadership moved",
    "autopilot: surplus voter",
    "disaster: backup expired",
    "disaster: cloned",
    "disaster: cloned on its timeline",
    "disaster: fenced",
    "disaster: forced",
    "disaster: forced again",
    "disaster: repaired",
    "disaster: restore survived",
    "disaster: restored",
    "disaster: rolled back",
    "disaster: split reported",
    "disaster: target taken over",
    "fleet: healed",
    "fleet: repaired",
    "fleet: restored",
    "fleet: set aside",
    "learner promoted",
];

fn run_worlds(seeds: impl IntoIterator<Item = u64>, part: ConsensusPart) {
    for seed in seeds {
        if let Err(failure) = run(seed, &Options { part, ..Options::of(EVENTS) }) {
            panic!("seed {seed}, after {} events: {}", failure.events, failure.violation);
        }
    }
}

#[test]
fn random_worlds_violate_no_invariant() {
    run_worlds(1..=150, ConsensusPart::Raft);
}

#[test]
fn worlds_with_raftrs_violate_no_invariant() {
    run_worlds((1..=50).chain(OF_LEAVING), ConsensusPart::Raftrs);
}

#[test]
fn worlds_with_mixed_consensus_violate_no_invariant() {
    run_worlds((1..=50).chain(OF_LEAVING), ConsensusPart::Either);
}

#[test]
fn worlds_with_a_journal_violate_no_invariant_and_meet_its_faults() {
    meet(&OF_JOURNALS, 60, &Options { part: ConsensusPart::Journal, ..Options::of(EVENTS) });
}

#[test]
fn worlds_with_the_autopilot_violate_no_invariant_and_meet_its_steps() {
    meet(&OF_AUTOPILOTS, 8, &Options { autopilot: true, ..Options::of(3 * EVENTS) });
}

fn meet(situations: &[&str], seeds: u64, options: &Options) {
    let mut tally = Tally::default();
    for seed in 1..=seeds {
        match run(seed, options) {
            Ok(report) => tally.join(&report.tally),
            Err(failure) => panic!("seed {seed}: {}", failure.violation),
        }
    }
    for &situation in situations {
        assert!(tally.iter().any(|(what, _)| what == situation), "no run has: {situation}");
    }
}

#[test]
fn a_seed_always_gives_the_same_world() {
    for (seed, part) in (1_000_001..=1_000_012).zip(ConsensusPart::ALL.into_iter().cycle()) {
        let options = Options { part, ..Options::of(EVENTS) };
        assert_eq!(run(seed, &options), run(seed, &options), "seed {seed} of {}", part.name());
    }
}
