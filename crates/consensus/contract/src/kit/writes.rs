//! Issues writes to the Raft log, and tracks which of them are durable.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::{Effect, WriteTicket};
use units::{HardState, Index, injected_bug};

use super::log::Log;

/// Tracks asynchronous writes to the Raft log. Consensus continues while they are in flight
/// (§10.2.1 of the Raft dissertation).
///
/// Each write has a ticket, which is its sequence number. A message that depends on a write must
/// not be sent before the write is durable, so the caller queues the message with that write's
/// ticket.
///
/// # Invariants
///
/// - Tickets are strictly increasing, and `durable_ticket < next_ticket`.
/// - `persisted_index <= submitted_index`, which is at most the last index of the log.
/// - The entries up to `persisted_index` are the same on disk and in memory, even after a
///   truncation.
#[derive(Clone, Debug)]
pub struct Writes {
    next_ticket: WriteTicket,
    /// The newest write that requested an fsync.
    newest_sync_ticket: WriteTicket,
    durable_ticket: WriteTicket,
    submitted_state: HardState,
    /// The last entry that was included in a write.
    submitted_index: Index,
    persisted_index: Index,
    /// The durable commit index, which a restart would find.
    durable_commit: Index,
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
            newest_sync_ticket: WriteTicket(0),
            durable_ticket: WriteTicket(0),
            submitted_state: state,
            submitted_index: last,
            persisted_index: last,
            durable_commit: state.commit,
            in_flight: VecDeque::new(),
        }
    }

    /// Returns the index up to which the log is durable.
    pub fn persisted(&self) -> Index {
        self.persisted_index
    }

    /// Returns the durable commit index. It lags behind the one in memory, because a change to the
    /// commit index alone is normally not synced.
    pub fn commit(&self) -> Index {
        self.durable_commit
    }

    /// Returns the ticket of the newest durable write. All earlier writes are durable too.
    pub fn durable(&self) -> WriteTicket {
        self.durable_ticket
    }

    /// Returns the ticket of the write that will make the in-memory term, vote and entries durable,
    /// or `None` if they are durable already. The commit index is ignored, because it is only a
    /// hint.
    pub fn barrier(&self, state: &HardState, last: Index) -> Option<WriteTicket> {
        if self.changes_term_or_vote(state) || self.submitted_index < last {
            // The next write will contain everything that is missing.
            Some(self.next_ticket)
        } else {
            // Later writes without `sync` contain only commit indexes, on which no vote or
            // acknowledgement depends.
            (self.newest_sync_ticket > self.durable_ticket).then_some(self.newest_sync_ticket)
        }
    }

    /// Returns an [`Effect::Append`] with all unwritten entries and hard state changes, if there
    /// are any. Set `needs_durable_commit` to request an fsync even if only the commit index has
    /// changed.
    pub fn write(
        &mut self,
        state: &HardState,
        log: &Log,
        needs_durable_commit: bool,
    ) -> Option<Effect> {
        let last = log.last().index;
        let entries: Vec<_> = if self.submitted_index < last {
            log.cached(self.submitted_index.next(), last).cloned().collect()
        } else {
            Vec::new()
        };
        if entries.is_empty() && self.submitted_state == *state {
            return None;
        }
        debug_assert!(
            self.durable_ticket < self.next_ticket,
            "the durable ticket {:?} must be below the next ticket {:?}",
            self.durable_ticket,
            self.next_ticket
        );
        let ticket = self.next_ticket;
        // If an earlier write already contains this commit index, the fsync was requested with that
        // write.
        let needs_durable_commit =
            needs_durable_commit && self.submitted_state.commit != state.commit;
        let sync = !entries.is_empty() || self.changes_term_or_vote(state) || needs_durable_commit;
        let mut hard_state = (self.submitted_state != *state).then_some(*state);
        if injected_bug!(ForgottenVote) {
            hard_state = hard_state.map(|state| HardState { vote: None, ..state });
        }
        if sync {
            self.newest_sync_ticket = ticket;
        }
        self.next_ticket = WriteTicket(ticket.0 + 1);
        self.submitted_state = *state;
        self.submitted_index = last;
        self.in_flight.push_back(InFlightLogWrite { ticket, last, commit: state.commit });
        Some(Effect::Append { ticket, entries, hard_state, sync })
    }

    /// Records that this write and all earlier ones are durable.
    pub fn done(&mut self, ticket: WriteTicket) {
        assert!(
            ticket < self.next_ticket,
            "{ticket:?} was reported as durable, but was never issued; the next ticket is {:?}",
            self.next_ticket
        );
        let ticket = if injected_bug!(SyncCoversLater) {
            WriteTicket(self.next_ticket.0 - 1)
        } else {
            ticket
        };
        self.durable_ticket = self.durable_ticket.max(ticket);
        while let Some(finished) = self.in_flight.pop_front_if(|write| write.ticket <= ticket) {
            self.persisted_index = self.persisted_index.max(finished.last);
            self.durable_commit = self.durable_commit.max(finished.commit);
        }
    }

    /// Records that the in-memory log was truncated after `last`. The removed entries no longer
    /// count as durable, even if a write that contains them finishes later.
    pub fn truncated(&mut self, last: Index) {
        self.submitted_index = self.submitted_index.min(last);
        self.persisted_index = self.persisted_index.min(last);
        for write in &mut self.in_flight {
            write.last = write.last.min(last);
        }
    }

    /// Records that the log was replaced by a durable snapshot at `head`.
    pub fn reset(&mut self, head: Index) {
        // Writes to the replaced log may still finish, and must not count for the new one.
        self.truncated(Index(0));
        self.submitted_index = head;
        self.persisted_index = head;
        self.durable_commit = self.durable_commit.max(head);
    }

    fn changes_term_or_vote(&self, state: &HardState) -> bool {
        (self.submitted_state.term, self.submitted_state.vote) != (state.term, state.vote)
    }
}
