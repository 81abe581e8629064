//! The fatal errors of the state machine.

use alloc::string::String;

use backend::Fault;
use units::Index;

use crate::level::Level;

/// A fatal error of the state machine, after which the member must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Halt {
    /// The storage engine cannot be trusted, or a log entry is malformed.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The cluster has enabled commands or rules that this release does not support. A command
    /// [`Level`] numbers each set of them.
    #[error(
        "this version of etcdd is too old for its cluster: the cluster uses command level \
         {level}, and this version knows levels up to {known}; install a newer version"
    )]
    TooOld {
        /// The cluster's command level.
        level: Level,
        /// The highest command level that this release supports.
        known: Level,
    },
    /// An entry proposed by etcd would not have the same effect on this member as in etcd.
    #[error(
        "etcdd cannot apply entry {index} as etcd does: {why}; remove this member from the \
         cluster and add one that runs etcd, then see `etcdctl migrate check`"
    )]
    Incompatible {
        /// The index of the entry. It has not taken effect.
        index: Index,
        /// The reason why etcdd cannot apply the entry as etcd does.
        why: String,
    },
}

/// Fails if `level` is above `supported`, the highest level that this release supports.
pub(crate) fn check_level(level: Level, supported: Level) -> Result<(), Halt> {
    if level > supported { Err(Halt::TooOld { level, known: supported }) } else { Ok(()) }
}
