//! Tests of transactions: comparisons, nesting, and the state that each operation sees.

extern crate std;

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use prost::Message;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::{Compare, RangeRequest, RequestOp, ResponseHeader, TxnRequest};
use proto::spliced::{Response, TxnResponse};

use super::world::{World, bytes, delete, op, put, range, txn_of};
use crate::check::{self, InvalidRequest};
use crate::{Command, Refusal, is_read_only, is_serializable, read};

fn check(ops: impl IntoIterator<Item = RequestOp>) -> Result<(), InvalidRequest> {
    let request = txn_of(ops);
    let swapped = TxnRequest { failure: request.success.clone(), ..TxnRequest::default() };
    let checked = check::txn(&request, 128);
    assert_eq!(check::txn(&swapped, 128), checked, "both branches are checked by the same rules");
    checked
}

fn branches(success: impl Into<Vec<RequestOp>>, failure: impl Into<Vec<RequestOp>>) -> RequestOp {
    op(TxnRequest { compare: vec![], success: success.into(), failure: failure.into() })
}

fn compare(key: &str, end: &str, target: CompareTarget, result: CompareResult) -> Compare {
    Compare {
        result: result.into(),
        target: target.into(),
        key: bytes(key),
        range_end: bytes(end),
        target_union: None,
    }
}

fn version(key: &str, version: i64) -> Compare {
    let target_union = Some(TargetUnion::Version(version));
    Compare { target_union, ..compare(key, "", CompareTarget::Version, CompareResult::Equal) }
}

const DUPLICATE: Result<(), InvalidRequest> = Err(InvalidRequest::DuplicateKey);

#[test]
fn two_puts_of_one_key_are_refused() {
    assert_eq!(check([op(put("k", "1")), op(put("k", "2"))]), DUPLICATE);
    assert_eq!(check([op(put("k", "1")), op(put("l", "2"))]), Ok(()));
}

#[test]
fn a_put_and_a_delete_that_covers_its_key_are_refused_in_either_order() {
    for delete_request in [delete("k", ""), delete("a", "z"), delete("k", "l")] {
        assert_eq!(check([op(put("k", "1")), op(delete_request.clone())]), DUPLICATE);
        assert_eq!(check([op(delete_request), op(put("k", "1"))]), DUPLICATE);
    }
    assert_eq!(check([op(put("k", "1")), op(delete("l", "z"))]), Ok(()));
    assert_eq!(check([op(put("k", "1")), op(delete("a", "k"))]), Ok(()));
    // etcd does not detect the conflict with a delete up to the end of the keyspace.
    assert_eq!(check([op(put("k", "1")), op(delete("a", "\0"))]), Ok(()));
}

#[test]
fn deletes_may_overlap() {
    let deletes = [delete("a", "m"), delete("c", "z"), delete("b", ""), delete("x", "b")];
    assert_eq!(check(deletes.map(op)), Ok(()));
    let check_put_of = |key: &str| {
        let deletes = [delete("a", "c"), delete("e", "g"), delete("b", "f"), delete("x", "")];
        check(deletes.map(op).into_iter().chain([op(put(key, ""))]))
    };
    for (key, expected) in [("a", DUPLICATE), ("d", DUPLICATE), ("f", DUPLICATE), ("g", Ok(()))] {
        assert_eq!(check_put_of(key), expected, "{key}");
    }
    assert_eq!((check_put_of("x"), check_put_of("xx")), (DUPLICATE, Ok(())));
}

#[test]
fn only_one_branch_of_a_nested_transaction_runs() {
    assert_eq!(check([branches([op(put("k", "1"))], [op(put("k", "2"))])]), Ok(()));
    assert_eq!(check([branches([op(put("k", "1"))], [op(delete("k", ""))])]), Ok(()));
    assert_eq!(check([branches([op(put("k", "1")), op(delete("k", ""))], [])]), DUPLICATE);
}

#[test]
fn duplicate_keys_are_found_across_nested_transactions() {
    let nested = |key| branches([op(put(key, "1"))], []);
    assert_eq!(check([nested("k"), nested("k")]), DUPLICATE);
    assert_eq!(check([nested("k"), nested("l")]), Ok(()));
    assert_eq!(check([nested("k"), op(put("k", "2"))]), DUPLICATE);
    assert_eq!(check([nested("k"), op(delete("a", "z"))]), DUPLICATE);
    let deleting = || branches([op(delete("a", "z"))], []);
    assert_eq!(check([deleting(), nested("k")]), DUPLICATE);
    assert_eq!(check([deleting(), op(put("k", "1"))]), DUPLICATE);
    // etcd does not detect this conflict.
    assert_eq!(check([nested("k"), deleting()]), Ok(()));
}

#[test]
fn too_many_operations_are_refused() {
    let puts = |count: usize| {
        let keys = (0..count).map(|number| alloc::format!("{number}"));
        keys.map(|key| op(put(&key, ""))).collect::<Vec<_>>()
    };
    assert_eq!(check(puts(128)), Ok(()));
    assert_eq!(check(puts(129)), Err(InvalidRequest::TooManyOperations));
    assert_eq!(check([branches(puts(127), [])]), Ok(()));
    assert_eq!(check([branches(puts(128), [])]), Err(InvalidRequest::TooManyOperations));
    let compares = TxnRequest { compare: vec![version("k", 1); 129], ..TxnRequest::default() };
    assert_eq!(check::txn(&compares, 128), Err(InvalidRequest::TooManyOperations));
}

#[test]
fn empty_keys_and_empty_operations_are_refused() {
    assert_eq!(check([RequestOp { request: None }]), Err(InvalidRequest::EmptyOperation));
    assert_eq!(check([op(put("", ""))]), Err(InvalidRequest::EmptyKey));
    assert_eq!(check([op(delete("", ""))]), Err(InvalidRequest::EmptyKey));
    assert_eq!(check([op(range("", ""))]), Err(InvalidRequest::EmptyKey));
    assert_eq!(check([branches([op(put("", ""))], [])]), Err(InvalidRequest::EmptyKey));
    let compares = TxnRequest { compare: vec![version("", 1)], ..TxnRequest::default() };
    assert_eq!(check::txn(&compares, 128), Err(InvalidRequest::EmptyKey));
    let unknown_enums = Compare { result: 9, target: 9, ..version("k", 1) };
    let unknown_enums = TxnRequest { compare: vec![unknown_enums], ..TxnRequest::default() };
    assert_eq!(check::txn(&unknown_enums, 128), Ok(()), "unknown enum values are accepted");
}

fn holds(world: &World, compare: Compare) -> bool {
    let request = TxnRequest { compare: vec![compare], ..TxnRequest::default() };
    let read = read::txn(world.published(), &request).expect("no faults");
    read.expect("it reads").expect("the answer is small").succeeded
}

#[test]
fn a_comparison_must_hold_for_every_key_of_its_interval() {
    use CompareResult::{Equal, Greater, Less, NotEqual};
    use CompareTarget::{Create, Lease, Mod, Value, Version};
    let mut world = World::new();
    world.put("a", "x");
    world.put("a", "x");
    world.put("b", "x");
    let with = |one: Compare, union| Compare { target_union: Some(union), ..one };
    let compare_holds =
        |end, target, result, union| holds(&world, with(compare("a", end, target, result), union));
    assert!(compare_holds("z", Value, Equal, TargetUnion::Value(bytes("x"))));
    assert!(!compare_holds("z", Version, Equal, TargetUnion::Version(2)));
    assert!(compare_holds("", Version, Equal, TargetUnion::Version(2)));
    assert!(compare_holds("z", Version, Greater, TargetUnion::Version(0)));
    assert!(compare_holds("\0", Mod, Less, TargetUnion::ModRevision(5)));
    assert!(!compare_holds("\0", Create, NotEqual, TargetUnion::CreateRevision(2)));
    assert!(compare_holds("z", Lease, Equal, TargetUnion::Lease(0)));
    // The fields of a missing key are zero, but it has no value.
    let missing = |target, result| holds(&world, compare("m", "", target, result));
    assert!(missing(Version, Equal) && missing(Create, Equal) && missing(Mod, Equal));
    assert!(missing(Lease, Equal) && !missing(Version, Greater));
    assert!(!missing(Value, Equal) && !missing(Value, NotEqual) && !missing(Value, Less));
    assert!(holds(&world, compare("m", "z", Version, Equal)));
    // If the operand belongs to another target, the target is compared with zero or an empty value.
    assert!(!compare_holds("", Version, Equal, TargetUnion::ModRevision(2)));
    assert!(compare_holds("", Value, Greater, TargetUnion::Version(7)));
    // Unknown enum values.
    assert!(holds(&world, Compare { target: 9, ..version("a", 1) }));
    assert!(holds(&world, Compare { result: 9, ..version("a", 1) }));
}

#[test]
fn nested_comparisons_see_the_state_before_the_transaction() {
    let mut world = World::new();
    let nested = TxnRequest {
        compare: vec![version("k", 1)],
        success: vec![op(put("saw", ""))],
        failure: vec![op(put("did-not-see", ""))],
    };
    world.txn(txn_of([op(put("k", "1")), op(nested)])).expect("it is done");
    assert_eq!(world.keys(), ["did-not-see", "k"]);
}

#[test]
fn a_failed_check_of_the_initial_state_refuses_the_whole_transaction() {
    let mut world = World::new();
    let same_value = proto::etcdserverpb::PutRequest { ignore_value: true, ..put("k", "") };
    let txn = txn_of([op(put("k", "1")), branches([op(same_value)], [])]);
    assert_eq!(world.txn(txn), Err(Refusal::KeyNotFound));
    let leased = proto::etcdserverpb::PutRequest { lease: 9, ..put("l", "") };
    assert_eq!(world.txn(txn_of([op(put("k", "1")), op(leased)])), Err(Refusal::LeaseNotFound));
    assert_eq!((world.revision(), world.keys()), (1, vec![]));
    // The result is the first failure in the order of operations.
    let future = RangeRequest { revision: 9, ..range("k", "") };
    let leased = proto::etcdserverpb::PutRequest { lease: 9, ..put("l", "") };
    assert_eq!(world.txn(txn_of([op(future), op(leased)])), Err(Refusal::Future));
}

#[test]
fn a_negative_revision_is_taken_literally() {
    let mut world = World::new();
    world.put("k", "1");
    let at =
        |revision| txn_of([op(put("l", "1")), op(RangeRequest { revision, ..range("k", "") })]);
    assert_eq!(world.txn(at(-5)), Err(Refusal::Compacted));
    assert!(world.txn(at(-1)).is_ok());
    world.compact(2).expect("it can be");
    assert_eq!(world.txn(at(-1)), Err(Refusal::Compacted));
    let reads = txn_of([op(RangeRequest { revision: -5, ..range("k", "") })]);
    assert!(is_read_only(&reads));
    let response = read::txn(world.published(), &reads).expect("no faults");
    assert_eq!(response, Err(Refusal::Compacted));
}

#[test]
fn an_operation_sees_the_changes_of_earlier_operations() {
    let mut world = World::new();
    world.put("a", "1");
    let count = |response: &Response| match response {
        Response::ResponseRange(range) => {
            (range.count, range.header.as_ref().map(|header| header.revision))
        }
        other => unreachable!("{other:?}"),
    };
    let past = RangeRequest { revision: 2, ..range("a", "z") };
    let txn = txn_of([
        op(range("a", "z")),
        op(put("b", "1")),
        op(range("a", "z")),
        op(delete("a", "")),
        op(range("a", "z")),
        op(past),
    ]);
    let response = world.txn(txn).expect("it is done");
    let counts: Vec<_> =
        [0, 2, 4, 5].iter().map(|index| count(response_at(&response, *index))).collect();
    assert_eq!(counts, [(1, Some(2)), (2, Some(3)), (1, Some(3)), (1, Some(3))]);
}

fn response_at(response: &TxnResponse, index: usize) -> &Response {
    response.responses[index].response.as_ref().expect("it is answered")
}

#[test]
fn each_response_has_the_revision_after_its_operation() {
    let mut world = World::new();
    let revision = |header: &Option<ResponseHeader>| header.as_ref().map(|header| header.revision);
    let txn = txn_of([
        op(delete("x", "")),
        op(put("k", "1")),
        op(delete("x", "")),
        branches([op(put("n", "1"))], []),
    ]);
    let response = world.txn(txn).expect("it is done");
    assert_eq!(revision(&response.header), Some(2));
    let inner: Vec<_> = response
        .responses
        .iter()
        .map(|op| match op.response.as_ref().expect("it is answered") {
            Response::ResponseDeleteRange(response) => revision(&response.header),
            Response::ResponsePut(response) => revision(&response.header),
            Response::ResponseTxn(response) => {
                assert_eq!(response.header, Some(ResponseHeader::default()));
                revision(&response.header)
            }
            Response::ResponseRange(_) => unreachable!("nothing is read"),
        })
        .collect();
    assert_eq!(inner, [Some(1), Some(2), Some(2), Some(0)], "operations see earlier ones");
    // Nothing has changed, so the header has the current revision.
    let nothing = world.txn(txn_of([op(delete("x", ""))])).expect("it is done");
    assert_eq!(revision(&nothing.header), Some(2));
    assert_eq!(world.revision(), 2);
}

#[test]
fn transactions_are_classified_as_read_only_and_serializable() {
    let local = RangeRequest { serializable: true, ..range("k", "") };
    let cases = [
        (txn_of([]), true, true),
        (txn_of([op(range("k", ""))]), true, false),
        (txn_of([op(local.clone())]), true, true),
        (txn_of([op(local.clone()), op(range("k", ""))]), true, false),
        (txn_of([op(put("k", ""))]), false, false),
        (txn_of([branches([op(local)], [])]), false, false),
    ];
    for (txn, reads, serializable) in cases {
        assert_eq!((is_read_only(&txn), is_serializable(&txn)), (reads, serializable));
        let swapped = TxnRequest { failure: txn.success.clone(), ..TxnRequest::default() };
        assert_eq!(is_read_only(&swapped), reads);
    }
}

#[test]
fn a_read_only_transaction_has_the_same_response_with_and_without_the_log() {
    let mut world = World::new();
    world.put("a", "1");
    world.put("b", "2");
    let txn = TxnRequest {
        compare: vec![version("a", 2)],
        success: vec![op(range("a", ""))],
        failure: vec![op(range("a", "z")), op(RangeRequest { revision: 2, ..range("a", "z") })],
    };
    let read = read::txn(world.published(), &txn).expect("no faults").expect("it reads");
    let read = read.expect("the answer is small");
    assert!(!read.succeeded);
    assert_eq!(world.txn(txn), Ok(read));
}

#[test]
fn a_key_may_change_twice_in_one_revision() {
    let mut world = World::new();
    world.put("k", "before");
    let put_then_delete =
        txn_of([branches([op(put("k", "1"))], []), branches([op(delete("a", "z"))], [])]);
    assert_eq!(check::txn(&put_then_delete, 128), Ok(()));
    let applied = world.apply(Command { txn: Some(put_then_delete), ..Command::default() });
    assert_eq!(applied.events[0].events.len(), 2);
    assert_eq!((world.revision(), world.get("k")), (3, None));
    // A delete up to the end of the keyspace allows the opposite order.
    let other = txn_of([op(delete("\0", "\0")), op(put("k", "2"))]);
    assert_eq!(check::txn(&other, 128), Ok(()));
    world.put("k", "again");
    world.txn(other).expect("it is done");
    let kv = world.get("k").expect("it lives");
    assert_eq!((kv.version, kv.create_revision, kv.mod_revision), (1, 5, 5));
    // `ignore_value` refers to a value that the transaction has already deleted, so the new value
    // is empty.
    let same_value = proto::etcdserverpb::PutRequest { ignore_value: true, ..put("k", "") };
    world.txn(txn_of([op(delete("\0", "\0")), op(same_value)])).expect("it is done");
    assert_eq!(world.get("k").map(|kv| kv.value), Some(bytes("")));
    world.compact(6).expect("it can be");
    world.finish_compaction();
    assert!(world.get("k").is_some());
}

#[test]
fn a_spliced_response_decodes_as_a_plain_protobuf_message() {
    let mut world = World::new();
    world.put("k", "1");
    let response = world.txn(txn_of([op(put("k", "2")), op(range("k", ""))])).expect("it is done");
    let plain = proto::etcdserverpb::TxnResponse::decode(&*response.encode_to_vec());
    let plain = plain.expect("it is one");
    let text: String = alloc::format!("{plain:?}");
    assert!(text.contains("mod_revision: 3"), "{text}");
}

/// Validating, executing, encoding and describing a nested transaction needs less than a quarter of
/// a thread's default stack.
#[test]
fn deeply_nested_transactions_fit_on_a_small_stack() {
    let small = std::thread::Builder::new().stack_size(1 << 19);
    let test = small.spawn(|| {
        for levels in [49, 50, 100, 127, proto::NESTING_MAX] {
            let txn = (0..levels).fold(txn_of([op(put("k", "v"))]), |txn, _| txn_of([op(txn)]));
            assert_eq!(check::txn(&txn, levels + 1), Ok(()));
            assert_eq!(check::txn(&txn, levels), Err(InvalidRequest::TooManyOperations));
            assert!(!is_read_only(&txn));
            let mut world = World::new();
            let command = Command { txn: Some(txn.clone()), ..Command::default() };
            assert!(crate::cost(&command) > 0 && !crate::describe::command(&command).is_empty());
            let response = world.txn(txn).expect("it can be done");
            assert!(response.succeeded && !response.encode_to_vec().is_empty());
            assert_eq!(world.revision(), 2);
            assert_eq!(world.restart(0).keys(), ["k"]);
        }
    });
    test.expect("a thread starts").join().expect("it does not panic");
}
