//! Short entries that read or change much.

use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::num::NonZeroUsize;

use backend::{Backend, MemBackend, Records};
use mvcc::{LargeRevision, Selection, change_memory};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseRevokeRequest, PutRequest, RangeRequest, TxnRequest,
};
use proto::spliced::Response;
use units::Revision;

use super::world::{CONFIG, World, all, delete, op, put, range, unspliced};
use crate::{ANSWER_BYTES_MAX, Command, Export, Machine, Published, Verdict, read};

const KEYS: usize = 30;

/// The keys `k00` and so on. Every other one has the lease 1.
fn filled(value_bytes: usize) -> World {
    let mut world = World::new();
    world.grant(1, 60).expect("it is new");
    for (number, lease) in (0..KEYS).zip([1, 0].into_iter().cycle()) {
        let request = put(&format!("k{number:02}"), &"v".repeat(value_bytes));
        world.put_request(PutRequest { lease, ..request }).expect("it is put");
    }
    world
}

/// A world whose batches have room for about three changes.
fn cramped() -> World {
    let mut world = filled(10);
    let bytes = NonZeroUsize::new(3 * change_memory(3, 0)).expect("it is not zero");
    world.machine = world.machine.with_batch_bytes_max(bytes);
    world
}

fn of_txn(txn: TxnRequest) -> Command {
    Command { txn: Some(txn), ..Command::default() }
}

/// Commands with many changes.
fn large_commands() -> [Command; 3] {
    let everything = DeleteRangeRequest { prev_kv: true, ..delete("k", "l") };
    let kept = |number| op(PutRequest { ignore_value: true, ..put(&format!("k{number}"), "") });
    // The last put keeps the value of a key that an earlier operation has deleted.
    let nested = all([op(delete("k05", "k15")), op(range("k", "l")), op(put("a", "1"))]);
    let ops = (20..30).map(kept).chain([op(nested), op(delete("k15", "k25")), kept(10)]);
    [
        Command { delete_range: Some(everything), ..Command::default() },
        Command { lease_revoke: Some(LeaseRevokeRequest { id: 1 }), ..Command::default() },
        of_txn(all(ops)),
    ]
}

/// All records of all tables, and what is kept in memory beside them.
fn state(published: &Published) -> impl PartialEq + core::fmt::Debug + use<> {
    let mut export = Export::new(published);
    let records = Vec::from_iter(core::iter::from_fn(|| export.next().expect("no faults")));
    let newest = published.snapshot.revision();
    let counts = [newest.0 - 1, newest.0].map(|revision| {
        let request = RangeRequest { revision, count_only: true, ..range("a", "z") };
        read::range(published, &request).expect("no faults").map(|response| response.count)
    });
    (records, newest, counts, published.applied, published.size(), published.leases)
}

#[test]
fn a_command_in_pieces_has_the_same_result_and_the_same_events() {
    for command in large_commands() {
        let (mut roomy, mut cramped) = (filled(10), cramped());
        let (whole, pieces) = (roomy.apply(command.clone()), cramped.apply(command));
        assert_eq!(pieces.completions[0].result, whole.completions[0].result);
        assert_eq!(pieces.tally.operations, whole.tally.operations);
        assert_eq!(state(&pieces.published), state(&whole.published));
        assert!(pieces.events.is_empty() && whole.unlisted.is_none());
        let (revision, events) = (whole.events[0].revision, &whole.events[0].events);
        let keys = || events.iter().map(|event| event.key.clone());
        let (lowest, highest) = keys().min().zip(keys().max()).expect("there are events");
        assert_eq!(pieces.unlisted, Some(LargeRevision { revision, lowest, highest }));
        let wants = &mut |_, _: &[u8]| true;
        let selection = Selection {
            wants,
            kept_bytes_max: 0,
            read_bytes_max: 0,
            revision_bytes_max: usize::MAX,
        };
        let read = pieces.published.snapshot.select(revision, revision, selection);
        assert_eq!(read, Ok((whole.events, revision)));
    }
}

#[test]
fn a_crash_after_any_piece_leaves_the_whole_command_without_a_log() {
    for command in large_commands() {
        let mut roomy = filled(10);
        let before = state(roomy.published());
        let after = state(&roomy.apply(command.clone()).published);
        let mut interrupted = 0;
        for survivors in 0..=2 * KEYS {
            let mut world = cramped();
            let filling = world.log.len();
            world.apply(command.clone());
            let World { disk, machine, .. } = world;
            disk.crash(filling + survivors);
            drop(machine);
            let backend: Arc<dyn Backend> = Arc::new(MemBackend::open(&disk).expect("it is free"));
            let is_unfinished =
                || !crate::tables::read_position(&*backend.view()).expect("no faults").1.is_empty();
            interrupted += usize::from(is_unfinished());
            let machine = Machine::open(Arc::clone(&backend), CONFIG).expect("no faults");
            assert!(!is_unfinished());
            assert_eq!(&state(machine.published()), if survivors == 0 { &before } else { &after });
        }
        assert!(interrupted >= 4, "only {interrupted} crashes were within the command");
    }
}

#[test]
fn a_group_ends_when_its_changes_take_too_much_memory() {
    let mut world = cramped();
    let deletion = |number| of_txn(all([op(delete(&format!("k{number:02}"), ""))]));
    let entries: Vec<_> = (0..KEYS).map(|number| world.command_entry(deletion(number))).collect();
    let first = world.machine.apply_group(world.now, &entries, &|_| true).expect("no faults");
    assert_eq!((first.completions.len(), first.events.len()), (3, 3));
    world.machine.apply(world.now, &entries).expect("no faults");
    assert!(world.keys().is_empty());
}

#[test]
fn only_the_member_that_waits_reads_an_answer_and_only_up_to_a_limit() {
    let value_bytes = ANSWER_BYTES_MAX / 20;
    let everything = DeleteRangeRequest { prev_kv: true, ..delete("k", "l") };
    let sorted = RangeRequest { sort_target: SortTarget::Mod.into(), ..range("k", "l") };
    let previous = |number| op(PutRequest { prev_kv: true, ..put(&format!("k{number:02}"), "") });
    for (ops, is_foreseen) in [
        ([vec![op(put("a", "1"))], vec![op(range("k00", "k02")); 20]].concat(), true),
        (vec![op(put("a", "1")), op(sorted)], true),
        (vec![op(everything)], true),
        ([vec![op(range("k00", "")); 30], vec![op(put("a", "1"))]].concat(), false),
        ((0..KEYS).map(previous).collect(), false),
    ] {
        let (mut waiting, mut other, txn) = (filled(value_bytes), filled(value_bytes), all(ops));
        let foreseen = read::may_answer_much(waiting.published(), &txn)
            && read::is_answer_too_large(waiting.published(), &txn).expect("no faults");
        assert_eq!(foreseen, is_foreseen);
        assert_eq!(waiting.run(of_txn(txn.clone())), Ok(Verdict::Done));
        let entry = other.command_entry(of_txn(txn));
        let applied = other.machine.apply(other.now, &[entry]).expect("no faults");
        assert!(applied.completions.is_empty(), "an answer was read");
        assert_eq!(applied.published.snapshot.revision(), Revision(KEYS as i64 + 2));
        assert!(state(waiting.published()) == state(&applied.published));
    }
}

#[test]
fn the_previous_versions_of_many_short_keys_are_foreseen_to_be_too_large() {
    let mut world = World::new();
    let puts = (0..ANSWER_BYTES_MAX / 100).map(|number| op(put(&format!("k{number:05}"), "")));
    world.txn(all(puts)).expect("they are put");
    assert!(world.published().snapshot.size() < ANSWER_BYTES_MAX as u64);
    let txn = all([op(DeleteRangeRequest { prev_kv: true, ..delete("k", "l") })]);
    assert!(read::may_answer_much(world.published(), &txn));
    assert_eq!(read::is_answer_too_large(world.published(), &txn), Ok(true));
    assert_eq!(world.run(of_txn(txn)), Ok(Verdict::Done));
}

#[test]
fn a_transaction_that_only_reads_has_the_same_limit() {
    let world = filled(ANSWER_BYTES_MAX / 20);
    let read = |ranges| read::txn(world.published(), &all(vec![op(range("k00", "k02")); ranges]));
    assert!(matches!(read(9), Ok(Ok(Some(_)))));
    assert_eq!(read(11), Ok(Ok(None)));
}

#[test]
fn a_sorted_range_with_a_limit_keeps_only_the_first_records() {
    let mut world = filled(ANSWER_BYTES_MAX / 20);
    for (target, order) in
        [(SortTarget::Mod, SortOrder::Descend), (SortTarget::Version, SortOrder::Ascend)]
    {
        let (sort_target, sort_order) = (target.into(), order.into());
        let request = RangeRequest { sort_target, sort_order, limit: 3, ..range("k", "l") };
        let expected = world.range(&request).expect("it can be read");
        let answer = world.txn(all([op(request)])).expect("it fits").responses.remove(0).response;
        let Some(Response::ResponseRange(answer)) = answer else { unreachable!("{answer:?}") };
        assert!(unspliced(&answer) == expected && expected.more);
    }
}
