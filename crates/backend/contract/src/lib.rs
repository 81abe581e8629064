//! The contract for an ordered storage engine.
//!
//! ```text
//!   Batch ──► write ──► visible to later views ──► sync ──► durable
//!   view ──► View: get, scan            not changed by later writes
//! ```
//!
//! The engine receives batches and provides consistent views. The raft log is the authoritative
//! record, and it is trimmed only up to the point that the engine holds durably. So an engine may
//! lose its unsynced tail in a crash.
//!
//! # Invariants
//!
//! - A batch is atomic over all tables: views and reopened engines contain either the whole batch
//!   or nothing of it.
//! - Batches become durable in the order in which they were written. A reopened engine contains a
//!   prefix of them, and this prefix includes everything that the last successful `sync` covered.
//! - A view never changes.
//! - Damage is detected by checksums and reported as a [`Fault`]. Damaged data is never returned.
//!
//! # What it does not know
//!
//! What keys and values mean, and which implementations exist.
//!
//! # Where to start
//!
//! [`Backend`]. [`flat`] helps engines whose store has no tables. `MemBackend` (feature `memory`)
//! is the simplest implementation, and `suite` (feature `suite`) contains the tests that every
//! implementation must pass.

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
/// Another name for [`Projection`].
#[cfg_attr(not(semver_check), doc(hidden))]
pub use contract::Projection as Part;
pub use contract::{
    Backend, Bounds, Direction, KEY_BYTES_MAX, Projection, Records, Stats, Step, View,
};
pub use fault::Fault;
pub use image::{ImageReader, ImageWriter};
#[cfg(any(test, feature = "memory"))]
pub use memory::{MemBackend, MemDisk};
