//! Tests for the `KV` service.

use prost::Message;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest,
};
use tonic::{Code, Request};

use crate::test_member::{
    CLUSTER, COMPACTED_ERROR, FUTURE_REVISION_ERROR, MEMBER, REQUEST_BYTES_MAX, TXN_OPS_MAX,
    TestMember, assert_refused, get, put,
};

fn op(op: Op) -> RequestOp {
    RequestOp { request: Some(op) }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_can_be_written_read_and_deleted() {
    let server = TestMember::new().await;
    let mut kv = server.kv();
    let response = kv.put(put("a", "1")).await.expect("put failed").into_inner();
    let header = response.header.expect("missing header");
    assert_eq!((header.cluster_id, header.member_id), (CLUSTER.0, MEMBER.0));
    assert_eq!(header.revision, 2);
    assert!(header.raft_term > 0 && response.prev_kv.is_none());
    let again = PutRequest { prev_kv: true, ..put("a", "2") };
    let previous = kv.put(again).await.expect("put failed").into_inner().prev_kv;
    assert_eq!(previous.expect("missing previous value").value, "1");
    for serializable in [false, true] {
        let range = RangeRequest { serializable, ..get("a", "") };
        let range_response = kv.range(range).await.expect("range failed").into_inner();
        assert_eq!((range_response.count, range_response.kvs[0].version), (1, 2));
        assert_eq!(range_response.kvs[0].value, "2");
        assert_eq!(range_response.header.expect("missing header").raft_term, header.raft_term);
    }
    let delete = DeleteRangeRequest { key: "a".into(), prev_kv: true, ..Default::default() };
    let deleted = kv.delete_range(delete).await.expect("delete failed").into_inner();
    assert_eq!((deleted.deleted, &deleted.prev_kvs[0].value[..]), (1, &b"2"[..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_get_etcds_errors() {
    let server = TestMember::new().await;
    let mut kv = server.kv();
    kv.put(put("a", "1")).await.expect("put failed");
    let invalid = Code::InvalidArgument;
    for (request, message) in [
        (put("", ""), "etcdserver: key is not provided"),
        (PutRequest { ignore_value: true, ..put("a", "x") }, "etcdserver: value is provided"),
        (
            PutRequest { ignore_lease: true, lease: 1, ..put("a", "") },
            "etcdserver: lease is provided",
        ),
        (PutRequest { ignore_value: true, ..put("none", "") }, "etcdserver: key not found"),
        (put("a", &"x".repeat(REQUEST_BYTES_MAX)), "etcdserver: request is too large"),
    ] {
        assert_refused(kv.put(request).await, invalid, message);
    }
    let leased = PutRequest { lease: 99, ..put("a", "") };
    assert_refused(kv.put(leased).await, Code::NotFound, "etcdserver: requested lease not found");
    let sorted = RangeRequest { sort_order: 9, ..get("a", "") };
    assert_refused(kv.range(sorted).await, invalid, "etcdserver: invalid sort option");
    let future = RangeRequest { revision: 9, ..get("a", "") };
    assert_refused(kv.range(future).await, Code::OutOfRange, FUTURE_REVISION_ERROR);
    let many = vec![op(Op::RequestRange(get("a", ""))); TXN_OPS_MAX + 1];
    let twice = vec![op(Op::RequestPut(put("a", "1"))), op(Op::RequestPut(put("a", "2")))];
    for (success, message) in [
        (many, "etcdserver: too many operations in txn request"),
        (twice, "etcdserver: duplicate key given in txn request"),
    ] {
        let txn = TxnRequest { success, ..TxnRequest::default() };
        assert_refused(kv.txn(txn).await, invalid, message);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_message_gets_the_error_of_etcds_grpc_library() {
    let server = TestMember::new().await;
    let large = put("a", &"x".repeat(REQUEST_BYTES_MAX + (512 << 10)));
    let size = large.encoded_len();
    let limit = REQUEST_BYTES_MAX + (512 << 10);
    assert_refused(
        server.kv().put(large).await,
        Code::ResourceExhausted,
        &format!("grpc: received message larger than max ({size} vs. {limit})"),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn large_range_and_txn_responses_arrive_complete() {
    const KEYS: usize = 200;
    let server = TestMember::new().await;
    let mut kv = server.kv();
    let value = "v".repeat(3000);
    for number in 0..KEYS {
        kv.put(put(&format!("k{number:03}"), &value)).await.expect("put failed");
    }
    let range = get("k", "l");
    let range_response = kv.range(range.clone()).await.expect("range failed").into_inner();
    assert!(range_response.encoded_len() > 512 << 10, "{}", range_response.encoded_len());
    assert!(
        range_response.kvs.len() == KEYS && range_response.kvs.iter().all(|kv| kv.value == value)
    );
    let txn = TxnRequest { success: vec![op(Op::RequestRange(range))], ..TxnRequest::default() };
    let txn_response = kv.txn(txn).await.expect("the call failed").into_inner();
    assert!(txn_response.succeeded && txn_response.encoded_len() > range_response.encoded_len());
}

#[tokio::test(flavor = "multi_thread")]
async fn range_stream_chunks_merge_into_the_whole_range() {
    let server = TestMember::new().await;
    let mut kv = server.kv();
    for number in 0..100 {
        kv.put(put(&format!("k{number:03}"), &"v".repeat(3000))).await.expect("put failed");
    }
    let range = RangeRequest { limit: 90, ..get("k", "l") };
    let whole = kv.range(range.clone()).await.expect("range failed").into_inner();
    let mut chunks = kv.range_stream(range).await.expect("range failed").into_inner();
    let mut merged = RangeResponse::default();
    let mut count = 0;
    while let Some(chunk) = chunks.message().await.expect("the stream failed") {
        let chunk = chunk.range_response.expect("a chunk contains a range");
        assert!(merged.header.is_none(), "only the last chunk should have a header");
        let bytes = chunk.encode_to_vec();
        merged.merge(&bytes[..]).expect("failed to merge the chunk");
        count += 1;
    }
    assert!(count > 2 && merged == whole, "{count} chunks with {} keys", merged.kvs.len());
    for (range, feature) in [
        (RangeRequest { sort_order: 2, ..get("k", "") }, "custom sort orders"),
        (RangeRequest { min_mod_revision: 2, ..get("k", "") }, "revision filters"),
    ] {
        let message = format!("RangeStream does not support {feature}");
        assert_refused(kv.range_stream(range).await, Code::Unimplemented, &message);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_physical_compaction_finishes_before_its_response() {
    let server = TestMember::new().await;
    let mut kv = server.kv();
    for value in ["1", "2", "3"] {
        kv.put(put("a", value)).await.expect("put failed");
    }
    let compact = |revision| CompactionRequest { revision, physical: true };
    let header = kv.compact(compact(3)).await.expect("compaction failed").into_inner().header;
    assert_eq!(header.expect("missing header").revision, 4);
    let finished = server.handle.keyspace().published().snapshot.store().finished;
    assert_eq!(finished.0, 3);
    assert_refused(kv.compact(compact(3)).await, Code::OutOfRange, COMPACTED_ERROR);
    let old = RangeRequest { revision: 2, ..get("a", "") };
    assert_refused(kv.range(old).await, Code::OutOfRange, COMPACTED_ERROR);
    assert_refused(kv.compact(compact(9)).await, Code::OutOfRange, FUTURE_REVISION_ERROR);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_requires_a_leader_succeeds_on_the_leader() {
    let server = TestMember::new().await;
    let mut request = Request::new(put("a", "1"));
    let required = "true".parse().expect("invalid header value");
    request.metadata_mut().insert("hasleader", required);
    server.kv().put(request).await.expect("the only member should be the leader");
}
