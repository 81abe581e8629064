//! The statuses that all implementations share.

use proto::{Method, Reason};
use tonic::{Code, Status};

/// The status with which etcd reports this error.
#[must_use]
pub fn status(reason: Reason) -> Status {
    Status::new(Code::from_i32(reason.code()), reason.message().unwrap_or_default())
}

/// The status of a call that an implementation does not have. Go's servers have the same text.
#[must_use]
pub fn unsupported(method: Method) -> Status {
    let name = method.path().rsplit('/').next().unwrap_or_default();
    Status::unimplemented(format!("method {name} not implemented"))
}

/// The status of a call for which the member has no memory.
#[must_use]
pub fn exhausted(error: budget::Exhausted) -> Status {
    Status::resource_exhausted(error.to_string())
}
