//! A durable Raft log based on RocksDB. [`keyedlog`] implements the log's logic, and this crate
//! provides its key-value store.
//!
//! The latest entries are in RocksDB's write-ahead log (WAL), and the rest in its SST files. Each
//! sync of the Raft log is one synchronous RocksDB write.
//!
//! # What it is good for
//!
//! Operators who already run RocksDB, and benchmarks against `raftlog-wal`. That log writes each
//! entry once, while this one writes it first to the WAL and then to an SST file.
//!
//! # Invariants
//!
//! - Those of [`keyedlog`], because RocksDB's batches are atomic, and durable once synced.
//! - A trim writes a single range tombstone. Files that contain only trimmed entries are deleted
//!   immediately.
//!
//! # Known limits
//!
//! - RocksDB is written in C++; see [`store_rocksdb`].
//! - After a write fails on a full disk, the log rejects all further writes.
//!
//! # What it does not know
//!
//! The logic of a Raft log.
//!
//! # Where to start
//!
//! [`RocksdbLog`], then [`keyedlog`].

mod store;

pub use store::{Options, RocksdbLog, RocksdbStore};
