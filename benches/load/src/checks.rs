//! Measures how much corruption checks delay puts.

use std::fmt::Write;
use std::thread;
use std::time::Duration;

use integration::Cluster;

use crate::snapshot::{Failure, with_puts};
use crate::versus::{Side, VALUE_BYTES};
use crate::{Pool, fill};

/// With so many keys, a check takes much longer than the time between two checks.
const KEYS: usize = 500_000;
/// The pairs of measurements, of which the medians count.
const ROUNDS: usize = 3;
/// How long the members run before a measurement, and during it.
const WARMUP: Duration = Duration::from_secs(2);
const MEASURED: Duration = Duration::from_secs(6);

/// Runs three members of each server in turns without checks, and with one check after the other.
/// Returns a table.
///
/// # Errors
///
/// If a server fails.
pub fn compare(sides: &[Side]) -> Result<String, Failure> {
    let mut table = "| p99 of puts, ms | calm | during checks | ratio |\n".to_owned();
    table += "|---|---|---|---|\n";
    for side in sides {
        let mut cluster = Cluster::start_of(&side.server, 3, &[]);
        fill(&mut Pool::open(&cluster.endpoints(), 1)?, 0, KEYS, VALUE_BYTES, &[])?;
        let mut rounds = [[0.0; ROUNDS]; 2];
        for round in 0..ROUNDS {
            for (p99, every) in rounds.iter_mut().zip(["0s", "100ms"]) {
                p99[round] = measure(&mut cluster, every)?;
            }
        }
        eprintln!("{}: {rounds:?}", side.name);
        let [calm, busy] = rounds.map(|mut p99| {
            p99.sort_by(f64::total_cmp);
            p99[ROUNDS / 2]
        });
        writeln!(table, "| {} | {calm:.2} | {busy:.2} | {:.2} |", side.name, busy / calm)?;
    }
    Ok(table)
}

fn measure(cluster: &mut Cluster, every: &str) -> Result<f64, Failure> {
    for member in &mut cluster.members {
        member.kill();
        member.remove_flags("--corrupt-check-time");
        member.add_flag(format!("--corrupt-check-time={every}"));
    }
    cluster.start_all();
    let leader = cluster.leader();
    thread::sleep(WARMUP);
    let wait = || {
        thread::sleep(MEASURED);
        Ok(())
    };
    Ok(with_puts(cluster.members[leader].client(), wait)?.1)
}
