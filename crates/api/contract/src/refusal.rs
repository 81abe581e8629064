//! The values that etcd puts in a `WatchResponse` when it rejects a watcher.

use tonic::Status;

/// The watch ID in a response that does not belong to any one watcher: a rejection, or the response
/// to a progress request.
pub const NO_WATCHER: i64 = -1;

/// The `cancel_reason` if the stream already has a watcher with the requested ID.
pub const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

/// The `cancel_reason` if the key range is empty.
pub const EMPTY_RANGE: &str = "mvcc: watcher range is empty";

/// Returns the `cancel_reason` for a caller that is not permitted to create the watcher.
#[must_use]
pub fn denied(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}
