//! The requests that both owners and writers send.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use services::{Caller, Messages, Services, Status};

use crate::keys::KeyRange;

/// The value of a leasing key that asks its owner to delete it.
pub(super) const REVOKE: Bytes = Bytes::from_static(b"REVOKE");

/// The leasing keys that one transaction changes. Members allow 128 operations by default.
pub(super) const BATCH_MAX: usize = 32;

/// Holds if all keys of the range have this value. A key that does not exist has zeros.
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

/// An operation that executes the request if the key has this value.
pub(super) fn only_if(key: &[u8], value: TargetUnion, request: Request) -> pb::RequestOp {
    operation(Request::RequestTxn(pb::TxnRequest {
        compare: vec![equals(KeyRange::new(key, &[]), value)],
        success: vec![operation(request)],
        failure: Vec::new(),
    }))
}

/// Watches the changes of a range after this revision.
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
