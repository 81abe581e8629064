//! Enforces the deadline that a client sets with the `Grpc-Timeout` header.

use axum::http::HeaderMap;
use port::parse_timeout;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

/// The deadline of a call, if it has one.
#[derive(Clone, Copy, Default)]
pub(crate) struct Deadline(Option<Instant>);

impl Deadline {
    /// Computes the deadline for a request that arrives now.
    ///
    /// # Errors
    ///
    /// Returns an error if the header is not an integer followed by a unit.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Self, Status> {
        Ok(Self(parse_timeout(headers)?.and_then(|timeout| Instant::now().checked_add(timeout))))
    }

    /// Awaits `future`, or drops it and returns an error once the deadline has passed.
    pub(crate) async fn run<T>(self, future: impl Future<Output = T>) -> Result<T, Status> {
        let exceeded = || Status::deadline_exceeded("context deadline exceeded");
        match self.0 {
            None => Ok(future.await),
            // Check explicitly, because `timeout_at` succeeds for a future that is immediately
            // ready.
            Some(deadline) if deadline <= Instant::now() => Err(exceeded()),
            Some(deadline) => timeout_at(deadline, future).await.map_err(|_| exceeded()),
        }
    }
}
