//! Why a machine must stop.

use alloc::string::String;

use backend::Fault;
use units::Index;

use crate::level::Level;

/// Why a machine must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Halt {
    /// The engine cannot be trusted, or an entry is malformed.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The cluster uses commands or rules that this program does not know.
    #[error(
        "this version of etcdd is too old for its cluster: the cluster uses command level \
         {level}, and this version knows levels up to {known}; install a newer version"
    )]
    TooOld {
        /// The cluster's level.
        level: Level,
        /// The highest level that this program knows.
        known: Level,
    },
    /// An entry of etcd would not have the same effect on this member.
    #[error(
        "etcdd cannot apply entry {index} as etcd does: {why}; remove this member from the \
         cluster and add one that runs etcd, then see `etcdctl migrate check`"
    )]
    Incompatible {
        /// The index of the entry. It has not taken effect.
        index: Index,
        /// What the entry does.
        why: String,
    },
}

/// Fails if this program does not know the level.
pub(crate) fn check_level(level: Level, known: Level) -> Result<(), Halt> {
    if level > known { Err(Halt::TooOld { level, known }) } else { Ok(()) }
}
