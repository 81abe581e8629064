//! A RocksDB database in a directory, for `backend-rocksdb` and `raftlog-rocksdb`. This crate opens
//! the database with the options that both need, and converts RocksDB's errors into faults.
//!
//! # Invariants
//!
//! - Only [`create`] creates a database. [`open()`] never treats a directory whose files are
//!   missing as an empty database.
//! - Every file has checksums, and every read verifies them.
//! - After a crash, RocksDB reads its journal up to the first incomplete record, so a prefix
//!   survives. It also stops at a damaged record. A crate that must notice missing records keeps a
//!   [`Watermark`](home::Watermark).
//!
//! # Known limits
//!
//! - RocksDB is written in C++. A build needs a C++ compiler, libclang for its declarations, and
//!   several minutes. A bug in it can corrupt memory, unlike one in safe Rust.
//! - By default, a build runs on every processor of its architecture, as Rust programs do. It then
//!   computes the checksums of its journal (CRC-32C) without the instruction that newer processors
//!   have for them; `RUSTFLAGS=-Ctarget-cpu=native` changes that. The other files use another
//!   checksum (XXH3).
//! - RocksDB describes errors only as text, so this crate distinguishes them by their text.
//!
//! # What it does not know
//!
//! What the database contains.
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
