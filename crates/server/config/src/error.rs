//! The error type for starting and running a member. It is defined in this crate because
//! [`Config::from_flags`](crate::Config::from_flags) returns it.

use std::path::PathBuf;

use lifecycle::StopReason;
use listen::BindError;
use state::Halt;

use crate::invalid::BadConfig;

/// Advice for the operator of a member whose Raft log has lost acknowledged entries.
pub const OUTDATED_LOG_REMEDY: &str = "it may have forgotten its votes, so start it with its \
     newest data directory or with --auto-repair, or remove it from the cluster and add it again \
     with an empty data directory; if it was just restored from a snapshot, stop all members of \
     the old cluster instead, and start it again";

/// Advice for the operator when the journal has lost acknowledged entries.
pub const JOURNAL_LOSS_REMEDY: &str = "stop all members of this cluster; to keep their data, run \
     etcdutl snapshot save --data-dir on each directory, and restore the file with the highest \
     revision under a new name with etcdutl snapshot restore --journal --journal-cluster; to \
     accept the loss, remove the data directories of all members and start them again";

/// The reason why a member failed to start, or stopped. The message is one line, and matches etcd's
/// where etcd has an equivalent error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] BadConfig),
    /// The member cannot bootstrap or join its cluster.
    #[error("{0}")]
    Bootstrap(String),
    /// The data directory cannot be used.
    #[error("{0}")]
    DataDir(String),
    /// The member has stopped. Contains the reason.
    #[error("{}", describe(.0))]
    Ended(StopReason),
    /// The storage engine has failed.
    #[error("{0}")]
    Engine(backend::Fault),
    /// The member's data differs from that of the other members.
    #[error("{0}")]
    Inconsistent(String),
    /// Another process is using this file.
    #[error("{} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// The member cannot listen on an address.
    #[error("{}", BindError { address: address.clone(), error: error.clone() })]
    Listen {
        /// The network type and the address, which is `host:port` or a socket path.
        address: String,
        /// The operating system's error message.
        error: String,
    },
    /// A log output cannot be opened.
    #[error("{0}")]
    Log(String),
    /// The Raft log has failed.
    #[error("{0}")]
    Raftlog(raftlog::Fault),
    /// A required operating system call has failed.
    #[error("{0}")]
    System(String),
    /// A certificate or key file cannot be used.
    #[error("{0}")]
    Tls(tls::Error),
    /// The flags cannot be parsed, or they request the help or the version instead of starting a
    /// member.
    #[error("{0}")]
    Usage(String),
}

fn describe(reason: &StopReason) -> String {
    match reason {
        StopReason::Emptied { .. } | StopReason::LostAcknowledgedEntries { .. } => {
            format!("{reason}; {OUTDATED_LOG_REMEDY}")
        }
        StopReason::JournalLoss(_) => format!("{reason}; {JOURNAL_LOSS_REMEDY}"),
        _ => reason.to_string(),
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

impl From<BindError> for Error {
    fn from(BindError { address, error }: BindError) -> Self {
        Self::Listen { address, error }
    }
}

impl From<Halt> for Error {
    fn from(halt: Halt) -> Self {
        datadir::Error::from(halt).into()
    }
}
