//! The tasks and calls of upkeep that are under way.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use node::Ticket;
use units::{Index, NodeId, Time};
use upkeep::{PeerRequestId, ReceivedCopy, TaskError, TaskId, TaskOutput};

use crate::store::Records;

pub(super) type TaskResult = Result<TaskOutput, TaskError>;

/// What the upkeep of one member waits for, since the member's start.
#[derive(Default)]
pub(super) struct PendingTasks {
    /// The tasks that have not ended.
    pub(super) in_flight: BTreeSet<TaskId>,
    /// Those that wait for the node.
    pub(super) tickets: BTreeMap<Ticket, TaskId>,
    /// The questions of peers that it has not answered.
    pub(super) peer_requests: BTreeMap<PeerRequestId, CallOrigin>,
    /// The operator's requests to close or reopen the cluster that it has not answered.
    pub(super) operator_requests: BTreeSet<PeerRequestId>,
    /// The task that waits for a copy, with the sender and the header.
    pub(super) receiving: Option<(TaskId, NodeId, Bytes)>,
    /// The copy that has arrived.
    pub(super) copy: Option<(Records, ReceivedCopy)>,
    /// The peers that it knows as connected.
    pub(super) connected: BTreeSet<NodeId>,
    /// Its applied index when it last looked for learners to promote.
    pub(super) chosen_at: Index,
    pub(super) reconciler: ReconcilerRecord,
}

/// What a member with the autopilot has done and received since its start.
#[derive(Default)]
pub(super) struct ReconcilerRecord {
    pub(super) has_led: bool,
    /// The version of the registry when the last round began.
    pub(super) version: usize,
    /// The open questions of that round.
    pub(super) polls: BTreeMap<TaskId, NodeId>,
    /// When each peer has last answered, or else was first asked.
    pub(super) silent_since: BTreeMap<NodeId, Time>,
    /// [`PendingTasks::chosen_at`] when it last chose a learner. Each round overwrites that field.
    pub(super) chosen_at: Option<Index>,
    /// Its last change of members.
    pub(super) change: Option<TaskId>,
}

/// The task that waits for the result of a call.
#[derive(Clone, Copy)]
pub(crate) struct CallOrigin {
    pub(super) node: NodeId,
    pub(super) incarnation: u64,
    pub(super) task: TaskId,
}

/// What a member sends to a peer.
pub(crate) enum PeerCall {
    Copy {
        header: Bytes,
        records: Records,
    },
    /// An encoded question.
    Request(Bytes),
}
