//! The errors of checks.

use std::num::ParseFloatError;

use go::quote;
use tokio::task::JoinError;

/// Why a check could not run. A put that fails is a result, and not such an error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CheckError {
    /// This prefix has keys, and the cleanup would delete them.
    #[error("prefix {} has keys", quote(.0.as_bytes()))]
    PrefixInUse(String),
    /// A request before the load has failed.
    #[error(transparent)]
    Request(#[from] client::Error),
    /// The task of a put has panicked, or its runtime has shut down.
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// Why the memory of a member is unknown. The texts are etcd's.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MemoryError {
    /// The page `/metrics` cannot be read, for this reason.
    #[error("fetch error: {0}")]
    Fetch(String),
    /// The page does not have this metric.
    #[error("could not find: {0}")]
    Missing(&'static str),
    /// This value of the metric is not a number.
    #[error("parse error: {0:?}: {1}")]
    Parse(String, ParseFloatError),
}
