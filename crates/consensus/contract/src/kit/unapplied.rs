//! Tracks the Raft configuration changes in the log that are not applied yet.

use alloc::collections::VecDeque;

use units::{Entry, EntryKind, Index};

/// The indexes of unapplied configuration changes. A member with a committed but unapplied change
/// does not know the current voters, so it must not campaign.
#[derive(Clone, Debug)]
pub struct Unapplied {
    /// The indexes of the changes that were appended since startup.
    change_indexes: VecDeque<Index>,
    /// The index of the last entry written before startup. The entries up to this index were not
    /// scanned, so any of them may be a configuration change.
    last_unscanned: Index,
}

impl Unapplied {
    /// Creates a tracker for a log that ends at `last`. Any existing entry is assumed to be a
    /// possible change.
    pub fn new(last: Index) -> Self {
        Self { change_indexes: VecDeque::new(), last_unscanned: last }
    }

    /// Records that an entry was appended to the log.
    pub fn pushed(&mut self, entry: &Entry) {
        if entry.kind != EntryKind::Normal {
            self.change_indexes.push_back(entry.index);
        }
    }

    /// Records that the entries after `last` were removed from the log.
    pub fn truncated(&mut self, last: Index) {
        self.last_unscanned = self.last_unscanned.min(last);
        while self.change_indexes.back().is_some_and(|index| *index > last) {
            self.change_indexes.pop_back();
        }
    }

    /// Records that all entries up to `applied` have been applied.
    pub fn applied(&mut self, applied: Index) {
        while self.change_indexes.front().is_some_and(|index| *index <= applied) {
            self.change_indexes.pop_front();
        }
    }

    /// Returns the index of the first entry after `index` that may be a configuration change.
    pub fn first_after(&self, index: Index) -> Option<Index> {
        if index < self.last_unscanned {
            return Some(index.next());
        }
        self.change_indexes.iter().copied().find(|change| *change > index)
    }

    /// Returns whether the unapplied entry at `index` may be a configuration change.
    #[must_use]
    pub fn holds(&self, index: Index) -> bool {
        index <= self.last_unscanned || self.change_indexes.contains(&index)
    }

    /// Returns whether there may be a configuration change after `applied`, up to and including
    /// `commit`.
    pub fn any(&self, applied: Index, commit: Index) -> bool {
        applied < self.last_unscanned.min(commit)
            || self.change_indexes.front().is_some_and(|index| *index <= commit)
    }
}

#[cfg(test)]
mod tests {

    use bytes::Bytes;
    use units::{Entry, EntryKind, Index, Term};

    use super::Unapplied;

    #[test]
    fn a_change_is_tracked_until_it_is_applied_or_truncated() {
        let entry = |index: u64, kind: EntryKind| Entry {
            kind,
            term: Term(1),
            index: Index(index),
            data: Bytes::new(),
        };
        let mut unapplied = Unapplied::new(Index(2));
        unapplied.pushed(&entry(3, EntryKind::Normal));
        unapplied.pushed(&entry(4, EntryKind::ConfChange));
        unapplied.pushed(&entry(5, EntryKind::ConfChangeV2));
        assert!(
            unapplied.any(Index(1), Index(2)),
            "entry 2 was not scanned, so it may be a change"
        );
        assert!(!unapplied.any(Index(2), Index(3)));
        assert!(unapplied.any(Index(2), Index(4)));
        assert_eq!(unapplied.first_after(Index(1)), Some(Index(2)));
        assert_eq!(unapplied.first_after(Index(2)), Some(Index(4)));
        assert_eq!(unapplied.first_after(Index(4)), Some(Index(5)));
        unapplied.truncated(Index(4));
        unapplied.applied(Index(4));
        assert!(!unapplied.any(Index(4), Index(9)));
    }
}
