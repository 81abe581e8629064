//! The [`Backend`] trait, which every storage engine implements: an ordered key-value store with
//! atomic batches and consistent read views.
//!
//! ```text
//!   Batch ──► write ──► visible to later views ──► sync ──► durable
//!   view ──► View: get, scan            not changed by later writes
//! ```
//!
//! The Raft log is the source of truth, and is trimmed only up to the last entry that the engine
//! has stored durably. An engine may therefore lose its unsynced batches in a crash.
//!
//! # Invariants
//!
//! - A batch is atomic across all tables: a view or a reopened engine contains either all of it or
//!   none of it.
//! - Batches become durable in write order. A reopened engine contains a prefix of them, which
//!   includes everything that the last successful `sync` covered.
//! - A view never changes.
//! - Corruption is detected by checksums and reported as a [`Fault`], the error type for disk and
//!   data failures. Corrupt data is never returned.
//!
//! # Out of scope
//!
//! The meaning of keys and values, and which implementations exist.
//!
//! # Where to start
//!
//! [`Backend`]. [`flat`] emulates tables on stores that have a single keyspace. `MemBackend`
//! (feature `memory`) is the simplest implementation, and `suite` (feature `suite`) contains the
//! tests that every implementation must pass.

#![no_std]

extern crate alloc;
#[cfg(any(test, feature = "memory", feature = "suite"))]
extern crate std;

mod batch;
mod contract;
mod fault;
pub mod flat;
mod image;
#[cfg(any(test, feature = "memory"))]
mod memory;
#[cfg(any(test, feature = "suite"))]
pub mod suite;

pub use batch::{Batch, Operation, Table};
pub use contract::{
    Backend, Bounds, Direction, KEY_BYTES_MAX, Projection, Records, Stats, Step, View,
};
pub use fault::Fault;
pub use image::{ImageReader, ImageWriter};
#[cfg(any(test, feature = "memory"))]
pub use memory::{MemBackend, MemDisk};
