//! The trait for a durable Raft log, with an in-memory implementation and a test suite.
//!
//! ```text
//!   append (entries, hard state) ──► sync ──► durable
//!   trim (marker) drops the head;  install (marker) drops everything;  readers run concurrently
//! ```
//!
//! Entries are appended in index order, and read back unchanged, even after a crash. A trim drops
//! the entries up to a [`Marker`] (log compaction in the Raft paper). To *install* a marker is to
//! discard all entries after the member has received a snapshot from the leader.
//!
//! # Invariants
//!
//! - Entries are contiguous. An append at an existing index first truncates the log from that index
//!   on.
//! - Everything that was appended before a successful `sync` survives a crash. Unsynced entries are
//!   lost from the end only, and a reader never sees part of an entry.
//! - The newest synced hard state survives a crash. A hard state never survives without the entries
//!   that were appended with it. An unsynced hard state may be lost even if entries appended after
//!   it survive.
//! - Everything in a newly opened log is durable, so the member may acknowledge it without another
//!   sync.
//! - If a log is corrupt anywhere before its end, opening it fails with a [`Fault`] that reports
//!   the file and the offset. The log never silently drops the corrupt entries.
//!
//! # Out of scope
//!
//! This crate does not interpret or order entries, and does not depend on the crates that implement
//! the trait.
//!
//! # Where to start
//!
//! Start with [`RaftLog`], and [`Opened`] for the result of opening a log. The `memory` feature
//! adds a log that is lost when the process exits. The `suite` feature adds the tests that every
//! log must pass. Both need `std`.

#![no_std]

extern crate alloc;
#[cfg(feature = "memory")]
extern crate std;

mod contract;
mod fault;
#[cfg(feature = "memory")]
pub mod memory;
#[cfg(feature = "suite")]
pub mod suite;

pub use contract::{
    Identity, LogReader, Marker, Opened, RaftLog, SalvagedLog, SpaceWaiter, TermRun, WriteCost,
};
pub use fault::{Fault, ReadError};
