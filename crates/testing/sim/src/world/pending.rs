//! Tracks the tasks and peer RPCs that each member's `upkeep` (its background maintenance) has in
//! flight.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use node::Ticket;
use units::{Index, NodeId, Time};
use upkeep::{PeerRequestId, ReceivedCopy, TaskError, TaskId, TaskOutput};

use crate::store::Records;

pub(super) type TaskResult = Result<TaskOutput, TaskError>;

/// The upkeep tasks and requests that one member has in flight. They are dropped when it stops.
#[derive(Default)]
pub(super) struct PendingTasks {
    /// The tasks that have not completed.
    pub(super) in_flight: BTreeSet<TaskId>,
    /// The tasks that wait for a response from the node, by ticket.
    pub(super) tickets: BTreeMap<Ticket, TaskId>,
    /// The peer RPCs that the member has not responded to.
    pub(super) peer_requests: BTreeMap<PeerRequestId, CallOrigin>,
    /// The operator's migration and upgrade requests that the member has not responded to.
    pub(super) operator_requests: BTreeSet<PeerRequestId>,
    /// The task that waits for a repair copy, with the expected sender and header.
    pub(super) receiving: Option<(TaskId, NodeId, Bytes)>,
    /// The repair copy that has arrived.
    pub(super) copy: Option<(Records, ReceivedCopy)>,
    /// The peers that were reported to the member as connected.
    pub(super) connected: BTreeSet<NodeId>,
    /// The member's applied index when it last checked for learners to promote.
    pub(super) chosen_at: Index,
    pub(super) reconciler: ReconcilerRecord,
}

/// What a member's reconciler has done and received since the member started. The reconciler is the
/// autopilot's loop that promotes and removes members.
#[derive(Default)]
pub(super) struct ReconcilerRecord {
    pub(super) has_led: bool,
    /// The version of the registry when the last polling round started.
    pub(super) version: usize,
    /// The peer RPCs of that round that are in flight.
    pub(super) polls: BTreeMap<TaskId, NodeId>,
    /// When each peer last responded, or was first polled if it never has.
    pub(super) silent_since: BTreeMap<NodeId, Time>,
    /// [`PendingTasks::chosen_at`] when it last chose a learner. Each round overwrites that field.
    pub(super) chosen_at: Option<Index>,
    /// Its last membership change.
    pub(super) change: Option<TaskId>,
}

/// The task that waits for the result of a call.
#[derive(Clone, Copy)]
pub(crate) struct CallOrigin {
    pub(super) node: NodeId,
    pub(super) incarnation: u64,
    pub(super) task: TaskId,
}

/// A message from a member's upkeep to a peer: a repair copy or a peer RPC.
pub(crate) enum PeerCall {
    Copy {
        header: Bytes,
        records: Records,
    },
    /// An encoded peer RPC.
    Request(Bytes),
}
