//! The errors of requests to a member. Members also send these errors to each other.

use pipeline::RejectedWork;
use state::Refusal;
use thiserror::Error;

/// Why a request failed, or why its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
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
    /// The request is not supported by this member's pluggable components ("parts" in the message),
    /// or by older members of the cluster.
    #[error("this member's parts or older members do not support this")]
    NotCapable,
    /// Too few members have ever started for the change to be safe.
    #[error("too few members have started")]
    NotEnoughStarted,
    /// Only the leader can do this.
    #[error("this member is not the leader")]
    NotLeader,
    /// This member cannot serve the lease request, because it may have lost leadership.
    #[error("this member may not be the leader any more")]
    NotPrimary,
    /// The replicated state machine rejected the command, as it does on every member.
    #[error("{0}")]
    Refused(Refusal),
    /// This member has stopped.
    #[error("the member has stopped")]
    Stopped,
    /// No response arrived in time. A write may have been applied, or may still be applied.
    #[error("timed out{}", .0.explanation())]
    TimedOut(TimeoutCause),
    /// The command exceeds the request size limit.
    #[error("the command is too large")]
    TooLarge,
    /// Too many requests are already queued.
    #[error("too many requests wait already")]
    TooManyRequests,
    /// Too few members are connected for the change to be safe.
    #[error("too few members are connected")]
    Unhealthy,
}

/// The probable reason why a request timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutCause {
    /// The state machine has not applied all committed entries.
    Applying,
    /// This member is not connected to the leader, or is a leader that is not connected to a
    /// quorum.
    ConnectionLost,
    /// The leader failed while the request waited, and a new one was elected.
    LeaderFailed,
    /// Leadership was being transferred to another member.
    Transfer,
    /// The reason is not known.
    Unknown,
}

impl TimeoutCause {
    /// Returns the text that follows "timed out" in the error message.
    fn explanation(self) -> &'static str {
        match self {
            Self::Applying => " waiting for the state machine",
            Self::ConnectionLost => ": a connection may have been lost",
            Self::LeaderFailed => ": the leader may have failed",
            Self::Transfer => " while leadership was transferred",
            Self::Unknown => "",
        }
    }
}

impl From<node::NodeRejection> for RequestError {
    fn from(rejection: node::NodeRejection) -> Self {
        match rejection {
            node::NodeRejection::BadTransferee => Self::BadTransferee,
            node::NodeRejection::Behind => Self::TimedOut(TimeoutCause::Applying),
            node::NodeRejection::LeaderChanged => Self::LeaderChanged,
            node::NodeRejection::NoLeader => Self::NoLeader,
            node::NodeRejection::NoSpace => Self::Refused(Refusal::NoSpace),
            node::NodeRejection::NotLeader => Self::NotLeader,
            node::NodeRejection::OutcomeUnknown => Self::TimedOut(TimeoutCause::LeaderFailed),
            // A removed member stops a moment later.
            node::NodeRejection::Removed => Self::Stopped,
            node::NodeRejection::TooManyRequests => Self::TooManyRequests,
            node::NodeRejection::Transferring => Self::TimedOut(TimeoutCause::Transfer),
        }
    }
}

impl<W> From<RejectedWork<W>> for RequestError {
    fn from(rejected: RejectedWork<W>) -> Self {
        match rejected {
            RejectedWork::Closed(_) => Self::Stopped,
            RejectedWork::Full(_) => Self::TooManyRequests,
        }
    }
}

impl From<Refusal> for RequestError {
    fn from(rejection: Refusal) -> Self {
        Self::Refused(rejection)
    }
}
