//! Rejects calls that this member currently cannot serve, for example because it is a learner or
//! has no leader.
//!
//! A front end runs this check on a call's headers, before it reads the request message. The RPC
//! table in `calls.rs` checks every call for the same conditions.

use axum::http::HeaderMap;
use lifecycle::UnavailableReason;
use proto::{GO_CLIENT_HEADER, Method};
use services::metadata;
use tonic::Status;

use crate::error;

/// Rejects a call if `obstacle` prevents the member from serving it, or if its client version
/// header is invalid.
pub(crate) fn admit(
    method: Method,
    headers: &HeaderMap,
    obstacle: Option<UnavailableReason>,
) -> Result<(), Status> {
    let version = metadata(headers, GO_CLIENT_HEADER);
    let is_malformed = version.is_some_and(|version| str::from_utf8(version.as_bytes()).is_err());
    // The checks run in etcd's order, which decides the error when several of them fail.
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
