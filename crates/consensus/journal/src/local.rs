//! The member's local copy of the journal. Committed entries pass through here on their way to the
//! local log and the state machine.

use consensus::kit::{ApplyProgress, Log, Writes};
use consensus::{Effect, Limits, Marker, Start, WriteTicket};
use units::{Entry, HardState, Index, NodeId, Position, Term};

use crate::outbox::JournalOutbox;

/// The committed entries, and the leader record. The record is persisted as the hard state, so that
/// data loss in the journal can be detected after a restart.
///
/// # Invariants
///
/// - Only entries that have not been passed to the state machine are kept in memory.
/// - No entry is passed to the state machine until the leader record is durable, or while a
///   checkpoint is being installed.
#[derive(Debug)]
pub(crate) struct LocalReplica {
    limits: Limits,
    log: Log,
    /// The hard state. `term` and `vote` store the leader record, and `commit` is the log's last
    /// index.
    hard_state: HardState,
    /// Tracks which writes to the local log are durable.
    writes: Writes,
    /// The log write that persists the leader record.
    leader_record_write: WriteTicket,
    apply_progress: ApplyProgress,
    /// Whether a checkpoint is being installed.
    is_installing: bool,
}

impl LocalReplica {
    /// Creates the replica from the startup state. All entries in its log must be committed.
    pub(crate) fn new(limits: Limits, start: Start) -> Self {
        Self {
            limits,
            hard_state: start.hard_state,
            writes: Writes::new(start.hard_state, start.last.index),
            leader_record_write: WriteTicket(0),
            apply_progress: ApplyProgress::new(start.applied),
            log: Log::new(start.marker.position, start.runs, start.last),
            is_installing: false,
        }
    }

    pub(crate) fn last(&self) -> Position {
        self.log.last()
    }

    pub(crate) fn persisted_index(&self) -> Index {
        self.writes.persisted()
    }

    pub(crate) fn applied_index(&self) -> Index {
        self.apply_progress.applied()
    }

    /// Returns whether entries are waiting because the state machine is busy with earlier ones.
    pub(crate) fn has_backlog(&self) -> bool {
        // `handed` is the index of the last entry that was passed to the state machine.
        self.apply_progress.delivered() < self.last().index
    }

    /// Returns whether the cache can accept more entries. This log uses only half of the cache
    /// limit. The other half is for entries from the leader that cannot be appended yet, because
    /// earlier ones are missing.
    pub(crate) fn has_capacity(&self) -> bool {
        self.log.cached_bytes() <= self.limits.cached_bytes_max / 2
    }

    pub(crate) fn is_installing(&self) -> bool {
        self.is_installing
    }

    pub(crate) fn leader_record(&self) -> Option<(Term, NodeId)> {
        self.hard_state.vote.map(|leader| (self.hard_state.term, leader))
    }

    pub(crate) fn is_leader_record_durable(&self) -> bool {
        self.leader_record_write <= self.writes.durable()
    }

    /// Records a term and its leader, unless the record is already at that term or a later one. The
    /// term must be durable in the journal.
    pub(crate) fn update_leader_record(&mut self, term: Term, leader: NodeId) {
        // This also updates a hard state that has the same term, but no leader yet.
        if (term, true) > (self.hard_state.term, self.hard_state.vote.is_some()) {
            self.hard_state = HardState { term, vote: Some(leader), ..self.hard_state };
            let ticket = self.writes.barrier(&self.hard_state, self.last().index);
            self.leader_record_write =
                ticket.expect("a changed leader record always needs a log write");
        }
    }

    /// Appends the next committed entry.
    pub(crate) fn push(&mut self, entry: Entry) {
        self.hard_state.commit = entry.index;
        self.log.push(entry);
    }

    /// Queues the log write for new entries, and passes as many to the state machine as its limit
    /// allows.
    pub(crate) fn collect_effects(&mut self, outbox: &mut JournalOutbox) {
        self.write_log(outbox);
        if self.is_installing || !self.is_leader_record_durable() {
            return;
        }
        let last = self.last().index;
        let bytes_max = self.limits.apply_bytes_max;
        while let Some(effect) = self.apply_progress.next(last, &self.log, bytes_max) {
            outbox.push(effect);
        }
        self.log.evict(self.apply_progress.delivered(), 0);
    }

    pub(crate) fn persisted(&mut self, ticket: WriteTicket) {
        self.writes.done(ticket);
    }

    /// Passes entries that were read back from the local log to the state machine. Only entries
    /// that were already in the log at startup are read back.
    pub(crate) fn entries_read(&mut self, first: Index, entries: &[Entry]) -> Option<Effect> {
        // `genuine` drops the entries that were trimmed or replaced during the read.
        self.apply_progress.read(first, self.log.still_valid(first, entries))
    }

    pub(crate) fn applied(&mut self, index: Index) {
        self.apply_progress.done(index);
    }

    pub(crate) fn trimmed(&mut self, index: Index) {
        self.log.trim(index);
    }

    /// Starts to replace the log and the state with a checkpoint.
    pub(crate) fn install(&mut self, marker: Marker, outbox: &mut JournalOutbox) {
        self.write_log(outbox);
        debug_assert!(!self.is_installing, "cannot install {marker:?} during another installation");
        self.apply_progress.stop();
        self.is_installing = true;
        outbox.push(Effect::InstallSnapshot { marker });
    }

    /// Resumes after a checkpoint has been installed.
    pub(crate) fn installed(&mut self, position: Position) {
        assert!(self.is_installing, "a checkpoint at {position:?} was installed without a request");
        self.is_installing = false;
        self.hard_state.commit = position.index;
        self.log.reset(position);
        self.writes.reset(position.index);
        self.apply_progress = ApplyProgress::new(position.index);
    }

    fn write_log(&mut self, outbox: &mut JournalOutbox) {
        if let Some(effect) = self.writes.write(&self.hard_state, &self.log, false) {
            outbox.push(effect);
        }
    }
}
