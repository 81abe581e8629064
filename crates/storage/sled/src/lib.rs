//! A `sled` database in a directory, for `backend-sled` and `raftlog-sled`. This crate opens and
//! closes the database, writes batches and makes them durable. Records have `sled`'s own types.
//!
//! # Invariants
//!
//! - [`SledDatabase::sync`] hands everything to the disk that was written before, including large values,
//!   which `sled` itself does not sync.
//! - A database opens only if its records are those after some batch. Each batch contains a
//!   checksum of all records, and [`SledDatabase::open`] reads all of them.
//! - After a [`SledDatabase`] has been dropped, its database can be opened again.
//!
//! # Known limits
//!
//! On Linux, `sled` only starts to write pages to the disk (`sync_file_range`). This makes neither
//! the disk's cache durable nor the positions of the pages in the file. `sled` also overwrites
//! older pages as if the new ones were durable. [`SledDatabase::sync`] makes the current content of the
//! file durable, but `sled` can write in any order between two syncs. So a power failure can make
//! the whole database unreadable.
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
