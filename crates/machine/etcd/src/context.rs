//! The interface between etcd's state machine and its runtime, which is either the server or the
//! simulator.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use backend::Records;
use node::{Marker, Ticket};
use state::{
    AppliedBatch, Command, CompactionProgress, Completion, Published, ReplicatedState, TokenChange,
};
use units::{Entry, NodeId, Revision, Term, Time};
use upkeep::TaskError;
use watch::{ReadRequest, StreamId, StreamItem};

use crate::request::MachineResponse;

/// The runtime services of one member's state machine: its clock, its engine, and the execution of
/// each [`Effect`]. `S` is the error type that stops the member.
pub trait MachineContext<S> {
    /// Returns the current time on this member's clock.
    fn time(&self) -> Time;

    /// Returns whether a local client is waiting for the response to the command with this request
    /// ID. If no client is waiting, the state machine skips reading the keys that the response
    /// would contain.
    fn awaits_response(&self, _request: u64) -> bool {
        true
    }

    /// Executes an effect. Must not block, because that would delay all of the member's other work.
    ///
    /// # Errors
    ///
    /// Returns an error if the member must stop.
    fn execute(&self, effect: Effect<'_>) -> Result<(), S>;

    /// Durably replaces the engine's contents with a snapshot, and reopens the state.
    ///
    /// # Errors
    ///
    /// Returns an error if the member must stop.
    fn install(&self, records: &mut dyn Records) -> Result<ReplicatedState, S>;

    /// Adds an event to the queue of [`Upkeep`](upkeep::Upkeep).
    fn notify_upkeep(&self, event: upkeep::Event);

    /// Executes one of upkeep's effects without blocking. This is never called for the effects that
    /// [`run_upkeep`](crate::run_upkeep) routes to the pipeline: `AwaitIndex`, `PinLog`,
    /// `UnpinLog`, and the tasks `LeaveService`, `ReplaceData`, `ReportState` and
    /// `ConsensusStatus`.
    fn perform_upkeep(&self, effect: upkeep::Effect);

    /// [Replays](crate::replay) the log on the repaired copy up to the position `current`, durably
    /// replaces the engine's contents with that copy, and reopens the state.
    ///
    /// # Errors
    ///
    /// The outer error means that the member must stop. The inner [`TaskError`] means that the
    /// repair failed, and that the engine's contents are unchanged.
    fn install_repaired_copy(
        &self,
        current: &Marker,
    ) -> Result<Result<ReplicatedState, TaskError>, S>;

    /// Reports that a snapshot of this state was taken for a peer. The context may need the state
    /// again, to send the snapshot in etcd's format. It can store a `Weak` reference for that,
    /// because the snapshot keeps the `Arc` alive.
    fn snapshot_taken(&self, _to: NodeId, _published: &Arc<Published>) {}
}

/// An action for the context to execute. Effects must be executed in order.
pub enum Effect<'a> {
    /// Respond to a request, if it is still waiting.
    Respond {
        /// Identifies the request.
        ticket: Ticket,
        /// The response.
        response: MachineResponse,
    },
    /// A group of entries was applied, but is not visible to reads yet. Used for logging and
    /// metrics.
    Applied {
        /// The entries.
        entries: &'a [Entry],
        /// The result of applying them.
        applied: &'a AppliedBatch,
        /// How long applying them took.
        took: Duration,
    },
    /// Complete the requests for these commands, if they are still waiting. Their results are
    /// visible to reads.
    Completed(Vec<Completion>),
    /// A compaction step has removed old versions. Used for metrics.
    Compacted {
        /// The result of the step.
        step: &'a CompactionProgress,
        /// How long the step took, during which it blocked the state machine's other work.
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
    MergeFilesSoon,
    /// Propose the command. Lease checkpoints must reach the Raft node in order.
    Propose {
        /// The command.
        command: Box<Command>,
        /// If set, propose the command only while this member is the leader of that term.
        leader_term: Option<Term>,
    },
    /// Make this state visible to reads.
    Publish(&'a Arc<Published>),
    /// Read past changes from the engine for a lagging watcher, without blocking, and pass them to
    /// the state machine as [`watch::Event::ReadDone`].
    ReadChanges(ReadRequest),
    /// Register or invalidate these auth tokens. This effect comes before the
    /// [`Publish`](Self::Publish) of the state that contains the change.
    UpdateTokens(Vec<TokenChange>),
}
