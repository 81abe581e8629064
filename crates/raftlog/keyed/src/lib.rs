//! A Raft log on top of an ordered key-value store, shared by the RocksDB and `sled` logs.
//!
//! Appended entries are buffered, and each sync writes them as one atomic batch, called a *group*
//! (as in group commit). The *marker* is the snapshot position up to which the log has been
//! trimmed. Entry keys include a *generation*, which each snapshot install increments to discard
//! all entries at once.
//!
//! ```text
//!   append ──► buffer in memory ──► sync ──► one group: entries, hard state ──► store ──► disk
//!   trim ──► write the marker in a group, then delete the entries up to it
//!   install ──► write the marker with the next generation, then delete the previous generation
//! ```
//!
//! An implementation provides a [`KeyValueStore`]. [`KeyedLog`] turns it into a
//! [`RaftLog`](raftlog::RaftLog) in a locked directory (a [`Home`](home::Home)), which contains:
//!
//! | path | purpose |
//! |---|---|
//! | `log` | names the implementation that owns the directory, and marks the log as fully created |
//! | `lock` | locked while the log or one of its readers is open |
//! | `content-1/store` | the store's files |
//! | `content-1/synced` | the number of synced groups |
//!
//! # Invariants
//!
//! - A group is one atomic write to the store. It contains the new entries, the truncation of
//!   conflicting ones, and the hard state. A crash can therefore only lose whole groups from the
//!   end.
//! - A marker is written in the same group as a commit index that covers it.
//! - Entries are contiguous. Every read checks an entry's index and term.
//! - If groups that are known to be synced are missing, opening fails with a corruption error. This
//!   check is necessary because many stores silently drop everything after unreadable data.
//!
//! # Known limits
//!
//! - A fault that is found on open names only the store's directory, without an offset, because
//!   stores do not provide one.
//! - If the store never loses synced data, the group count is written without its own fsync, so
//!   that a group costs only one. After a power failure, the count may be a few seconds old. If the
//!   disk has also corrupted later groups, their loss goes undetected.
//! - Opening a log reads all entries to collect their terms, as `raftlog-wal` does.
//!
//! # What it does not know
//!
//! The meaning of entries, when to sync, how far to trim, and which store is used.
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
