//! Why a fact about a cluster is unknown.

use client::Error;
use hyper::StatusCode;

/// Why a tool could not find out one fact. Reports show this in place of the fact.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum QueryError {
    /// A call to the cluster failed.
    #[error("{}", describe_error(.0))]
    Client(#[from] Error),
    /// An HTTP request failed, with this cause.
    #[error("{0}")]
    Http(String),
    /// An HTTP endpoint responded with an unexpected status.
    #[error("{0} answers {1}")]
    HttpStatus(&'static str, StatusCode),
    /// The client is connected in process, and cannot reach other members.
    #[error("this client has no socket")]
    NoSocket,
    /// The endpoint is a proxy or a load balancer.
    #[error("its endpoint leads to several members")]
    SharedEndpoint,
    /// The member has not applied this revision.
    #[error("it has not reached revision {0}")]
    Behind(i64),
    /// The member was not reached directly.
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
    /// A database is larger than this threshold.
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
    /// Keeps the message of another component.
    pub fn other(error: impl std::fmt::Display) -> Self {
        Self::Other(error.to_string())
    }
}

/// Describes a failed call. For a timeout, it describes the last attempt.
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

/// Returns the error of the last attempt if a call has timed out.
pub(crate) fn last_attempt_error(error: &Error) -> &Error {
    match error {
        Error::Deadline { last: Some(last) } => last,
        error => error,
    }
}
