//! Conformance tests of creating a cluster, acquiring a term (becoming its leader) and fencing, for
//! any journal.

use alloc::vec::Vec;
use std::sync::Barrier;
use std::thread;

use units::{ClusterId, Index, NodeId, Term};

use super::{
    CLUSTER, FENCE, FENCED, LEADER, OTHER_MEMBER, World, append, batch, checkpoint,
    create_with_leader, has_pieces, head, put_pieces, read,
};
use crate::{Batch, Error, Fence, Head, Journal, Page, Reign};

/// The number of members that race each other, which is enough for their calls to overlap.
const RACERS: u64 = 4;

pub(super) fn a_cluster_is_created_once(world: &mut dyn World) {
    let journal = &mut *world.connect("created");
    assert_eq!(journal.head(), Ok(None));
    assert_eq!(journal.read(Index(1), Term(0), 1), Ok(None));
    assert_eq!(journal.append(FENCE, &batch(2, 2)), FENCED);
    let empty = Head {
        cluster: CLUSTER,
        term: Term(0),
        leader: None,
        beat: 0,
        last: Index(0),
        commit: Index(0),
        trimmed: Index(0),
        bytes: 0,
        checkpoint: None,
    };
    assert_eq!(journal.acquire(&empty, Term(1), LEADER), FENCED);
    assert_eq!(journal.create(CLUSTER, None), Ok(empty));
    assert_eq!(journal.create(CLUSTER, None), FENCED);
    assert_eq!(journal.create(ClusterId(2), None), FENCED);
    journal.rest();
    assert_eq!(read(journal, 1, 1), Page { head: empty, reigns: Vec::new(), entries: Vec::new() });
}

pub(super) fn acquiring_a_term_requires_an_unchanged_head(world: &mut dyn World) {
    let journal = &mut *create_with_leader(world, "acquired");
    let seen = append(journal, 2, 3);
    let stale_heads = [
        Head { cluster: ClusterId(2), ..seen },
        Head { term: Term(2), ..seen },
        Head { leader: None, ..seen },
        Head { leader: Some(OTHER_MEMBER), ..seen },
        Head { beat: seen.beat - 1, ..seen },
        Head { last: Index(2), ..seen },
    ];
    for stale_head in stale_heads {
        assert_eq!(journal.acquire(&stale_head, Term(5), OTHER_MEMBER), FENCED, "{stale_head:?}");
    }
    assert_eq!(journal.acquire(&seen, seen.term, OTHER_MEMBER), FENCED);
    assert_eq!(head(journal), seen);

    let acquired = journal.acquire(&seen, Term(5), OTHER_MEMBER).expect("the head is unchanged");
    let term = Term(5);
    let leader = Some(OTHER_MEMBER);
    let last = Index(4);
    assert_eq!(
        acquired,
        Head { term, leader, last, beat: acquired.beat, bytes: acquired.bytes, ..seen }
    );
    assert!(acquired.beat > seen.beat);
    assert_eq!(journal.acquire(&seen, term, OTHER_MEMBER), FENCED);
    let reigns = [
        Reign { term: Term(1), leader: LEADER, first: Index(1) },
        Reign { term, leader: OTHER_MEMBER, first: last },
    ];
    let entries = Batch::opening(term, seen.last).entries;
    assert_eq!(read(journal, 4, 1), Page { head: acquired, reigns: reigns.into(), entries });
    for (since, skipped) in [(1, 0), (2, 1), (5, 1), (6, 2), (u64::MAX, 2)] {
        let page = journal.read(last, Term(since), 0).expect("the database call must succeed");
        assert_eq!(page.expect("the cluster exists").reigns, reigns[skipped..], "{since}");
    }
}

pub(super) fn exactly_one_of_several_racing_members_wins(world: &mut dyn World) {
    let mut racers: Vec<_> = (0..RACERS).map(|_| world.connect("raced")).collect();
    let mut race = |call: &(dyn Fn(&mut dyn Journal, u64) -> Result<Head, Error> + Sync)| {
        let start = &Barrier::new(racers.len());
        let mut results: Vec<_> = thread::scope(|scope| {
            let threads = racers.iter_mut().zip(1..=RACERS).map(|(journal, id)| {
                scope.spawn(move || {
                    start.wait();
                    call(&mut **journal, id)
                })
            });
            let threads: Vec<_> = threads.collect();
            threads
                .into_iter()
                .map(|racer| racer.join().expect("a journal call must not panic"))
                .collect()
        });
        results.retain(|result| *result != FENCED);
        assert_eq!(results.len(), 1, "{results:?}");
        results.remove(0).expect("the database call must succeed")
    };
    let mut seen = race(&|journal, id| journal.create(ClusterId(id), None));
    for round in 1..=10 {
        let winning_head =
            race(&|journal, id| journal.acquire(&seen, Term(seen.term.0 + id), NodeId(id)));
        assert_eq!(winning_head.last, Index(round));
        seen = winning_head;
    }
    let page = read(&mut *racers[0], 1, usize::MAX);
    assert_eq!((page.head, page.reigns.len(), page.entries.len()), (seen, 10, 10));
}

pub(super) fn a_write_is_fenced_if_cluster_term_or_leader_differs(world: &mut dyn World) {
    let journal = &mut *create_with_leader(world, "fenced");
    put_pieces(journal, checkpoint(1, 1));
    let assert_fenced = |journal: &mut dyn Journal, fence: Fence| {
        let before = head(journal);
        let mut next = batch(before.last.0 + 1, before.last.0 + 1);
        next.entries[0].term = fence.term;
        assert_eq!(journal.append(fence, &next), FENCED, "{fence:?}");
        next.entries.clear();
        assert_eq!(journal.append(fence, &next), FENCED, "{fence:?}");
        assert_eq!(journal.put_checkpoint(fence, checkpoint(1, 1)), FENCED, "{fence:?}");
        assert_eq!(journal.trim(fence), FENCED, "{fence:?}");
        assert_eq!(head(journal), before);
        assert!(has_pieces(journal, checkpoint(1, 1)));
    };
    assert_fenced(journal, Fence { cluster: ClusterId(2), ..FENCE });
    assert_fenced(journal, Fence { term: Term(2), ..FENCE });
    assert_fenced(journal, Fence { leader: OTHER_MEMBER, ..FENCE });
    let seen = head(journal);
    journal.acquire(&seen, Term(2), LEADER).expect("the head is unchanged");
    assert_fenced(journal, FENCE);
}
