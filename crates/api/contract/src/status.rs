//! Constructors for the gRPC statuses that all implementations share.

use proto::{Method, Reason};
use tonic::{Code, Status};

/// Returns the status with which etcd reports `reason`.
#[must_use]
pub fn status(reason: Reason) -> Status {
    Status::new(Code::from_i32(reason.code()), reason.message().unwrap_or_default())
}

/// Returns the status for a method that an implementation does not support. The message is the same
/// as in Go's gRPC servers.
#[must_use]
pub fn unsupported(method: Method) -> Status {
    let name = method.path().rsplit('/').next().unwrap_or_default();
    Status::unimplemented(format!("method {name} not implemented"))
}

/// Returns the status for a call that is rejected because the member's memory budget is exhausted.
#[must_use]
pub fn exhausted(error: budget::Exhausted) -> Status {
    Status::resource_exhausted(error.to_string())
}
