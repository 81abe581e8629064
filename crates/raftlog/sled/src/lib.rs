//! A durable Raft log based on `sled`. [`keyedlog`] implements the log's logic, and this crate
//! provides its key-value store.
//!
//! # What it is good for
//!
//! Demonstrating that a general-purpose engine can store a Raft log, and benchmarks against
//! `raftlog-wal`. That log writes less, and needs one sync where this one needs three system calls
//! that wait for the disk.
//!
//! This crate uses the last non-alpha release of `sled`, from 2021. Its authors call it a beta that
//! must not be trusted with important data. That release and some of its dependencies are
//! unmaintained.
//!
//! # Invariants
//!
//! - Those of [`keyedlog`], because `sled`'s batches are atomic, and [`store_sled`] flushes all
//!   data to disk on each sync.
//!
//! # Known limits
//!
//! - **A power failure can destroy the log, including the member's votes and acknowledged
//!   entries.** On Linux, `sled` only starts writeback (`sync_file_range`), which flushes neither
//!   the disk's cache nor the file's metadata. It then overwrites older pages as if the new ones
//!   were durable. This crate's sync makes the whole file durable, but between two syncs `sled` can
//!   write in any order. The next start detects the loss and fails, because the number of writes is
//!   synced in a separate file, and the records have a checksum. Callers must acknowledge this risk
//!   with [`PowerFailure`].
//! - The log always syncs, even with `--unsafe-no-fsync`. Without syncs, appends would sometimes
//!   stall for longer than the request timeout.
//! - The files take several times the size of their data, and never shrink.
//! - While the log writes a batch, all other `sled` operations in the process wait.
//!
//! # What it does not know
//!
//! The logic of a Raft log.
//!
//! # Where to start
//!
//! [`SledLog`], then [`keyedlog`].

mod store;

pub use store::{Options, PowerFailure, SledLog, SledStore};
