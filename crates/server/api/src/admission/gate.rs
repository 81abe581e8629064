//! Refuses calls that this member cannot answer at present. The table checks every call here. A
//! front end does so in addition before it reads a message, with the headers of the call.

use axum::http::HeaderMap;
use lifecycle::UnavailableReason;
use proto::{GO_CLIENT_HEADER, Method};
use services::metadata;
use tonic::Status;

use crate::error;

/// Refuses a call that meets an obstacle, or has an invalid header.
pub(crate) fn admit(
    method: Method,
    headers: &HeaderMap,
    obstacle: Option<UnavailableReason>,
) -> Result<(), Status> {
    let version = metadata(headers, GO_CLIENT_HEADER);
    let is_malformed = version.is_some_and(|version| str::from_utf8(version.as_bytes()).is_err());
    // The order is etcd's. It decides the error when several checks fail.
    match obstacle {
        Some(UnavailableReason::OutOfService) if method == Method::MaintenanceStatus => Ok(()),
        Some(UnavailableReason::OutOfService) if version.is_some() => Err(error::diverted()),
        None | Some(UnavailableReason::NoLeader) if is_malformed => {
            Err(error::invalid_client_api_version())
        }
        Some(obstacle) => Err(error::of_obstacle(obstacle)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
