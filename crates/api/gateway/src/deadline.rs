//! Ends a call when the time in its header `Grpc-Timeout` has passed.

use axum::http::HeaderMap;
use port::parse_timeout;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

/// The time at which a call ends with an error, if there is one.
#[derive(Clone, Copy, Default)]
pub(crate) struct Deadline(Option<Instant>);

impl Deadline {
    /// The deadline of a request that arrives.
    ///
    /// # Errors
    ///
    /// When the header is not an integer with a unit.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Self, Status> {
        Ok(Self(parse_timeout(headers)?.and_then(|timeout| Instant::now().checked_add(timeout))))
    }

    /// Does a step of the call, or drops it when the deadline has passed.
    pub(crate) async fn run<T>(self, future: impl Future<Output = T>) -> Result<T, Status> {
        let exceeded = || Status::deadline_exceeded("context deadline exceeded");
        match self.0 {
            None => Ok(future.await),
            // A timer does not interrupt a step that is ready at once.
            Some(deadline) if deadline <= Instant::now() => Err(exceeded()),
            Some(deadline) => timeout_at(deadline, future).await.map_err(|_| exceeded()),
        }
    }
}
