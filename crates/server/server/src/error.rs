//! The errors of a member.

use std::fmt;
use std::path::PathBuf;

use host::Ending;
use listen::Unbound;
use state::Halt;

use crate::bootstrap::Refused;
use crate::config::BadConfig;
use crate::repair::with_remedy;

/// Why a member does not start, or why it ended. The message is one line, with etcd's words where
/// etcd has some.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The configuration is invalid.
    Config(BadConfig),
    /// The member cannot found or join its cluster.
    Bootstrap(String),
    /// The data directory cannot be used.
    DataDir(String),
    /// The member has ended.
    Ended(Ending),
    /// The engine cannot be used.
    Engine(backend::Fault),
    /// The member's data differs from that of the other members.
    Inconsistent(String),
    /// Another process uses this file.
    InUse(PathBuf),
    /// The member cannot listen on an address.
    Listen {
        /// The kind of network and the address: host and port, or a path.
        address: String,
        /// The error of the operating system.
        error: String,
    },
    /// An output of the log cannot be opened.
    Log(String),
    /// The raft log cannot be used.
    Raftlog(raftlog::Fault),
    /// The operating system rejects an operation that every member needs.
    System(String),
    /// The files with certificates or keys cannot be used.
    Tls(tls::Error),
    /// The flags cannot be read, or do not ask for a member.
    Usage(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Config(error) => error.fmt(f),
            Self::InUse(path) => write!(f, "{} is in use by another process", path.display()),
            Self::Listen { address, error } => {
                Unbound { address: address.clone(), error: error.clone() }.fmt(f)
            }
            Self::Ended(ending) if ending.is_outdated() => f.write_str(&with_remedy(ending)),
            Self::Ended(ending) => ending.fmt(f),
            Self::Engine(fault) => fault.fmt(f),
            Self::Raftlog(fault) => fault.fmt(f),
            Self::Tls(error) => error.fmt(f),
            Self::Bootstrap(text)
            | Self::DataDir(text)
            | Self::Inconsistent(text)
            | Self::Log(text)
            | Self::System(text)
            | Self::Usage(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for Error {}

impl From<BadConfig> for Error {
    fn from(error: BadConfig) -> Self {
        Self::Config(error)
    }
}

impl From<datadir::Error> for Error {
    fn from(error: datadir::Error) -> Self {
        match error {
            datadir::Error::DataDir(text) => Self::DataDir(text),
            datadir::Error::Engine(fault) => Self::Engine(fault),
            datadir::Error::InUse(path) => Self::InUse(path),
            datadir::Error::Raftlog(fault) => Self::Raftlog(fault),
            datadir::Error::Unavailable(unavailable) => Self::Config(unavailable.into()),
        }
    }
}

impl From<Unbound> for Error {
    fn from(Unbound { address, error }: Unbound) -> Self {
        Self::Listen { address, error }
    }
}

impl From<Halt> for Error {
    fn from(halt: Halt) -> Self {
        datadir::Error::from(halt).into()
    }
}

impl From<Refused> for Error {
    fn from(error: Refused) -> Self {
        Self::Bootstrap(error.to_string())
    }
}
