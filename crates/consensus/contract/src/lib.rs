//! The [`Consensus`] trait, which orders log entries among the members of a cluster.
//!
//! ```text
//!   propose, propose_change, read_index, transfer ─┐              ┌─► Append ─► log ───► persisted
//!   step (messages from peers) ────────────────────┼─► Consensus ─┼─► Send ───► peers
//!   handle_timeout (time) ─────────────────────────┘              ├─► Apply ──► state ─► applied
//!                                                                 └─► ReadLog, ReadReady, …
//! ```
//!
//! An implementation is sans-I/O: it has no clock, disk, socket or thread. Time and messages are
//! passed as arguments, and [`Consensus::poll`] returns [`Effect`]s that the caller executes in
//! order. A log write is an effect, like sending a message. The caller reports later that the write
//! is durable, so disk and network I/O overlap.
//!
//! # Invariants
//!
//! - [`Effect::Apply`] delivers each entry once, in order and without gaps. A delivered entry never
//!   changes.
//! - A vote or an acknowledgement is sent only after the state that it promises is durable on this
//!   member.
//! - A read index is never below the commit index of a write that completed before the read was
//!   requested.
//!
//! # Out of scope
//!
//! This crate does not know what entries contain, how members are connected, or which other crates
//! implement the trait.
//!
//! # Where to start
//!
//! Read [`Consensus`], then [`Effect`]. [`Solo`] is the simplest implementation. [`kit`] contains
//! the log bookkeeping that the other implementations share. The `suite` feature adds the tests
//! that every implementation must pass.

#![no_std]

extern crate alloc;

mod contract;
mod effect;
mod journaling;
pub mod kit;
mod message;
mod solo;
mod start;
mod status;
#[cfg(feature = "suite")]
pub mod suite;

pub use contract::{Change, ChangeStep, Consensus, FailoverTiming, Refused, Transition};
pub use effect::{Effect, Leadership, ReadTicket, WriteTicket};
pub use journaling::{JournalEffect, JournalEvent, Loss};
pub use message::{Body, Message};
pub use solo::Solo;
pub use start::{Config, Limits, ReadPolicy, Start, StartMismatch};
pub use status::{PeerState, PeerStatus, Role, Status};

// Re-exported because the trait's methods take them. A `Marker` is Raft's snapshot metadata, and a
// `TermRun` is a run of entries with the same term.
pub use raftlog::{Marker, TermRun};
