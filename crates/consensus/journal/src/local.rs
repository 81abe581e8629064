//! The member's own copy: committed entries on their way to the log and the state machine.

use consensus::kit::{ApplyProgress, Log, Writes};
use consensus::{Effect, Limits, Marker, Start, WriteTicket};
use units::{Entry, HardState, Index, NodeId, Position, Term};

use crate::outbox::Outbox;

/// Committed entries, and the witness.
///
/// # Invariants
///
/// - Memory has only the entries that were not handed out.
/// - No entry is handed out while the witness is not durable, or while a checkpoint is installed.
#[derive(Debug)]
pub(crate) struct LocalCopy {
    limits: Limits,
    log: Log,
    /// The witness, and the end of the log as the commit index.
    state: HardState,
    writes: Writes,
    /// The write that contains the witness.
    witness_write: WriteTicket,
    applying: ApplyProgress,
    is_installing: bool,
}

impl LocalCopy {
    /// All entries in the log of `start` must be committed.
    pub(crate) fn new(limits: Limits, start: Start) -> Self {
        Self {
            limits,
            state: start.hard_state,
            writes: Writes::new(start.hard_state, start.last.index),
            witness_write: WriteTicket(0),
            applying: ApplyProgress::new(start.applied),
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
        self.applying.applied()
    }

    /// Whether entries wait because the state machine is busy with earlier ones.
    pub(crate) fn has_backlog(&self) -> bool {
        self.applying.handed() < self.last().index
    }

    /// Whether another batch or page may enter. The other half of the cache is for the leader's
    /// entries that wait behind a gap.
    pub(crate) fn has_room(&self) -> bool {
        self.log.cached_bytes() <= self.limits.cached_bytes_max / 2
    }

    pub(crate) fn is_installing(&self) -> bool {
        self.is_installing
    }

    pub(crate) fn witness(&self) -> Option<(Term, NodeId)> {
        self.state.vote.map(|leader| (self.state.term, leader))
    }

    pub(crate) fn is_witness_durable(&self) -> bool {
        self.witness_write <= self.writes.durable()
    }

    /// Makes a durable reign the witness, unless a later one is.
    pub(crate) fn raise_witness(&mut self, term: Term, leader: NodeId) {
        if (term, true) > (self.state.term, self.state.vote.is_some()) {
            self.state = HardState { term, vote: Some(leader), ..self.state };
            let write = self.writes.barrier(&self.state, self.last().index);
            self.witness_write = write.expect("a new witness needs a write");
        }
    }

    /// Appends the next committed entry.
    pub(crate) fn push(&mut self, entry: Entry) {
        self.state.commit = entry.index;
        self.log.push(entry);
    }

    /// Writes the new entries, and hands out as many as the state machine may have.
    pub(crate) fn gather(&mut self, outbox: &mut Outbox) {
        self.write(outbox);
        if self.is_installing || !self.is_witness_durable() {
            return;
        }
        let (last, bytes_max) = (self.last().index, self.limits.apply_bytes_max);
        while let Some(effect) = self.applying.next(last, &self.log, bytes_max) {
            outbox.push(effect);
        }
        self.log.evict(self.applying.handed(), 0);
    }

    pub(crate) fn persisted(&mut self, ticket: WriteTicket) {
        self.writes.done(ticket);
    }

    /// Hands out entries that the log contained at the start.
    pub(crate) fn entries_read(&mut self, first: Index, entries: &[Entry]) -> Option<Effect> {
        self.applying.read(first, self.log.genuine(first, entries))
    }

    pub(crate) fn applied(&mut self, index: Index) {
        self.applying.done(index);
    }

    pub(crate) fn trimmed(&mut self, index: Index) {
        self.log.trim(index);
    }

    /// Starts to replace the log and the state by a checkpoint.
    pub(crate) fn install(&mut self, marker: Marker, outbox: &mut Outbox) {
        self.write(outbox);
        debug_assert!(!self.is_installing, "{marker:?} is installed during another installation");
        self.applying.stop();
        self.is_installing = true;
        outbox.push(Effect::InstallSnapshot { marker });
    }

    /// Continues after an installed checkpoint.
    pub(crate) fn installed(&mut self, position: Position) {
        assert!(self.is_installing, "a checkpoint at {position:?} was installed without a request");
        self.is_installing = false;
        self.state.commit = position.index;
        self.log.reset(position);
        self.writes.reset(position.index);
        self.applying = ApplyProgress::new(position.index);
    }

    fn write(&mut self, outbox: &mut Outbox) {
        if let Some(effect) = self.writes.write(&self.state, &self.log, false) {
            outbox.push(effect);
        }
    }
}
