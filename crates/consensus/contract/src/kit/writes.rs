//! Issues writes to the Raft log, and tracks which of them are durable.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::{Effect, WriteTicket};
use units::{HardState, Index, injected_bug};

use super::log::Log;

/// Tracks asynchronous writes to the Raft log. Consensus continues while they are in flight
/// (§10.2.1). A message that depends on a write is queued with that write's ticket, because it must
/// not be sent before the write is durable.
///
/// # Invariants
///
/// - Tickets are strictly increasing, and `durable < next_ticket`.
/// - `persisted <= submitted <=` the last index of the log. The entries up to `persisted` are the
///   same on disk and in memory, even after a truncation.
#[derive(Clone, Debug)]
pub struct Writes {
    next_ticket: WriteTicket,
    /// The newest write that requested an fsync.
    newest_sync: WriteTicket,
    durable: WriteTicket,
    submitted_state: HardState,
    /// The last entry that was included in a write.
    submitted: Index,
    persisted: Index,
    /// The durable commit index, which a restart would find.
    commit: Index,
    in_flight: VecDeque<InFlightLogWrite>,
}

/// A write that is not durable yet, with the last index and commit index that it stores.
#[derive(Clone, Debug)]
struct InFlightLogWrite {
    ticket: WriteTicket,
    last: Index,
    commit: Index,
}

impl Writes {
    /// Creates a tracker for a log whose hard state and entries up to `last` are all durable.
    pub fn new(state: HardState, last: Index) -> Self {
        Self {
            next_ticket: WriteTicket(1),
            newest_sync: WriteTicket(0),
            durable: WriteTicket(0),
            submitted_state: state,
            submitted: last,
            persisted: last,
            commit: state.commit,
            in_flight: VecDeque::new(),
        }
    }

    /// Returns the index up to which the log is durable.
    pub fn persisted(&self) -> Index {
        self.persisted
    }

    /// Returns the durable commit index. It lags behind the one in memory, because it is synced
    /// only when a decision depends on it.
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// Returns the ticket of the newest durable write. All earlier writes are durable too.
    pub fn durable(&self) -> WriteTicket {
        self.durable
    }

    /// Returns the ticket of the write that will make the in-memory term, vote and entries durable,
    /// or `None` if they are durable already. The commit index is ignored, because it is only a
    /// hint.
    pub fn barrier(&self, state: &HardState, last: Index) -> Option<WriteTicket> {
        if self.changes_term_or_vote(state) || self.submitted < last {
            // The next write will contain everything that is missing.
            Some(self.next_ticket)
        } else {
            // Later writes without `sync` contain only commit indexes, on which no vote or
            // acknowledgement depends.
            (self.newest_sync > self.durable).then_some(self.newest_sync)
        }
    }

    /// Returns an [`Effect::Append`] with all unwritten entries and hard state changes, if there
    /// are any. `urgent` requests an fsync even if only the commit index has changed, because a
    /// decision depends on it.
    pub fn write(&mut self, state: &HardState, log: &Log, urgent: bool) -> Option<Effect> {
        let last = log.last().index;
        let entries: Vec<_> = if self.submitted < last {
            log.cached(self.submitted.next(), last).cloned().collect()
        } else {
            Vec::new()
        };
        if entries.is_empty() && self.submitted_state == *state {
            return None;
        }
        debug_assert!(
            self.durable < self.next_ticket,
            "{:?} is durable, but {:?} is next",
            self.durable,
            self.next_ticket
        );
        let ticket = self.next_ticket;
        // If an earlier write contains this commit index, that write was urgent already.
        let urgent = urgent && self.submitted_state.commit != state.commit;
        let sync = !entries.is_empty() || self.changes_term_or_vote(state) || urgent;
        let mut hard_state = (self.submitted_state != *state).then_some(*state);
        if injected_bug!(ForgottenVote) {
            hard_state = hard_state.map(|state| HardState { vote: None, ..state });
        }
        if sync {
            self.newest_sync = ticket;
        }
        self.next_ticket = WriteTicket(ticket.0 + 1);
        self.submitted_state = *state;
        self.submitted = last;
        self.in_flight.push_back(InFlightLogWrite { ticket, last, commit: state.commit });
        Some(Effect::Append { ticket, entries, hard_state, sync })
    }

    /// Records that this write and all earlier ones are durable.
    pub fn done(&mut self, ticket: WriteTicket) {
        assert!(
            ticket < self.next_ticket,
            "{ticket:?} is durable, but it was never used; the next one is {:?}",
            self.next_ticket
        );
        let ticket = if injected_bug!(SyncCoversLater) {
            WriteTicket(self.next_ticket.0 - 1)
        } else {
            ticket
        };
        self.durable = self.durable.max(ticket);
        while let Some(done) = self.in_flight.pop_front_if(|write| write.ticket <= ticket) {
            self.persisted = self.persisted.max(done.last);
            self.commit = self.commit.max(done.commit);
        }
    }

    /// Records that the in-memory log was truncated after `last`. The removed entries no longer
    /// count as durable, even if a write that contains them finishes later.
    pub fn truncated(&mut self, last: Index) {
        self.submitted = self.submitted.min(last);
        self.persisted = self.persisted.min(last);
        for write in &mut self.in_flight {
            write.last = write.last.min(last);
        }
    }

    /// Records that the log was replaced by a durable snapshot at `head`.
    pub fn reset(&mut self, head: Index) {
        // Writes to the replaced log may still finish, and must not count for the new one.
        self.truncated(Index(0));
        self.submitted = head;
        self.persisted = head;
        self.commit = self.commit.max(head);
    }

    fn changes_term_or_vote(&self, state: &HardState) -> bool {
        (self.submitted_state.term, self.submitted_state.vote) != (state.term, state.vote)
    }
}
