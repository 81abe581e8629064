//! What a member has received from the newest leader that it knows.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use consensus::kit::weight;
use units::{Entry, Index, Position, Time};

use crate::history::LeaderClaim;

/// The newest leader's claim, and its entries that the local log has not taken yet.
///
/// # Invariants
///
/// - `entries` are committed, have the claim's term, and have no gaps.
#[derive(Debug)]
pub(crate) struct LeaderFeed {
    pub(crate) claim: LeaderClaim,
    /// Whether the journal has shown this reign in the history of the local log.
    pub(crate) is_verified: bool,
    /// When the leader's last message arrived. `None` if it was reported as down since then, or if
    /// it is this member.
    pub(crate) received_at: Option<Time>,
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl LeaderFeed {
    pub(crate) fn new(claim: LeaderClaim) -> Self {
        Self { claim, is_verified: false, received_at: None, entries: VecDeque::new(), bytes: 0 }
    }

    /// Keeps the entries of a message, and about `bytes_max` bytes of those directly before them.
    /// The journal has all others.
    pub(crate) fn receive(&mut self, commit: Index, entries: Vec<Entry>, bytes_max: usize) {
        self.claim.commit = self.claim.commit.max(commit);
        let Some(first) = entries.first().map(|entry| entry.index) else { return };
        let has_gap = self.entries.back().is_some_and(|back| back.index.next() < first);
        while !self.entries.is_empty() && (has_gap || self.bytes > bytes_max) {
            self.pop();
        }
        for entry in entries {
            if self.entries.back().is_none_or(|back| back.index.next() == entry.index) {
                self.bytes += weight(&entry);
                self.entries.push_back(entry);
            }
        }
    }

    /// Whether a log that ends here can continue with the kept entries. A reign's first entry comes
    /// from the journal, together with the witness.
    pub(crate) fn has_next_entry(&self, last: Position) -> bool {
        let next = last.index.next();
        self.is_verified
            && last.term == self.claim.term
            && self.entries.front().is_some_and(|front| front.index <= next)
            && self.entries.back().is_some_and(|back| next <= back.index)
    }

    /// Removes and returns the entry that follows `last`, and drops earlier ones.
    pub(crate) fn take_after(&mut self, last: Position) -> Option<Entry> {
        while self.entries.front().is_some_and(|front| front.index <= last.index) {
            self.pop();
        }
        if self.has_next_entry(last) { self.pop() } else { None }
    }

    fn pop(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.bytes -= weight(&entry);
        Some(entry)
    }
}
