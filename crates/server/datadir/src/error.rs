//! Errors from using a data directory, and from choosing a pluggable component, such as a storage
//! engine or a Raft log.

use std::path::PathBuf;

use state::Halt;

/// The reason why a data directory cannot be used. The message is a single line, and matches etcd's
/// where etcd has an equivalent error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The directory has unexpected content, or an operation on it failed. The message has details.
    #[error("{0}")]
    DataDir(String),
    /// The storage engine failed.
    #[error(transparent)]
    Engine(#[from] backend::Fault),
    /// Another process has locked this file.
    #[error("{} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// The Raft log failed.
    #[error(transparent)]
    Raftlog(#[from] raftlog::Fault),
    /// The requested component is not available.
    #[error("{}", .0.0)]
    Unavailable(Unavailable),
}

/// The reason why a component cannot be chosen. If a Cargo feature would compile it in, the message
/// mentions that feature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unavailable(pub String);

impl From<Unavailable> for Error {
    fn from(unavailable: Unavailable) -> Self {
        Self::Unavailable(unavailable)
    }
}

impl From<home::Fault> for Error {
    fn from(fault: home::Fault) -> Self {
        Self::Engine(fault.into())
    }
}

impl From<bolt::Error> for Error {
    fn from(error: bolt::Error) -> Self {
        Self::DataDir(error.to_string())
    }
}

impl From<Halt> for Error {
    fn from(halt: Halt) -> Self {
        match halt {
            Halt::Fault(fault) => Self::Engine(fault),
            Halt::Incompatible { .. } | Halt::TooOld { .. } => Self::DataDir(halt.to_string()),
        }
    }
}
