//! Runs a few simulator seeds as part of a plain `cargo test`. The `sim` crate is not a default
//! workspace member, because `cargo build` would then compile it, and build its simulated disk into
//! the server.

use sim::{ConsensusKind, Options, run};

#[test]
fn simulated_clusters_violate_no_invariant() {
    let raft = || Options::new(2_000);
    let journal = Options { consensus: ConsensusKind::Journal, ..raft() };
    for (seeds, options) in [(8, raft()), (3, journal), (1, Options { autopilot: true, ..raft() })]
    {
        for seed in 1..=seeds {
            if let Err(failure) = run(seed, &options) {
                panic!("seed {seed} with {options:?}: {}", failure.violation);
            }
        }
    }
}
