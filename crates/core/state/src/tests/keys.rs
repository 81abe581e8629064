//! Tests of puts, deletes and compactions.

use alloc::vec;

use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{Compare, PutRequest, RangeRequest, TxnRequest};
use units::{Index, Revision};

use super::world::{World, bytes, delete, op, put, range, txn_of};
use crate::check::{self, InvalidRequest};
use crate::{Command, Level, Outcome, Refusal, required_level};

#[test]
fn invalid_put_requests_are_refused() {
    assert_eq!(check::put(&put("", "v")), Err(InvalidRequest::EmptyKey));
    let keeps_value = |value: &str| PutRequest { ignore_value: true, ..put("k", value) };
    assert_eq!(check::put(&keeps_value("v")), Err(InvalidRequest::ValueProvided));
    assert_eq!(check::put(&keeps_value("")), Ok(()));
    let keeps_lease = |lease| PutRequest { ignore_lease: true, lease, ..put("k", "v") };
    assert_eq!(check::put(&keeps_lease(5)), Err(InvalidRequest::LeaseProvided));
    assert_eq!(check::put(&keeps_lease(0)), Ok(()));
}

#[test]
fn a_put_checks_the_lease_before_the_key() {
    let mut world = World::new();
    let request = PutRequest { ignore_value: true, lease: 5, ..put("k", "") };
    assert_eq!(world.put_request(request.clone()), Err(Refusal::LeaseNotFound));
    world.grant(5, 10).expect("it is new");
    assert_eq!(world.put_request(request.clone()), Err(Refusal::KeyNotFound));
    assert_eq!(world.revision(), 1, "nothing is written");
    // The same applies in a transaction. etcd before 3.6 checks the key first there.
    let both = PutRequest { lease: 6, ..request };
    assert_eq!(world.txn(txn_of([op(both)])), Err(Refusal::LeaseNotFound));
}

#[test]
fn a_put_may_keep_the_value_or_the_lease() {
    let mut world = World::new();
    world.grant(5, 10).expect("it is new");
    let large = "v".repeat(4000);
    world.put_request(PutRequest { lease: 5, ..put("k", &large) }).expect("it is put");
    world.put_request(PutRequest { ignore_value: true, ..put("k", "") }).expect("it is there");
    let kv = world.get("k").expect("it is there");
    assert_eq!((kv.value, kv.lease, kv.version), (bytes(&large), 0, 2));
    assert!(world.lease_keys(5).is_empty());
    world.put_leased("k", 5).expect("the lease is there");
    world.put_request(PutRequest { ignore_lease: true, ..put("k", "w") }).expect("it is there");
    let kv = world.get("k").expect("it is there");
    assert_eq!((kv.value, kv.lease, kv.version), (bytes("w"), 5, 4));
    assert_eq!(world.lease_keys(5), ["k"]);
}

#[test]
fn a_put_returns_the_previous_value() {
    let mut world = World::new();
    let put_with_prev_kv = |value: &str| PutRequest { prev_kv: true, ..put("k", value) };
    assert_eq!(world.put_request(put_with_prev_kv("1")).expect("it is put").prev_kv, None);
    let large = "v".repeat(4000);
    for value in [&large[..], "3"] {
        let before = world.get("k");
        let response = world.put_request(put_with_prev_kv(value)).expect("it is put");
        let prev_kv = response.prev_kv.map(|kv| prost::Message::decode(kv).expect("it is one"));
        assert_eq!(prev_kv, before);
        assert_eq!(response.header.map(|header| header.revision), Some(world.revision()));
    }
}

#[test]
fn a_delete_returns_the_count_and_the_previous_values() {
    let mut world = World::new();
    world.put("b", "1");
    world.put("a", "2");
    let mut request = delete("a", "z");
    request.prev_kv = true;
    let response = world.delete(request.clone()).expect("it is done");
    assert_eq!((response.deleted, response.prev_kvs.len()), (2, 2));
    assert_eq!(response.header.map(|header| header.revision), Some(4));
    let again = world.delete(request).expect("it is done");
    assert_eq!((again.deleted, again.prev_kvs.len()), (0, 0));
    assert_eq!(again.header.map(|header| header.revision), Some(4));
    let mut applied =
        world.apply(Command { delete_range: Some(delete("x", "")), ..Command::default() });
    assert!(applied.events.is_empty());
    assert_eq!(applied.completions.remove(0).index, Index(5));
}

#[test]
fn compactions_are_refused_or_scheduled_and_finish_in_the_background() {
    let mut world = World::new();
    for value in ["1", "2", "3"] {
        world.put("k", value);
    }
    assert_eq!(world.compact(5), Err(Refusal::Future));
    let outcome = world.compact(4).expect("it can be");
    let Outcome::Compact(response) = outcome else { unreachable!("{outcome:?}") };
    assert_eq!(response.header.map(|header| header.revision), Some(4));
    assert_eq!(world.compact(4), Err(Refusal::Compacted));
    assert_eq!(world.compact(-1), Err(Refusal::Compacted));
    let old = RangeRequest { revision: 3, ..range("k", "") };
    assert_eq!(world.range(&old), Err(Refusal::Compacted));
    assert!(world.machine.has_compaction());
    assert_eq!(world.finish_compaction(), Some(Revision(4)));
    assert!(!world.machine.has_compaction());
    assert_eq!(world.published().snapshot.store().finished, Revision(4));
}

#[test]
fn a_transaction_that_reads_an_unavailable_revision_writes_nothing() {
    let mut world = World::new();
    for value in ["1", "2", "3"] {
        world.put("k", value);
    }
    world.compact(4).expect("it can be");
    let old = RangeRequest { revision: 2, ..range("k", "") };
    let future = RangeRequest { revision: 9, ..range("k", "") };
    let nested = |read| op(txn_of([op(put("n", "1")), op(read)]));
    for (txn, refusal) in [
        (txn_of([op(put("k2", "1")), op(old.clone())]), Refusal::Compacted),
        (txn_of([op(old.clone()), op(put("k2", "1"))]), Refusal::Compacted),
        (txn_of([op(put("k2", "1")), op(future)]), Refusal::Future),
        (txn_of([op(put("k2", "1")), nested(old)]), Refusal::Compacted),
    ] {
        assert_eq!(world.txn(txn), Err(refusal));
        assert_eq!((world.revision(), world.get("k2"), world.get("n")), (4, None, None));
    }
}

#[test]
fn a_group_is_one_batch_and_each_command_sees_those_before_it() {
    let mut world = World::new();
    let entries = ["1", "2", "3"].map(|value| {
        let put = Some(PutRequest { prev_kv: true, ..put("k", value) });
        world.command_entry(Command { put, ..Command::default() })
    });
    let applied = world.machine.apply_group(world.now, &entries, &|_| true).expect("no faults");
    assert_eq!(world.disk.unsynced(), 1);
    let seen = applied.completions.into_iter().map(|completion| match completion.result {
        Ok(Outcome::Put(response)) => response.prev_kv.map(|kv| {
            let kv: proto::mvccpb::KeyValue = prost::Message::decode(kv).expect("it is one");
            kv.value
        }),
        other => unreachable!("{other:?}"),
    });
    assert_eq!(seen.collect::<vec::Vec<_>>(), [None, Some(bytes("1")), Some(bytes("2"))]);
    let revisions = applied.events.iter().map(|changes| changes.revision.0);
    assert_eq!(revisions.collect::<vec::Vec<_>>(), [2, 3, 4]);
}

#[test]
fn unsupported_commands_are_refused() {
    let mut world = World::new();
    let auth = Command { auth_enable: Some(Default::default()), ..Command::default() };
    assert_eq!(world.run(auth), Err(Refusal::Unsupported));
    assert_eq!(world.run(Command::default()), Err(Refusal::Unsupported));
    let downgrade = Command { downgrade_info_set: Some(Default::default()), ..Command::default() };
    assert_eq!(world.run(downgrade), Err(Refusal::Unsupported));
    // An empty key is also refused at apply time, not only by the API.
    assert_eq!(world.put_request(put("", "v")), Err(Refusal::KeyLength));
    assert_eq!(world.txn(txn_of([op(put("", ""))])), Err(Refusal::KeyLength));
}

/// Requests other than puts may contain keys that are longer than any stored key. They are compared
/// like any other key.
#[test]
fn the_bounds_of_a_range_may_be_longer_than_any_key() {
    let mut world = World::new();
    let long_key = "m".repeat(70_000);
    for key in ["a", "m", "n"] {
        world.put(key, "1");
    }
    let counts = |world: &World| {
        [range("a", &long_key), range(&long_key, "z"), range(&long_key, "")].map(|request| {
            let old = RangeRequest { revision: 2, ..request.clone() };
            let counted = RangeRequest { count_only: true, ..request.clone() };
            let limited = RangeRequest { limit: 1, ..request.clone() };
            let target = SortTarget::Version.into();
            let order = SortOrder::Descend.into();
            let sorted = RangeRequest { sort_target: target, sort_order: order, ..request.clone() };
            let [now, old, counted, limited, sorted] = [request, old, counted, limited, sorted]
                .map(|request| world.range(&request).expect("it can be read").count);
            assert_eq!([counted, limited, sorted], [now; 3]);
            (now, old)
        })
    };
    assert_eq!(counts(&world), [(2, 1), (1, 0), (0, 0)]);
    for (key, end, created) in [("a", &*long_key, 3), (&long_key, "", 0), (&long_key, "z", 5)] {
        let key = bytes(key);
        let range_end = bytes(end);
        let result = CompareResult::Less.into();
        let target_union = Some(TargetUnion::CreateRevision(created + 1));
        let target = CompareTarget::Create.into();
        let compare = Compare { result, target, key, range_end, target_union };
        let txn = TxnRequest {
            compare: vec![compare],
            success: vec![op(put("p", "1")), op(range("a", &long_key)), op(range(&long_key, "z"))],
            failure: vec![],
        };
        let response = world.txn(txn).expect("it can be done");
        assert_eq!((response.succeeded, response.responses.len()), (true, 3));
    }
    let deleted = |world: &mut World, key, end| {
        world.delete(delete(key, end)).expect("it can be done").deleted
    };
    assert_eq!(deleted(&mut world, &long_key, ""), 0);
    assert_eq!(deleted(&mut world, "b", &long_key), 1);
    assert_eq!(deleted(&mut world, &long_key, "\0"), 2);
    assert_eq!(world.keys(), ["a"]);
    assert_eq!(world.restart(0).keys(), ["a"]);
}

#[test]
fn long_keys_require_level_4_in_puts_and_nested_transactions() {
    let long = "k".repeat(mvcc::PLAIN_KEY_BYTES_MAX + 1);
    for (key, level) in [(&long[1..], Level::FIRST), (&long, Level(4))] {
        let inner = TxnRequest { failure: vec![op(put(key, ""))], ..TxnRequest::default() };
        let txn = txn_of([op(inner)]);
        assert_eq!(required_level(&Command { txn: Some(txn), ..Command::default() }), level);
        assert_eq!(
            required_level(&Command { put: Some(put(key, "")), ..Command::default() }),
            level
        );
    }
}
