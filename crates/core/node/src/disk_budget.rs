//! Limits the bytes that enter the log between two checks of the disk.
//!
//! Peers send faster than the disk is checked, and the engine stores an entry only seconds after
//! the log. So the free space alone does not tell whether another entry fits.

use alloc::collections::VecDeque;

use units::{Entry, Index};

/// An entry is stored this many times: in the log and in the engine.
const COPIES: u64 = 2;

/// The bytes that the log and the engine each add to an entry, roughly.
const OVERHEAD_BYTES: u64 = 64;

/// Writes are recorded together up to this size, so that the list stays short.
const GROUP_BYTES: u64 = 64 << 10;

/// How many bytes may still enter the log.
#[derive(Debug)]
pub(crate) struct LogDiskBudget {
    remaining_bytes: u64,
    /// The last index and the bytes of groups of entries that the engine does not hold durably.
    /// Their sum is limited by the free space.
    unflushed: VecDeque<(Index, u64)>,
}

impl LogDiskBudget {
    /// The allowance before the first check of the disk.
    pub(crate) fn unlimited() -> Self {
        Self { remaining_bytes: u64::MAX, unflushed: VecDeque::new() }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.remaining_bytes == 0
    }

    /// Starts again with the result of a check. Entries that the engine does not hold durably may
    /// still need all their space.
    pub(crate) fn renew(&mut self, free_bytes: u64) {
        let unflushed = self.unflushed.iter().map(|(_, bytes)| bytes).sum();
        self.remaining_bytes = (free_bytes / COPIES).saturating_sub(unflushed);
    }

    /// Counts the data of an entry that is on its way to the log.
    pub(crate) fn spend(&mut self, data: &[u8]) {
        self.remaining_bytes = self.remaining_bytes.saturating_sub(disk_bytes(data));
    }

    /// Records a write to the log.
    pub(crate) fn record_append(&mut self, entries: &[Entry]) {
        let Some((first, last)) = entries.first().zip(entries.last()) else { return };
        // Entries that these replace never reach the engine.
        while self.unflushed.pop_back_if(|(end, _)| *end >= first.index).is_some() {}
        let bytes = entries.iter().map(|entry| disk_bytes(&entry.data)).sum::<u64>();
        let group = self.unflushed.pop_back_if(|(_, bytes)| *bytes < GROUP_BYTES);
        self.unflushed.push_back((last.index, bytes + group.map_or(0, |(_, bytes)| bytes)));
    }

    /// Records that the engine durably holds the entries up to the index.
    pub(crate) fn record_flush(&mut self, index: Index) {
        self.unflushed.retain(|(last, _)| *last > index);
    }
}

fn disk_bytes(data: &[u8]) -> u64 {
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
