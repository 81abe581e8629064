//! The keyspace: every version of every key, stored in an ordered engine.
//!
//! ```text
//!   View ──► Snapshot ──► Reader: get, scan, count, hash       (any thread, any revision)
//!                │
//!                └──────► Group: put, delete_range, end ──► Changes   (one owner, sees its writes)
//!                Heads ─────►│
//!                           └──► finish ──► Batch, Store, Heads      (written, then published)
//! ```
//!
//! The inputs are a view of the engine and the changes that commands make. The outputs are records
//! in the encoding in which they are stored, so that answers can splice them in; one batch for a
//! whole group of commands; and the events for watchers.
//!
//! # Invariants
//!
//! - A command that changes a key raises the revision by one. A command that changes nothing leaves
//!   the revision as it is.
//! - The revision never decreases: no deletion, compaction or crash lowers it.
//! - A read at a revision that is not compacted is complete, also while a compaction runs.
//! - Memory holds one fence for about 512 neighbouring keys, and a bounded number of the keys that
//!   were written last. Opening a store reads the fences, but no keys.
//! - A command of any size fits into bounded memory, if its caller writes it
//!   [in pieces](Group::write_piece).
//!
//! # What it does not know
//!
//! What a lease is (here it is a number that a record holds), requests, and how the order of
//! commands was agreed on.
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
pub use store::{Snapshot, Store};
pub use tables::{KEY_TABLES, PLAIN_KEY_BYTES_MAX};
pub use usage::Usage;

/// The name in the first release. Its programs compile unchanged:
///
/// ```
/// # #![expect(deprecated)]
/// use backend::Part::{Keys, Records};
/// use mvcc::{Interval, KEY_BYTES_MAX, Reader, Tally};
///
/// fn tally<'a>(reader: &'a Reader<'_>, keys: &Interval) -> Option<Tally<'a>> {
///     reader.tally(keys, reader.newest())
/// }
/// assert!(Keys != Records && KEY_BYTES_MAX > 0);
/// ```
#[cfg_attr(not(semver_check), doc(hidden))]
pub use counter::Counter as Tally;
/// The name in the first release.
#[cfg_attr(not(semver_check), doc(hidden))]
pub use tables::PLAIN_KEY_BYTES_MAX as KEY_BYTES_MAX;

// Released names, which programs may still use.
#[cfg_attr(not(semver_check), doc(hidden))]
pub use self::{ScannedRecord as Found, SupersededVersion as Former};
