//! A `sled` database in a directory, for `backend-sled` and `raftlog-sled`. This crate opens and
//! closes the database, writes batches and makes them durable. Records have `sled`'s own types.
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
//! # What it does not know
//!
//! What the database contains.
//!
//! # Where to start
//!
//! [`SledDatabase`].

mod checksum;
mod store;

pub use store::{SledDatabase, fault};
