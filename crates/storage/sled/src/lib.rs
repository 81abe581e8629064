//! The `sled` code that the `backend-sled` storage engine and the `raftlog-sled` Raft log share.
//! This crate opens and closes the database, writes batches and makes them durable. Callers read
//! records directly through `sled`'s API.
//!
//! # Invariants
//!
//! - [`SledDatabase::sync`] makes all earlier writes durable, including large values, which `sled`
//!   itself does not sync.
//! - A database opens only if its records match the state after some batch. Each batch includes a
//!   checksum of all records, and [`SledDatabase::open`] reads them all to verify it.
//! - Once a [`SledDatabase`] has been dropped, its database can be opened again.
//!
//! # Known limits
//!
//! On Linux, `sled` only starts writeback of its pages (`sync_file_range`). That neither flushes
//! the disk's cache, nor persists the file's block allocation. `sled` also overwrites older pages
//! as if the new ones were durable. [`SledDatabase::sync`] makes the file's current content
//! durable, but between two syncs, `sled`'s writes can reach the disk in any order. So a power
//! failure can make the whole database unreadable.
//!
//! # Out of scope
//!
//! This crate does not interpret the keys and values in the database.
//!
//! # Where to start
//!
//! [`SledDatabase`].

mod checksum;
mod store;

pub use store::{SledDatabase, fault};
