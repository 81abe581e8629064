//! Error types for the load tests of `etcdctl check`.

use std::num::ParseFloatError;

use go::quote;
use tokio::task::JoinError;

/// An error that kept a load test from running. Failed puts are counted in its results instead.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CheckError {
    /// The prefix already has keys, which the cleanup would delete.
    #[error("prefix {} has keys", quote(.0.as_bytes()))]
    PrefixInUse(String),
    /// A request failed before the load started.
    #[error(transparent)]
    Request(#[from] client::Error),
    /// A put's task panicked, or its runtime shut down.
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// An error from reading a member's memory usage. The messages match etcd's.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MemoryError {
    /// The request to `/metrics` failed for the given reason.
    #[error("fetch error: {0}")]
    Fetch(String),
    /// The response does not contain the named metric.
    #[error("could not find: {0}")]
    Missing(&'static str),
    /// The metric's value is not a number.
    #[error("parse error: {0:?}: {1}")]
    Parse(String, ParseFloatError),
}
