//! The pipeline stage that owns the Raft log, and writes it with group commit.

use alloc::boxed::Box;
use alloc::vec::Vec;

use node::{Event, Marker, WriteTicket};
use raftlog::{Fault, RaftLog};
use units::{Entry, HardState, Time, injected_bug};

use crate::queue::Owner;

/// Writes the Raft log. All queued work shares one write and one fsync (group commit), and more
/// work accumulates during that fsync.
pub struct LogWriter {
    log: Box<dyn RaftLog>,
    /// The newest write that is not synced yet.
    unsynced: Option<WriteTicket>,
    /// Whether the node is waiting for `unsynced` to become durable.
    is_sync_requested: bool,
}

/// Work for the log.
#[derive(Debug)]
pub enum LogWork {
    /// Append entries and hard state, see [`node::Effect::Append`].
    Append {
        /// Identifies the write.
        ticket: WriteTicket,
        /// Entries to append.
        entries: Vec<Entry>,
        /// The hard state, if it has changed.
        hard_state: Option<HardState>,
        /// Whether the node waits for this write to be durable.
        sync: bool,
    },
    /// Sync all writes, because the member is stopping.
    Finish,
    /// Reset the log to continue after a snapshot that is already durable in the engine.
    Install {
        /// The snapshot's last position and configuration.
        marker: Marker,
    },
    /// Discard the start of the log, see [`node::Effect::Trim`].
    Trim {
        /// The last position to discard, and the configuration at that position.
        marker: Marker,
    },
}

impl LogWork {
    /// Returns whether this work can be deferred to a later write, because the node is not waiting
    /// for it.
    pub(crate) fn can_wait(&self) -> bool {
        matches!(self, Self::Append { entries, sync: false, .. } if entries.is_empty())
    }
}

impl LogWriter {
    /// Creates the writer for a newly opened log.
    #[must_use]
    pub fn new(log: Box<dyn RaftLog>) -> Self {
        Self { log, unsynced: None, is_sync_requested: false }
    }

    /// Does the work without the final fsync, and returns the events for the node in order. Call
    /// [`sync`](Self::sync) afterwards.
    ///
    /// # Errors
    ///
    /// Fails on a disk fault. No events are returned, because nothing is known to be durable, and
    /// the member must stop.
    pub fn write(&mut self, work: impl IntoIterator<Item = LogWork>) -> Result<Vec<Event>, Fault> {
        let mut events = Vec::new();
        for item in work {
            match item {
                LogWork::Append { ticket, entries, hard_state, sync } => {
                    assert!(Some(ticket) > self.unsynced, "write tickets must ascend");
                    self.log.append(&entries, hard_state)?;
                    if injected_bug!(VoteNotSynced) && entries.is_empty() {
                        events.push(Event::Persisted { ticket });
                        continue;
                    }
                    self.unsynced = Some(ticket);
                    self.is_sync_requested |= sync;
                }
                LogWork::Finish => self.sync_pending()?,
                LogWork::Install { marker } => {
                    self.sync_pending()?;
                    events.extend(self.mark_synced());
                    self.log.install(&marker)?;
                    events.push(Event::SnapshotInstalled { marker });
                }
                // A trim also syncs everything that was appended before it.
                LogWork::Trim { marker } => {
                    self.log.trim(&marker)?;
                    events.extend(self.mark_synced());
                    events.push(Event::Trimmed { marker });
                }
            }
        }
        Ok(events)
    }

    /// Returns whether the node is waiting for an fsync.
    #[must_use]
    pub fn needs_sync(&self) -> bool {
        self.is_sync_requested
    }

    /// Syncs the log if the node is waiting for that, and returns the event for the node.
    ///
    /// # Errors
    ///
    /// Fails on a disk fault, like [`write`](Self::write).
    pub fn sync(&mut self) -> Result<Option<Event>, Fault> {
        if !self.is_sync_requested {
            return Ok(None);
        }
        assert!(self.unsynced.is_some(), "the node waits for a sync, but no write is unsynced");
        self.log.sync()?;
        Ok(self.mark_synced())
    }

    fn sync_pending(&mut self) -> Result<(), Fault> {
        if self.unsynced.is_some() { self.log.sync() } else { Ok(()) }
    }

    fn mark_synced(&mut self) -> Option<Event> {
        self.is_sync_requested = false;
        self.unsynced.take().map(|ticket| Event::Persisted { ticket })
    }
}

impl Owner for LogWriter {
    type Work = LogWork;

    fn deadline(&self) -> Option<Time> {
        None
    }
}

#[cfg(test)]
mod tests;
