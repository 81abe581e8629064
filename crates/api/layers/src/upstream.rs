//! Helpers for the calls that a proxy layer makes on its own behalf, such as permission checks.
//! They go to the upstream, which is the API implementation that the layer wraps.

use std::sync::Arc;

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{RangeRequest, RequestOp, ResponseHeader, TxnRequest};
use services::{Caller, Code, Connection, Kv, Status};

/// Checks that the caller may read `range` at its revision, and returns the upstream's response
/// header. Unless the request is serializable, the header has the cluster's current revision.
///
/// The range goes into the transaction branch that is not executed. The upstream checks permissions
/// for both branches, so the cost does not depend on the number of keys.
pub(crate) async fn check_read(
    kv: &dyn Kv,
    caller: &Caller,
    range: RangeRequest,
) -> Result<ResponseHeader, Status> {
    let operation = |range| RequestOp { request: Some(Request::RequestRange(range)) };
    // The upstream detects a compacted revision only in a range that it executes. So the branch
    // that is executed counts the first key at that revision.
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

/// Returns a caller with the same credentials, for a call that serves several clients. It does not
/// inherit the original caller's deadline or memory budget.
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

/// Converts the error of a shared upstream call to `Unavailable`, which makes clients retry.
/// `Unimplemented` is passed through, because a retry cannot help.
pub(crate) fn retryable_status(status: Status) -> Status {
    match status.code() {
        Code::Unavailable | Code::Unimplemented => status,
        _ => Status::unavailable(format!("a call to the cluster failed: {}", status.message())),
    }
}

/// Returns the status to report when the upstream closes a stream without an error.
pub(crate) fn stream_ended() -> Status {
    Status::unavailable("the cluster has ended the stream")
}
