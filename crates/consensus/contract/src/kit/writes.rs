//! Tracks which writes to the log are durable.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::{Effect, WriteTicket};
use units::{HardState, Index, planted};

use super::log::Log;

/// The writes to the log that the machine requested. The machine continues while they run
/// (§10.2.1). A message that depends on a write stores its ticket, because it must not be sent
/// before the write is durable.
///
/// # Invariants
///
/// - Tickets ascend, and `durable < next`.
/// - `persisted <= given <=` the last entry of the log. The entries up to `persisted` are equal on
///   disk and in memory, also after a truncation.
#[derive(Clone, Debug)]
pub struct Writes {
    next_ticket: WriteTicket,
    /// The newest write with `sync`.
    newest_sync: WriteTicket,
    durable: WriteTicket,
    submitted_state: HardState,
    /// The last entry that was handed to the log.
    submitted: Index,
    persisted: Index,
    /// The durable commit index, which a restart would find.
    commit: Index,
    in_flight: VecDeque<InFlightLogWrite>,
}

/// An unfinished write, and what it makes durable.
#[derive(Clone, Debug)]
struct InFlightLogWrite {
    ticket: WriteTicket,
    last: Index,
    commit: Index,
}

impl Writes {
    /// No write is unfinished.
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

    /// The index up to which the log is durable.
    pub fn persisted(&self) -> Index {
        self.persisted
    }

    /// The durable commit index. It lags behind, because few decisions wait for it.
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// The newest durable write. All earlier ones are durable too.
    pub fn durable(&self) -> WriteTicket {
        self.durable
    }

    /// The write after which the current state in memory is durable; `None` if it is durable
    /// already. The commit index does not count, because it is a hint.
    pub fn barrier(&self, state: &HardState, last: Index) -> Option<WriteTicket> {
        if self.changes_term_or_vote(state) || self.submitted < last {
            // The next write will contain everything that is missing.
            Some(self.next_ticket)
        } else {
            // Later writes without `sync` contain only commit indexes, and no promise depends on
            // those.
            (self.newest_sync > self.durable).then_some(self.newest_sync)
        }
    }

    /// The next write, if there is anything to write. `urgent` means that a decision waits until
    /// the commit index is durable.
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
        if planted!(ForgottenVote) {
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

    /// The write and all earlier ones are durable.
    pub fn done(&mut self, ticket: WriteTicket) {
        assert!(
            ticket < self.next_ticket,
            "{ticket:?} is durable, but it was never used; the next one is {:?}",
            self.next_ticket
        );
        let ticket =
            if planted!(SyncCoversLater) { WriteTicket(self.next_ticket.0 - 1) } else { ticket };
        self.durable = self.durable.max(ticket);
        while let Some(done) = self.in_flight.pop_front_if(|write| write.ticket <= ticket) {
            self.persisted = self.persisted.max(done.last);
            self.commit = self.commit.max(done.commit);
        }
    }

    /// The entries after `last` were removed in memory. They no longer count as durable, even if a
    /// write of them finishes later.
    pub fn truncated(&mut self, last: Index) {
        self.submitted = self.submitted.min(last);
        self.persisted = self.persisted.min(last);
        for write in &mut self.in_flight {
            write.last = write.last.min(last);
        }
    }

    /// The log continues after a durable snapshot.
    pub fn reset(&mut self, head: Index) {
        // Writes of the replaced log may finish later, and they must not count for the new one.
        self.truncated(Index(0));
        self.submitted = head;
        self.persisted = head;
        self.commit = self.commit.max(head);
    }

    fn changes_term_or_vote(&self, state: &HardState) -> bool {
        (self.submitted_state.term, self.submitted_state.vote) != (state.term, state.vote)
    }
}
