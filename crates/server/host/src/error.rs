//! Why a request failed, and why a member has stopped.

use pipeline::Rejected;
use state::Refusal;
use units::{Index, NodeId};

/// Why a request failed, or why its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The member cannot become leader, because it is not a voter of the cluster.
    #[error("the member cannot become leader: it is not a voter")]
    BadTransferee,
    /// Another leader was elected in the meantime. The request had no effect and can be retried.
    #[error("another leader was elected")]
    LeaderChanged,
    /// The learner has too little of the leader's log to become a voter.
    #[error("the learner is not in sync with the leader")]
    LearnerNotReady,
    /// No leader was known while the request waited.
    #[error("no leader was known while the request waited")]
    NoLeader,
    /// This member's parts do not support the request, or older members of the cluster do not.
    #[error("this member's parts or older members do not support this")]
    NotCapable,
    /// Too few members have ever started for the change to be safe.
    #[error("too few members have started")]
    NotEnoughStarted,
    /// Only the leader can do this.
    #[error("this member is not the leader")]
    NotLeader,
    /// This member cannot answer for the lease, because it may not be the leader any more.
    #[error("this member may not be the leader any more")]
    NotPrimary,
    /// The state machine refused the command.
    #[error("{0}")]
    Refused(Refusal),
    /// This member has stopped.
    #[error("the member has stopped")]
    Stopped,
    /// No answer arrived in time. A write may have been applied, or may still be applied.
    #[error("timed out{}", .0.suffix())]
    TimedOut(TimeoutCause),
    /// The command is larger than a request may be.
    #[error("the command is too large")]
    TooLarge,
    /// Too many requests wait already.
    #[error("too many requests wait already")]
    TooManyRequests,
    /// Too few members are connected for the change to be safe.
    #[error("too few members are connected")]
    Unhealthy,
}

/// The probable reason why a request was not answered in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutCause {
    /// The state machine has not applied all committed entries.
    Applying,
    /// This member is not connected to the leader, or, if it leads, to a quorum.
    ConnectionLost,
    /// The leader failed while the request waited, and a new one was elected.
    LeaderFailed,
    /// Leadership was being transferred to another member.
    Transfer,
    /// The reason is not known.
    Unknown,
}

impl TimeoutCause {
    /// The end of the error's text.
    fn suffix(self) -> &'static str {
        match self {
            Self::Applying => " waiting for the state machine",
            Self::ConnectionLost => ": a connection may have been lost",
            Self::LeaderFailed => ": the leader may have failed",
            Self::Transfer => " while leadership was transferred",
            Self::Unknown => "",
        }
    }
}

impl From<node::Refusal> for Error {
    fn from(refusal: node::Refusal) -> Self {
        match refusal {
            node::Refusal::BadTransferee => Self::BadTransferee,
            node::Refusal::Behind => Self::TimedOut(TimeoutCause::Applying),
            node::Refusal::LeaderChanged => Self::LeaderChanged,
            node::Refusal::NoLeader => Self::NoLeader,
            node::Refusal::NoSpace => Self::Refused(Refusal::NoSpace),
            node::Refusal::NotLeader => Self::NotLeader,
            // A removed member stops a moment later.
            node::Refusal::Removed => Self::Stopped,
            node::Refusal::TooManyRequests => Self::TooManyRequests,
            node::Refusal::Transferring => Self::TimedOut(TimeoutCause::Transfer),
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl<W> From<Rejected<W>> for Error {
    fn from(rejected: Rejected<W>) -> Self {
        match rejected {
            Rejected::Closed(_) => Self::Stopped,
            Rejected::Full(_) => Self::TooManyRequests,
        }
    }
}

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
    /// The member was removed from the cluster.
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

impl StopReason {
    /// The log lacks entries that the member has acknowledged to a leader, and perhaps votes.
    pub(crate) fn outdated(leader: NodeId, index: Index) -> Self {
        Self::Unfit(format!(
            "this member has acknowledged index {index} to the leader {leader}, but its raft log \
             does not show that: {OUTDATED}"
        ))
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
                    too_old @ state::Halt::TooOld { .. } => Self::Unfit(too_old.to_string()),
                }
            }
        }
    )*};
}

from_faults!(StopReason, Ending);

/// Why a repair has failed.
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

caused_by!(Error, backend::Fault, raftlog::Fault, state::Halt, tokio::task::JoinError);

impl Unrepaired {
    pub(crate) fn because(why: &str) -> Self {
        Self(why.to_owned())
    }

    /// The error for an answer that does not belong to its question.
    pub(crate) fn unexpected(from: NodeId) -> Self {
        Self(format!("member {from} has sent an unexpected answer"))
    }
}
