//! Hands committed entries to the state machine and limits how many it has at once.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::Effect;
use units::{Entry, Index};

use super::log::{Log, fitting, weight};

/// Committed entries that the state machine receives and applies.
///
/// # Invariants
///
/// - `applied <= handed`, and `handed` advances without a gap.
/// - `in_flight` holds the groups of entries after `applied`, up to `handed`.
#[derive(Clone, Debug)]
pub struct ApplyProgress {
    handed: Index,
    applied: Index,
    /// The index of the last entry of each group, and the group's bytes.
    in_flight: VecDeque<(Index, usize)>,
    in_flight_bytes: usize,
    /// The first and the last index of an unanswered read of the log.
    pending_read: Option<(Index, Index)>,
}

impl ApplyProgress {
    /// The state machine has applied all entries up to `applied`.
    pub fn new(applied: Index) -> Self {
        Self {
            handed: applied,
            applied,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            pending_read: None,
        }
    }

    /// The index up to which the state machine has applied entries.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// The index up to which entries were handed to the state machine.
    pub fn handed(&self) -> Index {
        self.handed
    }

    /// Hands out entries up to `ready`, or reads them from the log if they are not in memory. At
    /// most `bytes_max` bytes may wait to be applied, but one entry is always allowed.
    pub fn next(&mut self, ready: Index, log: &Log, bytes_max: usize) -> Option<Effect> {
        // Entries after an unfinished read wait for it, because entries are handed out in order.
        if self.handed >= ready || self.pending_read.is_some() {
            return None;
        }
        let first = self.handed.next();
        let bytes_available = bytes_max.saturating_sub(self.in_flight_bytes);
        let idle = self.in_flight.is_empty();
        debug_assert!(
            !idle || self.in_flight_bytes == 0,
            "{} bytes are counted, but no batch is in flight",
            self.in_flight_bytes
        );
        if first < log.cache_first() {
            let last = log.cache_first().previous().min(ready);
            return (idle || bytes_available > 0).then(|| {
                self.pending_read = Some((first, last));
                Effect::ReadLog { first, last, bytes_max: bytes_available }
            });
        }
        let (entries, bytes) = fitting(log.cached(first, ready), bytes_available);
        (idle || bytes <= bytes_available).then(|| self.deliver(entries, bytes))
    }

    /// Hands out entries that were read from the log, if this type requested them. A read for a
    /// peer may have returned more entries than requested; the others are ignored.
    pub fn read(&mut self, first: Index, entries: &[Entry]) -> Option<Effect> {
        let (_, last) = self.pending_read.take_if(|(requested, _)| *requested == first)?;
        let requested_count = entries.partition_point(|entry| entry.index <= last);
        let entries = entries[..requested_count].to_vec();
        let bytes = entries.iter().map(weight).sum();
        (!entries.is_empty()).then(|| self.deliver(entries, bytes))
    }

    /// Forgets an unanswered read of the log, so that its entries are not handed out.
    pub fn stop(&mut self) {
        self.pending_read = None;
    }

    /// The state machine has applied all entries up to `index`.
    pub fn done(&mut self, index: Index) {
        assert!(
            index <= self.handed,
            "entry {index} is applied, but only {} was handed out",
            self.handed
        );
        self.applied = self.applied.max(index);
        while self.in_flight.front().is_some_and(|(last, _)| *last <= index) {
            let (_, bytes) = self.in_flight.pop_front().expect("the loop has checked the front");
            self.in_flight_bytes -= bytes;
        }
    }

    fn deliver(&mut self, entries: Vec<Entry>, bytes: usize) -> Effect {
        let last = entries.last().expect("callers pass at least one entry").index;
        assert_eq!(entries[0].index, self.handed.next(), "entries are handed out without a gap");
        self.handed = last;
        self.in_flight.push_back((last, bytes));
        self.in_flight_bytes += bytes;
        Effect::Apply { entries }
    }
}

#[cfg(test)]
mod tests;
