//! The contract for consensus: the trait [`Consensus`], which orders entries among members.
//!
//! ```text
//!   propose, propose_change, read_index, transfer ─┐            ┌─► Append ──► log ──► persisted
//!   step (messages of peers) ──────────────────────┼─► machine ─┼─► Send ────► peers
//!   handle_timeout (time) ─────────────────────────┘            ├─► Apply ───► state ─► applied
//!                                                               └─► ReadLog, ReadReady, Changed, …
//! ```
//!
//! An implementation has no clock, disk, socket or thread. Time and messages are arguments, and
//! [`Consensus::poll`] returns [`Effect`]s that the caller carries out in order. Writing the log is
//! an effect like sending a message. An event reports when the write is durable, so the disk and
//! the network work at the same time.
//!
//! # Invariants
//!
//! - [`Effect::Apply`] hands out each entry once, in order and without gaps. An entry that was
//!   handed out never changes.
//! - A promise to a peer (a vote, an acknowledgement) is durable on this member before it is sent.
//! - A read index is never below the commit index of a write that completed before the read was
//!   requested.
//!
//! # What it does not know
//!
//! The meaning of entries, how members are connected, and which parts implement the contract.
//!
//! # Where to start
//!
//! [`Consensus`], then [`Effect`]. [`Solo`] is the simplest part. [`kit`] contains the bookkeeping
//! that other parts share. The feature `suite` adds the tests that every part must pass.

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

// Re-exported because the trait's methods take them.
pub use raftlog::{Marker, TermRun};

// A released name, which programs may still use.
#[cfg_attr(not(semver_check), doc(hidden))]
pub use self::StartMismatch as Misfit;
