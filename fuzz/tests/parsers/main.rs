//! Runs all fuzz targets without libFuzzer, and compares the certificate verifier with Go's.

mod findings;
mod verifier;

use std::{env, panic};

use fastrand::Rng;
use fuzz::{TARGETS, mutate};

/// Returns a test's iteration count: the value of an environment variable, or a default that takes
/// a few seconds.
fn iterations(env_var: &str, default: u64) -> u64 {
    env::var(env_var).map_or(default, |number| number.parse().expect("the variable is a number"))
}

#[test]
fn seeds_and_their_mutations_pass_all_checks() {
    let mut failures = Vec::new();
    for target in TARGETS {
        let name = target.name;
        let seeds = target.seeds();
        let mut accepts = |input: &[u8]| {
            panic::catch_unwind(|| target.check(input)).unwrap_or_else(|_| {
                failures.push(format!("{name}: b\"{}\"", input.escape_ascii()));
                false
            })
        };
        let valid = seeds.iter().filter(|seed| accepts(seed)).count();
        let mut rejected = 0;
        for (number, seed) in (0..iterations("ETCDD_MUTATIONS", 500)).zip(seeds.iter().cycle()) {
            let mut random = Rng::with_seed(number);
            let mut input = seed.clone();
            for _ in 0..random.u8(1..4) {
                mutate(&mut random, &mut input);
            }
            rejected += usize::from(!accepts(&input));
        }
        println!(
            "{name}: {valid} of {} seeds are valid, {rejected} mutations are not",
            seeds.len()
        );
        if valid < seeds.len() / 10 || rejected == 0 {
            failures.push(format!("{name}: the inputs do not reach both results"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
