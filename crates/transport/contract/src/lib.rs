//! The [`Transport`] trait, which carries Raft messages, peer RPCs and snapshots between members.
//!
//! ```text
//!   send(to, lane, frame) ──────►  Sink::frame       dropped if the lane is full or the peer down
//!   call(to, ticket, request) ──►  Sink::call        result: Sink::called at the caller
//!   send_snapshot(to, …) ───────►  Sink::snapshot    result: Sink::snapshot_sent at the sender
//! ```
//!
//! A *frame* is one encoded message. A member passes it to its [`Transport`] with the receiver's ID
//! and a [`Lane`]. The receiver's transport delivers the frame to its [`Sink`]. No method blocks: a
//! frame that cannot be queued is dropped and the peer is reported as unreachable, and results are
//! delivered to the sender's own sink.
//!
//! # Invariants
//!
//! - Within one connection, the frames of a lane arrive in the order in which they were sent,
//!   though some may be lost.
//! - A blocked lane never delays another lane.
//! - Every queue is bounded.
//! - Frames from another cluster, frames addressed to another member and frames from removed
//!   members never reach the sink.
//!
//! # Out of scope
//!
//! This crate treats frames, requests and snapshots as opaque bytes, and does not depend on any
//! crate that implements the trait.
//!
//! # Where to start
//!
//! [`Transport`] and [`Sink`]. The `memory` feature adds the simplest implementation, an in-process
//! network. The `suite` feature adds the tests that every implementation must pass.

#![no_std]

extern crate alloc;
#[cfg(any(feature = "memory", feature = "suite"))]
extern crate std;

mod contract;
#[cfg(feature = "memory")]
pub mod memory;
mod mixed_cluster;
#[cfg(feature = "suite")]
pub mod suite;

pub use contract::{
    CallError, CallTicket, Lane, Peer, Responder, Sink, Source, Traffic, Transport,
    UnreadableSnapshot,
};
pub use mixed_cluster::{ETCD_SNAPSHOT, MixedStatus, PeerProgram};
