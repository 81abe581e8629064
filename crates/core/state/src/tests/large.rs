//! Tests of small log entries that read or change a large amount of data: chunked writes, and the
//! response size limit.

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

use super::world::{CONFIG, World, decode_as_client, delete, op, put, range, txn_of};
use crate::{Command, Outcome, Published, RESPONSE_BYTES_MAX, ReplicatedState, StateExport, read};

const KEYS: usize = 30;

/// Returns a fixture with the keys `k00`, `k01` and so on. Every other key is attached to lease 1.
fn filled(value_bytes: usize) -> World {
    let mut world = World::new();
    world.grant(1, 60).expect("it is new");
    for (number, lease) in (0..KEYS).zip([1, 0].into_iter().cycle()) {
        let request = put(&format!("k{number:02}"), &"v".repeat(value_bytes));
        world.put_request(PutRequest { lease, ..request }).expect("it is put");
    }
    world
}

/// Returns a fixture whose batches hold only about three changes.
fn with_small_batches() -> World {
    let mut world = filled(10);
    let bytes = NonZeroUsize::new(3 * change_memory(3, 0)).expect("it is not zero");
    world.machine = world.machine.with_batch_bytes_max(bytes);
    world
}

fn txn_command(txn: TxnRequest) -> Command {
    Command { txn: Some(txn), ..Command::default() }
}

/// Returns commands that each make many changes.
fn large_commands() -> [Command; 3] {
    let everything = DeleteRangeRequest { prev_kv: true, ..delete("k", "l") };
    let put_same_value =
        |number| op(PutRequest { ignore_value: true, ..put(&format!("k{number}"), "") });
    // The last put keeps the value of a key that an earlier operation has deleted.
    let nested = txn_of([op(delete("k05", "k15")), op(range("k", "l")), op(put("a", "1"))]);
    let ops = (20..30).map(put_same_value).chain([
        op(nested),
        op(delete("k15", "k25")),
        put_same_value(10),
    ]);
    [
        Command { delete_range: Some(everything), ..Command::default() },
        Command { lease_revoke: Some(LeaseRevokeRequest { id: 1 }), ..Command::default() },
        txn_command(txn_of(ops)),
    ]
}

/// Returns all records of all tables, and the in-memory state that is derived from them.
fn comparable_state(published: &Published) -> impl PartialEq + core::fmt::Debug + use<> {
    let mut export = StateExport::new(published);
    let records = Vec::from_iter(core::iter::from_fn(|| export.next().expect("no faults")));
    let newest = published.snapshot.revision();
    let counts = [newest.0 - 1, newest.0].map(|revision| {
        let request = RangeRequest { revision, count_only: true, ..range("a", "z") };
        read::range(published, &request).expect("no faults").map(|response| response.count)
    });
    (records, newest, counts, published.applied, published.size(), published.leases)
}

#[test]
fn a_chunked_command_has_the_same_result_and_events() {
    for command in large_commands() {
        let mut unchunked = filled(10);
        let mut chunked = with_small_batches();
        let whole = unchunked.apply(command.clone());
        let in_chunks = chunked.apply(command);
        assert_eq!(in_chunks.completions[0].result, whole.completions[0].result);
        assert_eq!(in_chunks.stats.operations, whole.stats.operations);
        assert_eq!(comparable_state(&in_chunks.published), comparable_state(&whole.published));
        assert!(in_chunks.events.is_empty() && whole.large_revision.is_none());
        let revision = whole.events[0].revision;
        let events = &whole.events[0].events;
        let keys = || events.iter().map(|event| event.key.clone());
        let (lowest, highest) = keys().min().zip(keys().max()).expect("there are events");
        assert_eq!(in_chunks.large_revision, Some(LargeRevision { revision, lowest, highest }));
        let wants = &mut |_, _: &[u8]| true;
        let selection = Selection {
            wants,
            kept_bytes_max: 0,
            read_bytes_max: 0,
            revision_bytes_max: usize::MAX,
        };
        let read = in_chunks.published.snapshot.select(revision, revision, selection);
        assert_eq!(read, Ok((whole.events, revision)));
    }
}

#[test]
fn a_command_interrupted_after_any_chunk_is_completed_without_the_log() {
    for command in large_commands() {
        let mut unchunked = filled(10);
        let before = comparable_state(unchunked.published());
        let after = comparable_state(&unchunked.apply(command.clone()).published);
        let mut interrupted = 0;
        for survivors in 0..=2 * KEYS {
            let mut world = with_small_batches();
            let setup_batches = world.log.len();
            world.apply(command.clone());
            let World { disk, machine, .. } = world;
            disk.crash(setup_batches + survivors);
            drop(machine);
            let backend: Arc<dyn Backend> = Arc::new(MemBackend::open(&disk).expect("it is free"));
            let is_unfinished =
                || !crate::tables::read_position(&*backend.view()).expect("no faults").1.is_empty();
            interrupted += usize::from(is_unfinished());
            let machine = ReplicatedState::open(Arc::clone(&backend), CONFIG).expect("no faults");
            assert!(!is_unfinished());
            assert_eq!(
                &comparable_state(machine.published()),
                if survivors == 0 { &before } else { &after }
            );
        }
        assert!(interrupted >= 4, "only {interrupted} crashes were within the command");
    }
}

#[test]
fn a_group_ends_when_its_changes_take_too_much_memory() {
    let mut world = with_small_batches();
    let delete_key = |number| txn_command(txn_of([op(delete(&format!("k{number:02}"), ""))]));
    let entries: Vec<_> = (0..KEYS).map(|number| world.command_entry(delete_key(number))).collect();
    let first = world.machine.apply_group(world.now, &entries, &|_| true).expect("no faults");
    assert_eq!((first.completions.len(), first.events.len()), (3, 3));
    world.machine.apply(world.now, &entries).expect("no faults");
    assert!(world.keys().is_empty());
}

/// Whether both the cheap bound and the estimate of the response's size exceed the limit.
fn is_predicted_too_large(world: &World, txn: &TxnRequest) -> bool {
    let budget = read::ReadBudget::new(None, usize::MAX);
    let estimate = read::estimate_response_bytes(world.published(), txn, budget);
    read::response_bytes_max(world.published(), txn) > RESPONSE_BYTES_MAX as u64
        && estimate.expect("no faults").expect("the budget has no limit") > RESPONSE_BYTES_MAX
}

#[test]
fn a_response_is_read_only_for_a_waiting_caller_and_only_up_to_the_limit() {
    let value_bytes = RESPONSE_BYTES_MAX / 20;
    let everything = DeleteRangeRequest { prev_kv: true, ..delete("k", "l") };
    let sorted = RangeRequest { sort_target: SortTarget::Mod.into(), ..range("k", "l") };
    let put_with_prev_kv =
        |number| op(PutRequest { prev_kv: true, ..put(&format!("k{number:02}"), "") });
    for (ops, is_predicted) in [
        ([vec![op(put("a", "1"))], vec![op(range("k00", "k02")); 20]].concat(), true),
        (vec![op(put("a", "1")), op(sorted)], true),
        (vec![op(everything)], true),
        ([vec![op(range("k00", "")); 30], vec![op(put("a", "1"))]].concat(), false),
        ((0..KEYS).map(put_with_prev_kv).collect(), false),
    ] {
        let mut waiting = filled(value_bytes);
        let mut other = filled(value_bytes);
        let txn = txn_of(ops);
        assert_eq!(is_predicted_too_large(&waiting, &txn), is_predicted);
        assert_eq!(waiting.run(txn_command(txn.clone())), Ok(Outcome::Done));
        let entry = other.command_entry(txn_command(txn));
        let applied = other.machine.apply(other.now, &[entry]).expect("no faults");
        assert!(applied.completions.is_empty(), "an answer was read");
        assert_eq!(applied.published.snapshot.revision(), Revision(KEYS as i64 + 2));
        assert!(comparable_state(waiting.published()) == comparable_state(&applied.published));
    }
}

#[test]
fn prev_kvs_of_many_short_keys_are_predicted_to_exceed_the_limit() {
    let mut world = World::new();
    let puts = (0..RESPONSE_BYTES_MAX / 100).map(|number| op(put(&format!("k{number:05}"), "")));
    world.txn(txn_of(puts)).expect("they are put");
    assert!(world.published().snapshot.size() < RESPONSE_BYTES_MAX as u64);
    let txn = txn_of([op(DeleteRangeRequest { prev_kv: true, ..delete("k", "l") })]);
    assert!(is_predicted_too_large(&world, &txn));
    assert_eq!(world.run(txn_command(txn)), Ok(Outcome::Done));
}

#[test]
fn a_read_only_transaction_has_a_response_size_limit() {
    let world = filled(RESPONSE_BYTES_MAX / 20);
    let read =
        |ranges| read::txn(world.published(), &txn_of(vec![op(range("k00", "k02")); ranges]));
    assert!(matches!(read(9), Ok(Ok(Some(_)))));
    assert_eq!(read(11), Ok(Ok(None)));
}

#[test]
fn a_sorted_range_with_a_limit_keeps_only_the_first_records() {
    let mut world = filled(RESPONSE_BYTES_MAX / 20);
    for (target, order) in
        [(SortTarget::Mod, SortOrder::Descend), (SortTarget::Version, SortOrder::Ascend)]
    {
        let sort_target = target.into();
        let sort_order = order.into();
        let request = RangeRequest { sort_target, sort_order, limit: 3, ..range("k", "l") };
        let expected = world.range(&request).expect("it can be read");
        let response =
            world.txn(txn_of([op(request)])).expect("it fits").responses.remove(0).response;
        let Some(Response::ResponseRange(response)) = response else {
            unreachable!("{response:?}")
        };
        assert!(decode_as_client(&response) == expected && expected.more);
    }
}
