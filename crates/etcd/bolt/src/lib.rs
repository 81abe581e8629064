//! Reads and writes the file format of bbolt, in which etcd stores its database and its snapshots.
//!
//! A file is an array of pages. Pages 0 and 1 are meta pages, and the newer one points to a B+ tree
//! of buckets. Each bucket is a B+ tree of records. A tree node occupies one or more consecutive
//! pages. A small bucket has no pages of its own: its only leaf is stored inline in the bucket
//! tree.
//!
//! [`BoltReader`] and [`BoltWriter`] keep only one node per tree level in memory, so they handle
//! files of any size. Neither modifies an existing database. Nested buckets are rejected, because
//! etcd has none.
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
