//! Tests that reads, writes and leases stay within the member's memory budget.

use budget::Purpose;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use tonic::Code;

use crate::test_member::{TestMember, get, put, within};

/// Starts a member with 400 kB in the eight keys `k0` to `k7`, and a small value in `s`.
async fn with_small_values() -> TestMember {
    let server = TestMember::with_memory(512 << 20).await;
    for number in 0..8 {
        server.kv().put(put(&format!("k{number}"), &"v".repeat(50_000))).await.expect("put failed");
    }
    server.kv().put(put("s", "small")).await.expect("put failed");
    server
}

/// Starts a member with the minimum memory limit, and `count` values of 80 kB each.
async fn with_large_values(count: usize) -> TestMember {
    let server = TestMember::with_memory(256 << 20).await;
    let value = "v".repeat(80_000);
    for number in 0..count {
        server.kv().put(put(&format!("k{number}"), &value)).await.expect("put failed");
    }
    server
}

async fn count_sorted_keys(server: &TestMember) -> usize {
    let sorted = server.kv().max_decoding_message_size(usize::MAX).range(newest_first()).await;
    sorted.expect("the range should fit in the budget").into_inner().kvs.len()
}

fn newest_first() -> RangeRequest {
    let sort_target = SortTarget::Mod.into();
    let sort_order = SortOrder::Descend.into();
    RangeRequest { sort_target, sort_order, ..get("k", "l") }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_free_memory_large_reads_fail_and_small_ones_succeed() {
    let server = with_small_values().await;
    let memory = server.handle.memory();
    let reservation = memory.charge(Purpose::Watch, memory.shares().work);
    assert_eq!(
        server.kv().range(get("s", "t")).await.expect("small read failed").into_inner().count,
        1
    );
    let success = [
        Request::RequestRange(get("k", "l")),
        Request::RequestPut(PutRequest { key: "new".into(), ..PutRequest::default() }),
    ];
    let success = success.map(|request| RequestOp { request: Some(request) }).to_vec();
    let mut reader = server.kv();
    let mut writer = server.kv();
    let (sorted, write) = tokio::join!(
        reader.range(newest_first()),
        writer.txn(TxnRequest { success, ..TxnRequest::default() })
    );
    for status in [sorted.unwrap_err(), write.unwrap_err()] {
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(status.message().contains("--memory-limit"), "{status}");
    }
    drop(reservation);
    assert_eq!(reader.range(get("new", "")).await.expect("range failed").into_inner().count, 0);
    let sorted =
        within("the range", reader.range(newest_first())).await.expect("memory is free again");
    assert_eq!(sorted.into_inner().kvs[0].key, "k7");
    assert_eq!(memory.used(Purpose::Sorting), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sorted_range_may_take_most_of_the_budget() {
    let server = with_large_values(150).await;
    let _connections = server.handle.memory().charge(Purpose::Connection, 1 << 20);
    assert_eq!(count_sorted_keys(&server).await, 150);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_grant_is_rejected_at_the_lease_memory_limit() {
    let server = TestMember::with_memory(256 << 20).await;
    let memory = server.handle.memory();
    let _others = memory.charge(Purpose::Lease, memory.lease_bytes_max() - 1);
    let grant = async |id| server.lease().lease_grant(LeaseGrantRequest { id, ttl: 600 }).await;
    grant(1).await.expect("leases are below their memory limit");
    let status = grant(2).await.unwrap_err();
    assert_eq!((status.code(), memory.refusals(Purpose::Lease)), (Code::ResourceExhausted, 1));
    assert!(status.message().contains("--memory-limit"), "{status}");
    server.kv().put(PutRequest { lease: 1, ..put("k", "v") }).await.expect("put failed");
    server.lease().lease_revoke(LeaseRevokeRequest { id: 1 }).await.expect("the call failed");
    grant(2).await.expect("the revocation should free memory");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_put_is_served_while_leases_watchers_and_connections_fill_their_shares() {
    let server = TestMember::with_memory(256 << 20).await;
    let memory = server.handle.memory();
    let _long_lived = [(Purpose::Lease, 4), (Purpose::Watcher, 2), (Purpose::Connection, 3)]
        .map(|(purpose, divisor)| memory.charge(purpose, memory.shares().work / divisor));
    server.kv().put(put("k", &"v".repeat(80_000))).await.expect("put failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sorted_range_fits_in_the_memory_not_used_by_leases_and_watchers() {
    let server = with_large_values(80).await;
    let memory = server.handle.memory();
    for purpose in [Purpose::Lease, Purpose::Watcher] {
        let _long_lived = memory.charge(purpose, memory.lease_bytes_max());
        assert_eq!(count_sorted_keys(&server).await, 80, "with memory used for {purpose:?}");
    }
}
