//! Request builders and assertions that the conformance tests share.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest,
    RangeResponse, RequestOp, ResponseHeader, TxnRequest,
};
use proto::{Reason, mvccpb::KeyValue};
use tokio::sync::mpsc;

use crate::{Caller, Messages, Services, Status, status};

/// The lease TTL, which is long enough that no lease expires during a test.
pub(super) const TTL_S: i64 = 3_600;

pub(super) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(super) fn range(key: &str, end: &str) -> RangeRequest {
    RangeRequest { key: bytes(key), range_end: bytes(end), ..RangeRequest::default() }
}

pub(super) fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), prev_kv: true, ..PutRequest::default() }
}

pub(super) fn delete(key: &str, end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: bytes(key), range_end: bytes(end), prev_kv: true }
}

pub(super) fn txn(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

pub(super) fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

pub(super) fn operation_put(key: &str, value: &str) -> RequestOp {
    operation(Request::RequestPut(put(key, value)))
}

pub(super) fn operation_txn(nested: TxnRequest) -> RequestOp {
    operation(Request::RequestTxn(nested))
}

pub(super) fn revision(header: Option<ResponseHeader>) -> i64 {
    header.expect("every response must have a header").revision
}

/// Formats records as space-separated `name=value` pairs, where `name` is the last path segment of
/// the key.
pub(super) fn format_records<'a>(records: impl IntoIterator<Item = &'a KeyValue>) -> String {
    let format_record = |record: &KeyValue| {
        let key = String::from_utf8_lossy(&record.key);
        assert!(key.starts_with("suite/"), "the key {key} must be under `suite/`");
        let name = key.rsplit('/').next().unwrap_or_default();
        format!("{name}={}", String::from_utf8_lossy(&record.value))
    };
    records.into_iter().map(format_record).collect::<Vec<_>>().join(" ")
}

#[track_caller]
pub(super) fn assert_rejected<T>(result: Result<T, Status>, reason: Reason) {
    let actual = result.err().expect("the call must be rejected");
    let expected = status(reason);
    assert_eq!((actual.code(), actual.message()), (expected.code(), expected.message()));
}

/// Reads a range with both `range` and `range_spliced`, and checks that the results agree.
pub(super) async fn read(services: &Services, request: RangeRequest) -> RangeResponse {
    let caller = Caller::default();
    let plain = services.kv.range(&caller, request.clone()).await.expect("the range is valid");
    let spliced = services.kv.range_spliced(&caller, request).await.expect("the range is valid");
    let decoded = spliced.decoded().await.expect("the records are well-formed");
    assert_eq!((&decoded.kvs, decoded.more, decoded.count), (&plain.kvs, plain.more, plain.count));
    plain
}

/// Executes a put, and returns its revision.
pub(super) async fn write(services: &Services, request: PutRequest) -> i64 {
    revision(
        services.kv.put(&Caller::default(), request).await.expect("the put must succeed").header,
    )
}

pub(super) async fn compact(services: &Services, revision: i64) {
    let request = CompactionRequest { revision, physical: true };
    services
        .kv
        .compact(&Caller::default(), request)
        .await
        .expect("compacting at an existing revision must succeed");
}

/// Grants a lease, and returns its ID.
pub(super) async fn grant(services: &Services, id: i64) -> i64 {
    let request = LeaseGrantRequest { ttl: TTL_S, id };
    let granted = services.lease.lease_grant(&Caller::default(), request).await;
    let granted = granted.expect("granting an unused lease ID must succeed");
    assert_eq!(granted.ttl, TTL_S);
    granted.id
}

/// Returns a request stream and its sender. The channel is unbounded, because a test sends only a
/// few requests.
pub(super) fn request_channel<T: Send + 'static>() -> (mpsc::UnboundedSender<T>, Messages<T>) {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    (sender, stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok).boxed())
}
