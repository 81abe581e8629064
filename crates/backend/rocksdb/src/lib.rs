//! A storage engine based on RocksDB, an LSM tree with a write-ahead log (WAL), written in C++.
//!
//! ```text
//!   write ──► WAL ──► memtable ──► SST file in level 0 ──► lower levels
//!              │
//!   sync ──► fsync the WAL         a WAL file is deleted once its data is in durable SST files
//!   view  ──► a snapshot: a sequence number
//! ```
//!
//! The [`home`] crate manages the engine's directory. `content-N/rocksdb` contains RocksDB's files,
//! and `content-N/synced` holds the number of batches that the last sync covered.
//!
//! All tables share one column family, with the table ID as a key prefix. The same column family
//! stores a batch counter. Because all tables share the memtables and SST files, a crash leaves a
//! prefix of the batches without further coordination.
//!
//! # What it is good for
//!
//! Operators who already run RocksDB, and benchmarks, because RocksDB is the most widely used LSM
//! engine. It compacts on several threads, has range tombstones, and has the longest production
//! record.
//!
//! # Invariants
//!
//! - A batch becomes one RocksDB `WriteBatch`, which is checksummed and atomic in the WAL.
//! - If synced batches are missing, opening fails with a corruption error. This check is necessary
//!   because RocksDB silently drops everything after an unreadable WAL record.
//! - A WAL file is replayed only if the previous one is complete (`track_and_verify_wals`), so a
//!   power failure cannot leave a gap between batches.
//! - `replace` bypasses the WAL, and its data is durable before it becomes current.
//! - Memory is limited to four memtables and the block cache, which also holds indexes and filters.
//!
//! # Known limits
//!
//! - RocksDB is written in C++; see [`store_rocksdb`].
//! - The WAL is buffered in process memory until the next sync, so a killed process may lose more
//!   unsynced batches than with other engines.
//! - If the disk fills up during a write or a sync, the engine stops. Only `replace` returns
//!   [`Fault::Full`](backend::Fault::Full). If a background flush or compaction fails, the engine
//!   stops at the next write.
//! - The path in a fault is RocksDB's directory. Only the message names the file.
//! - Range tombstones slow down reads of nearby keys until they are compacted away.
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
//! [`RocksdbBackend`], then `content.rs`.

mod content;
mod view;

pub use content::{Options, RocksdbBackend};
