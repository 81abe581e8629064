//! The calls that layers make on their own.

use std::sync::Arc;

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{RangeRequest, RequestOp, ResponseHeader, TxnRequest};
use services::{Caller, Code, Connection, Kv, Status};

/// Asks whether the caller may read this range at its revision, and returns the upstream's header.
/// The header has the cluster's revision, unless the request is serializable.
///
/// The range is in the branch of a transaction that is not executed. The upstream checks the
/// permissions of both branches, so the cost does not depend on the number of keys.
pub(crate) async fn check_read(
    kv: &dyn Kv,
    caller: &Caller,
    range: RangeRequest,
) -> Result<ResponseHeader, Status> {
    let operation = |range| RequestOp { request: Some(Request::RequestRange(range)) };
    // Only an executed range fails if its revision is compacted.
    let first_key = (range.revision > 0).then(|| RangeRequest {
        key: range.key.clone(),
        revision: range.revision,
        serializable: range.serializable,
        count_only: true,
        ..RangeRequest::default()
    });
    let request = TxnRequest {
        compare: Vec::new(),
        success: first_key.into_iter().map(operation).collect(),
        failure: vec![operation(range)],
    };
    let header = kv.txn(caller, request).await?.header;
    header.ok_or_else(|| Status::internal("the cluster's answer has no header"))
}

/// A caller with the same credentials, for a call that serves several clients. It has neither the
/// deadline nor the memory budget of one of them.
pub(crate) fn detached(caller: &Caller) -> Caller {
    let mut connection = Connection::default();
    connection.address = caller.connection.address;
    connection.certificate.clone_from(&caller.connection.certificate);
    connection.is_secure = caller.connection.is_secure;
    let mut detached_caller = Caller::default();
    detached_caller.connection = Arc::new(connection);
    detached_caller.token.clone_from(&caller.token);
    detached_caller.requires_leader = caller.requires_leader;
    detached_caller.is_forwarded = caller.is_forwarded;
    detached_caller.moves_streams = caller.moves_streams;
    detached_caller.wants_resume_points = caller.wants_resume_points;
    detached_caller
}

/// The status for clients whose shared call has failed. They resume after `Unavailable`, which is
/// useless only if the upstream does not have the call.
pub(crate) fn retryable_status(status: Status) -> Status {
    match status.code() {
        Code::Unavailable | Code::Unimplemented => status,
        _ => Status::unavailable(format!("a call to the cluster failed: {}", status.message())),
    }
}

/// The status if the upstream ends a stream without an error.
pub(crate) fn stream_ended() -> Status {
    Status::unavailable("the cluster has ended the stream")
}
