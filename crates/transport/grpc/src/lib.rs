//! A [`Transport`](::transport::Transport) over gRPC.
//!
//! ```text
//!   send ──► queue per lane ──► a connection per lane, one stream ──► Peer/Frames ──► Sink
//!                          └─► later, an upgraded connection ──────► /etcdd/frames
//!   call ─────────────────────► one connection per peer ────────────► Peer/Call
//!   send_snapshot ──► pump ───► a connection of its own, paced ─────► Peer/Snapshot
//! ```
//!
//! This crate connects to peers, but does not listen. The owner of the peer port serves
//! [`Grpc::router`] beside its other HTTP paths. `proto/etcdd/peer/v1/peer.proto` defines the
//! messages. An open lane moves from its gRPC stream to an upgraded connection without HTTP/2, if
//! the peer and its HTTP server support that (`upgraded.rs`). Where a proxy does not pass gRPC,
//! each connection runs through a tunnel of plain HTTP/1.1 (`tunnel.rs`). While a peer cannot be
//! dialed, its frames use a connection that it has opened (`reverse.rs`).
//!
//! # What it is good for
//!
//! It suits members that are near each other, and works on every network that allows TCP. It shares
//! the port on which peers answer HTTP, and uses the least processor time.
//!
//! # Invariants
//!
//! - Each lane to a dialed peer has its own connection, so that neither a full window nor a lost
//!   packet of one lane delays another lane.
//! - Frames wait only while their lane connects. If that fails, they are dropped.
//! - Connections to a peer are opened one after the other. If one cannot be opened, no other is
//!   tried until the pause after it is over. A peer that connects to this member shortens the
//!   pause. Only the upgrade of a lane that the peer has accepted does not wait for its turn.
//! - When the last lane to or from a peer has closed, its URLs are probed at once. If all of them
//!   refuse the connection, the peer is reported as down.
//! - The invariants of `links` hold: which callers are admitted, when a snapshot is whole, and that
//!   everything that waits is bounded.
//!
//! # Known limits
//!
//! - A lost packet delays its whole lane until the kernel sends it again. If no later packet shows
//!   the loss, that takes at least 200 ms.
//! - A peer behind a proxy that accepts connections for it is never reported as down.
//! - Without certificates, traffic is neither encrypted nor authenticated.
//! - All members must run etcdd, because etcd's peers use another protocol.
//!
//! # What it does not know
//!
//! The contents of frames, the owner of the peer port, and the other services on that port.
//!
//! # Where to start
//!
//! [`Grpc`], then `lane` and `link` for outgoing and `service` for incoming connections.

mod dial;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod lane;
mod link;
mod reverse;
mod service;
mod snapshot;
mod transport;
mod tunnel;
mod upgraded;
mod wire;

pub use links::{
    CALL_TIMEOUT, CONNECT_TIMEOUT, ConnectionSource, Options, SNAPSHOT_BYTES_PER_SECOND,
};

pub use self::transport::Grpc;
