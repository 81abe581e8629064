//! Tests when the WAL starts a new segment, and how it names it.

use raftlog::{Fault, ReadError};
use units::Index;

use crate::test_env::{
    WalTestEnv, append_and_sync, append_entries, entry, hard_state, read_all_entries,
};

#[test]
fn an_existing_larger_segment_is_filled_before_the_log_rotates() {
    let large_segment_env = WalTestEnv::new(1, 16_384);
    drop(large_segment_env.create().expect("creates"));
    let env = WalTestEnv { segment_bytes: 4096, ..large_segment_env };
    let mut log = env.open().expect("opens").log;
    append_entries(&mut *log, 12, 1000);
    assert_eq!(env.segments().len(), 1);
    for index in 13..=17 {
        append_and_sync(&mut *log, &[entry(1, index, 1000)], Some(hard_state(1, index - 1)));
    }
    drop(log);
    let segments = env.segments();
    assert_eq!(segments.len(), 2);
    assert_eq!(env.bytes(&segments[1]).len(), 4096);
    assert_eq!(read_all_entries(&*env.open().expect("opens").log.reader()).len(), 17);
}

/// etcd finds the segment of an entry by these names.
#[test]
fn a_segment_is_named_after_its_first_entry_in_the_directory_and_in_faults() {
    let env = WalTestEnv::new(1, 4096);
    let mut log = env.create().expect("creates").log;
    append_entries(&mut *log, 9, 1100);
    let paths = [(0, 0), (1, 4), (2, 7)]
        .map(|(sequence, first)| format!("/wal/{sequence:016x}-{first:016x}.wal"));
    assert_eq!(env.segments(), paths);
    env.disk.flip_bits(paths[1].as_ref(), 500, 1).expect("the byte exists");
    match log.reader().read(Index(4), Index(4), usize::MAX) {
        Err(ReadError::Fault(Fault::Corrupt { file, .. })) => assert_eq!(file, paths[1]),
        other => panic!("the damage is not reported: {other:?}"),
    }
}
