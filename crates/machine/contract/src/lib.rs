//! The [`StateMachine`] trait, which a replicated state machine implements, and its test suite.
//!
//! ```text
//!   committed entries ──► apply ──► Group ──► publish ──► readers, responses
//!   snapshot ──► records ──► a peer ──► install ──► Group ──► publish
//! ```
//!
//! Every member applies the same entries in the same order. The Raft log is the source of truth, so
//! a state machine may lose its newest entries in a crash. They are then applied again.
//!
//! # Invariants
//!
//! - The state depends only on the entries: not on how they are grouped, on the time, or on the
//!   member.
//! - The state is stored atomically with its [`Marker`], the applied position and configuration.
//! - A machine that installs a snapshot has the same state as the machine that took it.
//! - A reopened machine has every entry that it reported as durable, and every installed snapshot.
//! - A command's response is sent only after its result is visible to readers.
//!
//! # What it does not know
//!
//! How entries are ordered, what commands mean, and which implementations exist.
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
