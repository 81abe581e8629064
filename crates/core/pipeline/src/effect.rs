//! The effects that the pipeline requests from its environment.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use node::{Lane, Leadership, Marker, SpoolTicket, Ticket};
use state::{
    Applied, Command, Compacted, Completion, Export, Published, Remaining, Renewal, TokenChange,
};
use units::{Entry, Index, LeaseId, NodeId, Revision, Term, Time};
use watch::{LazyResponse, ReadRequest, StreamId};

/// Something that the environment must do. It carries out effects in the order in which it receives
/// them.
pub enum Effect<'a> {
    /// Send this answer to the request with the ticket, if the request is still waiting.
    Answer {
        /// The request.
        ticket: Ticket,
        /// Its answer.
        answer: Answer,
    },
    /// A group of entries was applied, but its result cannot be read yet. This is for log lines and
    /// metrics.
    Applied {
        /// The entries.
        entries: &'a [Entry],
        /// The result of applying them.
        applied: &'a Applied,
        /// How long applying them took.
        took: Duration,
    },
    /// Answer the requests of these commands, if they are still waiting. Their results can be read.
    Completed(Vec<Completion>),
    /// A step of a compaction has removed old versions. This is for metrics.
    Compacted {
        /// The result of the step.
        step: &'a Compacted,
        /// How long it took. Other work of the state machine has waited for it.
        took: Duration,
    },
    /// A compaction was scheduled, and the previous one is finished. The keyspace up to the new
    /// compaction's revision can be hashed.
    CompactionScheduled {
        /// The published state at that time.
        published: &'a Published,
        /// The revision of the previous compaction.
        former: Revision,
    },
    /// Send a response to a watch stream.
    Deliver {
        /// The stream.
        stream: StreamId,
        /// The response.
        response: LazyResponse,
    },
    /// Delete a received snapshot.
    DiscardSnapshot {
        /// The snapshot.
        spool: SpoolTicket,
    },
    /// The leader has changed, or this member's role in the election.
    Leadership(Leadership),
    /// This member leads the term and has applied all entries of earlier terms.
    LeaderReady {
        /// The term.
        term: Term,
    },
    /// Ask the engine to merge its files soon, because many records were deleted.
    MergeSoon,
    /// As [`node::Effect::Outdated`]: the member must stop.
    Outdated {
        /// The leader that has received the acknowledgement.
        leader: NodeId,
        /// An index that was acknowledged.
        index: Index,
    },
    /// Propose the command.
    Propose {
        /// The command.
        command: Box<Command>,
        /// If set, propose the command only while this member leads that term.
        by_leader_of: Option<Term>,
    },
    /// Make this state visible to reads.
    Publish(&'a Arc<Published>),
    /// Read old changes for a watcher without blocking, and pass them to the [`Applier`] as
    /// [`watch::Event::ReadDone`].
    ///
    /// [`Applier`]: crate::Applier
    ReadChanges(ReadRequest),
    /// Read the log without blocking, and pass the entries to the [`Orderer`] as
    /// [`node::Event::EntriesRead`].
    ///
    /// [`Orderer`]: crate::Orderer
    ReadLog {
        /// The first entry.
        first: Index,
        /// The last entry.
        last: Index,
        /// The maximum size of the entries in bytes. At least one entry is read.
        bytes_max: usize,
    },
    /// This member was removed from the cluster. It stops soon.
    Removed,
    /// Send a frame to a peer.
    Send {
        /// The peer.
        to: NodeId,
        /// The frame's priority.
        lane: Lane,
        /// The frame.
        frame: Bytes,
    },
    /// Send a snapshot to a peer, and then report [`node::Event::SnapshotSent`].
    SendSnapshot {
        /// The peer.
        to: NodeId,
        /// The node's message that precedes the records.
        header: Bytes,
        /// The records.
        records: Export,
    },
    /// The engine and the log hold the received snapshot durably. Delete the received copy and the
    /// note that it was being installed.
    SnapshotInstalled {
        /// Where the snapshot ends.
        marker: &'a Marker,
    },
    /// The node has handled all timers that were due at this time.
    TimersHandled(Time),
    /// Accept these tokens from users, or stop to accept them. The state in which they were granted
    /// is published afterwards.
    Tokens(Vec<TokenChange>),
}

/// The answer to a request that is not a command.
#[derive(Debug)]
pub enum Answer {
    /// All leases that this member knows.
    Leases(Vec<LeaseId>),
    /// The remaining time of a lease. The outer `None` means that this member is not the leader,
    /// the inner `None` that the lease does not exist.
    Remaining(Option<Option<Remaining>>),
    /// A linearizable read can use the published state.
    Readable,
    /// The node has rejected the request.
    Rejected(node::Refusal),
    /// The result of a keep-alive.
    Renewal(Renewal),
    /// The node's state.
    Status(Box<node::Status>),
    /// The numbers of watch streams and watchers.
    Watchers(watch::WatcherCounts),
}
