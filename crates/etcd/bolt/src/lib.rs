//! Reads and writes the file format of bbolt, in which etcd stores its database and its snapshots.
//!
//! A file is an array of pages. Pages 0 and 1 are meta pages, and the newer one points to a B+ tree
//! of buckets. Each bucket is a B+ tree of records. A node of a tree occupies one or more
//! consecutive pages. A small bucket has no pages: its only leaf is inline, in the tree of buckets.
//!
//! [`BoltReader`] and [`BoltWriter`] keep one node for each level of a tree, so that they handle files of
//! any size. Neither changes an existing file. Nested buckets are rejected, because etcd has none.
//!
//! Only the meta pages have checksums. The reader therefore detects damage to the structure, but
//! not inside a value. A snapshot ends with a [`digest`] that covers all bytes.

pub mod digest;
mod error;
mod format;
mod pages;
pub mod placeholder;
mod reader;
#[cfg(test)]
mod tests;
mod writer;

pub use error::Error;
pub use reader::{BoltReader, BoltRecords};
pub use writer::{BoltWriter, FileHead, write_file};
