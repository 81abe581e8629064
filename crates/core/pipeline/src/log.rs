//! The owner of the raft log.

use alloc::boxed::Box;
use alloc::vec::Vec;

use node::{Event, Marker, WriteTicket};
use raftlog::{Fault, RaftLog};
use units::{Entry, HardState, Time, planted};

use crate::queue::Owner;

/// Writes the log. All waiting work goes into one write and one sync (group commit). More work can
/// gather during the sync.
pub struct LogWriter {
    log: Box<dyn RaftLog>,
    /// The newest write that is not synced yet.
    unsynced: Option<WriteTicket>,
    /// Whether the node waits until `unsynced` is durable.
    is_sync_requested: bool,
}

/// Work for the log.
#[derive(Debug)]
pub enum LogWork {
    /// As [`node::Effect::Append`].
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
    /// The member stops: sync everything that was written.
    Finish,
    /// The engine holds the snapshot durably. The log continues after the marker.
    Install {
        /// Where the snapshot ends.
        marker: Marker,
    },
    /// As [`node::Effect::Trim`].
    Trim {
        /// The log's new beginning.
        marker: Marker,
    },
}

impl LogWork {
    /// Whether the node does not need this soon, so that it can be written together with later
    /// work.
    pub(crate) fn can_wait(&self) -> bool {
        matches!(self, Self::Append { entries, sync: false, .. } if entries.is_empty())
    }
}

impl LogWriter {
    /// The owner of a log that was just opened.
    #[must_use]
    pub fn new(log: Box<dyn RaftLog>) -> Self {
        Self { log, unsynced: None, is_sync_requested: false }
    }

    /// Does the work without a final sync, and returns the events for the node in order. Call
    /// [`sync`](Self::sync) afterwards.
    ///
    /// # Errors
    ///
    /// A disk fault. Drop all events, because nothing is known to be durable. The member must stop.
    pub fn write(&mut self, work: impl IntoIterator<Item = LogWork>) -> Result<Vec<Event>, Fault> {
        let mut events = Vec::new();
        for one in work {
            match one {
                LogWork::Append { ticket, entries, hard_state, sync } => {
                    assert!(Some(ticket) > self.unsynced, "write tickets must ascend");
                    self.log.append(&entries, hard_state)?;
                    if planted!(VoteNotSynced) && entries.is_empty() {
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

    /// Whether the node waits for a sync.
    #[must_use]
    pub fn needs_sync(&self) -> bool {
        self.is_sync_requested
    }

    /// Syncs the written entries if the node waits for them, and returns the event for the node.
    ///
    /// # Errors
    ///
    /// A fault of the disk, as for [`write`](Self::write).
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
