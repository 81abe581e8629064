//! Batches linearizable reads, so that many of them share one read index request to consensus.
//!
//! ```text
//!   waiting ──► round: requests an index ──► confirmed: waits for that index ──► done
//!               (one round at a time)        (the next round may begin)
//! ```
//!
//! A read that arrives during a round waits for the next one, because a round's index is valid only
//! for reads that began before the round.
//!
//! A read is *withdrawn* if its client has stopped waiting.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use consensus::{ReadTicket, Refused};
use units::{Index, Time, injected_bug};

use crate::Ticket;

/// The maximum number of pending reads; further ones are rejected. A read takes only a few bytes
/// here, so this bounds latency rather than memory: one round can complete this many reads in a
/// millisecond or two.
pub const READS_MAX: usize = 65_536;

/// A read index request without a response is retried after this time, because it may have been
/// lost (etcd: 500 ms).
pub const READ_RETRY: Duration = Duration::from_millis(500);

/// All pending linearizable reads.
///
/// Invariants:
/// - Each ticket is in exactly one of `waiting`, `round` and `confirmed`. It is also in `active`,
///   unless it was withdrawn.
/// - `ticket_count` is the number of tickets in `waiting`, `round` and `confirmed`. It includes
///   withdrawn tickets, so that [`READS_MAX`] limits those too.
#[derive(Debug)]
pub(crate) struct ReadBatcher {
    /// The ID of the next read index request.
    next_request_id: ReadTicket,
    waiting: Vec<Ticket>,
    round: Option<ReadIndexRound>,
    /// Reads that have their read index and wait for it to be applied, oldest round first.
    confirmed: VecDeque<(Index, Vec<Ticket>)>,
    ticket_count: usize,
    active: BTreeSet<Ticket>,
}

/// The reads that share a read index request. The response to that request, or to any retry of it,
/// is valid for all of them.
#[derive(Debug)]
struct ReadIndexRound {
    tickets: Vec<Ticket>,
    /// The ID of the round's first request. Higher IDs belong to retries.
    first_request_id: ReadTicket,
    /// When to send or retry the request.
    send_at: Time,
}

impl ReadBatcher {
    /// Creates an empty batcher whose read index requests are numbered from `first_request_id`.
    pub(crate) fn new(first_request_id: ReadTicket) -> Self {
        Self {
            next_request_id: first_request_id,
            waiting: Vec::new(),
            round: None,
            confirmed: VecDeque::new(),
            ticket_count: 0,
            active: BTreeSet::new(),
        }
    }

    /// Adds a read. Returns `false` if there are too many.
    pub(crate) fn push(&mut self, ticket: Ticket) -> bool {
        debug_assert!(
            self.active.len() <= self.ticket_count,
            "{} active reads, but only {} tickets",
            self.active.len(),
            self.ticket_count
        );
        if self.ticket_count >= READS_MAX {
            return false;
        }
        self.ticket_count += 1;
        self.waiting.push(ticket);
        self.active.insert(ticket);
        true
    }

    /// Returns the read index request to send now, if any: for a new round, or as a retry. Pass the
    /// result of sending it to [`record_request`](Self::record_request).
    pub(crate) fn next_request(&mut self, now: Time) -> Option<ReadTicket> {
        if let Some(mut round) = self.round.take_if(|round| round.send_at <= now) {
            self.remove_withdrawn(&mut round.tickets);
            self.round = (!round.tickets.is_empty()).then_some(round);
        }
        // Reads that arrive during a round wait for the next one, because the index of the current
        // round may be older than a write that they must see.
        if self.round.is_none() {
            let mut tickets = mem::take(&mut self.waiting);
            self.remove_withdrawn(&mut tickets);
            let round =
                ReadIndexRound { tickets, first_request_id: self.next_request_id, send_at: now };
            self.round = (!round.tickets.is_empty()).then_some(round);
        }
        self.round.as_ref().filter(|round| round.send_at <= now)?;
        let request_id = self.next_request_id;
        self.next_request_id = ReadTicket(request_id.0.wrapping_add(1));
        Some(request_id)
    }

    /// Handles the result of sending a read index request. If the error is permanent, returns the
    /// round's reads, which must be rejected.
    pub(crate) fn record_request(&mut self, now: Time, result: Result<(), Refused>) -> Vec<Ticket> {
        let Some(round) = &mut self.round else { return Vec::new() };
        round.send_at = now + READ_RETRY;
        match result {
            Ok(()) => {}
            // These errors are temporary, so the request is retried.
            Err(Refused::NoLeader | Refused::Transferring | Refused::TooMuchUncommitted) => {}
            Err(Refused::BadTransferee | Refused::NotLeader | Refused::Removed) => {
                return self.abort_round();
            }
        }
        Vec::new()
    }

    /// Handles a read index response: the round's reads may be served once `index` is applied.
    /// Responses for earlier rounds are ignored, because their index may be stale.
    pub(crate) fn confirm(&mut self, request_id: ReadTicket, index: Index) {
        if let Some(round) = self.take_round(request_id) {
            self.confirmed.push_back((index, round.tickets));
        }
    }

    /// Handles a response with a read index that this member cannot reach. Returns the reads that
    /// must be rejected.
    pub(crate) fn fail_round(&mut self, request_id: ReadTicket) -> Vec<Ticket> {
        self.take_round(request_id).map(|round| self.release(round.tickets)).unwrap_or_default()
    }

    /// Schedules an immediate retry of a lost read index request.
    pub(crate) fn request_lost(&mut self, now: Time, request_id: ReadTicket) {
        if let Some(round) = &mut self.round
            && round.first_request_id <= request_id
        {
            round.send_at = now;
        }
    }

    /// Schedules an immediate retry after a leader change. The round can continue, because a read
    /// index from any leader is valid for reads that began before the request.
    pub(crate) fn leader_elected(&mut self, now: Time) {
        if let Some(round) = &mut self.round {
            round.send_at = now;
        }
    }

    /// Removes and returns the reads that can be served once `index` is applied.
    pub(crate) fn take_ready(&mut self, index: Index) -> Vec<Ticket> {
        let mut done = Vec::new();
        let may_read = |read_index: Index| read_index <= index || injected_bug!(ReadBeforeApplied);
        while let Some((_, tickets)) =
            self.confirmed.pop_front_if(|(read_index, _)| may_read(*read_index))
        {
            done.append(&mut self.release(tickets));
        }
        done
    }

    /// Cancels a read. Returns whether the ticket belonged to a pending read.
    pub(crate) fn withdraw(&mut self, ticket: Ticket) -> bool {
        self.active.remove(&ticket)
    }

    /// Returns when to call [`next_request`](Self::next_request), unless an event comes first.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.round.as_ref().map(|round| round.send_at)
    }

    /// Returns the number of pending reads.
    pub(crate) fn len(&self) -> usize {
        self.active.len()
    }

    /// Ends and returns the current round, if the response belongs to it.
    fn take_round(&mut self, request_id: ReadTicket) -> Option<ReadIndexRound> {
        self.round.take_if(|round| {
            round.first_request_id <= request_id && request_id < self.next_request_id
        })
    }

    fn abort_round(&mut self) -> Vec<Ticket> {
        let tickets = self.round.take().map(|round| round.tickets).unwrap_or_default();
        self.release(tickets)
    }

    fn remove_withdrawn(&mut self, tickets: &mut Vec<Ticket>) {
        let before = tickets.len();
        tickets.retain(|ticket| self.active.contains(ticket));
        self.ticket_count -= before - tickets.len();
    }

    /// Stops tracking the tickets, and returns those that were not withdrawn.
    fn release(&mut self, mut tickets: Vec<Ticket>) -> Vec<Ticket> {
        self.ticket_count -= tickets.len();
        tickets.retain(|ticket| self.active.remove(ticket));
        tickets
    }
}
