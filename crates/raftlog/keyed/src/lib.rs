//! A raft log in an ordered key-value store.
//!
//! ```text
//!   append ──► group in memory ──► sync ──► one batch: entries, hard state ──► store ──► disk
//!   trim ──► the marker, in such a batch; then removal of the entries before it
//!   install ──► the marker of the next generation; then removal of the previous generation
//! ```
//!
//! An implementation provides a [`KeyValueStore`]. [`KeyedLog`] turns it into a
//! [`RaftLog`](raftlog::RaftLog) in a [`Home`](home::Home) of its own:
//!
//! | name | what |
//! |---|---|
//! | `log` | names the owner of the directory, and marks the log as complete |
//! | `lock` | locked while the log or one of its readers is open |
//! | `content-1/store` | the store's files |
//! | `content-1/synced` | the number of synced groups |
//!
//! # Invariants
//!
//! - A group is written as one batch of the store. The batch contains the entries, the removal of
//!   the entries that they replace, and the hard state. So a crash can only lose whole groups at
//!   the end.
//! - A marker is written in the same batch as the commit index that covers it.
//! - Entries are contiguous. Every read checks an entry's index and term.
//! - If groups are missing that are known to be synced, the log is damaged and does not open. This
//!   check is necessary because many stores silently drop everything after unreadable data.
//!
//! # Known limits
//!
//! - A fault that is found while the log is opened names the store's directory and has no offset,
//!   because stores do not provide one.
//! - If a store keeps its synced data, the number of synced groups is written without a sync of its
//!   own, so that a group costs only one sync. After a power failure, the number may be some
//!   seconds old. If the disk has also damaged later groups, their loss goes unnoticed.
//! - Opening a log reads all entries to learn their terms, as in `raftlog-wal`.
//!
//! # What it does not know
//!
//! What entries mean, when to sync, how far to trim, and which store is used.
//!
//! # Where to start
//!
//! [`KeyedLog`]; `codec.rs` for the format. `testing` (feature `testing`) contains tests for
//! implementations.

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
