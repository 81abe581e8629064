//! Buffers the committed entries that a follower receives from the newest known leader, until they
//! can be appended to the local log.
//!
//! The journal is the authoritative log. The leader's messages only save the follower from reading
//! it, so buffered entries can safely be dropped.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use consensus::kit::weight;
use units::{Entry, Index, Position, Time};

use crate::history::LeaderClaim;

/// The messages received from the newest known leader: the term and commit index that it claims,
/// and its entries that are not in the local log yet.
///
/// # Invariants
///
/// - `entries` are committed, have the claim's term, and have no gaps.
#[derive(Debug)]
pub(crate) struct LeaderFeed {
    pub(crate) claim: LeaderClaim,
    /// Whether a journal read has confirmed the claimed term and leader, and has also matched the
    /// local log.
    pub(crate) is_verified: bool,
    /// When the leader's last message arrived. `None` if the leader has since been reported as
    /// down, or if it is this member.
    pub(crate) received_at: Option<Time>,
    entries: VecDeque<Entry>,
    /// The total size of `entries` in memory, as `weight` computes it.
    bytes: usize,
}

impl LeaderFeed {
    pub(crate) fn new(claim: LeaderClaim) -> Self {
        Self { claim, is_verified: false, received_at: None, entries: VecDeque::new(), bytes: 0 }
    }

    /// Buffers the entries of a message. Older entries are dropped first: all of them if the new
    /// entries do not follow them directly, and otherwise until they fit in `bytes_max`.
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

    /// Returns whether the buffer can supply the entry after `last`. The first entry of a term must
    /// be read from the journal instead, because that read also updates the term and leader that
    /// this member persists.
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
