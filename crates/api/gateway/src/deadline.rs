//! The header `Grpc-Timeout`, with which an HTTP client limits the time of its call.

use std::time::Duration;

use axum::http::HeaderMap;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

/// The time at which a call ends with an error, if there is one.
#[derive(Clone, Copy, Default)]
pub(crate) struct Deadline(Option<Instant>);

impl Deadline {
    /// The deadline of a request that arrives. As in etcd, a timeout of 0 means none, and a
    /// negative one has expired.
    ///
    /// # Errors
    ///
    /// When the header is not an integer with a unit.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, Status> {
        let Some(value) = headers.get("grpc-timeout").filter(|value| !value.is_empty()) else {
            return Ok(Self(None));
        };
        let text = String::from_utf8_lossy(value.as_bytes());
        let invalid = || Status::invalid_argument(format!("invalid grpc-timeout: {text}"));
        let (count, unit) = text.split_at_checked(text.len() - 1).ok_or_else(invalid)?;
        let count: i64 = count.parse().map_err(|_| invalid())?;
        let units = count.max(0).unsigned_abs();
        let timeout = match unit {
            "H" => Duration::from_secs(units.saturating_mul(3_600)),
            "M" => Duration::from_secs(units.saturating_mul(60)),
            "S" => Duration::from_secs(units),
            "m" => Duration::from_millis(units),
            "u" => Duration::from_micros(units),
            "n" => Duration::from_nanos(units),
            _ => return Err(invalid()),
        };
        Ok(Self(Instant::now().checked_add(timeout.min(TIMEOUT_MAX)).filter(|_| count != 0)))
    }

    /// Does a step of the call, or drops it when the deadline has passed.
    pub(crate) async fn limit<T>(self, step: impl Future<Output = T>) -> Result<T, Status> {
        let exceeded = || Status::deadline_exceeded("context deadline exceeded");
        match self.0 {
            None => Ok(step.await),
            // A timer does not interrupt a step that is ready at once.
            Some(deadline) if deadline <= Instant::now() => Err(exceeded()),
            Some(deadline) => timeout_at(deadline, step).await.map_err(|_| exceeded()),
        }
    }
}

/// The longest duration of Go, about 292 years. Longer ones could overflow the timer.
const TIMEOUT_MAX: Duration = Duration::from_nanos(i64::MAX.unsigned_abs());
