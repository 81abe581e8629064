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
pub(crate) struct Allowance {
    left: u64,
    /// The last index and the bytes of groups of entries that the engine does not hold durably.
    /// Their sum is limited by the free space.
    unstored: VecDeque<(Index, u64)>,
}

impl Allowance {
    /// The allowance before the first check of the disk.
    pub(crate) fn unlimited() -> Self {
        Self { left: u64::MAX, unstored: VecDeque::new() }
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.left == 0
    }

    /// Starts again with the result of a check. Entries that the engine does not hold durably may
    /// still need all their space.
    pub(crate) fn renew(&mut self, free_bytes: u64) {
        let unstored = self.unstored.iter().map(|(_, bytes)| bytes).sum();
        self.left = (free_bytes / COPIES).saturating_sub(unstored);
    }

    /// Counts the data of an entry that is on its way to the log.
    pub(crate) fn spend(&mut self, data: &[u8]) {
        self.left = self.left.saturating_sub(weight(data));
    }

    /// Records a write to the log.
    pub(crate) fn appended(&mut self, entries: &[Entry]) {
        let Some((first, last)) = entries.first().zip(entries.last()) else { return };
        // Entries that these replace never reach the engine.
        while self.unstored.pop_back_if(|(end, _)| *end >= first.index).is_some() {}
        let bytes = entries.iter().map(|entry| weight(&entry.data)).sum::<u64>();
        let group = self.unstored.pop_back_if(|(_, bytes)| *bytes < GROUP_BYTES);
        self.unstored.push_back((last.index, bytes + group.map_or(0, |(_, bytes)| bytes)));
    }

    /// Records that the engine durably holds the entries up to the index.
    pub(crate) fn stored(&mut self, index: Index) {
        self.unstored.retain(|(last, _)| *last > index);
    }
}

fn weight(data: &[u8]) -> u64 {
    data.len() as u64 + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use units::{EntryKind, Term};

    use super::*;

    #[test]
    fn entries_count_until_the_engine_holds_them() {
        let data = vec![0; 1 << 20].into();
        let entry = Entry { kind: EntryKind::Normal, term: Term(1), index: Index(7), data };
        let mut allowance = Allowance::unlimited();
        allowance.renew(2 << 20);
        assert!(!allowance.is_used_up());
        allowance.spend(&entry.data);
        assert!(allowance.is_used_up());
        allowance.appended(&[entry]);
        for (stored, is_used_up) in [(6, true), (7, false)] {
            allowance.stored(Index(stored));
            allowance.renew(2 << 20);
            assert_eq!(allowance.is_used_up(), is_used_up);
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
        let mut allowance = Allowance::unlimited();
        allowance.appended(&[entry(9, 1 << 20)]);
        allowance.appended(&[entry(8, 0)]);
        allowance.renew(2 << 20);
        assert!(!allowance.is_used_up());
    }
}
