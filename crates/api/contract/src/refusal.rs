//! What etcd puts into the response that refuses a watcher.

use tonic::Status;

/// The watcher's id in a response that belongs to no single watcher: a refusal, or the answer to a
/// progress request.
pub const NO_WATCHER: i64 = -1;

/// The `cancel_reason` if the stream has a watcher with the requested id.
pub const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

/// The `cancel_reason` if the range can contain no key.
pub const EMPTY_RANGE: &str = "mvcc: watcher range is empty";

/// The `cancel_reason` if the caller may not create the watcher.
#[must_use]
pub fn denied(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}
