//! An ordered storage engine based on RocksDB: log-structured trees with a journal, written in C++.
//!
//! ```text
//!   write ──► journal ──► memtable ──► a file in level 0 ──► lower levels
//!               │
//!   sync ──► journal to disk          a journal is removed after its data is in durable files
//!   view  ──► a snapshot: a sequence number
//! ```
//!
//! The directory is a [`home`]. `content-N/rocksdb` contains RocksDB's files, and
//! `content-N/synced` the number of batches that the last sync covered.
//!
//! All tables are stored in one tree (a column family) and distinguished by a byte of the key. The
//! tree also contains the number of the last batch. So all tables share the memtables and the order
//! of files, and a crash leaves a prefix of the batches without further coordination.
//!
//! # What it is good for
//!
//! Operators who already run RocksDB, and comparisons, because RocksDB is the most common engine of
//! this kind. It merges with several threads, deletes a range by one record, and has been in use
//! for the longest time.
//!
//! # Invariants
//!
//! - A batch is written as one batch of RocksDB. It is in the journal with a checksum, completely
//!   or not at all.
//! - If synced batches are missing, the engine is damaged and does not open. This check is
//!   necessary because RocksDB silently drops everything after an unreadable place in the journal.
//! - A journal is read only if the one before it is complete (`track_and_verify_wals`). So a power
//!   failure loses no batch in the middle.
//! - A replacement is written without a journal, and it is durable before it becomes the current
//!   content.
//! - Memory is limited to the cache, which also contains indexes and filters, and four memtables.
//!
//! # Known limits
//!
//! - RocksDB is written in C++; see [`store_rocksdb`].
//! - Batches stay in the memory of the process until the next sync. So a process that is killed may
//!   lose more unsynced batches than with other engines.
//! - If a write or a sync finds no disk space, the engine stops. Only a replacement returns
//!   [`Fault::Full`](backend::Fault::Full). If RocksDB cannot write a file in the background, the
//!   engine stops at the next write.
//! - A fault names RocksDB's directory. The text of the fault names the file.
//! - Deleted ranges slow down reads of neighbouring keys until they are merged away.
//! - To return the space of deleted records, the engine copies all other records into the next
//!   content ([`home::Engine`]). Meanwhile, both contents take disk space. Writes continue, but
//!   they wait once more than 64 MB of them have been made during the copy.
//!
//! # What it does not know
//!
//! What keys and values mean, and the raft log.
//!
//! # Where to start
//!
//! [`RocksdbBackend`], then `content.rs`.

mod content;
mod view;

pub use content::{Options, RocksdbBackend};
