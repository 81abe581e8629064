//! A durable Raft log in etcd's WAL format.
//!
//! ```text
//!   append ──► pending group ──► sync ──► one write, one fdatasync ──► <sequence>-<index>.wal
//!                                                                           │ full
//!                                   next segment, full of zeros ─► rename, fsync of the directory
//!   trim ──► snapshot record, then removal of the segments that lie wholly before it
//!   install ──► a new segment that starts with the snapshot record; removal of all earlier ones
//! ```
//!
//! A segment is a preallocated file of 8 MB that contains a sequence of frames. Each frame is a
//! protobuf record preceded by its length. The segment header consists of two records: the checksum
//! carried over from the previous segment, and the member and cluster IDs. Entries, hard states and
//! markers follow. A marker is etcd's snapshot record: a position from which the log can be
//! replayed. The checksum of a record covers the data of all records before it, so a missing record
//! in the middle is always detected.
//!
//! etcd's own tools read these files, and this crate reads directories that etcd wrote. If the disk
//! lacks the space to preallocate a segment, the segment grows as it is written.
//!
//! # When to use it
//!
//! This log is meant for cluster members. It uses group commit: all entries appended since the last
//! sync form a *group*, which takes one write and one `fdatasync`. Nothing is merged, indexed or
//! rewritten afterwards.
//!
//! # Durability
//!
//! Everything that was appended before a successful `sync` survives a power failure, if the disk
//! keeps the data that it reports as written. Unsynced entries may be lost, but only from the end
//! of the log. With [`files::FsyncMode::Skipped`] there is no such guarantee.
//!
//! # Invariants
//!
//! - A group is written once, ends with the hard state, and never becomes visible out of order. So
//!   if another record follows a hard state, the records before that hard state were synced.
//! - A segment's header and its directory entry are durable before an entry in it is acknowledged.
//! - The sequence numbers of the segments in use have no gap. `install` leaves a gap on purpose:
//!   segments before it do not belong to the log, whether or not they have been removed.
//! - The last segment keeps preallocated space for votes, so that a full disk cannot stop an
//!   election. Any other write can [wait for space](raftlog::RaftLog::set_space_waiter).
//! - A torn record (one that a crash left half written) is discarded, and
//!   [`Opened::repaired`](raftlog::Opened) reports it. Any other corruption is returned as a
//!   [`Fault`](raftlog::Fault).
//! - Every read checks an entry's checksum, index and term.
//!
//! # Known limits
//!
//! - Space is freed in whole segments of 8 MB, and one segment is created ahead of time.
//! - The file location of every entry is kept in memory.
//! - Only a torn write at the very end is repaired. If a record in the middle is corrupt, the
//!   member must be replaced.
//!
//! # Out of scope
//!
//! This crate does not interpret entries, and does not decide when to sync or how far to trim. It
//! reaches the file system only through the [`files::Files`] trait.
//!
//! # Where to start
//!
//! Start with [`Wal`]. `record.rs` defines the format, and `replay.rs`, `torn.rs` and
//! `leftovers.rs` show how a log is opened.

mod contents;
mod directory;
pub mod files;
mod leftovers;
mod next_segment;
mod open;
mod reader;
mod rebuild;
mod record;
mod replay;
mod salvage;
mod segment;
mod torn;
mod validation;
mod wal;

pub use wal::{SEGMENT_BYTES, Wal};
