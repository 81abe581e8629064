//! The RocksDB code that the `backend-rocksdb` storage engine and the `raftlog-rocksdb` Raft log
//! share. This crate opens the database with the options that both need, and converts RocksDB's
//! errors into [`Fault`](home::Fault), the error type of the storage crates.
//!
//! # Invariants
//!
//! - Only [`create`] creates a database. [`open()`] never treats a directory whose files are
//!   missing as an empty database.
//! - Every file has checksums, and every read verifies them.
//! - After a crash, RocksDB replays its write-ahead log (WAL) up to the first incomplete record, so
//!   a prefix of the writes survives. It also stops at a damaged record. A crate that must detect
//!   missing records counts its synced writes in a separate file, with a
//!   [`Watermark`](home::Watermark).
//!
//! # Known limits
//!
//! - RocksDB is written in C++. A build needs a C++ compiler, libclang for the bindings, and
//!   several minutes. Unlike a bug in safe Rust, a bug in RocksDB can corrupt memory.
//! - By default, a build runs on every CPU of its architecture, as Rust binaries do. RocksDB then
//!   computes its WAL checksums (CRC-32C) without the hardware instruction for them.
//!   `RUSTFLAGS=-Ctarget-cpu=native` enables it. The other files use XXH3 instead.
//! - RocksDB reports the details of an error only as text, so this crate matches on the message.
//!
//! # Out of scope
//!
//! This crate does not interpret the keys and values in the database.
//!
//! # Where to start
//!
//! [`open()`] and [`create`].

mod fault;
mod open;
#[cfg(feature = "testing")]
pub mod testing;
mod write;

pub use fault::fault;
pub use open::{create, open, options};
pub use write::write;
