//! Rejects calls that this member currently cannot serve, for example because it is a learner or
//! has no leader.
//!
//! A front end runs this check on a call's headers, before it reads the request message. The RPC
//! table in `calls.rs` repeats the check, so that it also covers in-process clients.

use axum::http::HeaderMap;
use lifecycle::UnavailableReason;
use proto::{GO_CLIENT_HEADER, Method};
use services::metadata;
use tonic::Status;

use crate::error;

/// Rejects a call if the member is unavailable for it, or if its `client-api-version` header is not
/// valid UTF-8.
pub(crate) fn check_availability(
    method: Method,
    headers: &HeaderMap,
    unavailable_reason: Option<UnavailableReason>,
) -> Result<(), Status> {
    let version = metadata(headers, GO_CLIENT_HEADER);
    let is_malformed = version.is_some_and(|version| str::from_utf8(version.as_bytes()).is_err());
    // The checks run in etcd's order, which decides the error when several of them fail. Only
    // etcd's Go client sends the version header. If the member is out of service because its data
    // is corrupt, that client gets the error that makes it retry on another member.
    match unavailable_reason {
        Some(UnavailableReason::OutOfService) if method == Method::MaintenanceStatus => Ok(()),
        Some(UnavailableReason::OutOfService) if version.is_some() => Err(error::diverted()),
        None | Some(UnavailableReason::NoLeader) if is_malformed => {
            Err(error::invalid_client_api_version())
        }
        Some(unavailable_reason) => Err(error::from_unavailable_reason(unavailable_reason)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
