//! Tests a WAL whose existing segment was preallocated with a different size.

use crate::world::{World, contents, entry, fill, hard_state, store};

#[test]
fn a_longer_segment_is_filled_before_a_short_one_begins() {
    let long = World::new(1, 16_384);
    drop(long.create().expect("creates"));
    let world = World { segment_bytes: 4096, ..long };
    let mut log = world.open().expect("opens").log;
    fill(&mut *log, 12, 1000);
    assert_eq!(world.segments().len(), 1);
    for index in 13..=17 {
        store(&mut *log, &[entry(1, index, 1000)], Some(hard_state(1, index - 1)));
    }
    drop(log);
    let segments = world.segments();
    assert_eq!(segments.len(), 2);
    assert_eq!(world.bytes(&segments[1]).len(), 4096);
    assert_eq!(contents(&*world.open().expect("opens").log.reader()).len(), 17);
}
