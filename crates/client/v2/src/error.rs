//! The v2 client's errors. The messages match those of etcd's v2 client where it has an equivalent.

use serde::Deserialize;

/// An error from a v2 API call.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A member rejected a key request.
    #[error(transparent)]
    Key(KeyError),
    /// A member rejected a member, user or role request, with this message.
    #[error("{0}")]
    Rejected(String),
    /// An endpoint, a URL, a name or a TLS file cannot be used. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// The list of endpoints is empty.
    #[error("client: no endpoints available")]
    NoEndpoints,
    /// Every endpoint failed. If the request was a write, it was not sent.
    #[error("client: etcd cluster is unavailable or misconfigured; {}", format_attempts(.0))]
    Unavailable(Vec<Attempt>),
    /// The only endpoint that can serve this call failed.
    #[error("{}", .0.message)]
    Unreachable(Attempt),
    /// A write was sent, but it is unknown whether it was executed.
    #[error("{} (the request may have been executed)", .0.message)]
    OutcomeUnknown(Attempt),
    /// The total timeout elapsed. A write may have been executed.
    #[error("context deadline exceeded")]
    DeadlineExceeded,
    /// The response has an HTTP status that is not expected for this call.
    #[error("unexpected status code {0}")]
    UnexpectedStatus(u16),
    /// The response is not the expected JSON. This happens if the server does not have the v2 API.
    #[error(
        "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint"
    )]
    InvalidJson,
}

/// etcd's error response to a key request.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, thiserror::Error)]
#[error("{code}: {message} ({cause}) [{index}]")]
#[non_exhaustive]
pub struct KeyError {
    /// The error code, such as 100 for a missing key.
    #[serde(rename = "errorCode")]
    pub code: u32,
    /// The description of the error code.
    pub message: String,
    /// The key or the comparison that caused the error.
    #[serde(default)]
    pub cause: String,
    /// The store's index at the time of the error.
    #[serde(default)]
    pub index: u64,
}

/// A failed attempt to send a request to one endpoint.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Attempt {
    /// The error message.
    pub message: String,
    /// Whether a connection was established, in which case the member may have received the
    /// request.
    pub was_sent: bool,
    /// Whether no server accepted the connection in time.
    pub is_unreachable: bool,
}

/// Formats the attempts as numbered lines.
fn format_attempts(attempts: &[Attempt]) -> String {
    let lines = attempts.iter().enumerate();
    let lines = lines.map(|(number, attempt)| format!("error #{number}: {}\n", attempt.message));
    lines.collect::<Vec<_>>().join("; ")
}
