//! A storage engine based on `sled`, a tree that stores its pages as fragments in a log.
//!
//! ```text
//!   write ──► save old values for open views ──► one batch into sled's log buffer
//!   sync  ──► flush the buffer ──► fsync the file ──► record the number of synced batches
//!   view  ──► a batch number, plus the old values of keys that later batches changed
//! ```
//!
//! The engine's directory contains:
//!
//! | path | purpose |
//! |---|---|
//! | `engine` | marks the directory as this engine's, and names the current content directory |
//! | `lock` | locked while the engine is open |
//! | `content-N/sled` | `sled`'s files; [`replace`](backend::Backend::replace) increments `N` |
//! | `content-N/synced` | the number of batches that the last sync covered |
//!
//! All tables share one `sled` tree, with the table ID as a key prefix. The same tree stores a
//! counter of the write batches.
//!
//! # When to use it
//!
//! Use this engine only for benchmarks, and for data that can be restored from elsewhere.
//!
//! This crate uses the last non-alpha release of `sled`, from 2021. Its authors call it a beta that
//! must not be trusted with important data. That release and some of its dependencies are
//! unmaintained.
//!
//! # Invariants
//!
//! - A batch becomes one `sled` batch, so a reopened engine contains either all of it or none of
//!   it.
//! - After the process exits, a prefix of the batches survives, because recovery reads the log up
//!   to the first incomplete fragment.
//! - If synced batches are missing, opening fails with a corruption error. This check is necessary
//!   because `sled` silently drops and overwrites everything after an unreadable position in its
//!   log. Opening also fails if the records do not match their checksum ([`store_sled`]).
//! - `sled` has no snapshots, so this crate emulates them. A view holds a batch number, and reads
//!   the old values of keys that changed later from an in-memory undo log.
//!
//! # Known limits
//!
//! - **A power failure can destroy all data.** On Linux, `sled` only starts writeback
//!   (`sync_file_range`), which flushes neither the disk's cache nor the file's metadata. It then
//!   overwrites older pages as if the new ones were durable. This crate's sync makes the whole file
//!   durable, but between two syncs `sled` can write in any order. The next start detects the loss
//!   and fails. Callers must acknowledge this risk with [`PowerFailureRisk`].
//! - The files take several times the size of their data, and never shrink. `sled` reuses the space
//!   of deleted records, but not immediately.
//! - To reclaim the space of deleted records, [`home::Engine`] copies the live records to a new
//!   content directory, so both copies take disk space for a while. Writes continue, but block once
//!   more than 64 MB have been written during the copy. The copy reads from a view, so the values
//!   that those writes replace stay in memory.
//! - Old values stay in memory as long as a view needs them. If all records are overwritten while a
//!   view exists, the whole data set is in memory.
//! - A scan reads one chunk at a time, and blocks the writer meanwhile. New views and reads wait
//!   for the writer.
//! - While a batch is written, all other `sled` operations in the process wait, even on other
//!   databases.
//! - A range delete becomes one delete per key, all in one batch.
//! - If the disk fills up during a write or a sync, the engine stops. Only `replace` returns
//!   [`Fault::Full`](backend::Fault::Full).
//! - Opening the engine replays the log from `sled`'s last snapshot, and then reads all records,
//!   however large they are.
//!
//! # Scope
//!
//! The engine treats keys and values as opaque bytes, and does not depend on the Raft log.
//!
//! # Where to start
//!
//! Read [`SledBackend`], then `undo_log.rs` and `content.rs`.

mod content;
mod undo_log;
mod view;

pub use content::{Options, PowerFailureRisk, SledBackend};
