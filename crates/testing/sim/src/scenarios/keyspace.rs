//! Scenarios for keyspace hashes and watch events.

use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use super::Scenario;

/// If no key exists, etcd hashes the versions that a compaction has not deleted yet. Each member
/// compacts at its own pace, so identical members would have different hashes until all of them
/// have finished. In etcdd, a hash covers only what the finished compaction will leave.
#[test]
fn an_empty_keyspace_hashes_the_same_while_it_is_compacted() {
    let mut scenario = Scenario::new(3);
    let leader = scenario.leader();
    let lagging = leader % 3 + 1;
    for value in 0..20 {
        scenario.put("a", &value.to_string());
    }
    scenario.delete("a");
    scenario.wait_for_catch_up(lagging);
    scenario.isolate(lagging);
    scenario.compact(22);
    for id in 1..=3 {
        scenario.check_hash(id);
    }
    // The leader continues its compaction with each command. No key exists after these either.
    for _ in 0..3 {
        scenario.delete("a");
        scenario.check_hash(leader);
    }
    scenario.heal_network();
    scenario.wait_for_catch_up(lagging);
    scenario.check_hash(lagging);
    for _ in 0..10 {
        scenario.delete("a");
    }
    scenario.wait_for_catch_up(lagging);
    scenario.check_hash(leader);
    scenario.check_hash(lagging);
}

/// A transaction deletes a key, puts it and deletes it again. etcd accepts this if the deletions
/// range to the end of the keyspace. A watcher receives each change with the key's value before the
/// transaction. This also holds for a watcher that reads the changes later, from the engine.
#[test]
fn each_event_of_a_transaction_has_the_value_before_the_transaction() {
    let mut scenario = Scenario::new(1);
    let key = Bytes::from_static(b"a");
    let end = Bytes::from_static(b"\0");
    let delete = DeleteRangeRequest { key: key.clone(), range_end: end, prev_kv: false };
    let put = PutRequest { key, value: Bytes::from_static(b"2"), ..PutRequest::default() };
    let changes = [
        Request::RequestDeleteRange(delete.clone()),
        Request::RequestPut(put),
        Request::RequestDeleteRange(delete),
    ];
    let success = changes.map(|change| RequestOp { request: Some(change) }).to_vec();
    let txn = TxnRequest { success, ..TxnRequest::default() };
    assert_eq!(state::check::txn(&txn, 128), Ok(()), "etcd accepts this transaction");
    scenario.put("a", "1");
    scenario.txn(txn);
    scenario.put("a", "3");
    scenario.watch(2);
}

/// A watcher on a paused member receives everything that it has missed when the member resumes. For
/// this, the simulator must run the member's background work.
#[test]
fn a_watcher_on_a_paused_member_receives_all_events_after_the_pause() {
    let mut scenario = Scenario::new(1);
    scenario.put("a", "1");
    scenario.put("a", "2");
    scenario.pause(1, Duration::from_millis(500));
    scenario.watch(1);
    assert!(scenario.count("watch events") > 0, "the watcher received no events");
}
