//! Reads within the member's budget of memory.

use budget::Purpose;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use tonic::Code;

use crate::world::{World, get, put, within};

/// A member with 400 kB in eight keys from `k0` on, and the small key `s`.
async fn filled() -> World {
    let world = World::with_memory(512 << 20).await;
    for number in 0..8 {
        world.kv().put(put(&format!("k{number}"), &"v".repeat(50_000))).await.expect("it is put");
    }
    world.kv().put(put("s", "small")).await.expect("it is put");
    world
}

fn newest_first() -> RangeRequest {
    let (sort_target, sort_order) = (SortTarget::Mod.into(), SortOrder::Descend.into());
    RangeRequest { sort_target, sort_order, ..get("k", "l") }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_memory_large_reads_are_refused_and_small_ones_are_answered() {
    let world = filled().await;
    let memory = world.handle.memory();
    let taken = memory.charge(Purpose::Watch, memory.shares().work);
    assert_eq!(world.kv().range(get("s", "t")).await.expect("it is small").into_inner().count, 1);
    let success = [
        Request::RequestRange(get("k", "l")),
        Request::RequestPut(PutRequest { key: "new".into(), ..PutRequest::default() }),
    ];
    let success = success.map(|request| RequestOp { request: Some(request) }).to_vec();
    let (mut one, mut other) = (world.kv(), world.kv());
    let (sorted, write) = tokio::join!(
        one.range(newest_first()),
        other.txn(TxnRequest { success, ..TxnRequest::default() })
    );
    for status in [sorted.unwrap_err(), write.unwrap_err()] {
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(status.message().contains("--memory-limit"), "{status}");
    }
    drop(taken);
    assert_eq!(one.range(get("new", "")).await.expect("it is read").into_inner().count, 0);
    let sorted = within("the range", one.range(newest_first())).await.expect("it has memory");
    assert_eq!(sorted.into_inner().kvs[0].key, "k7");
    assert_eq!(memory.used(Purpose::Sorting), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sorted_range_may_take_most_of_the_budget() {
    let world = World::with_memory(256 << 20).await;
    let value = "v".repeat(80_000);
    for number in 0..150 {
        world.kv().put(put(&format!("k{number}"), &value)).await.expect("it is put");
    }
    let _connections = world.handle.memory().charge(Purpose::Connection, 1 << 20);
    let sorted = world.kv().max_decoding_message_size(usize::MAX).range(newest_first()).await;
    assert_eq!(sorted.expect("it fits").into_inner().kvs.len(), 150);
}
