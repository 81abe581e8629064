//! The state that a transport keeps for its peers, independent of the protocol.
//!
//! ```text
//!   send ──► Queue per lane ──► Outgoing ──► a connection
//!   a peer connects ──► Introduction ──► Peers::admit ──► admitted, or a Refusal
//!   call ──► Peers::call ──► a request and its one result
//!   send_snapshot ──► Departing ──► pieces, at a bounded rate ──► Arrivals ──► Sink
//! ```
//!
//! `transport-grpc`, `transport-quic` and `transport-etcd` pass the calls of a
//! [`Transport`](transport::Transport) and everything they receive to this crate. They get batches
//! of frames, verdicts about callers and pieces of snapshots to send. Each of them adds only how it
//! connects and how it encodes.
//!
//! # Invariants
//!
//! - Every queue and table is bounded: frames of a lane, requests, snapshots, and members that
//!   are not yet known here.
//! - There is at most one attempt to connect to a peer at a time, and all its lanes share the
//!   outcome.
//! - A peer is reported as down only if it has no stream in either direction, and refuses
//!   connections.
//! - Frames use a connection that the peer has opened only while dialing fails, and only if its
//!   [source](ConnectionSource) is trusted. Requests and snapshots never do.
//! - A request and a snapshot have exactly one result, however they end.
//! - A snapshot counts as arrived only if the receiver finds the length and checksum that the
//!   sender computed, and the receiver's sink accepted it. etcd's protocol has neither length nor
//!   checksum, and only marks the end.
//! - Nothing from a member of another cluster, from a removed member or for another member reaches
//!   the sink.
//!
//! # What it does not know
//!
//! Sockets, certificates, and the contents of frames.
//!
//! # Where to start
//!
//! [`PeerTable`], then [`PeerLink`].

mod backoff;
mod error;
mod exit_detection;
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
