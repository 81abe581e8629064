//! The interface between the write pipeline and its runtime: the real server (`host`) or the
//! simulator.

use machine::{Snapshot, StateMachine};
use node::{Marker, SpoolTicket, Ticket};
use units::{Entry, Time};

use crate::apply::Applier;
use crate::effect::{Effect, NodeResponse};
use crate::log::LogWriter;
use crate::order::Orderer;
use crate::queue::{Owner, OwnerQueue};

/// The environment of one member: its queues, its clock, and the implementation of each [`Effect`].
pub trait Environment {
    /// The reason why a member must stop.
    type StopReason: From<backend::Fault> + From<raftlog::Fault>;
    /// The state machine.
    type Machine: StateMachine;
    /// The queue through which an owner receives work.
    type Queue<O: Owner>: OwnerQueue<O>;

    /// Returns the queue of the [`Orderer`], which owns the node.
    fn orderer(&self) -> &Self::Queue<Orderer<Self::Machine>>;

    /// Returns the queue of the [`LogWriter`], which owns the Raft log.
    fn log_writer(&self) -> &Self::Queue<LogWriter>;

    /// Returns the queue of the [`Applier`], which owns the state machine.
    fn applier(&self) -> &Self::Queue<Applier<Self::Machine>>;

    /// Returns the context in which the state machine runs.
    fn machine_context(&self) -> &<Self::Machine as StateMachine>::Context;

    /// Converts a state machine error into a stop reason.
    fn machine_failed(error: <Self::Machine as StateMachine>::Error) -> Self::StopReason;

    /// Returns the current time on this member's clock.
    fn now(&self) -> Time;

    /// Returns which work the orderer's thread may do inline.
    fn inline(&self) -> Inline;

    /// Returns the number of in-flight requests from this member's own clients. Reads that share a
    /// ticket count once. Requests that peers have forwarded are not counted, because a leader
    /// without clients of its own handles them one at a time.
    fn requests_in_flight(&self) -> usize;

    /// Returns whether any client of this member is waiting for new entries, either for a response
    /// or as a watcher.
    fn has_waiting_clients(&self) -> bool {
        self.requests_in_flight() > 0
    }

    /// Returns whether the state machine applies this entry within microseconds, regardless of its
    /// state. In a cluster with several voters, only such entries are applied inline, because an
    /// inline apply delays peer messages.
    fn is_quick_to_apply(&self, _entry: &Entry) -> bool {
        true
    }

    /// Returns whether applying this entry can take seconds. Not even a sole voter applies such an
    /// entry inline, because that would block its timers and the other clients of the thread.
    fn may_take_long(&self, _entry: &Entry) -> bool {
        false
    }

    /// Performs the effect. Must not block, because that would delay all other work of this member.
    ///
    /// # Errors
    ///
    /// Returns an error if the member must stop.
    fn perform(&self, effect: Effect<'_>) -> Result<(), Self::StopReason>;

    /// Responds to all these reads with [`NodeResponse::Readable`]. An environment can override
    /// this to wake their threads once for the whole batch.
    ///
    /// # Errors
    ///
    /// Returns an error if the member must stop.
    fn release_reads(&self, tickets: &[Ticket]) -> Result<(), Self::StopReason> {
        for &ticket in tickets {
            self.perform(Effect::Respond { ticket, response: NodeResponse::Readable })?;
        }
        Ok(())
    }

    /// Durably records that a received snapshot is being installed, and returns its records. The
    /// snapshot is then installed in the state machine first, and in the log afterwards.
    ///
    /// # Errors
    ///
    /// Returns an error if the member must stop.
    fn open_snapshot(
        &self,
        spool: SpoolTicket,
        marker: &Marker,
    ) -> Result<Snapshot, Self::StopReason>;
}

/// Which work the orderer's thread may do inline, instead of waking the thread of the responsible
/// stage. At low load, this saves a context switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inline {
    /// Whether it may apply entries.
    pub apply: bool,
    /// Whether it may write the Raft log. This is ignored on a leader with other voters, because
    /// messages to them must not wait for the leader's disk.
    pub write_log: bool,
}

impl Inline {
    /// Nothing runs inline: each stage's work is left to its own thread.
    pub const NOTHING: Self = Self { apply: false, write_log: false };
}
