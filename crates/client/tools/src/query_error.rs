//! The error for a query by `etcdctl doctor`, `etcdctl migrate` or a similar tool that could not
//! get some information about a cluster.

use client::Error;
use hyper::StatusCode;

/// Why a tool could not get some information about a cluster. A report prints this message in place
/// of the missing value, so "it" in a message is the member that the report line names.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum QueryError {
    /// A call to the cluster failed.
    #[error("{}", describe_error(.0))]
    Client(#[from] Error),
    /// An HTTP request failed, with this cause.
    #[error("{0}")]
    Http(String),
    /// The HTTP endpoint at this path responded with an unexpected status.
    #[error("{0} returned HTTP status {1}")]
    HttpStatus(&'static str, StatusCode),
    /// The client calls an in-process member, and cannot reach other members.
    #[error("this client has no socket")]
    NoSocket,
    /// The endpoint is a proxy or a load balancer.
    #[error("its endpoint leads to several members")]
    SharedEndpoint,
    /// The member has not applied this revision yet.
    #[error("it has not reached revision {0}")]
    Behind(i64),
    /// The member cannot be queried directly at its own client URL.
    #[error("it cannot be asked at its own client URL")]
    NotReached,
    /// The member responds at none of its client URLs.
    #[error("it answers at none of its client URLs")]
    NoClientUrl,
    /// No member responds.
    #[error("no member answers")]
    NoMember,
    /// No voter responds.
    #[error("no voter answers")]
    NoVoter,
    /// The query needs a quorum.
    #[error("there is no quorum")]
    NoQuorum,
    /// Measuring the keyspace took too long.
    #[error("the keys cannot be measured within the timeout")]
    KeysTimeout,
    /// A database exceeds this size threshold, so it is not hashed.
    #[error("a database exceeds the threshold hash-size={0}")]
    TooLargeToHash(String),
    /// The member did not respond in time.
    #[error("no answer within the timeout")]
    Timeout,
    /// Another component failed, such as a backup target.
    #[error("{0}")]
    Other(String),
}

impl QueryError {
    /// Creates a [`Self::Other`] from the message of any error.
    pub fn other(error: impl std::fmt::Display) -> Self {
        Self::Other(error.to_string())
    }
}

/// Returns a short description of a failed call. For a timeout, it describes the last attempt.
#[cfg_attr(not(feature = "doctor"), expect(unreachable_pub, reason = "`doctor` exports it"))]
pub fn describe_error(error: &Error) -> String {
    match last_attempt_error(error) {
        Error::Deadline { .. } => "no answer within the timeout".to_owned(),
        Error::Connect { message } if message.ends_with("server preface: i/o timeout") => {
            "the connection is accepted, but nothing answers".to_owned()
        }
        Error::Connect { message }
        | Error::Refused { message, .. }
        | Error::Transport { message } => message.clone(),
        error => error.to_string(),
    }
}

/// Returns the error of the last attempt if the call timed out, and `error` itself otherwise.
pub(crate) fn last_attempt_error(error: &Error) -> &Error {
    match error {
        Error::Deadline { last: Some(last) } => last,
        error => error,
    }
}
