//! The contract for a replicated state machine.
//!
//! ```text
//!   committed entries ──► apply ──► Group ──► publish ──► readers, answers
//!   snapshot ──► records ──► a peer ──► install ──► Group ──► publish
//! ```
//!
//! Every member applies the same entries in the same order. The raft log is the authoritative
//! record, so a machine may lose its newest entries in a crash. They are then applied again.
//!
//! # Invariants
//!
//! - The state follows from the entries alone. It does not depend on their groups, on the time, or
//!   on the member.
//! - The state is stored atomically with its [`Marker`].
//! - A machine that installs a snapshot has the state of the machine that took it.
//! - A reopened machine has every entry that was reported as durable, and every installed snapshot.
//! - A command is answered only after its result can be read.
//!
//! # What it does not know
//!
//! How entries are ordered, what commands mean, and which implementations exist.
//!
//! # Where to start
//!
//! [`StateMachine`]. [`Register`] is the simplest implementation, and [`kit`] contains what such
//! machines share. The feature `suite` adds the tests that every implementation must pass.

#![no_std]

extern crate alloc;

mod contract;
pub mod kit;
mod register;
#[cfg(feature = "suite")]
pub mod suite;

pub use contract::{BasicContext, Snapshot, StateMachine, Verdicts};
pub use register::Register;

// Re-exported because the trait's methods take them.
pub use node::{Marker, Verdict};
