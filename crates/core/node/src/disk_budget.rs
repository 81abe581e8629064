//! Limits how many bytes may be appended to the Raft log between two free space checks.
//!
//! The last measured free space alone does not show whether another entry fits. Entries from peers
//! can fill the disk between two checks. And the storage engine writes its own copy of each entry
//! several seconds after the log does.

use alloc::collections::VecDeque;

use units::{Entry, Index};

/// Each entry is stored twice: in the log and in the engine.
const COPIES: u64 = 2;

/// The approximate per-entry overhead of the log, and also of the engine.
const OVERHEAD_BYTES: u64 = 64;

/// Small appends are merged into one element of `unflushed` up to this size, to keep that queue
/// short.
const MERGE_BYTES_MAX: u64 = 64 << 10;

/// The number of bytes that may still be appended to the log.
#[derive(Debug)]
pub(crate) struct LogDiskBudget {
    remaining_bytes: u64,
    /// The appends that are not yet durable in the engine, each as its last index and its size in
    /// bytes. The queue is bounded, because their total size cannot exceed the free space.
    unflushed: VecDeque<(Index, u64)>,
}

impl LogDiskBudget {
    /// Creates the budget that applies until the first free space check.
    pub(crate) fn unlimited() -> Self {
        Self { remaining_bytes: u64::MAX, unflushed: VecDeque::new() }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.remaining_bytes == 0
    }

    /// Resets the budget after a free space check. Space is reserved for the entries that are not
    /// yet durable in the engine, because they may not have reached the disk at all.
    pub(crate) fn renew(&mut self, free_bytes: u64) {
        let unflushed = self.unflushed.iter().map(|(_, bytes)| bytes).sum();
        self.remaining_bytes = (free_bytes / COPIES).saturating_sub(unflushed);
    }

    /// Charges the budget for an entry that is about to be appended.
    pub(crate) fn spend(&mut self, data: &[u8]) {
        self.remaining_bytes = self.remaining_bytes.saturating_sub(disk_bytes(data));
    }

    /// Records entries that are being written to the log.
    pub(crate) fn record_append(&mut self, entries: &[Entry]) {
        let Some((first, last)) = entries.first().zip(entries.last()) else { return };
        // An append that overlaps earlier entries truncates them, so they never reach the engine.
        while self.unflushed.pop_back_if(|(end, _)| *end >= first.index).is_some() {}
        let bytes = entries.iter().map(|entry| disk_bytes(&entry.data)).sum::<u64>();
        let previous = self.unflushed.pop_back_if(|(_, bytes)| *bytes < MERGE_BYTES_MAX);
        self.unflushed.push_back((last.index, bytes + previous.map_or(0, |(_, bytes)| bytes)));
    }

    /// Records that all entries up to `index` are durable in the engine.
    pub(crate) fn record_flush(&mut self, index: Index) {
        self.unflushed.retain(|(last, _)| *last > index);
    }
}

/// Returns the approximate disk space of one copy of an entry with this data.
pub(crate) fn disk_bytes(data: &[u8]) -> u64 {
    data.len() as u64 + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use units::{EntryKind, Term};

    use super::*;

    #[test]
    fn entries_use_the_budget_until_they_are_durable_in_the_engine() {
        let data = vec![0; 1 << 20].into();
        let entry = Entry { kind: EntryKind::Normal, term: Term(1), index: Index(7), data };
        let mut budget = LogDiskBudget::unlimited();
        budget.renew(2 << 20);
        assert!(!budget.is_exhausted());
        budget.spend(&entry.data);
        assert!(budget.is_exhausted());
        budget.record_append(&[entry]);
        for (durable_index, is_exhausted) in [(6, true), (7, false)] {
            budget.record_flush(Index(durable_index));
            budget.renew(2 << 20);
            assert_eq!(budget.is_exhausted(), is_exhausted);
        }
    }

    #[test]
    fn truncated_entries_do_not_count() {
        let entry = |index, bytes| Entry {
            kind: EntryKind::Normal,
            term: Term(1),
            index: Index(index),
            data: vec![0; bytes].into(),
        };
        let mut budget = LogDiskBudget::unlimited();
        budget.record_append(&[entry(9, 1 << 20)]);
        budget.record_append(&[entry(8, 0)]);
        budget.renew(2 << 20);
        assert!(!budget.is_exhausted());
    }
}
