//! The [`StateMachine`] trait, which a replicated state machine implements, and its test suite.
//!
//! ```text
//!   committed entries ──► apply ──► Group ──► publish ──► readers, responses
//!   snapshot ──► records ──► a peer ──► install ──► Group ──► publish
//! ```
//!
//! The machine applies entries in groups. A `Group` holds the changes of one such run of entries,
//! until `publish` makes them visible to readers.
//!
//! Every member applies the same entries in the same order. The Raft log is the source of truth, so
//! a state machine may lose its newest entries in a crash. They are then applied again.
//!
//! # Invariants
//!
//! - The state depends only on the entries: not on how they are grouped, on the time, or on the
//!   member.
//! - The state is stored atomically with its [`Marker`], which is Raft's snapshot metadata: the
//!   term and index of the last applied entry, and the cluster configuration.
//! - A machine that installs a snapshot has the same state as the machine that took it.
//! - A reopened machine has every entry that it reported as durable, and every installed snapshot.
//! - A command's response is sent only after its result is visible to readers.
//!
//! # Out of scope
//!
//! This crate does not know how entries are ordered, what commands mean, or which other
//! implementations exist.
//!
//! # Where to start
//!
//! [`StateMachine`]. [`Register`] is the simplest implementation, and [`kit`] has building blocks
//! for similar machines. The `suite` feature adds the tests that every implementation must pass.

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
