//! The default storage engine: a log-structured merge tree (LSM tree) without a write-ahead log
//! (WAL), because the Raft log serves as one.
//!
//! The `lsm-tree` crate provides the format of the sorted (SST) files, their Bloom filters and the
//! block cache. This crate adds the memtables, the scans and the merge policy. An LSM compaction is
//! called a *merge* here, because "compaction" in etcd means discarding old revisions.
//!
//! ```text
//!   write ──► memtable ──► sealed ──► flusher: a file per table ──► compactor: fewer files
//!                │            │              │                          │
//!                └────────────┴─ TreeState ──┴──────────────────────────┘   published after each
//!                                   │
//!                                 views: each pins a state; the newest view follows new states
//! ```
//!
//! Each of these steps publishes a new immutable *state*, which lists the current memtables and
//! files. All tables share one tree, with the table ID as the first key byte, so a flush is atomic
//! across tables. Memtables are flushed in order, so the durable data is always a prefix of the
//! batches. The engine's directory contains:
//!
//! | path | purpose |
//! |---|---|
//! | `engine` | identifies the engine, and records which tree is current |
//! | `lock` | locked while the engine is open |
//! | `tree-N` | SST files, manifest and `redo`; replacing all data creates a new tree |
//!
//! An obsolete file is first replaced with an empty one, and unlinked later (`placeholders.rs`).
//!
//! # What it is good for
//!
//! Production members, including large ones. A put only inserts into memory. Files are written
//! sequentially and never modified, and overwritten records are removed in the background. Apart
//! from a few bits per key, memory use does not grow with the stored data.
//!
//! # Durability
//!
//! The latest batches are only in memory until a memtable is flushed or `sync` is called, and are
//! lost if the process exits before that. The surviving data is a prefix of the batches, and the
//! Raft log contains the rest. Everything that a successful `sync` covered survives a power
//! failure.
//!
//! A flush writes several files, however little has changed. For a small memtable,
//! `sync_incrementally` instead appends the new changes to a single redo file (`redo.rs`).
//!
//! # Invariants
//!
//! - A write does not wait for its data to reach a file. It inserts into the active memtable, which
//!   the flusher swaps between two batches. The engine applies gradual backpressure only if flushes
//!   or merges cannot keep up.
//! - A published state contains everything that earlier states contained. A view therefore loads
//!   the state first, and the newest visible sequence number second.
//! - A view moves to a newer state only if that state contains everything that the view sees. That
//!   is the case as long as no batch is written. An idle member therefore pins only the files of
//!   its newest state.
//! - Flushes and merges work in time slices, and the member's scheduler pauses them in between.
//! - Overwritten records are merged away even if no more batches are written. `plan.rs` limits
//!   their share of the files, and the number of files that a read must search.
//! - The `engine` file always points to a complete and durable tree.
//! - A full disk is not fatal. Merges leave some space for other writers, and data that cannot be
//!   flushed stays in memory until space is freed.
//!
//! # Known limits
//!
//! - Deleted and overwritten records take up to a quarter of the disk space. Their size is
//!   estimated from their count, so a few large values among many small ones can stay until a
//!   defragmentation.
//! - Merges compete with requests for CPU and disk bandwidth, and need free space for a few files.
//! - Inserts become slower if a huge batch puts millions of keys into one memtable.
//! - A view keeps the files that it reads from being deleted.
//!
//! # Why it is built this way
//!
//! - `lsm-tree`'s own compaction rewrites whole levels, and cannot be replaced. Here, each table
//!   has its own files, and an appended value is rewritten only when its file holds a lot of
//!   garbage.
//! - `lsm-tree` syncs its manifest under a lock that every read takes. This crate publishes its own
//!   state, so reads avoid that lock.
//! - Compression is chosen per file from a sample, on every level, because most files are never
//!   merged. It halves the disk usage, and slows point lookups by a fifth.
//! - Larger blocks slow down point lookups and paginated ranges. Smaller filters slow down puts of
//!   new keys. Indexes and filters are partitioned, because at ten million keys too few
//!   unpartitioned ones fit in the cache.
//! - `fjall` is the same tree with a WAL, which duplicates the Raft log's writes and is replayed at
//!   each start. `redb` reads faster, but writes more slowly and needs two to four times the disk
//!   space.
//!
//! # Out of scope
//!
//! The meaning of keys and values, and the Raft log.
//!
//! # Where to start
//!
//! [`LsmBackend`], then `tree.rs` and `runs.rs`.

mod archive;
mod bounds;
mod bulk_load;
mod changes;
mod engine;
mod fault;
mod file;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod image;
mod incoming;
mod index;
mod manifest;
mod memtable;
mod merging;
mod pace;
mod placeholders;
mod plan;
mod redo;
mod runs;
mod scan;
mod scrub;
mod sst_writer;
mod tree;
mod value;
mod view;

pub use engine::{LsmBackend, Options};
