//! Keeps the work for long answers away from the threads of connections.

use std::panic::resume_unwind;

use proto::Reason;
use services::status;
use tokio::task::spawn_blocking;
use tonic::Status;

/// Longer answers are encoded on a thread for blocking calls. An answer of this size takes a tenth
/// of a millisecond, in which other requests on the connection's thread wait.
const INLINE_BYTES_MAX: usize = 512 << 10;

/// Does the work for an answer of this size, on a thread for blocking calls if it is long. This
/// does not count as a long read. Long reads are refused when too many wait, but the request may
/// have been applied already.
///
/// # Errors
///
/// Those of `work`, and when the runtime shuts down.
pub async fn offload_if_large<T: Send + 'static>(
    response_bytes: usize,
    work: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    if response_bytes <= INLINE_BYTES_MAX {
        return work();
    }
    spawn_blocking(work).await.unwrap_or_else(|error| match error.try_into_panic() {
        Ok(panic) => resume_unwind(panic),
        // The runtime is shutting down.
        Err(_) => Err(status(Reason::Stopped)),
    })
}
