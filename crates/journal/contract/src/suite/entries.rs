//! Conformance tests of appends and reads, for any journal.

use alloc::vec;
use std::thread;

use units::Index;

use super::{
    FENCE, FENCED, World, append, batch, checkpoint, create_with_leader, has_pieces, head,
    put_pieces, read, test_entries,
};
use crate::{Batch, Head};

pub(super) fn an_append_takes_effect_once(world: &mut dyn World) {
    let journal = &mut *create_with_leader(world, "appended");
    let other_connection = &mut *world.connect("appended");
    let before = head(journal);
    let after = append(journal, 2, 4);
    let Head { beat, bytes, .. } = after;
    assert_eq!(after, Head { last: Index(4), commit: Index(1), beat, bytes, ..before });
    assert!(beat > before.beat && bytes > before.bytes);
    for misplaced in [batch(2, 4), batch(2, 5), batch(4, 4), batch(6, 6)] {
        assert_eq!(other_connection.append(FENCE, &misplaced), FENCED);
    }
    let page = read(other_connection, 2, usize::MAX);
    assert_eq!((page.head, page.entries), (after, test_entries(2, 4)));

    let mut large = batch(5, 6);
    large.entries[0].data = vec![0xff_u8; 4 << 20].into();
    large.entries[1].data.clear();
    journal.append(FENCE, &large).expect("a batch of several MiB must be accepted");
    assert!(
        read(other_connection, 5, 1).entries == large.entries,
        "a large batch must be read back unchanged"
    );
}

pub(super) fn an_empty_batch_advances_the_heartbeat_and_commit_index(world: &mut dyn World) {
    let journal = &mut *create_with_leader(world, "idle");
    let mut before = append(journal, 2, 3);
    for (reported, commit) in [(3, 3), (3, 3), (1, 3)] {
        let empty = Batch { after: Index(3), commit: Index(reported), entries: vec![] };
        let after = journal.append(FENCE, &empty).expect("the journal ends at 3");
        assert_eq!(after, Head { beat: after.beat, commit: Index(commit), ..before });
        assert!(after.beat > before.beat);
        before = after;
    }
    assert_eq!(journal.append(FENCE, &batch(3, 2)), FENCED);
    assert_eq!(read(journal, 2, usize::MAX).entries, test_entries(2, 3));
}

pub(super) fn reads_stay_within_their_bounds(world: &mut dyn World) {
    let journal = &mut *create_with_leader(world, "read");
    for first in [2, 5, 8] {
        append(journal, first, first + 2);
    }
    // Each case has the first index, the byte limit, and the expected last index (0 for no
    // entries). A batch is a little over 300 bytes.
    let cases = [(2, 0, 0), (2, 1, 4), (2, 450, 7), (4, 1, 4), (6, 9_999, 10), (11, 9_999, 0)];
    for (first, bytes_max, last) in cases {
        let entries = read(journal, first, bytes_max).entries;
        assert_eq!(entries, test_entries(first, last), "{bytes_max} bytes from {first}");
    }
    assert!(read(journal, 0, usize::MAX).entries.is_empty());
    assert!(read(journal, u64::MAX, usize::MAX).entries.is_empty());
}

pub(super) fn a_read_is_consistent_during_concurrent_writes(world: &mut dyn World) {
    let writer = &mut *create_with_leader(world, "busy");
    let reader = &mut *world.connect("busy");
    head(reader);
    thread::scope(|scope| {
        let writer_thread = scope.spawn(move || {
            for index in 2..100 {
                append(writer, index, index);
                if index % 20 == 0 {
                    let new_checkpoint = checkpoint(index, index - 1);
                    put_pieces(writer, new_checkpoint);
                    writer
                        .put_checkpoint(FENCE, new_checkpoint)
                        .expect("the checkpoint is complete");
                    writer.trim(FENCE).expect("the fence must still be current");
                }
            }
        });
        let mut first = 2;
        while !writer_thread.is_finished() {
            let page = read(reader, first, usize::MAX);
            let Head { trimmed, commit, last, .. } = page.head;
            assert!(trimmed <= commit && commit <= last, "{:?}", page.head);
            assert_eq!(
                page.entries,
                test_entries(first, if first > trimmed.0 { last.0 } else { 0 })
            );
            first = first.max(trimmed.0 + 1);
        }
    });
}

pub(super) fn clusters_do_not_affect_each_other(world: &mut dyn World) {
    let mut journals = [create_with_leader(world, "one"), create_with_leader(world, "One")];
    for journal in &mut journals {
        append(&mut **journal, 2, 3);
        put_pieces(&mut **journal, checkpoint(1, 2));
    }
    let [changed, untouched] = &mut journals;
    let changed = &mut **changed;
    let untouched = &mut **untouched;
    let before = read(untouched, 1, usize::MAX);
    append(changed, 4, 4);
    put_pieces(changed, checkpoint(2, 4));
    changed.put_checkpoint(FENCE, checkpoint(2, 4)).expect("the checkpoint is complete");
    changed.trim(FENCE).expect("the fence must still be current");
    assert_eq!(read(untouched, 1, usize::MAX), before);
    assert!(has_pieces(untouched, checkpoint(1, 2)));
    assert_eq!(untouched.put_checkpoint(FENCE, checkpoint(2, 3)), FENCED);
}
