//! Runs the simulator on a fixed set of seeds that every change must pass. `cargo xtask sim` runs
//! many more.

use sim::{ConsensusKind, Options, Tally, run};

/// The number of events in a run, which amounts to a few seconds of a cluster with faults.
const EVENTS: u64 = 2_000;

/// Seeds in which a leader removes itself while other members lag. They have exposed bugs in
/// consensus implementations.
const LEADER_REMOVAL_SEEDS: [u64; 1] = [2_105];

/// Situations that the runs with a journal must cover.
const JOURNAL_SITUATIONS: [&str; 7] = [
    "journal trimmed",
    "journal: write fenced",
    "journal: write unknown",
    "loss found",
    "member removed",
    "put",
    "snapshot installed",
];

/// Situations that the runs with the autopilot must cover.
const AUTOPILOT_SITUATIONS: [&str; 17] = [
    "autopilot: dead voter",
    "autopilot: leadership moved",
    "autopilot: surplus voter",
    "disaster: cloned",
    "disaster: cloned on its timeline",
    "disaster: fenced",
    "disaster: forced",
    "disaster: forced again",
    "disaster: restore survived",
    "disaster: restored",
    "disaster: rolled back",
    "disaster: split reported",
    "fleet: healed",
    "fleet: repaired",
    "fleet: restored",
    "fleet: set aside",
    "learner promoted",
];

fn run_seeds(seeds: impl IntoIterator<Item = u64>, consensus: ConsensusKind) {
    for seed in seeds {
        if let Err(failure) = run(seed, &Options { consensus, ..Options::new(EVENTS) }) {
            panic!("seed {seed}, after {} events: {}", failure.events, failure.violation);
        }
    }
}

#[test]
fn random_runs_violate_no_invariant() {
    run_seeds(1..=150, ConsensusKind::Raft);
}

#[test]
fn runs_with_raftrs_violate_no_invariant() {
    run_seeds((1..=50).chain(LEADER_REMOVAL_SEEDS), ConsensusKind::Raftrs);
}

#[test]
fn runs_with_mixed_consensus_violate_no_invariant() {
    run_seeds((1..=50).chain(LEADER_REMOVAL_SEEDS), ConsensusKind::Either);
}

#[test]
fn runs_with_a_journal_violate_no_invariant_and_cover_its_faults() {
    assert_coverage(
        &JOURNAL_SITUATIONS,
        60,
        &Options { consensus: ConsensusKind::Journal, ..Options::new(EVENTS) },
    );
}

#[test]
fn runs_with_the_autopilot_violate_no_invariant_and_cover_its_actions() {
    assert_coverage(
        &AUTOPILOT_SITUATIONS,
        8,
        &Options { autopilot: true, ..Options::new(3 * EVENTS) },
    );
}

fn assert_coverage(situations: &[&str], seeds: u64, options: &Options) {
    let mut tally = Tally::default();
    for seed in 1..=seeds {
        match run(seed, options) {
            Ok(report) => tally.merge(&report.tally),
            Err(failure) => panic!("seed {seed}: {}", failure.violation),
        }
    }
    for &situation in situations {
        assert!(tally.iter().any(|(what, _)| what == situation), "no run has: {situation}");
    }
}

#[test]
fn a_seed_always_produces_the_same_run() {
    for (seed, consensus) in (1_000_001..=1_000_012).zip(ConsensusKind::ALL.into_iter().cycle()) {
        let options = Options { consensus, ..Options::new(EVENTS) };
        assert_eq!(run(seed, &options), run(seed, &options), "seed {seed} of {}", consensus.name());
    }
}
