//! The traits of the contract: [`Transport`] sends, [`Sink`] receives.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use units::NodeId;

use crate::mixed_cluster::{PeerProgram, Standing};

/// Sends frames, requests and snapshots to other members. All threads that send share it.
pub trait Transport: Send + Sync {
    /// Queues a frame for a peer. Drops it if the lane to the peer is full or the peer is not
    /// known, and then calls [`Sink::unreachable`]. Never blocks.
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes);

    /// Sends a request to a peer. [`Sink::called`] gets the result exactly once, at the latest when
    /// the transport's timeout has passed.
    fn call(&self, to: NodeId, ticket: CallTicket, request: Bytes);

    /// Sends a snapshot: the header, then everything that the source yields. The rate is bounded,
    /// and no lane waits for the snapshot. [`Sink::snapshot_sent`] gets the result exactly once.
    ///
    /// Each peer is sent one snapshot at a time. While one is being sent, another one fails at
    /// once.
    fn send_snapshot(&self, to: NodeId, header: Bytes, source: Box<dyn Source>);

    /// Replaces the list of peers. A former peer that is not in the new list counts as removed from
    /// the cluster, see [`set_removed`](Self::set_removed).
    ///
    /// A member of the same cluster that is not in the list may still connect. This member may be
    /// behind and not have applied the change that added it. Answers go to the URLs that the other
    /// member sends when it connects.
    fn set_peers(&self, peers: &[Peer]);

    /// Marks members as removed from the cluster, permanently. Connections to them are closed. If
    /// they connect, they are refused and told the reason, see [`Sink::removed`].
    fn set_removed(&self, members: &[NodeId]);

    /// For how long the peer has been connected without interruption, or `None` if it is not
    /// connected.
    fn connected(&self, peer: NodeId) -> Option<Duration>;

    /// Whether this member cannot dial the peer, although the peer has connected to it. Frames may
    /// still reach the peer, but requests and snapshots do not.
    fn is_inbound_only(&self, _peer: NodeId) -> bool {
        false
    }

    /// Whether this transport calls [`Sink::connection_changed`]. If it does not, the member calls
    /// [`connected`](Self::connected) regularly to find the changes.
    fn reports_connections(&self) -> bool {
        false
    }

    /// Returns what this member has exchanged with a peer since the transport was created, for
    /// metrics, or `None` if the peer was never connected.
    ///
    /// The default is for transports that do not count this. Their member has no metrics about it.
    fn traffic(&self, _peer: NodeId) -> Option<Traffic> {
        None
    }

    /// Whether this transport can connect to members that run etcd. A member of an open cluster
    /// needs such a transport. All others keep the defaults of the following methods.
    fn speaks_etcd(&self) -> bool {
        false
    }

    /// Sets the standing of this member: before the first peers are set, and after each change.
    /// The transport uses etcd's protocol only while the cluster is open.
    fn set_standing(&self, _standing: Standing) {}

    /// The program that a peer ran when it last answered. `None` if that is not known, and in a
    /// closed cluster. A snapshot for etcd must have [its format](crate::ETCD_SNAPSHOT).
    fn program(&self, _peer: NodeId) -> Option<PeerProgram> {
        None
    }

    /// Like [`call`](Self::call), with the token of the client for which this member asks. etcd
    /// checks that token before it promotes a learner.
    fn call_with_token(&self, to: NodeId, ticket: CallTicket, request: Bytes, _token: &str) {
        self.call(to, ticket, request);
    }
}

/// What a member has exchanged with a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The bytes of the frames, requests, answers and snapshots that were sent.
    pub sent_bytes: u64,
    /// The bytes of those that were received.
    pub received_bytes: u64,
    /// The frames, requests and snapshots that were not sent, or may have been lost on their way.
    pub send_failures: u64,
    /// The incoming streams that ended with an error.
    pub receive_failures: u64,
    /// How often the peer was disconnected.
    pub disconnections: u64,
}

/// Receives what a transport delivers. The transport calls it from its own threads, so its methods
/// must not block for long.
pub trait Sink: Send + Sync {
    /// Receives a frame from a peer.
    fn frame(&self, from: NodeId, lane: Lane, frame: Bytes);

    /// Receives a request from a peer. The answer may be given later and from another thread. If
    /// `responder` is dropped, the peer is told that there is no answer.
    fn call(&self, from: NodeId, request: Bytes, responder: Box<dyn Responder>);

    /// Receives the result of a request that this member sent.
    fn called(&self, ticket: CallTicket, result: Result<Bytes, CallError>);

    /// Receives a snapshot from a peer. Reads the source to its end on the calling thread, which
    /// may block. `Ok` tells the sender that the snapshot arrived whole.
    ///
    /// # Errors
    ///
    /// When the snapshot cannot be read or stored. The sender is told that it did not arrive.
    fn snapshot(
        &self,
        from: NodeId,
        header: Bytes,
        source: &mut dyn Source,
    ) -> Result<(), UnreadableSnapshot>;

    /// Reports whether a snapshot that this member sent arrived whole.
    fn snapshot_sent(&self, to: NodeId, arrived: bool);

    /// Whether the transfer of a snapshot with this header may wait for a new connection after its
    /// own has broken. A transport that can resume asks on both sides, repeatedly while it waits.
    fn resumes_snapshot(&self, _header: &[u8]) -> bool {
        false
    }

    /// Reports that frames to the peer were dropped or lost.
    fn unreachable(&self, peer: NodeId);

    /// Reports that the peer `by` refuses this member because it was removed from the cluster.
    fn removed(&self, by: NodeId);

    /// Reports that the peer has connected or disconnected. [`Transport::connected`] shows the
    /// change already.
    fn connection_changed(&self, _peer: NodeId) {}

    /// Whether the transport should keep trying to connect to the peer. It need not, while another
    /// transport reaches that peer.
    fn wants_connection(&self, _peer: NodeId) -> bool {
        true
    }

    /// Reports that the peer's process has probably ended: the connections in both directions have
    /// closed, and its URLs refuse new ones. The call follows the peer's last frame, and is made
    /// at most once for each loss. A transport that cannot find this out never calls it.
    fn peer_down(&self, _peer: NodeId) {}
}

/// Content that may not fit in memory and is read in chunks.
pub trait Source: Send {
    /// The next chunk, or `None` after the last one. A chunk is small enough to be held in memory.
    ///
    /// # Errors
    ///
    /// When the rest cannot be read. The chunks read so far are then useless.
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot>;

    /// Whether the cluster cannot commit until this content has arrived. A transport should then
    /// ignore its rate limit. The result can change between chunks.
    fn is_urgent(&self) -> bool {
        false
    }
}

/// Answers one request of a peer.
pub trait Responder: Send {
    /// Sends the answer.
    fn give(self: Box<Self>, response: Bytes);
}

/// The kind of traffic that a frame belongs to. A lane never waits for another lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Small and urgent frames: heartbeats, votes and their answers.
    Heartbeat,
    /// Entries and their acknowledgements, in order.
    Append,
    /// Large frames that are not urgent: forwarded proposals.
    Bulk,
}

impl Lane {
    /// All lanes.
    pub const ALL: [Self; 3] = [Self::Heartbeat, Self::Append, Self::Bulk];
}

/// A member and the URLs at which it listens for members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The member's id.
    pub id: NodeId,
    /// The member's URLs, in the order in which they are tried.
    pub urls: Vec<String>,
}

/// Identifies a request of this member until its result has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallTicket(pub u64);

/// Why a request has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The peer received the request and gave no answer.
    #[error("the peer gave no answer")]
    NoAnswer,
    /// The peer did not answer in time. It may have acted on the request.
    #[error("the peer did not answer in time")]
    TimedOut,
    /// The peer could not be reached, or is not known.
    #[error("the peer cannot be reached")]
    Unreachable,
}

/// Why a snapshot could not be read to its end or stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnreadableSnapshot(pub String);
