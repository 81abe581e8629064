//! A durable Raft log based on `sled`. [`keyedlog`] implements the log's logic, and this crate
//! provides its key-value store.
//!
//! # When to use it
//!
//! This log demonstrates that a general-purpose engine can store a Raft log, and serves for
//! benchmarks against `raftlog-wal`. `raftlog-wal` writes less data, and waits for the disk once
//! per sync, while this log waits three times.
//!
//! This crate uses the last non-alpha release of `sled`, from 2021. Its authors call it a beta that
//! must not be trusted with important data. That release and some of its dependencies are
//! unmaintained.
//!
//! # Invariants
//!
//! - The invariants of [`keyedlog`] apply, because `sled`'s batches are atomic, and [`store_sled`]
//!   flushes all data to disk on each sync.
//!
//! # Known limits
//!
//! - **A power failure can destroy the log, including the member's votes and acknowledged
//!   entries.** On Linux, `sled` only starts writeback (`sync_file_range`), which flushes neither
//!   the disk's cache nor the file's metadata. It then overwrites older pages as if the new ones
//!   were durable. This crate's sync makes the whole file durable, but between two syncs `sled` can
//!   write in any order. The loss is never silent: the records have checksums, and the number of
//!   writes is synced to a separate file, so the next startup detects the loss and fails. Callers
//!   must acknowledge this risk with [`PowerFailure`].
//! - The log always syncs, even with `--unsafe-no-fsync`. Without syncs, appends would sometimes
//!   stall for longer than the request timeout.
//! - The files take several times the size of their data, and never shrink.
//! - While the log writes a batch, all other `sled` operations in the process wait.
//!
//! # Out of scope
//!
//! This crate only stores keys and values. It contains no Raft log logic.
//!
//! # Where to start
//!
//! Start with [`SledLog`], and then read [`keyedlog`].

mod store;

pub use store::{Options, PowerFailure, SledLog, SledStore};
