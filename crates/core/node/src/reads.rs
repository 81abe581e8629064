//! Groups linearizable reads, so that many share one read request to consensus.
//!
//! ```text
//!   waiting ──► round: requests an index ──► confirmed: waits for that index ──► done
//!               (one round at a time)        (the next round may begin)
//! ```
//!
//! A read that arrives during a round waits for the next one, because a round's index is valid only
//! for reads that began before the round.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use consensus::{ReadTicket, Refused};
use units::{Index, Time, planted};

use crate::Ticket;

/// The most unfinished reads; further ones are refused. A read takes only a few bytes here, so this
/// limits time rather than memory: one round can release this many reads in a millisecond or two.
pub const READS_MAX: usize = 65_536;

/// A read request without an answer is repeated after this time, because it may have been lost
/// (etcd: 500 ms).
pub const READ_RETRY: Duration = Duration::from_millis(500);

/// All unfinished reads.
///
/// Invariants:
/// - Each ticket is in one of `waiting`, `round` and `confirmed`. It is also in `wanted` unless it
///   was withdrawn.
/// - `held` counts the tickets in these three, including withdrawn ones, so that their number is
///   limited too.
#[derive(Debug)]
pub(crate) struct Reads {
    /// The ticket of the next read request.
    next: ReadTicket,
    waiting: Vec<Ticket>,
    round: Option<Round>,
    /// The reads that wait until the index is applied, in the order of their rounds.
    confirmed: VecDeque<(Index, Vec<Ticket>)>,
    held: usize,
    wanted: BTreeSet<Ticket>,
}

/// The reads that share a read request. The answer to any request of this round is valid for all of
/// them.
#[derive(Debug)]
struct Round {
    tickets: Vec<Ticket>,
    /// The first request of this round. Later ones are repetitions.
    first: ReadTicket,
    ask_at: Time,
}

impl Reads {
    /// No reads. `first` is the ticket of the first read request.
    pub(crate) fn new(first: ReadTicket) -> Self {
        Self {
            next: first,
            waiting: Vec::new(),
            round: None,
            confirmed: VecDeque::new(),
            held: 0,
            wanted: BTreeSet::new(),
        }
    }

    /// Adds a read. Returns `false` if there are too many.
    pub(crate) fn push(&mut self, ticket: Ticket) -> bool {
        debug_assert!(
            self.wanted.len() <= self.held,
            "{} active reads, but only {} tickets",
            self.wanted.len(),
            self.held
        );
        if self.held >= READS_MAX {
            return false;
        }
        self.held += 1;
        self.waiting.push(ticket);
        self.wanted.insert(ticket);
        true
    }

    /// The read request to send now, if any, for a new round or as a repetition.
    /// [`asked`](Self::asked) receives consensus's result.
    pub(crate) fn question(&mut self, now: Time) -> Option<ReadTicket> {
        if let Some(mut round) = self.round.take_if(|round| round.ask_at <= now) {
            self.forget_withdrawn(&mut round.tickets);
            self.round = (!round.tickets.is_empty()).then_some(round);
        }
        // Reads that arrive during a round wait for the next one, because the index of the current
        // round may be older than a write that they must see.
        if self.round.is_none() {
            let mut tickets = mem::take(&mut self.waiting);
            self.forget_withdrawn(&mut tickets);
            let round = Round { tickets, first: self.next, ask_at: now };
            self.round = (!round.tickets.is_empty()).then_some(round);
        }
        self.round.as_ref().filter(|round| round.ask_at <= now)?;
        let question = self.next;
        self.next = ReadTicket(question.0.wrapping_add(1));
        Some(question)
    }

    /// Handles the result of a read request. Returns the round's reads if they can never be
    /// answered.
    pub(crate) fn asked(&mut self, now: Time, result: Result<(), Refused>) -> Vec<Ticket> {
        let Some(round) = &mut self.round else { return Vec::new() };
        round.ask_at = now + READ_RETRY;
        match result {
            Ok(()) => {}
            // These reasons are temporary, so the request is repeated.
            Err(Refused::NoLeader | Refused::Transferring | Refused::TooMuchUncommitted) => {}
            Err(Refused::BadTransferee | Refused::NotLeader | Refused::Removed) => {
                return self.abandon();
            }
        }
        Vec::new()
    }

    /// Handles an answer: any state that has applied the index may be read. Answers to requests of
    /// earlier rounds are ignored, because their index is too old.
    pub(crate) fn confirm(&mut self, answer: ReadTicket, index: Index) {
        if let Some(round) = self.answered(answer) {
            self.confirmed.push_back((index, round.tickets));
        }
    }

    /// Handles an answer whose index this member cannot reach. Returns the reads that need it.
    pub(crate) fn give_up(&mut self, answer: ReadTicket) -> Vec<Ticket> {
        self.answered(answer).map(|round| self.release(round.tickets)).unwrap_or_default()
    }

    /// Handles a lost read request. It is repeated at once.
    pub(crate) fn lost(&mut self, now: Time, question: ReadTicket) {
        if let Some(round) = &mut self.round
            && round.first <= question
        {
            round.ask_at = now;
        }
    }

    /// Handles a new leader. The round's request is repeated at once, because the index of any
    /// leader is valid for reads that began before the request.
    pub(crate) fn leader_elected(&mut self, now: Time) {
        if let Some(round) = &mut self.round {
            round.ask_at = now;
        }
    }

    /// Handles a new applied index. Returns the reads that are done.
    pub(crate) fn applied(&mut self, index: Index) -> Vec<Ticket> {
        let mut done = Vec::new();
        let may_read = |wanted: Index| wanted <= index || planted!(ReadBeforeApplied);
        while let Some((_, tickets)) = self.confirmed.pop_front_if(|(wanted, _)| may_read(*wanted))
        {
            done.append(&mut self.release(tickets));
        }
        done
    }

    /// Removes a read. Returns whether the ticket belongs to an unfinished read.
    pub(crate) fn withdraw(&mut self, ticket: Ticket) -> bool {
        self.wanted.remove(&ticket)
    }

    /// When [`question`](Self::question) must be called without another event.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.round.as_ref().map(|round| round.ask_at)
    }

    /// The number of unfinished reads.
    pub(crate) fn len(&self) -> usize {
        self.wanted.len()
    }

    /// Ends the round if the answer belongs to it.
    fn answered(&mut self, answer: ReadTicket) -> Option<Round> {
        self.round.take_if(|round| round.first <= answer && answer < self.next)
    }

    fn abandon(&mut self) -> Vec<Ticket> {
        let tickets = self.round.take().map(|round| round.tickets).unwrap_or_default();
        self.release(tickets)
    }

    fn forget_withdrawn(&mut self, tickets: &mut Vec<Ticket>) {
        let before = tickets.len();
        tickets.retain(|ticket| self.wanted.contains(ticket));
        self.held -= before - tickets.len();
    }

    /// Removes tickets from the count, and returns those that were not withdrawn.
    fn release(&mut self, mut tickets: Vec<Ticket>) -> Vec<Ticket> {
        self.held -= tickets.len();
        tickets.retain(|ticket| self.wanted.remove(ticket));
        tickets
    }
}
