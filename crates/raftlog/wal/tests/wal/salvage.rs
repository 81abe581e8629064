//! Tests which entries are salvaged from a damaged WAL.

use std::path::Path;

use raftlog_wal::Wal;
use raftlog_wal::files::Files;
use units::Index;

use crate::test_env::{WalTestEnv, append_and_sync, append_entries, entry, frame_offsets, marker};

/// Returns the term and the index of each salvaged entry.
fn salvage(env: &WalTestEnv, first: u64) -> Vec<(u64, u64)> {
    let log = Wal::salvage(env.files(), Path::new("/wal"), Index(first)).expect("reads");
    log.entries.iter().map(|entry| (entry.term.0, entry.index.0)).collect()
}

fn in_first_term(indexes: impl Iterator<Item = u64>) -> Vec<(u64, u64)> {
    indexes.map(|index| (1, index)).collect()
}

/// Writes the entries 1 to 9, three in each segment.
fn three_segments() -> WalTestEnv {
    let env = WalTestEnv::new(1, 4096);
    append_entries(&mut *env.create().expect("creates").log, 9, 1100);
    assert_eq!(env.segments().len(), 3);
    env
}

#[test]
fn an_intact_log_is_salvaged_from_any_index() {
    let env = three_segments();
    for first in 0..=10 {
        assert_eq!(salvage(&env, first), in_first_term(first.max(1)..=9));
    }
}

#[test]
fn a_salvage_ends_at_damage_unless_that_is_in_an_earlier_segment() {
    let env = three_segments();
    let path = &env.segments()[1];
    // Each entry is followed by a hard state. This is in the data of the last but one entry.
    let offset = frame_offsets(&env.bytes(path)).into_iter().nth_back(4).expect("it has frames");
    env.disk.flip_bits(path, offset as u64 + 500, 1).expect("the byte exists");
    assert_eq!(salvage(&env, 1), in_first_term(1..=4));
    assert_eq!(salvage(&env, 6), []);
    assert_eq!(salvage(&env, 7), in_first_term(7..=9));
}

#[test]
fn a_salvage_ends_at_a_missing_segment() {
    let env = three_segments();
    env.disk.remove(&env.segments()[1]).expect("removes");
    assert_eq!(salvage(&env, 1), in_first_term(1..=3));
}

#[test]
fn a_salvage_ends_at_a_segment_of_another_log() {
    let env = three_segments();
    let other = WalTestEnv::new(1, 4096);
    append_entries(&mut *other.create().expect("creates").log, 9, 1101);
    let path = &env.segments()[1];
    env.overwrite_file(path, &other.bytes(path));
    assert_eq!(salvage(&env, 1), in_first_term(1..=3));
}

#[test]
fn a_salvage_ends_at_an_index_that_could_overflow() {
    for (index, salvaged) in [(u64::MAX >> 1, 1), (1 << 63, 0)] {
        let env = WalTestEnv::new(1, 4096);
        let mut log = env.create().expect("creates").log;
        log.install(&marker(1, index - 1)).expect("installs");
        append_and_sync(&mut *log, &[entry(1, index, 9)], None);
        assert_eq!(salvage(&env, 1).len(), salvaged);
    }
}

#[test]
fn overwritten_entries_are_not_salvaged() {
    let env = WalTestEnv::new(1, 4096);
    let mut log = env.create().expect("creates").log;
    append_and_sync(&mut *log, &[1, 2, 3, 4].map(|index| entry(1, index, 9)), None);
    append_and_sync(&mut *log, &[entry(2, 2, 9), entry(2, 3, 9)], None);
    assert_eq!(salvage(&env, 1), [(1, 1), (2, 2), (2, 3)]);
    assert_eq!(salvage(&env, 3), [(2, 3)]);
    assert_eq!(salvage(&env, 4), []);
}

#[test]
fn a_salvage_starts_after_an_installed_snapshot() {
    let env = WalTestEnv::new(1, 4096);
    let mut log = env.create().expect("creates").log;
    append_entries(&mut *log, 2, 9);
    log.install(&marker(1, 3)).expect("installs");
    append_and_sync(&mut *log, &[entry(1, 4, 9)], None);
    assert_eq!(salvage(&env, 1), [(1, 4)]);
}
