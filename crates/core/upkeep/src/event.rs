//! The events that the owner of [`Upkeep`](crate::Upkeep) reports to it.

use alloc::sync::Arc;

use state::Published;
use state::open::ClusterTransition;
use units::{NodeId, Revision, Term, Time};

use crate::config::Introduction;
use crate::effect::{PeerRequestId, TaskId, TaskOutput};
use crate::error::TaskError;
use crate::mark::RepairMark;
use crate::peer_rpc::PeerRequest;

/// An event. Those of the state machine must arrive in the order in which they have happened.
#[derive(Debug)]
pub enum Event {
    /// This state was published. It must be reported if members, alarms, versions or the level have
    /// changed, before the command that has changed them is answered. It must also be reported if
    /// it has reached the index of [`Effect::AwaitIndex`](crate::Effect::AwaitIndex).
    Applied(Arc<Published>),
    /// A peer has asked a question. [`Effect::Respond`](crate::Effect::Respond) follows exactly once.
    PeerRequest {
        /// Identifies the question until it is answered.
        id: PeerRequestId,
        /// The question.
        request: PeerRequest,
    },
    /// [`Task::HashOfCompaction`](crate::Task::HashOfCompaction) knows this revision from now on.
    CompactionHashed(Revision),
    /// The member is about to serve clients in an open cluster, and waits for a comparison of its
    /// data. [`Effect::Respond`](crate::Effect::Respond) follows exactly once.
    Compare(PeerRequestId),
    /// A peer has connected or disconnected.
    Connection {
        /// The peer.
        peer: NodeId,
        /// Since when it is connected; `None` if it is not.
        since: Option<Time>,
    },
    /// An entry was applied that some release of etcd applies differently.
    EtcdMayDiverge,
    /// A task has ended.
    TaskFinished {
        /// The task.
        id: TaskId,
        /// Its result.
        result: Result<TaskOutput, TaskError>,
    },
    /// What the member tells its peers about its program.
    Configured(Introduction),
    /// With a term, this member leads it and has applied all entries of earlier terms. With `None`,
    /// it does not.
    Leading(Option<Term>),
    /// A mark was applied. This replaces [`Applied`](Self::Applied).
    MarkApplied {
        /// The mark.
        mark: RepairMark,
        /// The state right after it.
        state: Arc<Published>,
    },
    /// An operator closes or reopens the cluster; a peer cannot.
    /// [`Effect::Respond`](crate::Effect::Respond) follows exactly once, with `Done`, `Prevented` or
    /// a refusal.
    Migrate {
        /// Identifies the request until it is answered.
        id: PeerRequestId,
        /// What the operator requests.
        transition: ClusterTransition,
    },
    /// An operator requests the repair of this member, which can be the local one.
    /// [`Effect::RepairEnded`](crate::Effect::RepairEnded) follows.
    Repair(NodeId),
    /// A snapshot or a repair has replaced the data with this state. This replaces
    /// [`Applied`](Self::Applied).
    Replaced(Arc<Published>),
    /// An operator asks about an upgrade. [`Effect::Respond`](crate::Effect::Respond) follows exactly
    /// once, with `Releases` or a refusal.
    Upgrade {
        /// Identifies the request until it is answered.
        id: PeerRequestId,
        /// What the operator requests.
        action: UpgradeAction,
    },
    /// The leader is about to rely on its state alone, and waits for a check of all keyspaces.
    /// [`Effect::Respond`](crate::Effect::Respond) follows exactly once: with `Done` if a majority
    /// has the same data and no member differs. No learner may be promoted automatically meanwhile.
    Verify(PeerRequestId),
}

/// What an operator requests about an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeAction {
    /// Only ask the members for their releases.
    Status,
    /// Also raise the level, unless there are obstacles.
    Finish,
}
