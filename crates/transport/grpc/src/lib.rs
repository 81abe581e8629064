//! A [`Transport`](::transport::Transport) over gRPC.
//!
//! ```text
//!   send ──► queue per lane ──► a connection per lane, one stream ──► Peer/Frames ──► Sink
//!                          └─► later, an upgraded connection ──────► /etcdd/frames
//!   call ─────────────────────► one connection per peer ────────────► Peer/Call
//!   send_snapshot ────────────► a dedicated, rate-limited connection ► Peer/Snapshot
//! ```
//!
//! This crate dials peers, but does not listen: the caller serves [`Grpc::router`] on the peer
//! port, alongside its other HTTP endpoints. `proto/etcdd/peer/v1/peer.proto` defines the messages.
//! There are three alternatives to a plain gRPC stream:
//!
//! - Once a lane is open, it moves to a raw connection opened with an HTTP/1.1 upgrade, if the peer
//!   and its HTTP server support that (`upgraded.rs`).
//! - If a proxy blocks gRPC, each connection is tunneled through plain HTTP/1.1 (`tunnel.rs`).
//! - While a peer cannot be dialed, frames for it use a connection that the peer has opened
//!   (`reverse.rs`).
//!
//! # What it is good for
//!
//! It suits members that are close to each other, and works on any network that allows TCP. It
//! shares the peer port with the HTTP endpoints, and uses the least CPU time of all transports.
//!
//! # Invariants
//!
//! - Each lane to a dialed peer has its own connection, so a full flow-control window or a lost
//!   packet on one lane does not delay another.
//! - Frames stay queued only while their lane is connecting. If that fails, they are dropped.
//! - Connections to a peer are opened one at a time. After a failure, the next attempt waits until
//!   the backoff expires or the peer connects to this member. Only the upgrade of an already open
//!   lane is exempt from these rules.
//! - When the last lane to or from a peer closes, its URLs are probed immediately. If all of them
//!   refuse the connection, the peer is reported as down.
//! - The invariants of the `links` crate apply: which callers are admitted, when a snapshot counts
//!   as complete, and that every queue is bounded.
//!
//! # Known limits
//!
//! - A lost packet blocks its whole lane until the kernel retransmits it. If no later packet
//!   reveals the loss, that takes at least 200 ms.
//! - A peer behind a proxy that accepts connections on its behalf is never reported as down.
//! - Without certificates, traffic is neither encrypted nor authenticated.
//! - All members must run etcdd, because etcd uses a different peer protocol.
//!
//! # Out of scope
//!
//! This crate does not parse frames, and does not depend on the server that owns the peer port or
//! on the other services on that port.
//!
//! # Where to start
//!
//! [`Grpc`], then the `lane` and `link` modules for outgoing connections, and `service` for
//! incoming ones.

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
