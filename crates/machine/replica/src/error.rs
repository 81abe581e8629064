//! A replica's error types: the errors of requests, and the reasons why a member stops.

use pipeline::RejectedWork;
use units::{Index, NodeId};

/// The reason why a request failed, or why its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The request had no effect, and can be retried.
    #[error(transparent)]
    Refused(node::NodeRejection),
    /// This member has stopped. The cluster may still apply the command.
    #[error("the member has stopped")]
    Stopped,
    /// No response arrived in time, or the outcome cannot be determined. The command may have been
    /// applied, or may still be applied.
    #[error("the request has timed out")]
    TimedOut,
    /// The command exceeds [`Config::command_bytes_max`](crate::Config::command_bytes_max).
    #[error("the command is too large")]
    TooLarge,
}

impl RequestError {
    /// Converts a rejection from the Raft node. [`Refused`](Self::Refused) promises that the
    /// request had no effect, so an unknown outcome becomes a timeout instead.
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

/// The reason why a member cannot start, or has stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StopReason {
    /// An invariant was violated. The string is the panic message.
    #[error("a bug: {0}")]
    Bug(String),
    /// The configuration is invalid, or does not match the member's data.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// The operating system reported an error.
    #[error("{doing}: {error}")]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The operating system's error.
        error: String,
    },
    /// The Raft log failed, or its data cannot be trusted.
    #[error("the raft log failed: {0}")]
    Log(#[from] raftlog::Fault),
    /// The log and the state machine are each intact, but inconsistent with each other.
    #[error("the state machine has applied index {applied}, but the log has {first} to {last}")]
    LogAndMachineMismatch {
        /// The state machine's applied index.
        applied: Index,
        /// The log's first index.
        first: Index,
        /// The log's last index.
        last: Index,
    },
    /// The state machine failed, or its data cannot be trusted.
    #[error("the state machine failed: {0}")]
    Machine(#[from] backend::Fault),
    /// The leader's log diverges from this member's, because the other members have lost entries
    /// that this member has committed.
    #[error("index {index} of the leader {leader} contradicts what this member has committed")]
    ForeignHistory {
        /// The leader.
        leader: NodeId,
        /// An index in the leader's log that contradicts this member's committed entries.
        index: Index,
    },
    /// The member has run as the only voter, but its cluster has another leader, so its data is a
    /// stale copy.
    #[error("this member has run as the only voter, but {leader} leads: its data is an old copy")]
    RivalLeader {
        /// The ID of the other leader, or of a learner that has replicated entries from it.
        leader: NodeId,
    },
    /// The log lacks an entry that this member has acknowledged, so the log was restored from a
    /// stale copy, or was wiped.
    #[error("the log lacks index {index}, but this member has acknowledged it to {leader}")]
    Outdated {
        /// The leader that received the acknowledgement.
        leader: NodeId,
        /// The acknowledged index.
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
