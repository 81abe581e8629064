//! The effects that the pipeline requests from its environment.

use alloc::boxed::Box;
use core::time::Duration;

use bytes::Bytes;
use machine::Snapshot;
use node::{JournalEffect, Lane, Leadership, Marker, SpoolTicket, Ticket};
use units::{Index, NodeId, Term, Time};

/// Something that the environment must do. It carries out effects in the order in which it receives
/// them.
pub enum Effect<'a> {
    /// Send this answer to the request with the ticket, if the request is still waiting.
    Respond {
        /// The request.
        ticket: Ticket,
        /// Its answer.
        response: NodeResponse,
    },
    /// Delete a received snapshot.
    DiscardSnapshot {
        /// The snapshot.
        spool: SpoolTicket,
    },
    /// As [`node::Effect::HandingOver`]: report that the log's disk stalls.
    HandingOver {
        /// The voter that should become leader.
        to: NodeId,
        /// How long an entry has waited for this member's disk.
        lag: Duration,
    },
    /// Carry out the effect without blocking, and pass its result to the node as
    /// [`OrderWork::Journal`](crate::OrderWork::Journal). Only a node with a journal requests this.
    Journal(JournalEffect),
    /// The leader has changed, or this member's role in the election.
    Leadership(Leadership),
    /// This member leads the term and has applied all entries of earlier terms.
    LeaderReady {
        /// The term.
        term: Term,
    },
    /// As [`node::Effect::ForeignHistory`]: the member must stop.
    ForeignHistory {
        /// The leader.
        leader: NodeId,
        /// The position that this member has committed.
        committed: units::Position,
        /// A position in the leader's log.
        seen: units::Position,
    },
    /// As [`node::Effect::RivalLeader`]: the member must stop.
    RivalLeader {
        /// The other leader, or a learner that has its entries.
        leader: NodeId,
    },
    /// As [`node::Effect::Outdated`]: the member must stop.
    Outdated {
        /// The leader that has received the acknowledgement.
        leader: NodeId,
        /// An index that was acknowledged.
        index: Index,
    },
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
        records: Snapshot,
    },
    /// The engine and the log hold the received snapshot durably. Delete the received copy and the
    /// note that it was being installed.
    SnapshotInstalled {
        /// Where the snapshot ends.
        marker: &'a Marker,
    },
    /// The answer to [`OrderWork::ReportStatus`](crate::OrderWork::ReportStatus).
    StatusReported {
        /// The id of that work.
        id: u64,
        /// The state of consensus.
        status: &'a consensus::Status,
    },
    /// The node has handled all timers that were due at this time.
    TimersHandled(Time),
}

/// The node's answer to a request.
#[derive(Debug)]
pub enum NodeResponse {
    /// A linearizable read can use the published state.
    Readable,
    /// The node has rejected the request.
    Rejected(node::NodeRejection),
    /// The node's state.
    Status(Box<node::Status>),
}
