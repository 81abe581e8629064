//! The interface between a member and the network: [`Transport`] sends to peers, and [`Sink`]
//! receives from them. A *call* is an RPC between members.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use units::NodeId;

use crate::mixed_cluster::{MixedStatus, PeerProgram};

/// Sends frames, RPCs and snapshots to other members. One instance is shared by all sending
/// threads.
pub trait Transport: Send + Sync {
    /// Queues a frame for a peer, without blocking. If the lane is full or the peer is unknown,
    /// drops the frame and calls [`Sink::unreachable`].
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes);

    /// Sends an RPC request to a peer. The result is passed to [`Sink::called`] exactly once, no
    /// later than the transport's call timeout.
    fn call(&self, to: NodeId, ticket: CallTicket, request: Bytes);

    /// Sends a snapshot: the header, then all chunks of `source`. The transfer is rate limited, and
    /// does not block any lane. The result is passed to [`Sink::snapshot_sent`] exactly once.
    ///
    /// Only one snapshot per peer can be in flight. A second one fails immediately.
    fn send_snapshot(&self, to: NodeId, header: Bytes, source: Box<dyn Source>);

    /// Replaces the list of peers. A previous peer that is missing from the new list is treated as
    /// removed from the cluster, as with [`set_removed`](Self::set_removed).
    ///
    /// A member of the same cluster may connect even if it is not in the list, because this member
    /// may lag behind and not have applied the change that added it. Such a member is reached at
    /// the URLs that it advertises when it connects.
    fn set_peers(&self, peers: &[Peer]);

    /// Marks members as permanently removed from the cluster, and closes the connections to them.
    /// If one reconnects, it is rejected, and its transport calls [`Sink::removed`].
    fn set_removed(&self, members: &[NodeId]);

    /// Returns how long the peer has been continuously connected, or `None` if it is disconnected.
    fn connected(&self, peer: NodeId) -> Option<Duration>;

    /// Returns whether the peer has connected to this member, but this member cannot dial it.
    /// Frames may still reach such a peer, but RPCs and snapshots do not.
    fn is_inbound_only(&self, _peer: NodeId) -> bool {
        false
    }

    /// Returns whether this transport calls [`Sink::connection_changed`]. If not, the member
    /// detects changes by polling [`connected`](Self::connected).
    fn reports_connections(&self) -> bool {
        false
    }

    /// Returns the traffic counters for a peer since the transport was created, or `None` if the
    /// peer has never been connected.
    ///
    /// The default implementation returns `None`, so the member exports no peer traffic metrics.
    fn traffic(&self, _peer: NodeId) -> Option<Traffic> {
        None
    }

    /// Returns whether this transport can talk to members that run etcd, which a mixed cluster
    /// requires. A transport that cannot do so keeps the default implementations of the methods
    /// below.
    fn speaks_etcd(&self) -> bool {
        false
    }

    /// Sets this member's mixed-cluster status. Called before the first
    /// [`set_peers`](Self::set_peers), and after every change. The transport uses etcd's protocol
    /// only while the cluster is mixed.
    fn set_mixed_status(&self, _status: MixedStatus) {}

    /// Returns the implementation and version that a peer last reported, or `None` if that is
    /// unknown or the cluster is etcdd-only. A snapshot for a peer that runs etcd must be in
    /// [etcd's format](crate::ETCD_SNAPSHOT).
    fn program(&self, _peer: NodeId) -> Option<PeerProgram> {
        None
    }

    /// Like [`call`](Self::call), but forwards the auth token of the client on whose behalf the
    /// request is made. etcd checks that token before it promotes a learner.
    fn call_with_token(&self, to: NodeId, ticket: CallTicket, request: Bytes, _token: &str) {
        self.call(to, ticket, request);
    }
}

/// Traffic counters for one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes sent in frames, requests, responses and snapshots.
    pub sent_bytes: u64,
    /// Bytes received in frames, requests, responses and snapshots.
    pub received_bytes: u64,
    /// The number of frames, requests and snapshots that were not sent, or may have been lost in
    /// transit.
    pub send_failures: u64,
    /// The number of incoming streams that ended with an error.
    pub receive_failures: u64,
    /// The number of times that the peer disconnected.
    pub disconnections: u64,
}

/// Receives incoming traffic and delivery results from a transport. The methods run on the
/// transport's threads, so they must not block for long.
pub trait Sink: Send + Sync {
    /// Receives a frame from a peer.
    fn frame(&self, from: NodeId, lane: Lane, frame: Bytes);

    /// Receives an RPC request from a peer. The response may be sent later, from any thread. If
    /// `responder` is dropped instead, the peer gets [`CallError::NoAnswer`].
    fn call(&self, from: NodeId, request: Bytes, responder: Box<dyn Responder>);

    /// Receives the result of a [`Transport::call`] that this member made.
    fn called(&self, ticket: CallTicket, result: Result<Bytes, CallError>);

    /// Receives a snapshot from a peer. The implementation reads `source` to the end on the calling
    /// thread, and may block. Returning `Ok` tells the sender that the whole snapshot arrived.
    ///
    /// # Errors
    ///
    /// Returns an error if the snapshot cannot be read or stored. The sender then sees the transfer
    /// as failed.
    fn snapshot(
        &self,
        from: NodeId,
        header: Bytes,
        source: &mut dyn Source,
    ) -> Result<(), UnreadableSnapshot>;

    /// Reports whether a snapshot that this member sent arrived completely.
    fn snapshot_sent(&self, to: NodeId, arrived: bool);

    /// Returns whether the transfer of the snapshot with this header should be resumed after a lost
    /// connection. A transport that supports resuming calls this on both the sender and the
    /// receiver, repeatedly while it waits for a new connection.
    fn resumes_snapshot(&self, _header: &[u8]) -> bool {
        false
    }

    /// Reports that frames to the peer were dropped or lost.
    fn unreachable(&self, peer: NodeId);

    /// Reports that the peer `by` rejected this member as removed from the cluster.
    fn removed(&self, by: NodeId);

    /// Reports that the peer has connected or disconnected. [`Transport::connected`] already
    /// reflects the change.
    fn connection_changed(&self, _peer: NodeId) {}

    /// Returns whether the transport should keep dialing the peer. Dialing is unnecessary while
    /// another transport serves that peer.
    fn wants_connection(&self, _peer: NodeId) -> bool {
        true
    }

    /// Reports that the peer's process has probably exited: the connections in both directions have
    /// closed, and its URLs refuse new ones. Called after the peer's last frame, and at most once
    /// per disconnection. A transport that cannot detect an exit never calls this method.
    fn peer_down(&self, _peer: NodeId) {}
}

/// The content of a snapshot, which may not fit in memory and is therefore read in chunks.
pub trait Source: Send {
    /// Returns the next chunk, or `None` after the last one. Each chunk is small enough to keep in
    /// memory.
    ///
    /// # Errors
    ///
    /// Returns an error if the remaining content cannot be read. The chunks read so far must then
    /// be discarded.
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot>;

    /// Returns whether the cluster cannot commit until this snapshot has arrived, in which case the
    /// transport should ignore its rate limit. The result can change between chunks.
    fn is_urgent(&self) -> bool {
        false
    }
}

/// Sends the response to one RPC request from a peer.
pub trait Responder: Send {
    /// Sends the response.
    fn give(self: Box<Self>, response: Bytes);
}

/// A traffic class. Each lane is a separate ordered channel to a peer, so a blocked lane never
/// delays the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Small, latency-sensitive frames: heartbeats, votes and their responses.
    Heartbeat,
    /// Log entries and their acknowledgements, in order.
    Append,
    /// Large frames that are not urgent: forwarded proposals.
    Bulk,
}

impl Lane {
    /// All lanes.
    pub const ALL: [Self; 3] = [Self::Heartbeat, Self::Append, Self::Bulk];
}

/// A member's ID and peer URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The member ID.
    pub id: NodeId,
    /// The peer URLs, in the order in which they are tried.
    pub urls: Vec<String>,
}

/// An ID, chosen by the caller, that matches the result in [`Sink::called`] to its
/// [`Transport::call`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallTicket(pub u64);

/// Why a peer RPC got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The call ended without a response, for example because the peer dropped its [`Responder`].
    #[error("the peer gave no answer")]
    NoAnswer,
    /// The peer did not respond in time. It may have executed the request.
    #[error("the peer did not answer in time")]
    TimedOut,
    /// The peer is unreachable or unknown.
    #[error("the peer cannot be reached")]
    Unreachable,
}

/// An error reading or storing a snapshot, with a description of the cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnreadableSnapshot(pub String);
