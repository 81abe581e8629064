//! Reads a member's resident memory from its `/metrics` endpoint.

use std::time::Duration;

use super::error::MemoryError;
use crate::http_client;

/// The name of the Prometheus metric for a process's resident memory.
pub const MEMORY_METRIC: &str = "process_resident_memory_bytes";

/// Returns the resident memory of the member at `endpoint`, in bytes.
///
/// # Errors
///
/// Fails if `/metrics` cannot be read within `timeout`, or if it has no numeric value for
/// [`MEMORY_METRIC`].
pub async fn resident_bytes(
    endpoint: &str,
    tls: Option<&tls::Settings>,
    timeout: Duration,
) -> Result<f64, MemoryError> {
    let response = http_client::get(endpoint, "/metrics", tls, timeout).await;
    let (_, response) =
        response.map_err(|fetch_error| MemoryError::Fetch(fetch_error.to_string()))?;
    let value =
        response.lines().find_map(|line| line.strip_prefix(MEMORY_METRIC)?.strip_prefix(' '));
    let value = value.ok_or(MemoryError::Missing(MEMORY_METRIC))?;
    value.parse().map_err(|error| MemoryError::Parse(value.to_owned(), error))
}
