//! The interface between etcd's state machine and the program that runs it.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use backend::Records;
use node::{Marker, Ticket};
use state::{
    AppliedGroup, Command, CompactionProgress, Completion, Machine, Published, TokenChange,
};
use units::{Entry, NodeId, Revision, Term, Time};
use upkeep::TaskError;
use watch::{ReadRequest, StreamId, StreamItem};

use crate::request::MachineResponse;

/// The context of one member's state machine: its clock, its engine, and the implementation of each
/// [`Effect`]. `S` is the reason why a member must stop.
pub trait MachineContext<S> {
    /// The time by this member's clock.
    fn time(&self) -> Time;

    /// Whether a client of this member waits for the answer to the command with this request id.
    /// Records are read only for such answers.
    fn awaits_response(&self, _request: u64) -> bool {
        true
    }

    /// Carries out the effect. Must not block, because that would delay all other work of this
    /// member.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn execute(&self, effect: Effect<'_>) -> Result<(), S>;

    /// Durably replaces the engine's content with a snapshot, and opens the state again.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn install(&self, records: &mut dyn Records) -> Result<Machine, S>;

    /// Adds an event to the queue of [`Upkeep`](upkeep::Upkeep).
    fn notify_upkeep(&self, event: upkeep::Event);

    /// Carries out an effect of upkeep, without blocking. [`run_upkeep`](crate::run_upkeep) itself
    /// passes on `AwaitIndex`, `HoldLog` and `ReleaseLog`, and the tasks `LeaveService`, `Replace`,
    /// `ReportState` and `Status`.
    fn perform_upkeep(&self, effect: upkeep::Effect);

    /// Lets the copy of a repair [`replay`](crate::replay) the log up to `current`, durably
    /// replaces the engine's content with it, and opens the state machine again. After an inner
    /// error, nothing has changed.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn install_repaired_copy(&self, current: &Marker) -> Result<Result<Machine, TaskError>, S>;

    /// A snapshot of this state was taken for a peer, which may need it in another format. The
    /// snapshot's records keep this `Arc` alive, so a `Weak` reference suffices to find the state.
    fn snapshot_taken(&self, _to: NodeId, _published: &Arc<Published>) {}
}

/// Something that the context must do. It carries out effects in the order in which it receives
/// them.
pub enum Effect<'a> {
    /// Send this answer to the request with the ticket, if the request is still waiting.
    Respond {
        /// The request.
        ticket: Ticket,
        /// Its answer.
        response: MachineResponse,
    },
    /// A group of entries was applied, but its result cannot be read yet. This is for log lines and
    /// metrics.
    Applied {
        /// The entries.
        entries: &'a [Entry],
        /// The result of applying them.
        applied: &'a AppliedGroup,
        /// How long applying them took.
        took: Duration,
    },
    /// Answer the requests of these commands, if they are still waiting. Their results can be read.
    Completed(Vec<Completion>),
    /// A step of a compaction has removed old versions. This is for metrics.
    Compacted {
        /// The result of the step.
        step: &'a CompactionProgress,
        /// How long it took. Other work of the state machine has waited for it.
        took: Duration,
    },
    /// A compaction was scheduled, and the previous one is finished. The keyspace up to the new
    /// compaction's revision can be hashed.
    CompactionScheduled {
        /// The published state at that time.
        published: &'a Published,
        /// The revision of the previous compaction.
        previous: Revision,
    },
    /// Send a response to a watch stream.
    Deliver {
        /// The stream.
        stream: StreamId,
        /// The item to queue.
        item: StreamItem,
    },
    /// Ask the engine to merge its files soon, because many records were deleted.
    MergeSoon,
    /// Propose the command. Checkpoints of leases must reach the node in their order.
    Propose {
        /// The command.
        command: Box<Command>,
        /// If set, propose the command only while this member leads that term.
        leader_term: Option<Term>,
    },
    /// Make this state visible to reads.
    Publish(&'a Arc<Published>),
    /// Read old changes for a watcher without blocking, and pass them to the state machine as
    /// [`watch::Event::ReadDone`].
    ReadChanges(ReadRequest),
    /// Accept these tokens from users, or stop to accept them. The state in which they were granted
    /// is published afterwards.
    Tokens(Vec<TokenChange>),
}
