//! Tests a WAL whose existing segment was preallocated with a different size.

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
