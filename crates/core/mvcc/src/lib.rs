//! etcd's multi-version keyspace: every version of every key, stored in an ordered storage engine.
//!
//! ```text
//!   View ──► KeyView ──► Reader: get, scan, count, hash        (any thread, any revision)
//!                │
//!                └──────► Group: put, delete_range, end ──► Changes   (one owner, sees its writes)
//!                Heads ─────►│
//!                           └──► finish ──► Batch, Store, Heads      (written, then published)
//! ```
//!
//! The inputs are a view of the engine, and the puts and deletes of commands. A [`Group`] is a
//! sequence of commands that share one write batch. The outputs are:
//!
//! - stored records, which are already in wire format, so that responses include them without
//!   encoding;
//! - one write batch for each group;
//! - the events for watchers.
//!
//! A key's *head* is its entry in the `heads` table, which describes its newest version. [`Heads`]
//! caches these entries. A *fence* counts the keys in a block of adjacent keys, so that counting a
//! range does not scan it.
//!
//! # Invariants
//!
//! - A command that changes any key increments the revision by one. A command that changes nothing
//!   leaves the revision unchanged.
//! - The revision never decreases: no deletion, compaction or crash lowers it.
//! - A read at an uncompacted revision is complete, even while a compaction is running.
//! - Memory holds one fence per roughly 512 adjacent keys, and a bounded cache of recently written
//!   keys. Opening a store reads the fences, but no keys.
//! - A command of any size fits in bounded memory, if the caller writes it [in
//!   chunks](Group::write_chunk).
//!
//! # Out of scope
//!
//! This crate knows nothing about client requests, consensus or lease expiry. A lease is only an ID
//! in a record.
//!
//! # Where to start
//!
//! `tables.rs` describes the layout in the engine. Then read [`Reader`] and [`Group`].

#![no_std]

extern crate alloc;

mod arena;
mod audit;
mod change;
mod compaction;
mod count;
mod counter;
mod crc;
mod database;
mod fences;
mod folded;
mod group;
mod hash;
mod heads;
mod history;
mod interval;
mod overlay;
mod read_ahead;
mod reader;
mod recent;
mod record;
mod revision;
mod size;
mod store;
mod tables;
mod uncached;
mod usage;

#[cfg(test)]
mod tests;

pub use arena::Arena;
pub use backend::{Fault, Step};
pub use change::{Changes, Event, EventKind, LargeRevision, Previous, Selection, StoredChange};
pub use compaction::{Budget, Compaction};
pub use counter::Counter;
pub use crc::Crc32c;
pub use database::{Inserted, Stored};
pub use folded::Unfolded;
pub use group::{Group, Operations, change_memory};
pub use hash::{Hash, HashCache, HashScope};
pub use heads::Heads;
pub use interval::Interval;
pub use overlay::Overlay;
pub use reader::{Reader, Refused, ScannedRecord, SupersededVersion, Walk};
pub use record::{Meta, Record};
pub use revision::RevisionKey;
pub use store::{KeyView, Store};
pub use tables::{KEY_TABLES, PLAIN_KEY_BYTES_MAX};
pub use usage::Usage;
