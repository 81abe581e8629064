//! Journal tests of checkpoints (snapshots that are stored in chunks, called pieces) and of
//! trimming.

use alloc::vec;
use std::thread;

use units::{Index, Term};

use super::{
    CLUSTER, FENCE, FENCED, LEADER, World, append, checkpoint, commands, create_with_leader,
    has_pieces, head, put_pieces, read,
};
use crate::{Batch, Checkpoint, Error, Head, PIECE_BYTES_MAX};

pub(super) fn a_cluster_is_created_only_from_a_complete_checkpoint(world: &mut dyn World) {
    let journal = &mut *world.connect("restored");
    let from = checkpoint(1, 70);
    let large = vec![0xff_u8; PIECE_BYTES_MAX];
    for number in [0, 0, 2] {
        journal.put_piece(from.id, number, &large).expect("a piece needs no cluster");
    }
    assert_eq!(journal.piece(from.id, 1), Ok(None));
    assert_eq!(journal.create(CLUSTER, Some(from)), FENCED);
    assert_eq!(journal.head(), Ok(None));
    journal.put_piece(from.id, 1, b"").expect("a piece may be empty");
    let index = from.position.index;
    let created = Head {
        cluster: CLUSTER,
        term: from.position.term,
        leader: None,
        beat: 0,
        last: index,
        commit: index,
        trimmed: index,
        bytes: 0,
        checkpoint: Some(from),
    };
    assert_eq!(journal.create(CLUSTER, Some(from)), Ok(created));
    assert!(journal.piece(from.id, 0) == Ok(Some(large.into())), "a large piece has changed");
    journal.acquire(&created, Term(2), LEADER).expect("the head is unchanged");
    assert!(read(journal, 70, 1).entries.is_empty());
    assert_eq!(read(journal, 71, 1).entries, Batch::opening(Term(2), index).entries);
}

pub(super) fn an_incomplete_or_out_of_range_checkpoint_is_fenced(world: &mut dyn World) {
    let journal = &mut *create_with_leader(world, "checkpointed");
    let before = append(journal, 2, 5);
    let new = checkpoint(1, 4);
    assert_eq!(journal.put_checkpoint(FENCE, new), FENCED);
    put_pieces(journal, new);
    assert_eq!(journal.put_checkpoint(FENCE, Checkpoint { pieces: 3, ..new }), FENCED);
    assert_eq!(journal.put_checkpoint(FENCE, checkpoint(1, 6)), FENCED);
    assert_eq!(head(journal), before);
    let after = Head { commit: Index(4), checkpoint: Some(new), ..before };
    assert_eq!(journal.put_checkpoint(FENCE, new), Ok(after));
    assert_eq!(journal.put_checkpoint(FENCE, new), Ok(after));
    assert_eq!(read(journal, 2, 1).entries, commands(2, 5));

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
    let [abandoned, old, new] = [checkpoint(1, 2), checkpoint(2, 3), checkpoint(3, 5)];
    put_pieces(journal, abandoned);
    assert_eq!(journal.trim(FENCE), Ok(before));
    assert_eq!(journal.piece(abandoned.id, 0), Ok(None));
    for stored in [Checkpoint { pieces: 20, ..old }, new] {
        put_pieces(journal, stored);
        journal.put_checkpoint(FENCE, stored).expect("the checkpoint is complete");
    }
    let after = journal.trim(FENCE).expect("the fence holds");
    let (index, bytes) = (new.position.index, after.bytes);
    let expected = Head { commit: index, trimmed: index, bytes, checkpoint: Some(new), ..before };
    assert_eq!(after, expected);
    assert!(0 < bytes && bytes < before.bytes, "{bytes} of {} bytes", before.bytes);
    assert_eq!(journal.trim(FENCE), Ok(after));
    assert!((0..20).all(|number| journal.piece(old.id, number) == Ok(None)));
    assert!(has_pieces(journal, new));
    assert!(read(journal, 5, usize::MAX).entries.is_empty());
    let page = read(journal, 6, usize::MAX);
    assert_eq!((page.reigns.len(), page.entries), (1, commands(6, 7)));
}

/// A trim with an unknown outcome can run while the leader completes the next checkpoint.
pub(super) fn a_late_trim_does_not_damage_a_checkpoint(world: &mut dyn World) {
    let journal = &mut *create_with_leader(world, "late");
    let late = &mut *world.connect("late");
    for id in 0..20 {
        let new = checkpoint(id, 1);
        put_pieces(journal, new);
        let stored = thread::scope(|scope| {
            scope.spawn(|| late.trim(FENCE).expect("the fence holds"));
            journal.put_checkpoint(FENCE, new)
        });
        match stored {
            Ok(_) => assert!(has_pieces(journal, new), "the newest checkpoint lacks a piece"),
            Err(error) => assert_eq!(error, Error::Fenced),
        }
    }
}
