//! Requests to one member's state machine, and their answers.

use alloc::string::String;
use alloc::vec::Vec;

use node::Ticket;
use state::{RemainingTtl, RenewalOutcome};
use units::{Index, LeaseId};
use upkeep::TaskId;

/// Work for the state machine that does not go through the log.
#[derive(Debug)]
pub enum MachineRequest {
    /// See [`upkeep::Effect::AwaitIndex`].
    AwaitIndex(Index),
    /// Respond without doing anything. The state machine handles its work in order, so the response
    /// shows that it has finished all earlier work.
    Barrier {
        /// The request.
        ticket: Ticket,
    },
    /// Renew a lease.
    KeepAlive {
        /// The request.
        ticket: Ticket,
        /// The lease.
        id: LeaseId,
    },
    /// List all leases.
    Leases {
        /// The request.
        ticket: Ticket,
    },
    /// See [`upkeep::Task::LeaveService`].
    LeaveService(TaskId, String),
    /// See [`state::Machine::bootstrap_as_mixed`].
    BootstrapAsMixed(state::Version),
    /// See [`upkeep::Task::ReplaceData`].
    Replace(TaskId),
    /// See [`upkeep::Task::ReportState`].
    ReportState(TaskId),
    /// Return the remaining time of a lease.
    TimeToLive {
        /// The request.
        ticket: Ticket,
        /// The lease.
        id: LeaseId,
    },
    /// An event for the watch hub.
    Watch(watch::Event),
    /// Count the watchers.
    Watchers {
        /// The request.
        ticket: Ticket,
    },
    /// Forget the keep-alive with this ticket, because the request has ended.
    CancelKeepAlive {
        /// The request.
        ticket: Ticket,
    },
}

/// The answer to a [`MachineRequest`].
#[derive(Debug)]
pub enum MachineResponse {
    /// The response to [`MachineRequest::Barrier`].
    BarrierReached,
    /// All leases that this member knows.
    Leases(Vec<LeaseId>),
    /// The remaining time of a lease. The outer `None` means that this member is not the leader,
    /// the inner `None` that the lease does not exist.
    Remaining(Option<Option<RemainingTtl>>),
    /// The result of a keep-alive. It is never `Expired` or `NeedsCheckpoint`, because the state
    /// machine holds such keep-alives until it can answer them.
    Renewal(RenewalOutcome),
    /// The numbers of watch streams and watchers.
    Watchers(watch::WatcherCounts),
}
