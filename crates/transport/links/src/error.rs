//! [`LinkError`], the error type for connections to peers.

use std::error::Error;
use std::iter::successors;
use std::time::Duration;

/// Why a connection to a peer cannot be opened or used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The member list has no URL for the peer.
    #[error("the peer has no URL")]
    NoUrl,
    /// The peer's URL cannot be used, for this reason.
    #[error("{0}")]
    InvalidUrl(String),
    /// Connecting to a URL failed. The fields are the URL and the cause.
    #[error("cannot connect to {0}: {1}")]
    Connect(String, String),
    /// An open connection failed, with this cause.
    #[error("{0}")]
    Broken(String),
    /// The peer rejected the request, with this message.
    #[error("{0}")]
    Rejected(String),
    /// A message is malformed, or is not allowed in this cluster.
    #[error("{0}")]
    Protocol(&'static str),
    /// The peer did not respond to a request within the timeout.
    #[error("the peer did not answer in time")]
    NoResponse,
    /// The peer sent no data for this long.
    #[error("the peer sent nothing for {0:?}")]
    Silent(Duration),
    /// The peer read no data for this long.
    #[error("the peer accepted nothing for {0:?}")]
    Stalled(Duration),
    /// The peer does not read the stream with this name.
    #[error("the peer does not read the stream {0}")]
    StreamBlocked(&'static str),
}

impl LinkError {
    /// Creates a [`Broken`](Self::Broken) error from the root cause of `error`.
    pub fn broken(error: impl Error + 'static) -> Self {
        let error: &dyn Error = &error;
        let root = successors(Some(error), |error| (*error).source()).last().unwrap_or(error);
        Self::Broken(root.to_string())
    }

    /// Creates an [`InvalidUrl`](Self::InvalidUrl) error with the given reason.
    pub fn invalid_url(reason: impl ToString) -> Self {
        Self::InvalidUrl(reason.to_string())
    }
}
