//! Why a call fails. The messages are those of etcd's v2 client where it has one.

use serde::Deserialize;

/// Why a call of the v2 API failed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A member rejected a request about keys.
    #[error(transparent)]
    Key(KeyError),
    /// A member rejected a request about members, users or roles, with this message.
    #[error("{0}")]
    Rejected(String),
    /// An endpoint, a URL, a name or a TLS file cannot be used. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// The list of endpoints is empty.
    #[error("client: no endpoints available")]
    NoEndpoints,
    /// Every endpoint failed. A write was not sent.
    #[error("client: etcd cluster is unavailable or misconfigured; {}", format_attempts(.0))]
    Unavailable(Vec<Attempt>),
    /// The only endpoint that can answer this call failed.
    #[error("{}", .0.message)]
    Unreachable(Attempt),
    /// A write was sent, and no answer tells whether it was executed.
    #[error("{} (the request may have been executed)", .0.message)]
    OutcomeUnknown(Attempt),
    /// The total timeout is over. A write may have been executed.
    #[error("context deadline exceeded")]
    DeadlineExceeded,
    /// The answer has an HTTP status that this call does not have.
    #[error("unexpected status code {0}")]
    UnexpectedStatus(u16),
    /// The answer is not the JSON of this call. A server without the v2 API causes this error.
    #[error(
        "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint"
    )]
    InvalidJson,
}

/// etcd's error for a request about keys.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, thiserror::Error)]
#[error("{code}: {message} ({cause}) [{index}]")]
#[non_exhaustive]
pub struct KeyError {
    /// The kind of the error, such as 100 for a missing key.
    #[serde(rename = "errorCode")]
    pub code: u32,
    /// The text that belongs to the code.
    pub message: String,
    /// The key or the comparison that caused the error.
    #[serde(default)]
    pub cause: String,
    /// The index of the store at the time of the error.
    #[serde(default)]
    pub index: u64,
}

/// How a request to one endpoint failed.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Attempt {
    /// What failed.
    pub message: String,
    /// Whether a connection was open, so that the member may have received the request.
    pub was_sent: bool,
    /// Whether no server accepted the connection in time.
    pub is_unreachable: bool,
}

/// One line for each attempt.
fn format_attempts(attempts: &[Attempt]) -> String {
    let lines = attempts.iter().enumerate();
    let lines = lines.map(|(number, attempt)| format!("error #{number}: {}\n", attempt.message));
    lines.collect::<Vec<_>>().join("; ")
}
