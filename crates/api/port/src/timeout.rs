//! Parses the `Grpc-Timeout` header, with which a client sets the deadline of its call.

use std::time::Duration;

use axum::http::HeaderMap;
use services::metadata;
use tonic::Status;

/// The maximum of Go's `time.Duration`, about 292 years. A longer timeout could overflow a timer.
const TIMEOUT_MAX: Duration = Duration::from_nanos(i64::MAX.unsigned_abs());

/// Returns the timeout in a request's headers. As in etcd's gateway, 0 means no timeout, and a
/// negative timeout has already expired.
///
/// # Errors
///
/// Returns an error if the header is not an integer followed by a unit.
pub fn parse_timeout(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = metadata(headers, "grpc-timeout").filter(|value| !value.is_empty()) else {
        return Ok(None);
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
    Ok((count != 0).then_some(timeout.min(TIMEOUT_MAX)))
}
