//! A durable raft log based on `sled`. [`keyedlog`] implements the log, and this crate its store.
//!
//! # What it is good for
//!
//! Showing that an engine can store a raft log, and comparisons with `raftlog-wal`. That log writes
//! less, and needs one sync where this one needs three system calls that wait for the disk.
//!
//! The crate uses the last release of `sled` that is not an alpha version, from 2021. Its authors
//! call it a beta that must not be trusted with important data. Neither this release nor some of
//! its dependencies are maintained.
//!
//! # Invariants
//!
//! - Those of [`keyedlog`], because batches of `sled` are atomic, and [`store_sled`] hands all
//!   synced data to the disk.
//!
//! # Known limits
//!
//! - **A power failure can destroy the log, and with it the votes and acknowledgements that the
//!   member has given.** On Linux, `sled` only starts to write pages to the disk
//!   (`sync_file_range`). This makes neither the disk's cache durable nor the positions of the
//!   pages in the file. `sled` also overwrites older pages as if the new ones were durable. A sync
//!   of this crate makes the current content of the file durable, but `sled` can write in any order
//!   between two syncs. The next start detects lost data and fails, because the number of groups is
//!   synced in a file of its own, and the records have a checksum. The options must name this risk:
//!   [`PowerFailure`].
//! - The log always syncs, even with `--unsafe-no-fsync`. Without syncs, appends would sometimes
//!   stall for longer than requests wait.
//! - The files take several times the size of their data, and never shrink.
//! - While a group is written, all other operations of `sled` in the same process wait.
//!
//! # What it does not know
//!
//! How a log works.
//!
//! # Where to start
//!
//! [`SledLog`], then [`keyedlog`].

mod store;

pub use store::{Options, PowerFailure, SledLog, SledStore};
