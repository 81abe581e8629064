//! Moves the encoding of large responses off the threads that serve connections.

use std::panic::resume_unwind;

use proto::Reason;
use services::status;
use tokio::task::spawn_blocking;
use tonic::Status;

/// Larger responses are encoded on the blocking pool. Encoding this many bytes takes about 0.1 ms,
/// during which the other requests on the connection's thread wait.
const INLINE_BYTES_MAX: usize = 512 << 10;

/// Runs `work`, which encodes a response of about `response_bytes`. It runs inline if the response
/// is small, and otherwise on the blocking pool.
///
/// This does not use the queue for long reads. That queue rejects work when it is full, and a
/// request that may already have been applied must not be rejected.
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
