//! Delivers committed entries to the state machine, and limits the bytes that wait to be applied.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::Effect;
use units::{Entry, Index};

use super::log::{Log, fitting, weight};

/// Tracks which committed entries have been delivered to the state machine, and which of them it
/// has applied.
///
/// # Invariants
///
/// - `applied <= delivered`, and `delivered` advances without gaps.
/// - `in_flight` holds the batches of entries after `applied`, up to `delivered`.
#[derive(Clone, Debug)]
pub struct ApplyProgress {
    delivered: Index,
    applied: Index,
    /// The last index and the size in bytes of each batch that is not fully applied.
    in_flight: VecDeque<(Index, usize)>,
    in_flight_bytes: usize,
    /// The first and last index of the pending [`Effect::ReadLog`].
    pending_read: Option<(Index, Index)>,
}

impl ApplyProgress {
    /// Creates a tracker for a state machine that has applied all entries up to `applied`.
    pub fn new(applied: Index) -> Self {
        Self {
            delivered: applied,
            applied,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            pending_read: None,
        }
    }

    /// Returns the applied index.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// Returns the index of the last entry that was delivered to the state machine.
    pub fn delivered(&self) -> Index {
        self.delivered
    }

    /// Returns an [`Effect::Apply`] for the next entries up to the index `deliverable`, or an
    /// [`Effect::ReadLog`] if they are not in memory. At most `bytes_max` bytes may wait to be
    /// applied, but one entry is always allowed.
    pub fn next(&mut self, deliverable: Index, log: &Log, bytes_max: usize) -> Option<Effect> {
        // Entries are delivered in order, so later entries wait for a pending read.
        if self.delivered >= deliverable || self.pending_read.is_some() {
            return None;
        }
        let first = self.delivered.next();
        let bytes_available = bytes_max.saturating_sub(self.in_flight_bytes);
        let is_idle = self.in_flight.is_empty();
        debug_assert!(
            !is_idle || self.in_flight_bytes == 0,
            "in_flight_bytes is {}, but no batch is in flight",
            self.in_flight_bytes
        );
        if first < log.cache_first() {
            let last = log.cache_first().previous().min(deliverable);
            return (is_idle || bytes_available > 0).then(|| {
                self.pending_read = Some((first, last));
                Effect::ReadLog { first, last, bytes_max: bytes_available }
            });
        }
        // Take the longest run of cached entries that fits in the remaining budget.
        let (entries, bytes) = fitting(log.cached(first, deliverable), bytes_available);
        (is_idle || bytes <= bytes_available).then(|| self.deliver(entries, bytes))
    }

    /// Completes the pending log read if it starts at `first`, and returns an [`Effect::Apply`] for
    /// its entries. `entries` may extend past the requested range, if it is the result of a read
    /// for replication that started at the same index. The extra entries are ignored.
    pub fn read(&mut self, first: Index, entries: &[Entry]) -> Option<Effect> {
        let (_, last) = self.pending_read.take_if(|(requested, _)| *requested == first)?;
        let requested_count = entries.partition_point(|entry| entry.index <= last);
        let entries = entries[..requested_count].to_vec();
        let bytes = entries.iter().map(weight).sum();
        (!entries.is_empty()).then(|| self.deliver(entries, bytes))
    }

    /// Cancels the pending log read, so that its entries are not delivered.
    pub fn stop(&mut self) {
        self.pending_read = None;
    }

    /// Records that the state machine has applied all entries up to `index`.
    pub fn done(&mut self, index: Index) {
        assert!(
            index <= self.delivered,
            "entry {index} was reported as applied, but entries were delivered only up to {}",
            self.delivered
        );
        self.applied = self.applied.max(index);
        while self.in_flight.front().is_some_and(|(last, _)| *last <= index) {
            let (_, bytes) = self
                .in_flight
                .pop_front()
                .expect("the loop condition ensures that the queue is not empty");
            self.in_flight_bytes -= bytes;
        }
    }

    fn deliver(&mut self, entries: Vec<Entry>, bytes: usize) -> Effect {
        let last = entries.last().expect("callers pass at least one entry").index;
        assert_eq!(
            entries[0].index,
            self.delivered.next(),
            "entries must be delivered without gaps"
        );
        self.delivered = last;
        self.in_flight.push_back((last, bytes));
        self.in_flight_bytes += bytes;
        Effect::Apply { entries }
    }
}

#[cfg(test)]
mod tests;
