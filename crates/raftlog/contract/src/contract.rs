//! The traits for writing and reading a Raft log, and the state that is recovered when a log is
//! opened.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use units::{ClusterId, ConfState, Entry, HardState, Index, NodeId, Position, Term};

use crate::{Fault, ReadError};

/// A durable Raft log with a single writer. Nothing is durable before `sync` returns.
pub trait RaftLog: Send {
    /// Appends the entries and then, if given, the hard state.
    ///
    /// The first entry's index must be at most one above the last index in the log. It must be
    /// above the marker's index, and above the commit index of the newest hard state. Existing
    /// entries from that index on are truncated first.
    ///
    /// The hard state's term must not be below the previous term. Its commit index must not be
    /// above the last entry, because a log cannot record missing entries as committed. The stored
    /// commit index never decreases: a lower value is ignored.
    ///
    /// # Errors
    ///
    /// Returns a fault if the storage fails. The member must then stop.
    fn append(&mut self, entries: &[Entry], hard_state: Option<HardState>) -> Result<(), Fault>;

    /// Makes all appended data durable with one write and one sync (group commit).
    ///
    /// # Errors
    ///
    /// Returns a fault if the storage fails. The member must then stop, and acknowledge nothing.
    fn sync(&mut self) -> Result<(), Fault>;

    /// Allows the log to drop the entries up to and including the marker. Call this once the
    /// storage engine has applied them durably, so that a restart does not need them. These entries
    /// must be committed and synced.
    ///
    /// The log frees their space when that is cheap. Until then they stay readable, even after the
    /// log is reopened. When this function returns, the trim and everything appended before it are
    /// durable, and the commit index of the hard state is at least the marker's index. A marker
    /// that is not above the current one changes nothing.
    ///
    /// # Errors
    ///
    /// Returns a fault if the storage fails. The member must then stop.
    fn trim(&mut self, marker: &Marker) -> Result<(), Fault>;

    /// Discards every entry, and continues the log after the marker. Call this after a snapshot of
    /// the state at the marker has been received, and the storage engine has stored it durably.
    ///
    /// The marker's index must not be below the commit index of the newest hard state. This
    /// function raises that commit index to the marker's index. The change is durable when this
    /// function returns; a crash before that leaves the old log.
    ///
    /// # Errors
    ///
    /// Returns a fault if the storage fails. The member must then stop.
    fn install(&mut self, marker: &Marker) -> Result<(), Fault>;

    /// Returns a reader that sees all appended entries, and whose reads never wait for a sync.
    fn reader(&self) -> Arc<dyn LogReader>;

    /// Returns the size and duration of the last disk write, for metrics. Each write is reported
    /// once: returns `None` if there was no write since the previous call.
    ///
    /// The default implementation is for logs that do not measure their writes. The member then
    /// exports no metrics about them.
    fn last_write(&mut self) -> Option<WriteCost> {
        None
    }

    /// Makes a write that finds the disk full wait for space, instead of failing. A member calls
    /// this once, at startup.
    ///
    /// The default implementation is for logs that cannot retry a write.
    fn set_space_waiter(&mut self, _waiter: SpaceWaiter) {}

    /// Returns how many bytes of entries fit into space that the log has already allocated, or
    /// `None` if the log cannot tell. Space that is set aside for votes does not count.
    fn preallocated_bytes(&self) -> Option<u64> {
        None
    }
}

/// Blocks briefly after a write has found the disk full. Returns whether to retry the write.
pub type SpaceWaiter = Box<dyn Fn() -> bool + Send>;

/// The readable part of a damaged log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SalvagedLog {
    /// The member and the cluster that the log belongs to. If they are unreadable, there are no
    /// entries either.
    pub identity: Option<Identity>,
    /// The consecutive valid entries.
    pub entries: Vec<Entry>,
}

/// The size and the duration of one write to the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteCost {
    /// The number of bytes written.
    pub bytes: u64,
    /// The time spent passing the bytes to the operating system, or `None` if the log cannot
    /// measure it separately from the sync.
    pub writing: Option<Duration>,
    /// The time spent making the bytes durable.
    pub syncing: Duration,
}

/// Reads entries on any thread, concurrently with the writer.
pub trait LogReader: Send + Sync {
    /// Returns the entries from `first` to `last`, both included: as many as fit into `bytes_max`
    /// bytes of data, but at least one. If `last` is beyond the end, the read stops at the end.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError::Trimmed`] if `first` was trimmed, [`ReadError::Missing`] if `first` is
    /// above the last entry, and [`ReadError::Fault`] if the storage fails.
    fn read(&self, first: Index, last: Index, bytes_max: usize) -> Result<Vec<Entry>, ReadError>;

    /// Returns the lowest readable index and the last index. In an empty log, the last index is the
    /// marker's, and the lowest readable index is one above it.
    fn bounds(&self) -> (Index, Index);
}

/// The member and the cluster that a log belongs to. The IDs are written when the log is created,
/// and checked at every startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The member ID.
    pub node: NodeId,
    /// The cluster ID.
    pub cluster: ClusterId,
}

/// A snapshot position in the log. A member can restart from it if its storage engine has applied
/// everything up to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marker {
    /// The term and index of the last entry that the snapshot includes.
    pub position: Position,
    /// The cluster membership at that entry.
    pub conf_state: ConfState,
}

/// The result of opening a log.
pub struct Opened {
    /// The log, ready for appends.
    pub log: Box<dyn RaftLog>,
    /// The member and the cluster that the log belongs to.
    pub identity: Identity,
    /// The newest hard state; the default if none was ever written.
    pub hard_state: HardState,
    /// The newest marker that is not above the commit index of the hard state; the default if the
    /// log was never trimmed.
    pub marker: Marker,
    /// The terms of all readable entries, run-length encoded. Empty if there are no entries. The
    /// first run may begin at or before the marker, because trimmed entries stay readable until
    /// their space is freed.
    pub runs: Vec<TermRun>,
    /// The position of the last entry, or the marker's position if no entry follows it.
    pub last: Position,
    /// A message for the server log that describes what was discarded to repair a torn write, or
    /// `None` if the log was intact.
    pub repaired: Option<String>,
}

/// A run of consecutive entries with the same term, from `first` up to the next run or the end of
/// the log. There are few terms and many entries, so the consensus layer can use runs to look up
/// the term of any entry without keeping the entries in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TermRun {
    /// The index of the run's first entry.
    pub first: Index,
    /// The term of all entries in the run.
    pub term: Term,
}
