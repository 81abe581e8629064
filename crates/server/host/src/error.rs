//! Why a request failed, and why a member has stopped.

use std::fmt;

use state::Refusal;
use units::{Index, NodeId};

/// Why a request failed, or why its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// The member cannot become leader, because it is not a voter of the cluster.
    BadTransferee,
    /// Another leader was elected in the meantime. The request had no effect and can be retried.
    LeaderChanged,
    /// The learner has too little of the leader's log to become a voter.
    LearnerNotReady,
    /// No leader was known while the request waited.
    NoLeader,
    /// This member's parts do not support the request, or older members of the cluster do not.
    NotCapable,
    /// Too few members have ever started for the change to be safe.
    NotEnoughStarted,
    /// Only the leader can do this.
    NotLeader,
    /// This member cannot answer for the lease, because it may not be the leader any more.
    NotPrimary,
    /// The state machine refused the command.
    Refused(Refusal),
    /// This member has stopped.
    Stopped,
    /// No answer arrived in time. A write may have been applied, or may still be applied.
    TimedOut(Cause),
    /// The command is larger than a request may be.
    TooLarge,
    /// Too many requests wait already.
    TooManyRequests,
    /// Too few members are connected for the change to be safe.
    Unhealthy,
}

/// The probable reason why a request was not answered in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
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

/// Why a member has stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The log and the engine are intact, but do not fit together. The text says why.
    Apart(String),
    /// The member was asked to stop.
    Asked,
    /// An invariant is broken. The text is the message of the panic.
    Bug(String),
    /// The engine failed, or its data cannot be trusted.
    Engine(backend::Fault),
    /// The log failed, or its data cannot be trusted.
    Log(raftlog::Fault),
    /// The member was removed from the cluster.
    Removed,
    /// This program, or a part that it uses, cannot serve the cluster. The text says why.
    Unfit(String),
}

impl From<node::Refusal> for Error {
    fn from(refusal: node::Refusal) -> Self {
        match refusal {
            node::Refusal::BadTransferee => Self::BadTransferee,
            node::Refusal::Behind => Self::TimedOut(Cause::Applying),
            node::Refusal::LeaderChanged => Self::LeaderChanged,
            node::Refusal::NoLeader => Self::NoLeader,
            node::Refusal::NoSpace => Self::Refused(Refusal::NoSpace),
            node::Refusal::NotLeader => Self::NotLeader,
            // A removed member stops a moment later.
            node::Refusal::Removed => Self::Stopped,
            node::Refusal::TooManyRequests => Self::TooManyRequests,
            node::Refusal::Transferring => Self::TimedOut(Cause::Transfer),
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::BadTransferee => "the member cannot become leader: it is not a voter",
            Self::LeaderChanged => "another leader was elected",
            Self::LearnerNotReady => "the learner is not in sync with the leader",
            Self::NoLeader => "no leader was known while the request waited",
            Self::NotCapable => "this member's parts or older members do not support this",
            Self::NotEnoughStarted => "too few members have started",
            Self::NotLeader => "this member is not the leader",
            Self::NotPrimary => "this member may not be the leader any more",
            Self::Refused(refusal) => return refusal.fmt(f),
            Self::Stopped => "the member has stopped",
            Self::TimedOut(Cause::Applying) => "timed out waiting for the state machine",
            Self::TimedOut(Cause::ConnectionLost) => "timed out: a connection may have been lost",
            Self::TimedOut(Cause::LeaderFailed) => "timed out: the leader may have failed",
            Self::TimedOut(Cause::Transfer) => "timed out while leadership was transferred",
            Self::TimedOut(Cause::Unknown) => "timed out",
            Self::TooLarge => "the command is too large",
            Self::TooManyRequests => "too many requests wait already",
            Self::Unhealthy => "too few members are connected",
        })
    }
}

impl std::error::Error for Error {}

/// The end of the text of a member whose log is outdated.
const OUTDATED: &str = "its data directory is an old copy or was emptied";

impl Ending {
    /// The log lacks entries that the member has acknowledged to a leader, and perhaps votes.
    pub(crate) fn outdated(leader: NodeId, index: Index) -> Self {
        Self::Unfit(format!(
            "this member has acknowledged index {index} to the leader {leader}, but its raft log \
             does not show that: {OUTDATED}"
        ))
    }

    /// Whether the member has stopped because its log lacks entries that it has acknowledged.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        matches!(self, Self::Unfit(why) if why.ends_with(OUTDATED))
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unfit(why) => f.write_str(why),
            Self::Apart(what) => write!(f, "the raft log does not fit the engine: {what}"),
            Self::Asked => f.write_str("the member was asked to stop"),
            Self::Bug(what) => write!(f, "a bug: {what}"),
            Self::Engine(fault) => write!(f, "the engine failed: {fault}"),
            Self::Log(fault) => write!(f, "the raft log failed: {fault}"),
            Self::Removed => f.write_str("the member was removed from the cluster"),
        }
    }
}

impl std::error::Error for Ending {}

impl From<backend::Fault> for Ending {
    fn from(fault: backend::Fault) -> Self {
        Self::Engine(fault)
    }
}

impl From<state::Halt> for Ending {
    fn from(halt: state::Halt) -> Self {
        match halt {
            state::Halt::Fault(fault) => fault.into(),
            too_old @ state::Halt::TooOld { .. } => Self::Unfit(too_old.to_string()),
        }
    }
}

impl From<raftlog::Fault> for Ending {
    fn from(fault: raftlog::Fault) -> Self {
        Self::Log(fault)
    }
}
