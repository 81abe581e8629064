//! Local requests to a member's state machine, and their responses. Some come from upkeep.

use alloc::string::String;
use alloc::vec::Vec;

use node::Ticket;
use state::{RemainingTtl, RenewalOutcome};
use units::{Index, LeaseId};
use upkeep::TaskId;

/// A request to the local state machine that does not go through the Raft log.
#[derive(Debug)]
pub enum MachineRequest {
    /// Notify upkeep once this index is applied. See [`upkeep::Effect::AwaitIndex`].
    AwaitIndex(Index),
    /// Respond without doing anything. The state machine handles its work in order, so the response
    /// shows that it has finished all earlier work.
    Barrier {
        /// Identifies the request in its response.
        ticket: Ticket,
    },
    /// Renew a lease.
    KeepAlive {
        /// Identifies the request in its response.
        ticket: Ticket,
        /// The lease.
        id: LeaseId,
    },
    /// List all leases.
    ListLeases {
        /// Identifies the request in its response.
        ticket: Ticket,
    },
    /// Stop serving this member's data, because it may be wrong. The string is the reason. See
    /// [`upkeep::Task::LeaveService`].
    LeaveService(TaskId, String),
    /// Bootstrap the cluster as a mixed cluster with this etcd version. Has no effect if the
    /// cluster mode is already decided. See [`state::ReplicatedState::bootstrap_as_mixed`].
    BootstrapAsMixed(state::Version),
    /// Replace the state with its repaired copy. See [`upkeep::Task::ReplaceData`].
    ReplaceData(TaskId),
    /// Send the current state to upkeep. See [`upkeep::Task::ReportState`].
    ReportState(TaskId),
    /// Return the remaining TTL of a lease.
    TimeToLive {
        /// Identifies the request in its response.
        ticket: Ticket,
        /// The lease.
        id: LeaseId,
    },
    /// Pass an event to the watch hub, which tracks all watchers.
    Watch(watch::Event),
    /// Count the watch streams and watchers.
    CountWatchers {
        /// Identifies the request in its response.
        ticket: Ticket,
    },
    /// Drop a waiting keep-alive, because its request has been canceled.
    CancelKeepAlive {
        /// The keep-alive's ticket.
        ticket: Ticket,
    },
}

/// The response to a [`MachineRequest`].
#[derive(Debug)]
pub enum MachineResponse {
    /// The response to [`MachineRequest::Barrier`].
    BarrierReached,
    /// The IDs of all leases on this member.
    Leases(Vec<LeaseId>),
    /// The remaining TTL of a lease. It is `None` if this member is not the leader, and
    /// `Some(None)` if the lease does not exist.
    TimeToLive(Option<Option<RemainingTtl>>),
    /// The result of a keep-alive. It is never `Expired` or `NeedsCheckpoint`, because the state
    /// machine delays such keep-alives until their outcome is final.
    Renewal(RenewalOutcome),
    /// The watch stream and watcher counts.
    Watchers(watch::WatcherCounts),
}
