//! Kills members with SIGKILL many times while clients write at full speed. `cargo xtask nemesis`
//! covers more kinds of faults and more components, but with a light load.
//!
//! etcd 3.4.23 passes these tests. etcd 3.5.0 to 3.5.2 fail occasionally: they may save the applied
//! index before the changes of its entry. After a crash, members can then have equal indexes and
//! different revisions.

use std::env;
use std::str::FromStr;

use fastrand::Rng;
use integration::{Cluster, Load};

/// The number of rounds if `ETCDD_ROUNDS` is not set.
const ROUNDS: usize = 10;

/// The number of rounds for RocksDB, which the nemesis runs in the test suites do not cover.
const ROCKSDB_ROUNDS: usize = 3;

/// With a low snapshot count, members constantly take snapshots and trim their logs, so kills also
/// hit those steps.
#[test]
fn five_members_survive_rounds_of_kill_9_with_snapshots() {
    run_kill_rounds(5, &["--snapshot-count=200"], ROUNDS);
}

#[test]
fn members_with_log_and_engine_in_rocksdb_survive_kill_9() {
    let flags = ["--raft-log=rocksdb", "--backend=rocksdb", "--snapshot-count=200"];
    run_kill_rounds(3, &flags, ROCKSDB_ROUNDS);
}

/// Parses the number in an environment variable, if it is set.
pub(crate) fn env_number<T: FromStr>(name: &str) -> Option<T> {
    let text = env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}, which is not a number")))
}

/// In each round, between one and all members are killed while clients write. One of the others may
/// be paused at the same time.
fn run_kill_rounds(members: usize, flags: &[&str], rounds: usize) {
    let rounds = env_number("ETCDD_ROUNDS").unwrap_or(rounds);
    let seed = env_number("ETCDD_SEED").unwrap_or_else(|| fastrand::u64(..));
    println!("members: {members} {flags:?}, rounds: {rounds}, ETCDD_SEED={seed}");
    let mut rng = Rng::with_seed(seed);
    let mut cluster = Cluster::start_with(members, flags);
    let load = Load::start("load", cluster.endpoints(), 6);
    let mut kills = 0;
    for round in 0..rounds {
        load.wait_for_more(rng.u64(20..200));
        let mut order: Vec<usize> = (0..members).collect();
        rng.shuffle(&mut order);
        let (killed, others) = order.split_at(rng.usize(1..=members));
        let paused = others.first().copied().filter(|_| rng.bool());
        println!("round {round}: kill {killed:?}, pause {paused:?}");
        if let Some(paused) = paused {
            cluster.members[paused].pause();
        }
        for &position in killed {
            cluster.members[position].kill();
            kills += 1;
        }
        if killed.len() + usize::from(paused.is_some()) <= (members - 1) / 2 {
            load.wait_for_more(20);
        }
        if let Some(paused) = paused {
            cluster.members[paused].resume();
        }
        cluster.start_members(killed);
    }
    load.wait_for_more(100);
    let ledger = load.finish();
    cluster.check_only_writes(&ledger);
    println!(
        "members: {members} {flags:?}, rounds: {rounds}, kills: {kills}: {} acknowledged writes \
         are there on each, revisions are continuous, hashes are equal",
        ledger.len()
    );
}
