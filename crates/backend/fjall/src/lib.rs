//! A storage engine based on `fjall`, an LSM tree with a write-ahead log (WAL). `fjall` calls its
//! WAL the journal.
//!
//! ```text
//!   write ──► WAL ──► memtable ──► SST file in level 0 ──► lower levels
//!              │                       │
//!   sync ──► fsync the WAL             └─ only after the WAL is on disk
//!   view  ──► a snapshot: a sequence number, and the files that it reads
//! ```
//!
//! The engine's directory contains:
//!
//! | path | purpose |
//! |---|---|
//! | `engine` | identifies the engine, and records which content directory is current |
//! | `lock` | locked while the engine is open |
//! | `content-N/fjall` | `fjall`'s files; [`replace`](backend::Backend::replace) increments `N` |
//! | `content-N/synced` | the number of batches that the last sync covered |
//!
//! All tables share one `fjall` keyspace, with the table ID as a key prefix. The same keyspace
//! stores a batch counter, so lost batches show up as a counter that is too low.
//!
//! # What it is good for
//!
//! Frequent writes with fast syncs, because a sync only has to flush the WAL. The default engine,
//! `backend-lsm`, uses the same file format, but relies on the Raft log instead of a WAL, and so
//! writes half as much. This engine uses `fjall` as its authors intend, including its threads and
//! limits.
//!
//! # Invariants
//!
//! - The WAL contains the batches in order, each with a checksum. Recovery replays it up to the
//!   first incomplete batch. An SST file never contains a batch that the WAL can still lose. A
//!   crash therefore leaves a prefix of the batches.
//! - If synced batches are missing, opening fails with a corruption error. This check is necessary
//!   because `fjall` silently drops everything after an unreadable WAL record.
//! - Manifest checksums are verified before the tree is opened, because `fjall` does not verify
//!   them.
//! - The `engine` file always points to a complete and durable content directory.
//!
//! # Known limits
//!
//! - A WAL file holds 64 MB, and is deleted once all its batches are in SST files. `fjall` allows
//!   512 MiB of WAL by default, and this engine allows 128 MiB. Opening replays the WAL, which
//!   takes up to about a second.
//! - A sync locks the WAL, so all writes wait for the disk.
//! - A range delete becomes one delete per key, all in one batch.
//! - If a power failure persists the start and the end of a batch but not its middle, the engine
//!   reports corruption, although the batch was never acknowledged.
//! - If the disk fills up during a write or a sync, the engine stops. Only `replace` returns
//!   [`Fault::Full`](backend::Fault::Full). The engine also stops if one of `fjall`'s threads
//!   fails, and the cause then appears only in `fjall`'s log output.
//! - A view pins the files and memtables that it reads, even after they have been merged.
//! - To reclaim the space of deleted records, [`home::Engine`] copies the live records to a new
//!   content directory, so both copies take disk space for a while. Writes continue, but block once
//!   more than 64 MB have been written during the copy.
//!
//! # Out of scope
//!
//! The meaning of keys and values, and the Raft log.
//!
//! # Where to start
//!
//! [`FjallBackend`], then `content.rs`.

mod content;
mod fault;
mod view;

pub use content::{FjallBackend, Options};
