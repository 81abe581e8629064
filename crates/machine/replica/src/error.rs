//! Why a request has failed, and why a member has stopped.

use pipeline::RejectedWork;
use units::{Index, NodeId};

/// Why a request has failed, or why its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The request had no effect, and can be repeated.
    #[error(transparent)]
    Refused(node::NodeRejection),
    /// This member has stopped. A command may still be applied.
    #[error("the member has stopped")]
    Stopped,
    /// No answer has arrived in time, or none can arrive. A command may have been applied, or may
    /// still be applied.
    #[error("the request has timed out")]
    TimedOut,
    /// The command exceeds [`Config::command_bytes_max`](crate::Config::command_bytes_max).
    #[error("the command is too large")]
    TooLarge,
}

impl RequestError {
    /// The error for a refusal of the node. [`Refused`](Self::Refused) promises that the request
    /// had no effect, so it cannot stand for an unknown outcome.
    pub(crate) fn from_rejection(rejection: node::NodeRejection) -> Self {
        match rejection {
            node::NodeRejection::OutcomeUnknown => Self::TimedOut,
            rejection => Self::Refused(rejection),
        }
    }
}

impl<W> From<RejectedWork<W>> for RequestError {
    fn from(rejected: RejectedWork<W>) -> Self {
        match rejected {
            RejectedWork::Closed(_) => Self::Stopped,
            RejectedWork::Full(_) => Self::Refused(node::NodeRejection::TooManyRequests),
        }
    }
}

/// Why a member cannot start, or has stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StopReason {
    /// An invariant is broken. The text is the message of the panic.
    #[error("a bug: {0}")]
    Bug(String),
    /// The settings are invalid, or do not fit the member's data.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// The operating system has reported an error.
    #[error("{doing}: {error}")]
    Io {
        /// The operation that has failed.
        doing: &'static str,
        /// The operating system's error.
        error: String,
    },
    /// The log has failed, or its data cannot be trusted.
    #[error("the raft log failed: {0}")]
    Log(#[from] raftlog::Fault),
    /// The log and the state machine are intact, but do not fit together.
    #[error("the state machine has applied index {applied}, but the log has {first} to {last}")]
    LogAndMachineMismatch {
        /// The state machine's applied index.
        applied: Index,
        /// The log's first index.
        first: Index,
        /// The log's last index.
        last: Index,
    },
    /// The state machine has failed, or its data cannot be trusted.
    #[error("the state machine failed: {0}")]
    Machine(#[from] backend::Fault),
    /// The other members have lost entries that this one has committed.
    #[error("index {index} of the leader {leader} contradicts what this member has committed")]
    ForeignHistory {
        /// The leader.
        leader: NodeId,
        /// An index in its log.
        index: Index,
    },
    /// The member is the only voter that it knows, but its cluster has another leader.
    #[error("this member has run as the only voter, but {leader} leads: its data is an old copy")]
    RivalLeader {
        /// The other leader, or a learner that has its entries.
        leader: NodeId,
    },
    /// The log is an old copy, or was emptied.
    #[error("the log lacks index {index}, but this member has acknowledged it to {leader}")]
    Outdated {
        /// The leader that has received the acknowledgement.
        leader: NodeId,
        /// The index.
        index: Index,
    },
    /// The member was removed from the cluster.
    #[error("the member was removed from the cluster")]
    Removed,
    /// The member was asked to stop.
    #[error("the member was asked to stop")]
    Requested,
}

impl StopReason {
    pub(crate) fn io(doing: &'static str) -> impl FnOnce(std::io::Error) -> Self {
        move |error| Self::Io { doing, error: error.to_string() }
    }
}

#[cfg(test)]
mod tests {
    use node::NodeRejection;

    use super::RequestError;

    #[test]
    fn an_unknown_outcome_is_not_reported_as_refused() {
        let unknown = RequestError::from_rejection(NodeRejection::OutcomeUnknown);
        assert!(matches!(unknown, RequestError::TimedOut));
        let refused = RequestError::from_rejection(NodeRejection::NoSpace);
        assert!(matches!(refused, RequestError::Refused(NodeRejection::NoSpace)));
    }
}
