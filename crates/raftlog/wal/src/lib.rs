//! A durable raft log in etcd's WAL format.
//!
//! ```text
//!   append ──► group in memory ──► sync ──► one write, one fdatasync ──► <sequence>-<index>.wal
//!                                                                            │ full
//!                                        next segment, prepared ahead ──► rename, sync of names
//!   trim ──► snapshot record, then removal of the segments that lie wholly before the marker
//!   install ──► a new segment that begins with the snapshot record; removal of all earlier ones
//! ```
//!
//! A segment is a file of 8 MB, allocated when it is created. It contains a sequence of frames.
//! Each frame is a protobuf record preceded by its length. The first record is a checksum carried
//! over from the previous segment. The second one names the member and the cluster that the log
//! belongs to. Entries, hard states and markers (which etcd calls snapshots) follow. The checksum
//! of a record covers the data of all records before it, so a missing record in the middle is
//! always detected.
//!
//! etcd's own tools read these files, and this crate reads directories that etcd wrote. On a disk
//! without room for a whole segment, a segment grows as it is written.
//!
//! # What it is good for
//!
//! Members of clusters. An entry is written once and waits for one `fdatasync`, together with all
//! entries that arrived in the meantime. Nothing is merged, indexed or rewritten afterwards.
//!
//! # Durability
//!
//! Everything that was appended before a successful `sync` survives a power failure, if the disk
//! keeps the data that it reports as written. Of later appends, a prefix survives. With
//! [`files::FsyncMode::Skipped`] there is no such guarantee.
//!
//! # Invariants
//!
//! - A group of appends is written once, ends with the hard state, and never becomes visible in
//!   another order. So if another record follows a hard state, the records before that hard state
//!   were synced.
//! - A segment's head and its name are durable before an entry in it is acknowledged.
//! - The sequence numbers of the segments in use have no gap. `install` leaves a gap on purpose:
//!   segments before it do not belong to the log, whether or not they have been removed.
//! - The last segment keeps allocated room for votes, so that a full disk cannot stop an election.
//! - A record that was not written completely is discarded, and
//!   [`Opened::repaired`](raftlog::Opened) reports it. Other damage is a fault.
//! - Every read checks an entry's checksum, index and term.
//!
//! # Known limits
//!
//! - Space is freed in whole segments of 8 MB, and one segment is created ahead of time.
//! - The position of every entry is kept in memory.
//! - Only a write that a crash interrupted at the very end is repaired. If a record in the middle
//!   is damaged, the member must be replaced.
//!
//! # What it does not know
//!
//! What entries mean, when to sync, how far to trim, and which disk it uses: the trait
//! [`files::Files`] stands for the file system.
//!
//! # Where to start
//!
//! [`Wal`]; `record.rs` for the format; `replay.rs`, `torn.rs` and `leftovers.rs` for how a log is
//! opened.

mod checked;
mod contents;
mod directory;
pub mod files;
mod history;
mod leftovers;
mod open;
mod reader;
mod record;
mod replay;
mod salvage;
mod segment;
mod torn;
mod wal;

pub use wal::{SEGMENT_BYTES, Wal};
