//! Tracks configuration changes that are not applied yet.

use alloc::collections::VecDeque;

use units::{Entry, EntryKind, Index};

/// The entries with configuration changes that are not applied yet. A member with a change that is
/// committed and not applied does not know its voters, so it must not campaign.
#[derive(Clone, Debug)]
pub struct Unapplied {
    /// The changes appended since the start.
    change_indexes: VecDeque<Index>,
    /// The last entry written before the start. Any entry up to here may contain a change.
    last_unscanned: Index,
}

impl Unapplied {
    /// A log that ends at `last` and whose entries were not read.
    pub fn new(last: Index) -> Self {
        Self { change_indexes: VecDeque::new(), last_unscanned: last }
    }

    /// An entry was appended to the log.
    pub fn pushed(&mut self, entry: &Entry) {
        if entry.kind != EntryKind::Normal {
            self.change_indexes.push_back(entry.index);
        }
    }

    /// The entries after `last` were removed from the log.
    pub fn truncated(&mut self, last: Index) {
        self.last_unscanned = self.last_unscanned.min(last);
        while self.change_indexes.back().is_some_and(|index| *index > last) {
            self.change_indexes.pop_back();
        }
    }

    /// All entries up to `applied` are applied.
    pub fn applied(&mut self, applied: Index) {
        while self.change_indexes.front().is_some_and(|index| *index <= applied) {
            self.change_indexes.pop_front();
        }
    }

    /// The first entry after `index` that may contain a change.
    pub fn first_after(&self, index: Index) -> Option<Index> {
        if index < self.last_unscanned {
            return Some(index.next());
        }
        self.change_indexes.iter().copied().find(|change| *change > index)
    }

    /// Whether the entry is not applied and may contain a change.
    #[must_use]
    pub fn holds(&self, index: Index) -> bool {
        index <= self.last_unscanned || self.change_indexes.contains(&index)
    }

    /// Whether there may be a change after `applied` and up to `commit`.
    pub fn any(&self, applied: Index, commit: Index) -> bool {
        applied < self.last_unscanned.min(commit)
            || self.change_indexes.front().is_some_and(|index| *index <= commit)
    }
}

#[cfg(test)]
mod tests {
    //! Tests of changes that are not applied yet.

    use bytes::Bytes;
    use units::{Entry, EntryKind, Index, Term};

    use super::Unapplied;

    #[test]
    fn changes_count_until_they_are_applied() {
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
        assert!(unapplied.any(Index(1), Index(2)), "entry 2 was never looked at");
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
