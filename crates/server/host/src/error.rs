//! Why a request failed, and why a member has stopped.

use consensus::Loss;
use units::{Index, NodeId};
use upkeep::RepairError;
pub use upkeep::{RequestError as Error, TimeoutCause};

/// Why a member has stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StopReason {
    /// An invariant is broken. The text is the message of the panic.
    #[error("a bug: {0}")]
    Bug(String),
    /// The engine failed, or its data cannot be trusted.
    #[error("the engine failed: {0}")]
    Engine(backend::Fault),
    /// The log failed, or its data cannot be trusted.
    #[error("the raft log failed: {0}")]
    Log(raftlog::Fault),
    /// The log and the engine are intact, but do not fit together. The text says why.
    #[error("the raft log does not fit the engine: {0}")]
    LogAndEngineMismatch(String),
    /// The member was removed from the cluster. A member with a journal may have expired.
    #[error("the member was removed from the cluster")]
    Removed,
    /// The member was asked to stop.
    #[error("the member was asked to stop")]
    Requested,
    /// This program, a part that it uses, or its data cannot serve the cluster. The text says why.
    #[error("{0}")]
    Unfit(String),
}

/// The end of the text of a member whose log is outdated.
const OUTDATED: &str = "its data directory is an old copy or was emptied";

/// The beginning of the text of a member whose journal has lost entries.
const LOST: &str = "the journal's database has lost acknowledged entries";

impl StopReason {
    /// The journal lacks entries that it has acknowledged.
    pub(crate) fn lost(loss: Loss) -> Self {
        Self::Unfit(format!("{LOST}: {loss}"))
    }

    /// The log lacks entries that the member has acknowledged to a leader, and perhaps votes.
    pub(crate) fn outdated(leader: NodeId, index: Index) -> Self {
        Self::Unfit(format!(
            "this member has acknowledged index {index} to the leader {leader}, but its raft log \
             does not show that: {OUTDATED}"
        ))
    }

    /// The cluster is open, and the transport cannot connect to etcd.
    pub(crate) fn cannot_reach_etcd() -> Self {
        Self::Unfit(
            "the cluster is open for etcd, but this member's transport does not speak etcd's peer \
             protocol; use --peer-transport grpc in a build with the feature transport-etcd, \
             until `etcdctl migrate finish` has closed the cluster"
                .to_owned(),
        )
    }

    /// An operation on a file has failed.
    pub(crate) fn io(doing: &str, error: &std::io::Error) -> Self {
        Self::Engine(backend::Fault::Io { doing: doing.into(), error: error.to_string() })
    }
}

/// A [`StopReason`] in the form that released signatures use. `From` converts between the two.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", StopReason::from(self.clone()))]
pub enum Ending {
    /// [`StopReason::LogAndEngineMismatch`].
    Apart(String),
    /// [`StopReason::Requested`].
    Asked,
    /// [`StopReason::Bug`].
    Bug(String),
    /// [`StopReason::Engine`].
    Engine(backend::Fault),
    /// [`StopReason::Log`].
    Log(raftlog::Fault),
    /// [`StopReason::Removed`].
    Removed,
    /// [`StopReason::Unfit`].
    Unfit(String),
}

impl Ending {
    /// Whether the member has stopped because its log lacks entries that it has acknowledged.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        matches!(self, Self::Unfit(why) if why.ends_with(OUTDATED))
    }

    /// Whether the member has stopped because its journal has lost acknowledged entries.
    #[must_use]
    pub fn is_journal_loss(&self) -> bool {
        matches!(self, Self::Unfit(why) if why.starts_with(LOST))
    }
}

impl From<StopReason> for Ending {
    fn from(reason: StopReason) -> Self {
        match reason {
            StopReason::Bug(what) => Self::Bug(what),
            StopReason::Engine(fault) => Self::Engine(fault),
            StopReason::Log(fault) => Self::Log(fault),
            StopReason::LogAndEngineMismatch(what) => Self::Apart(what),
            StopReason::Removed => Self::Removed,
            StopReason::Requested => Self::Asked,
            StopReason::Unfit(why) => Self::Unfit(why),
        }
    }
}

impl From<Ending> for StopReason {
    fn from(ending: Ending) -> Self {
        match ending {
            Ending::Apart(what) => Self::LogAndEngineMismatch(what),
            Ending::Asked => Self::Requested,
            Ending::Bug(what) => Self::Bug(what),
            Ending::Engine(fault) => Self::Engine(fault),
            Ending::Log(fault) => Self::Log(fault),
            Ending::Removed => Self::Removed,
            Ending::Unfit(why) => Self::Unfit(why),
        }
    }
}

/// Lets `?` convert the faults that stop a member.
macro_rules! from_faults {
    ($($reason:ty),*) => {$(
        impl From<backend::Fault> for $reason {
            fn from(fault: backend::Fault) -> Self {
                Self::Engine(fault)
            }
        }

        impl From<raftlog::Fault> for $reason {
            fn from(fault: raftlog::Fault) -> Self {
                Self::Log(fault)
            }
        }

        impl From<state::Halt> for $reason {
            fn from(halt: state::Halt) -> Self {
                match halt {
                    state::Halt::Fault(fault) => Self::Engine(fault),
                    unfit @ (state::Halt::Incompatible { .. } | state::Halt::TooOld { .. }) => {
                        Self::Unfit(unfit.to_string())
                    }
                }
            }
        }
    )*};
}

from_faults!(StopReason, Ending);

/// The text of a [`RepairError`], the form that released signatures use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unrepaired(pub String);

macro_rules! caused_by {
    ($($cause:ty),*) => {$(
        impl From<$cause> for Unrepaired {
            fn from(cause: $cause) -> Self {
                Self(cause.to_string())
            }
        }
    )*};
}

caused_by!(Error, RepairError, backend::Fault, raftlog::Fault, state::Halt, tokio::task::JoinError);
