//! The contract for carrying frames between members.
//!
//! ```text
//!   send(to, lane, frame) ──────►  Sink::frame       dropped if the lane is full or the peer away
//!   call(to, ticket, request) ──►  Sink::call        result: Sink::called at the caller
//!   send_snapshot(to, …) ───────►  Sink::snapshot    result: Sink::snapshot_sent at the sender
//! ```
//!
//! A member passes frames to the [`Transport`], each with the id of the receiver. The receiver's
//! [`Sink`] gets them. No method blocks: a frame that cannot be queued is dropped and reported as
//! dropped, and results arrive in the sender's own sink.
//!
//! # Invariants
//!
//! - While a connection lasts, frames on one lane to one peer arrive in the order in which they
//!   were sent. Some may be missing.
//! - A lane never waits for another lane.
//! - Every queue is bounded.
//! - Frames from another cluster, frames for another member and frames from removed members never
//!   reach the sink.
//!
//! # What it does not know
//!
//! The contents of frames, requests and snapshots, and which parts implement the contract.
//!
//! # Where to start
//!
//! [`Transport`] and [`Sink`]. The feature `memory` adds the simplest part, a network inside the
//! process. The feature `suite` adds the tests that every part must pass.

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
pub use mixed_cluster::{ETCD_SNAPSHOT, PeerProgram, Standing};

// A released name, which programs may still use.
#[cfg_attr(not(semver_check), doc(hidden))]
pub use self::Responder as Answer;
