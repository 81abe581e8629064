//! Conformance tests of checkpoints and trimming, for any journal.

use alloc::vec;
use std::thread;

use units::{Index, Term};

use super::{
    CLUSTER, FENCE, FENCED, LEADER, World, append, checkpoint, create_with_leader, has_pieces,
    head, put_pieces, read, test_entries,
};
use crate::{Batch, Checkpoint, Error, Head, PIECE_BYTES_MAX};

pub(super) fn a_cluster_is_created_only_from_a_complete_checkpoint(world: &mut dyn World) {
    let journal = &mut *world.connect("restored");
    let initial = checkpoint(1, 70);
    let large_piece = vec![0xff_u8; PIECE_BYTES_MAX];
    for number in [0, 0, 2] {
        journal
            .put_piece(initial.id, number, &large_piece)
            .expect("a piece must be accepted before the cluster exists");
    }
    assert_eq!(journal.piece(initial.id, 1), Ok(None));
    assert_eq!(journal.create(CLUSTER, Some(initial)), FENCED);
    assert_eq!(journal.head(), Ok(None));
    journal.put_piece(initial.id, 1, b"").expect("an empty piece must be accepted");
    let index = initial.position.index;
    let created = Head {
        cluster: CLUSTER,
        term: initial.position.term,
        leader: None,
        beat: 0,
        last: index,
        commit: index,
        trimmed: index,
        bytes: 0,
        checkpoint: Some(initial),
    };
    assert_eq!(journal.create(CLUSTER, Some(initial)), Ok(created));
    assert!(
        journal.piece(initial.id, 0) == Ok(Some(large_piece.into())),
        "a large piece must be read back unchanged"
    );
    journal.acquire(&created, Term(2), LEADER).expect("the head is unchanged");
    assert!(read(journal, 70, 1).entries.is_empty());
    assert_eq!(read(journal, 71, 1).entries, Batch::opening(Term(2), index).entries);
}

pub(super) fn an_incomplete_or_out_of_range_checkpoint_is_fenced(world: &mut dyn World) {
    let journal = &mut *create_with_leader(world, "checkpointed");
    let before = append(journal, 2, 5);
    let newest = checkpoint(1, 4);
    assert_eq!(journal.put_checkpoint(FENCE, newest), FENCED);
    put_pieces(journal, newest);
    assert_eq!(journal.put_checkpoint(FENCE, Checkpoint { pieces: 3, ..newest }), FENCED);
    assert_eq!(journal.put_checkpoint(FENCE, checkpoint(1, 6)), FENCED);
    assert_eq!(head(journal), before);
    let after = Head { commit: Index(4), checkpoint: Some(newest), ..before };
    assert_eq!(journal.put_checkpoint(FENCE, newest), Ok(after));
    assert_eq!(journal.put_checkpoint(FENCE, newest), Ok(after));
    assert_eq!(read(journal, 2, 1).entries, test_entries(2, 5));

    put_pieces(journal, checkpoint(2, 4));
    assert_eq!(journal.put_checkpoint(FENCE, checkpoint(2, 3)), FENCED);
    let before = append(journal, 6, 6);
    let after = Head { checkpoint: Some(checkpoint(2, 4)), ..before };
    assert_eq!(journal.put_checkpoint(FENCE, checkpoint(2, 4)), Ok(after));
}

pub(super) fn a_trim_keeps_the_newest_checkpoint_and_later_entries(world: &mut dyn World) {
    let journal = &mut *create_with_leader(world, "trimmed");
    append(journal, 2, 4);
    let before = append(journal, 5, 7);
    let abandoned = checkpoint(1, 2);
    let old = checkpoint(2, 3);
    let newest = checkpoint(3, 5);
    put_pieces(journal, abandoned);
    assert_eq!(journal.trim(FENCE), Ok(before));
    assert_eq!(journal.piece(abandoned.id, 0), Ok(None));
    for stored in [Checkpoint { pieces: 20, ..old }, newest] {
        put_pieces(journal, stored);
        journal.put_checkpoint(FENCE, stored).expect("the checkpoint is complete");
    }
    let after = journal.trim(FENCE).expect("the fence must still be current");
    let index = newest.position.index;
    let bytes = after.bytes;
    let expected =
        Head { commit: index, trimmed: index, bytes, checkpoint: Some(newest), ..before };
    assert_eq!(after, expected);
    assert!(0 < bytes && bytes < before.bytes, "{bytes} of {} bytes", before.bytes);
    assert_eq!(journal.trim(FENCE), Ok(after));
    assert!((0..20).all(|number| journal.piece(old.id, number) == Ok(None)));
    assert!(has_pieces(journal, newest));
    assert!(read(journal, 5, usize::MAX).entries.is_empty());
    let page = read(journal, 6, usize::MAX);
    assert_eq!((page.reigns.len(), page.entries), (1, test_entries(6, 7)));
}

/// A trim whose outcome was unknown can take effect later, while the leader is publishing the next
/// checkpoint.
pub(super) fn a_late_trim_does_not_damage_a_checkpoint(world: &mut dyn World) {
    let journal = &mut *create_with_leader(world, "late");
    let second_connection = &mut *world.connect("late");
    for id in 0..20 {
        let newest = checkpoint(id, 1);
        put_pieces(journal, newest);
        let stored = thread::scope(|scope| {
            scope.spawn(|| second_connection.trim(FENCE).expect("the fence must still be current"));
            journal.put_checkpoint(FENCE, newest)
        });
        match stored {
            Ok(_) => assert!(
                has_pieces(journal, newest),
                "the newest checkpoint must have all its pieces"
            ),
            Err(error) => assert_eq!(error, Error::Fenced),
        }
    }
}
