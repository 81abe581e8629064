//! The interface between the pipeline and the program that runs it.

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

    /// The queue of the node's owner.
    fn orderer(&self) -> &Self::Queue<Orderer<Self::Machine>>;

    /// The queue of the log's owner.
    fn log_writer(&self) -> &Self::Queue<LogWriter>;

    /// The queue of the state machine's owner.
    fn applier(&self) -> &Self::Queue<Applier<Self::Machine>>;

    /// The context in which the state machine runs.
    fn machine_context(&self) -> &<Self::Machine as StateMachine>::Context;

    /// The reason to stop after an error of the state machine.
    fn machine_failed(error: <Self::Machine as StateMachine>::Error) -> Self::StopReason;

    /// The time by this member's clock.
    fn now(&self) -> Time;

    /// Which work the orderer's thread may do inline.
    fn inline(&self) -> Inline;

    /// The number of requests in flight from this member's own clients. Requests that peers forward
    /// do not count, because a leader without clients handles them one by one. Reads that share a
    /// ticket count once.
    fn requests_in_flight(&self) -> usize;

    /// Whether a client of this member waits for new entries: for an answer, or as a watcher.
    fn has_waiting_clients(&self) -> bool {
        self.requests_in_flight() > 0
    }

    /// Whether the state machine applies this entry in microseconds, in any state. In a
    /// cluster with several voters, other entries are never applied inline, because the messages of
    /// peers would wait for them.
    fn is_quick_to_apply(&self, _entry: &Entry) -> bool {
        true
    }

    /// Whether applying this entry can take seconds. Even the only voter does not apply it inline,
    /// because its timers and the clients of that thread would wait.
    fn may_take_long(&self, _entry: &Entry) -> bool {
        false
    }

    /// Carries out the effect. Must not block, because that would delay all other work of this
    /// member.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn perform(&self, effect: Effect<'_>) -> Result<(), Self::StopReason>;

    /// Gives [`Answer::Readable`] to all these requests. An environment can wake their threads
    /// once for all of them.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn release_reads(&self, tickets: &[Ticket]) -> Result<(), Self::StopReason> {
        for &ticket in tickets {
            self.perform(Effect::Respond { ticket, response: NodeResponse::Readable })?;
        }
        Ok(())
    }

    /// Persists that a received snapshot is being installed, and returns its records. The state
    /// machine installs them next, and the log later.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn open_snapshot(
        &self,
        spool: SpoolTicket,
        marker: &Marker,
    ) -> Result<Snapshot, Self::StopReason>;
}

/// Which work the orderer's thread may do inline, instead of waking the owner's thread. At low load
/// this saves a context switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inline {
    /// Applying entries.
    pub apply: bool,
    /// Writing the log, unless this member leads other voters: they must not wait for the leader's
    /// disk.
    pub keep: bool,
}

impl Inline {
    /// All work is left to the owners' threads.
    pub const NOTHING: Self = Self { apply: false, keep: false };
}
