//! Moves the encoding of large responses off the threads that serve connections.

use std::panic::resume_unwind;

use proto::Reason;
use services::status;
use tokio::task::spawn_blocking;
use tonic::Status;

/// Larger responses are encoded on the blocking pool. Encoding this many bytes takes about 0.1 ms,
/// during which the other requests on the connection's thread wait.
const INLINE_BYTES_MAX: usize = 512 << 10;

/// Runs `work` for a response of `response_bytes`: inline if the response is small, and otherwise
/// on the blocking pool. The work bypasses admission control for long reads, which rejects reads
/// when too many are waiting, because the request may already have been applied.
///
/// # Errors
///
/// Returns the error from `work`, or an error if the runtime is shutting down.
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
