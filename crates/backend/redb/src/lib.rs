//! A storage engine based on `redb`: a copy-on-write B-tree in a single file.
//!
//! ```text
//!   write ──► a non-durable transaction: new pages, kept in memory while they fit
//!   sync  ──► an empty durable transaction: write pages, fsync, write header, fsync
//!   view  ──► a read transaction, which pins the pages under its root
//! ```
//!
//! The engine's directory contains:
//!
//! | path | purpose |
//! |---|---|
//! | `engine` | identifies the engine, and records which content directory is current |
//! | `lock` | locked while the engine is open |
//! | `content-N/redb` | the database; [`replace`](backend::Backend::replace) increments `N` |
//!
//! All tables share one B-tree, with the table ID as the first key byte.
//!
//! # What it is good for
//!
//! Read-heavy workloads. A read searches a single tree, and the tree needs no background merges.
//! After a crash, the engine contains exactly the state of the last sync. Opening it replays
//! nothing, and takes as long with ten million keys as with ten.
//!
//! # Invariants
//!
//! - A crash leaves the state of the last complete sync, whose pages `redb` never overwrites.
//! - The header is written only after the pages that it refers to are synced (`pages.rs`).
//! - Every page read verifies a checksum that this crate adds. `redb` has its own checksums, but
//!   verifies them only after a crash.
//! - The `engine` file always points to a complete and durable content directory.
//!
//! # Known limits
//!
//! - A batch rewrites whole pages, and all their ancestors. A thousand small random puts write
//!   several thousand pages, while `backend-lsm` writes a few. A sync waits for them.
//! - `redb` allows one write transaction at a time, so writes wait during a sync, although
//!   `Backend::sync` should not block them. Reads continue.
//! - A view pins every page that it could read, so the file grows as long as any view exists. The
//!   file shrinks only if its tail is free. `redb`'s own compaction needs a database without
//!   readers, and a member always has some.
//! - To reclaim the space of deleted records, [`home::Engine`] copies the live records to a new
//!   content directory, so both copies take disk space for a while. Writes continue, but block once
//!   more than 64 MB have been written during the copy.
//! - The file can be up to twice as long as its data. Most of the difference is sparse.
//! - If the disk is full, a sync returns [`Fault::Full`](backend::Fault::Full) before it writes
//!   anything. If the disk fills up during a sync, or while a large batch spills pages from memory,
//!   the engine stops, because `redb` cannot continue after a failed write.
//! - Reads copy values, because `redb` only lends out pages for the duration of a read.
//!
//! # Out of scope
//!
//! The meaning of keys and values, and the Raft log.
//!
//! # Where to start
//!
//! [`RedbBackend`], then `pages.rs`.

mod content;
mod engine;
mod fault;
mod pages;
mod view;

pub use engine::{Options, RedbBackend};
