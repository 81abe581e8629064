//! Refuses calls that this member cannot answer at present. The table checks every call here. A
//! front end does so in addition before it reads a message, with the headers of the call.

use axum::http::HeaderMap;
use proto::Method;
use services::{Caller, metadata};
use tonic::Status;

use crate::{calls, error};

/// Go's client sends its version in this header.
pub(crate) const GO_CLIENT_HEADER: &str = "client-api-version";

/// The member's state, as far as it decides which calls are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Standing {
    /// Whether it knows a leader.
    pub(crate) has_leader: bool,
    /// Whether it is a learner that answers only some calls.
    pub(crate) is_learner: bool,
}

/// Refuses a call that this member cannot answer at present.
pub(crate) fn admit(
    method: Method,
    caller: &Caller,
    headers: &HeaderMap,
    standing: Standing,
) -> Result<(), Status> {
    // The order is etcd's. It decides the error when several checks fail.
    if standing.is_learner && !calls::is_for_learners(method) {
        return Err(error::not_supported_for_learner());
    }
    let version = metadata(headers, GO_CLIENT_HEADER);
    if version.is_some_and(|version| std::str::from_utf8(version.as_bytes()).is_err()) {
        return Err(error::invalid_client_api_version());
    }
    if caller.requires_leader && !standing.has_leader {
        return Err(error::no_leader());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
