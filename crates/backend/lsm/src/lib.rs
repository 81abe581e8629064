//! An ordered storage engine of sorted files that are merged in the background. `lsm-tree` provides
//! the format of the files, their filters and their cache. This crate decides which files to merge.
//! A write goes to no journal, because the raft log serves as one.
//!
//! ```text
//!   write ──► memtable ──► sealed ──► flusher: a file per table ──► compactor: fewer files
//!                │            │              │                          │
//!                └────────────┴── State ─────┴──────────────────────────┘   published after each
//!                                   │
//!                                 views: read their state, pin its files; the newest one moves on
//! ```
//!
//! All tables are stored in one tree and distinguished by the first byte of the key, so a flush is
//! atomic over all tables. Memtables are flushed one after the other, so the durable data is always
//! a prefix of the batches. The directory contains:
//!
//! | name | what |
//! |---|---|
//! | `engine` | marks the directory as this engine's, and names the tree with the current content |
//! | `lock` | held by the engine that has the directory open |
//! | `tree-N` | files, their list, `redo`; a replacement or an image (`image.rs`) adds one |
//!
//! An obsolete file is replaced with an empty one, and its name is removed later (`vacated.rs`).
//!
//! # What it is good for
//!
//! Members, including large ones. A put is an insertion into memory. Files are written sequentially
//! and never changed, and superseded records are removed in the background. Apart from a few bits
//! for each key, memory does not grow with the stored data.
//!
//! # Durability
//!
//! Writes go to no journal. The latest batches are only in memory until a memtable is flushed or
//! `sync` is called, and they are lost when the process ends. The remaining data is a prefix of the
//! batches, and the raft log contains the rest. Everything that a successful `sync` covered
//! survives a power failure.
//!
//! A flush writes several files, however little has changed. `sync_incrementally` appends the new
//! changes of a small memtable to one file instead (`redo.rs`).
//!
//! # Invariants
//!
//! - A write does not wait for files. The writer holds the current memtable, and the flusher
//!   replaces it between two batches. The engine slows writes down, gradually, only if files cannot
//!   be written as fast as batches arrive.
//! - A published state contains everything that earlier states contained. So a view first takes the
//!   state and then the newest visible sequence number.
//! - A view moves to a newer state only if that state contains everything that the view sees. This
//!   is the case as long as no batch is written. So an idle member holds only the files of its
//!   newest state.
//! - Threads that write files work in stretches, and rest as the member's scheduler decides.
//! - Superseded records are merged away even if no more batches are written. `plan.rs` limits their
//!   share, and the number of files that a read must search.
//! - `engine` names a tree that is complete and durable.
//! - A full disk is not a fault. Merges leave some space to other writers, and data that cannot be
//!   written to files stays in memory until there is space.
//!
//! # Known limits
//!
//! - Deleted and superseded records take up to a quarter of the files. Their size is estimated from
//!   their number, so a few large values among many small ones can stay until a defragmentation.
//! - Merges use processor time and disk bandwidth beside requests, and need space for a few files.
//! - Insertions become slower if a huge batch puts millions of keys into one memtable.
//! - A view keeps the files that it reads on the disk.
//!
//! # Why it is built this way
//!
//! - The merges of `lsm-tree` rewrite whole levels, and cannot be replaced. Here, each table has
//!   its own files, and a value that is appended is written again only when its file has much
//!   waste.
//! - `lsm-tree` syncs its list of files under a lock that every read takes. This crate publishes
//!   its own state, so reads do not take that lock.
//! - A sample of each file decides on its compression, on every level, because most files are never
//!   merged. Compression halves the space, and costs gets a fifth.
//! - Larger blocks slow down gets and pages. Smaller filters slow down puts of new keys. Indexes
//!   and filters are partitioned, because the cache holds too few whole ones for ten million keys.
//! - `fjall` is the same tree with a journal, which repeats the writes of the raft log and is
//!   replayed at each start. `redb` reads faster, but writes more slowly and needs two to four
//!   times the disk space.
//!
//! # What it does not know
//!
//! What keys and values mean, and the raft log.
//!
//! # Where to start
//!
//! [`LsmBackend`], then `tree.rs` and `runs.rs`.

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
mod sst_writer;
mod tree;
mod value;
mod view;

pub use engine::{LsmBackend, Options};
