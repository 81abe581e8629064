//! A Raft log on top of an ordered key-value store, shared by the RocksDB and `sled` logs.
//!
//! Appended entries are buffered, and each sync writes them as one atomic batch, called a *group*
//! (as in group commit). Each snapshot install increments a generation in the entry keys, to
//! discard all entries at once.
//!
//! ```text
//!   append ──► buffer in memory ──► sync ──► one group: entries, hard state ──► store ──► disk
//!   trim ──► write the marker in a group, then delete the entries up to it
//!   install ──► write the marker with the next generation, then delete the previous generation
//! ```
//!
//! An implementation provides a [`KeyValueStore`]. [`KeyedLog`] turns it into a
//! [`RaftLog`](raftlog::RaftLog) in a directory that it locks for exclusive use. The directory
//! contains:
//!
//! | path | purpose |
//! |---|---|
//! | `log` | identifies the implementation that owns the directory; marks the log as complete |
//! | `lock` | locked while the log or one of its readers is open |
//! | `content-1/store` | the store's files |
//! | `content-1/synced` | the *watermark*: the number of synced groups, kept outside the store |
//!
//! # Invariants
//!
//! - A group is one atomic write to the store. It contains the new entries, the truncation of
//!   conflicting ones, and the hard state. A crash can therefore only lose whole groups from the
//!   end.
//! - A marker is written in the same group as a hard state whose commit index is at least the
//!   marker's index.
//! - Entries are contiguous. Every read checks an entry's index and term.
//! - If the store has fewer groups than the watermark, opening fails with a corruption error. This
//!   check is necessary because many stores silently drop everything after unreadable data.
//!
//! # Known limits
//!
//! - If opening the log detects corruption, the error reports only the store's directory. Stores do
//!   not provide an offset.
//! - For a store that never loses synced data, the watermark is not fsynced, so that each group
//!   costs only one fsync. After a power failure, the watermark may therefore be a few seconds out
//!   of date. If the disk has also corrupted the groups of those seconds, their loss is not
//!   detected.
//! - Opening a log reads all entries to collect their terms, as `raftlog-wal` does.
//!
//! # Out of scope
//!
//! This crate does not interpret entries, does not decide when to sync or how far to trim, and does
//! not depend on a particular store.
//!
//! # Where to start
//!
//! Start with [`KeyedLog`]. `codec.rs` defines the format. The `testing` feature adds a module of
//! tests that every store must pass.

mod codec;
mod fault;
mod log;
mod open;
mod reader;
mod state;
mod store;
#[cfg(feature = "testing")]
pub mod testing;

pub use codec::GROUP_COUNT_KEY;
pub use log::KeyedLog;
pub use store::{EntryKey, KeyValueStore, ScanCallback, WriteGroup};
