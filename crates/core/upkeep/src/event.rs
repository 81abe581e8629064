//! The input of [`Upkeep`](crate::Upkeep): the events that its owner reports to it.
//!
//! A state ([`Published`]) is an immutable snapshot of everything that this member has applied. A
//! repair replaces a corrupt member's data with a copy that a majority of the voters confirms.

use alloc::sync::Arc;

use state::Published;
use state::mixed::ClusterTransition;
use units::{NodeId, Revision, Term, Time};

use crate::config::Introduction;
use crate::effect::{PeerRequestId, TaskId, TaskOutput};
use crate::error::TaskError;
use crate::mark::RepairMark;
use crate::peer_rpc::PeerRequest;

/// An input to [`Upkeep`](crate::Upkeep). Events from the replicated state machine must arrive in
/// the order in which they happened.
#[derive(Debug)]
pub enum Event {
    /// Entries were applied, and this is the resulting state. The owner need not report every
    /// state, but:
    /// - If a command changes the members, alarms, versions or command level, the owner must report
    ///   the state before it completes that command.
    /// - After [`Effect::AwaitIndex`](crate::Effect::AwaitIndex), the owner must report the state
    ///   once that index is applied.
    Applied(Arc<Published>),
    /// A peer sent a request. [`Effect::Respond`](crate::Effect::Respond) follows exactly once.
    PeerRequest {
        /// Identifies the request until its response is sent.
        id: PeerRequestId,
        /// The request.
        request: PeerRequest,
    },
    /// The hash of the compaction to this revision is available to
    /// [`Task::HashOfCompaction`](crate::Task::HashOfCompaction).
    CompactionHashed(Revision),
    /// Requests a comparison of this member's data with its peers'. In a mixed cluster, a member
    /// waits for that before it serves clients. [`Effect::Respond`](crate::Effect::Respond) follows
    /// exactly once.
    CompareWithPeers(PeerRequestId),
    /// A peer has connected or disconnected.
    Connection {
        /// The peer.
        peer: NodeId,
        /// When the peer connected; `None` if it is disconnected.
        since: Option<Time>,
    },
    /// This member applied an entry that some etcd release applies differently, so their data may
    /// have diverged.
    EtcdMayDiverge,
    /// A task has finished.
    TaskFinished {
        /// The task's ID.
        id: TaskId,
        /// The task's result.
        result: Result<TaskOutput, TaskError>,
    },
    /// Sets the release and role settings that this member reports to its peers.
    Configured(Introduction),
    /// Leadership changed. `Some(term)` means that this member is the leader in that term, and has
    /// applied all entries of earlier terms. Otherwise the value is `None`.
    LeadershipChanged(Option<Term>),
    /// A repair mark, the log entry that starts or ends a repair, was applied. This is reported
    /// instead of [`Applied`](Self::Applied).
    MarkApplied {
        /// The mark.
        mark: RepairMark,
        /// The state immediately after the mark.
        state: Arc<Published>,
    },
    /// An operator turns a mixed cluster into an etcdd-only cluster, or back. Peers cannot request
    /// this. [`Effect::Respond`](crate::Effect::Respond) follows exactly once, with `Done`,
    /// `Blocked` or `Refused`.
    Migrate {
        /// Identifies the request until its response is sent.
        id: PeerRequestId,
        /// The requested transition.
        transition: ClusterTransition,
    },
    /// An operator requests the repair of the given member, which may be the local one.
    /// [`Effect::RepairEnded`](crate::Effect::RepairEnded) follows.
    Repair(NodeId),
    /// A snapshot or a repair has replaced the data with this state. This is reported instead of
    /// [`Applied`](Self::Applied).
    Replaced(Arc<Published>),
    /// An operator queries or finishes a rolling upgrade.
    /// [`Effect::Respond`](crate::Effect::Respond) follows exactly once, with `Releases` or
    /// `Refused`.
    Upgrade {
        /// Identifies the request until its response is sent.
        id: PeerRequestId,
        /// The requested action.
        action: UpgradeAction,
    },
    /// Requests a corruption check. The leader needs one before its state becomes the only source
    /// of the data, for example before it saves a checkpoint to PostgreSQL.
    /// [`Effect::Respond`](crate::Effect::Respond) follows exactly once, with `Done` if a majority
    /// has the same data and no member differs. Automatic learner promotion must not run at the
    /// same time.
    VerifyData(PeerRequestId),
}

/// An operator's request about a rolling upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeAction {
    /// Only report the members' releases.
    Status,
    /// Also raise the command level, which enables the new release's replicated features, if all
    /// members are ready for that.
    Finish,
}
