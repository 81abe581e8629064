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
/// - `under_way` holds the groups of entries after `applied`, up to `handed`.
#[derive(Clone, Debug)]
pub struct ApplyProgress {
    handed: Index,
    applied: Index,
    /// The index of the last entry of each group, and the group's bytes.
    under_way: VecDeque<(Index, usize)>,
    bytes: usize,
    /// The first and the last index of an unanswered read of the log.
    reading: Option<(Index, Index)>,
}

impl ApplyProgress {
    /// The state machine has applied all entries up to `applied`.
    pub fn new(applied: Index) -> Self {
        Self { handed: applied, applied, under_way: VecDeque::new(), bytes: 0, reading: None }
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
        if self.handed >= ready || self.reading.is_some() {
            return None;
        }
        let first = self.handed.next();
        let room = bytes_max.saturating_sub(self.bytes);
        let idle = self.under_way.is_empty();
        debug_assert!(
            !idle || self.bytes == 0,
            "{} bytes are counted, but no batch is in flight",
            self.bytes
        );
        if first < log.cache_first() {
            let last = log.cache_first().previous().min(ready);
            return (idle || room > 0).then(|| {
                self.reading = Some((first, last));
                Effect::ReadLog { first, last, bytes_max: room }
            });
        }
        let (entries, bytes) = fitting(log.cached(first, ready), room);
        (idle || bytes <= room).then(|| self.hand_out(entries, bytes))
    }

    /// Hands out entries that were read from the log, if this type requested them. A read for a
    /// peer may have returned more entries than requested; the others are ignored.
    pub fn read(&mut self, first: Index, entries: &[Entry]) -> Option<Effect> {
        let (_, last) = self.reading.take_if(|(asked, _)| *asked == first)?;
        let ours = entries.partition_point(|entry| entry.index <= last);
        let entries = entries[..ours].to_vec();
        let bytes = entries.iter().map(weight).sum();
        (!entries.is_empty()).then(|| self.hand_out(entries, bytes))
    }

    /// Forgets an unanswered read of the log, so that its entries are not handed out.
    pub fn stop(&mut self) {
        self.reading = None;
    }

    /// The state machine has applied all entries up to `index`.
    pub fn done(&mut self, index: Index) {
        assert!(
            index <= self.handed,
            "entry {index} is applied, but only {} was handed out",
            self.handed
        );
        self.applied = self.applied.max(index);
        while self.under_way.front().is_some_and(|(last, _)| *last <= index) {
            let (_, bytes) = self.under_way.pop_front().expect("the loop has checked the front");
            self.bytes -= bytes;
        }
    }

    fn hand_out(&mut self, entries: Vec<Entry>, bytes: usize) -> Effect {
        let last = entries.last().expect("callers pass at least one entry").index;
        assert_eq!(entries[0].index, self.handed.next(), "entries are handed out without a gap");
        self.handed = last;
        self.under_way.push_back((last, bytes));
        self.bytes += bytes;
        Effect::Apply { entries }
    }
}

#[cfg(test)]
mod tests;
