//! Protocol-independent peer management for transports: send queues, reconnect backoff, admission
//! of callers, RPC tracking and snapshot transfer.
//!
//! ```text
//!   send ──► LaneQueue per lane ──► QueueReader ──► a connection
//!   a peer connects ──► PeerHello ──► PeerTable::admit ──► admitted, or a HelloRejection
//!   call ──► PeerTable::call ──► a request, and exactly one result
//!   send_snapshot ──► OutgoingSnapshot ──► rate-limited chunks ──► IncomingSnapshots ──► Sink
//! ```
//!
//! `transport-grpc`, `transport-quic` and `transport-etcd` delegate their
//! [`Transport`](transport::Transport) methods and their incoming traffic to this crate. They get
//! back batches of messages to send, admission decisions, and snapshot chunks. Each transport only
//! adds connection setup and a wire encoding.
//!
//! # Terms
//!
//! The [`transport`] crate defines frames, lanes and the sink. A *caller* is a member that connects
//! to this one. It identifies itself with a *hello* ([`PeerHello`]).
//!
//! # Invariants
//!
//! - Every queue and table is bounded: the frames of a lane, RPCs, snapshots, and members that are
//!   not in the peer list yet.
//! - At most one connection attempt per peer is in progress, and all its lanes share the result.
//! - A peer is reported as down only if it has no stream in either direction, and refuses
//!   connections.
//! - Frames fall back to an inbound connection (one that the peer has opened) only while dialing
//!   fails, and only if that connection's [source](ConnectionSource) is trusted. RPCs and
//!   snapshots always use dialed connections.
//! - Every RPC and every snapshot reports exactly one result, no matter how it ends.
//! - A snapshot counts as delivered only if the receiver has verified the sender's length and
//!   checksum, and its sink has accepted the snapshot. etcd's protocol has neither a length nor a
//!   checksum, and only marks the end.
//! - Traffic from another cluster, from a removed member, or addressed to another member never
//!   reaches the sink.
//!
//! # Out of scope
//!
//! This crate does not open sockets, verify certificates, or parse frames.
//!
//! # Where to start
//!
//! [`PeerTable`], then [`PeerLink`].

mod backoff;
mod error;
mod exit_detection;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod hello;
mod inbound;
mod meter;
mod options;
mod peers;
mod queue;
mod rejected_peers;
mod remote_peer;
mod rpc;
mod snapshot;
#[cfg(feature = "suite")]
pub mod suite;

pub use self::error::LinkError;
pub use self::exit_detection::StreamGuard;
pub use self::hello::{HelloRejection, PeerHello, lane_name};
pub use self::inbound::ConnectionSource;
pub use self::meter::{TrafficMeter, TrafficMeters};
pub use self::options::{CALL_TIMEOUT, CONNECT_TIMEOUT, Options, SNAPSHOT_BYTES_PER_SECOND};
pub use self::peers::{Dialer, LocalMember, PeerTable};
pub use self::queue::{BATCH_BYTES_MAX, LANE_BYTES_MAX, LaneQueue, QueueReader};
pub use self::remote_peer::{InboundLink, PeerLink, RemotePeer};
pub use self::rpc::{NoResponse, serve_rpc};
pub use self::snapshot::{
    CHUNK_BYTES_MAX, IncomingSnapshots, OutgoingSnapshot, STALL_TIMEOUT, SnapshotMessage,
    TransferError,
};
