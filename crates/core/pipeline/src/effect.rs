//! The effects that the write pipeline requests from its environment, which is either the real
//! server or the simulator.

use alloc::boxed::Box;
use core::time::Duration;

use bytes::Bytes;
use machine::Snapshot;
use node::{JournalEffect, Lane, Leadership, Marker, SpoolTicket, Ticket};
use units::{Index, NodeId, Term, Time};

/// An action that the environment must perform. It performs effects in the order in which it
/// receives them.
pub enum Effect<'a> {
    /// Complete the request with this ticket, if it is still waiting.
    Respond {
        /// The request.
        ticket: Ticket,
        /// The response.
        response: NodeResponse,
    },
    /// Delete a received snapshot.
    DiscardSnapshot {
        /// The snapshot.
        spool: SpoolTicket,
    },
    /// Report a leadership transfer that a stalled disk has caused, see
    /// [`node::Effect::HandingOver`].
    HandingOver {
        /// The voter that should become leader.
        to: NodeId,
        /// How long an entry has waited for this member's disk.
        lag: Duration,
    },
    /// Start a call to the journal without blocking, and pass its result to the node as
    /// [`OrderWork::Journal`](crate::OrderWork::Journal). Only a node that uses a journal requests
    /// this.
    Journal(JournalEffect),
    /// The leader or this member's Raft role has changed.
    Leadership(Leadership),
    /// This member leads the term and has applied all entries of earlier terms.
    LeaderReady {
        /// The term.
        term: Term,
    },
    /// Stop the member, because the leader's log conflicts with a committed entry. See
    /// [`node::Effect::ForeignHistory`].
    ForeignHistory {
        /// The leader.
        leader: NodeId,
        /// This member's last committed position.
        committed: units::Position,
        /// The conflicting position in the leader's log.
        seen: units::Position,
    },
    /// Stop the member, because it is the sole voter but another leader exists. See
    /// [`node::Effect::RivalLeader`].
    RivalLeader {
        /// The other leader, or a learner that has received that leader's entries.
        leader: NodeId,
    },
    /// Stop the member, because it has lost entries that it acknowledged. See
    /// [`node::Effect::Outdated`].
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
        /// The frame's traffic class.
        lane: Lane,
        /// The encoded Raft message.
        frame: Bytes,
    },
    /// Send a snapshot to a peer, and then report [`node::Event::SnapshotSent`].
    SendSnapshot {
        /// The peer.
        to: NodeId,
        /// The encoded Raft message that precedes the records.
        header: Bytes,
        /// The snapshot's content.
        records: Snapshot,
    },
    /// The received snapshot is durable in both the engine and the log. Delete the received copy.
    /// Also delete the on-disk record that marks its installation as in progress.
    SnapshotInstalled {
        /// The snapshot's last position and configuration.
        marker: &'a Marker,
    },
    /// The response to [`OrderWork::ReportStatus`](crate::OrderWork::ReportStatus).
    StatusReported {
        /// The ID given in that request.
        id: u64,
        /// The state of consensus.
        status: &'a consensus::Status,
    },
    /// The node has handled all timers that were due at this time.
    TimersHandled(Time),
}

/// The node's response to a request.
#[derive(Debug)]
pub enum NodeResponse {
    /// The linearizable read can be served from the published state.
    Readable,
    /// The node has rejected the request.
    Rejected(node::NodeRejection),
    /// The node's state.
    Status(Box<node::Status>),
}
