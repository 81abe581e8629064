//! The errors of data directories and of the choice of parts.

use std::path::PathBuf;

use state::Halt;

/// Why a data directory cannot be used. The message is one line, with etcd's text where etcd has
/// one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The directory's content is wrong, as the message explains.
    #[error("{0}")]
    DataDir(String),
    /// The engine cannot be used.
    #[error(transparent)]
    Engine(#[from] backend::Fault),
    /// Another process has locked this file.
    #[error("{} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// The raft log cannot be used.
    #[error(transparent)]
    Raftlog(#[from] raftlog::Fault),
    /// A part with this name is not available.
    #[error("{}", .0.0)]
    Unavailable(Unavailable),
}

/// Why a part cannot be chosen. If a Cargo feature would compile the part in, the text names that
/// feature.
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
