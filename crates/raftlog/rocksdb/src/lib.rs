//! A durable Raft log based on RocksDB. [`keyedlog`] implements the log's logic, and this crate
//! provides its key-value store.
//!
//! The latest entries are in RocksDB's write-ahead log (WAL), and the rest in its SST files. Each
//! sync of the Raft log is one synchronous RocksDB write.
//!
//! # When to use it
//!
//! This log is meant for operators who already run RocksDB, and for benchmarks against
//! `raftlog-wal`. `raftlog-wal` writes each entry once, while this log writes it twice: to
//! RocksDB's WAL, and then to an SST file.
//!
//! # Invariants
//!
//! - The invariants of [`keyedlog`] apply, because RocksDB's batches are atomic, and durable once
//!   synced.
//! - A trim writes a single range tombstone. Files that contain only trimmed entries are deleted
//!   immediately.
//!
//! # Known limits
//!
//! - RocksDB is written in C++; see [`store_rocksdb`].
//! - After a write fails on a full disk, the log rejects all further writes.
//!
//! # Out of scope
//!
//! This crate only stores keys and values. It contains no Raft log logic.
//!
//! # Where to start
//!
//! Start with [`RocksdbLog`], and then read [`keyedlog`].

mod store;

pub use store::{Options, RocksdbLog, RocksdbStore};
