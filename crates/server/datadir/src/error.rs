//! The errors of data directories and of the choice of parts.

use std::fmt;
use std::path::PathBuf;

use state::Halt;

/// Why a data directory cannot be used. The message is one line, with etcd's text where etcd has
/// one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The directory's content is wrong, as the message explains.
    DataDir(String),
    /// The engine cannot be used.
    Engine(backend::Fault),
    /// Another process has locked this file.
    InUse(PathBuf),
    /// The raft log cannot be used.
    Raftlog(raftlog::Fault),
    /// A part with this name is not available.
    Unavailable(Unavailable),
}

/// Why a part cannot be chosen. If a Cargo feature would compile the part in, the text names that
/// feature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unavailable(pub String);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DataDir(text) | Self::Unavailable(Unavailable(text)) => f.write_str(text),
            Self::Engine(fault) => fault.fmt(f),
            Self::InUse(path) => write!(f, "{} is in use by another process", path.display()),
            Self::Raftlog(fault) => fault.fmt(f),
        }
    }
}

impl std::error::Error for Error {}

impl From<Unavailable> for Error {
    fn from(unavailable: Unavailable) -> Self {
        Self::Unavailable(unavailable)
    }
}

impl From<backend::Fault> for Error {
    fn from(fault: backend::Fault) -> Self {
        Self::Engine(fault)
    }
}

impl From<raftlog::Fault> for Error {
    fn from(fault: raftlog::Fault) -> Self {
        Self::Raftlog(fault)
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
            too_old @ Halt::TooOld { .. } => Self::DataDir(too_old.to_string()),
        }
    }
}
