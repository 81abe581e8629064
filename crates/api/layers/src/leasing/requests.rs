//! Builders for the requests that both key owners and writers send in the leasing protocol.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use services::{Caller, Messages, Services, Status};

use crate::keys::KeyRange;

/// The value that a writer stores in a leasing key to make its owner delete it.
pub(super) const REVOKE: Bytes = Bytes::from_static(b"REVOKE");

/// The maximum number of leasing keys that one transaction changes. By default, members allow 128
/// operations per transaction.
pub(super) const BATCH_MAX: usize = 32;

/// Builds a comparison that succeeds if all keys in `range` match `value`. The revisions, version
/// and lease of a missing key compare as zero.
pub(super) fn equals(range: KeyRange, value: TargetUnion) -> pb::Compare {
    let target = match value {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    pb::Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: range.key,
        range_end: range.end,
        target_union: Some(value),
    }
}

pub(super) fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

pub(super) fn delete(key: Bytes) -> Request {
    Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
}

/// Builds an operation that executes `request` only if `key` matches `value`.
pub(super) fn only_if(key: &[u8], value: TargetUnion, request: Request) -> pb::RequestOp {
    operation(Request::RequestTxn(pb::TxnRequest {
        compare: vec![equals(KeyRange::new(key, &[]), value)],
        success: vec![operation(request)],
        failure: Vec::new(),
    }))
}

/// Watches `range` for changes after `revision`.
pub(super) async fn watch_after(
    upstream: &Services,
    caller: &Caller,
    range: KeyRange,
    revision: i64,
) -> Result<Messages<pb::WatchResponse>, Status> {
    let create = pb::WatchCreateRequest {
        key: range.key,
        range_end: range.end,
        start_revision: revision + 1,
        ..Default::default()
    };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    upstream.watch.watch(caller, stream::iter([Ok::<_, Status>(request)]).boxed()).await
}
