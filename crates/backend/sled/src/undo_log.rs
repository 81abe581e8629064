//! An in-memory undo log that emulates snapshots, which `sled` lacks.
//!
//! Write batches are numbered consecutively. A view of batch `n` reads the `sled` tree as it was
//! just after that batch. The undo log keeps the overwritten values that open views still need.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use sled::IVec;

/// A key's previous value, or `None` if the key did not exist.
pub(crate) type OldValue = Option<IVec>;

/// Tracks the open views, and the old values of the keys that changed after they were opened.
///
/// # Invariants
///
/// - If batch `n` changed a key and a view of an earlier batch is open, `old_values` contains the
///   key's value before batch `n`.
/// - `change_order` lists the keys in `old_values` with the batches that changed them, oldest
///   first.
#[derive(Debug, Default)]
pub(crate) struct UndoLog {
    /// The number of the last batch.
    last_batch: u64,
    /// The number of open views of each batch.
    view_counts: BTreeMap<u64, usize>,
    /// For each key, the batches that changed it and the value before each of them, oldest first.
    old_values: BTreeMap<IVec, VecDeque<(u64, OldValue)>>,
    change_order: VecDeque<(u64, IVec)>,
    /// The total size of the keys and values, in bytes.
    bytes: usize,
}

impl UndoLog {
    /// Creates an empty undo log for a tree whose last batch has this number.
    pub(crate) fn new(last_batch: u64) -> Self {
        Self { last_batch, ..Self::default() }
    }

    /// Returns the approximate memory usage, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Registers a view of the last batch, and returns the batch's number. The caller must pass it
    /// to `close_view` later.
    pub(crate) fn open_view(&mut self) -> u64 {
        *self.view_counts.entry(self.last_batch).or_default() += 1;
        self.last_batch
    }

    pub(crate) fn close_view(&mut self, batch_number: u64) {
        let count = self.view_counts.get_mut(&batch_number).expect("the view must be open");
        *count -= 1;
        if *count == 0 {
            self.view_counts.remove(&batch_number);
            self.prune();
        }
    }

    /// Returns whether any view is open, in which case old values must be saved.
    pub(crate) fn has_views(&self) -> bool {
        !self.view_counts.is_empty()
    }

    /// Saves the value that a key has before the next batch. Must be called once for each key in
    /// that batch.
    pub(crate) fn save_old_value(&mut self, key: &[u8], old_value: OldValue) {
        assert!(
            self.has_views(),
            "an old value must be saved only while a view is open, or it would never be removed"
        );
        let batch_number = self.last_batch + 1;
        let key = IVec::from(key);
        self.bytes += key.len() + old_value.as_ref().map_or(0, |value| value.len());
        let old_values = self.old_values.entry(key.clone()).or_default();
        assert!(
            old_values.back().is_none_or(|(last, _)| *last < batch_number),
            "a key's old value must be saved at most once per batch"
        );
        old_values.push_back((batch_number, old_value));
        self.change_order.push_back((batch_number, key));
    }

    /// Records that the next batch is in the tree, and returns its number.
    pub(crate) fn advance(&mut self) -> u64 {
        self.last_batch += 1;
        self.last_batch
    }

    /// Returns the value of `key` that a view of `batch_number` sees. Returns `None` if the key has
    /// not changed since that batch, in which case the caller reads the tree.
    pub(crate) fn value_for_view(&self, key: &[u8], batch_number: u64) -> Option<&OldValue> {
        value_as_of(self.old_values.get(key)?, batch_number)
    }

    /// Returns the keys in a range whose values changed after this batch, with the values that a
    /// view of the batch sees.
    pub(crate) fn range(
        &self,
        range: (Bound<&[u8]>, Bound<&[u8]>),
        batch_number: u64,
    ) -> impl DoubleEndedIterator<Item = (&IVec, &OldValue)> {
        let old_values = self.old_values.range::<[u8], _>(range);
        old_values.filter_map(move |(key, old_values)| {
            Some((key, value_as_of(old_values, batch_number)?))
        })
    }

    /// Removes the old values that no open view needs. A value that batch `n` replaced is needed
    /// only by views of batches before `n`.
    fn prune(&mut self) {
        let oldest_view = self.view_counts.keys().next().copied().unwrap_or(u64::MAX);
        while let Some((batch_number, _)) = self.change_order.front()
            && *batch_number <= oldest_view
        {
            let (batch_number, key) =
                self.change_order.pop_front().expect("the loop condition found a front element");
            let old_values = self
                .old_values
                .get_mut(&key)
                .expect("every key in `change_order` must be in `old_values`");
            let (changed_by, old_value) = old_values
                .pop_front()
                .expect("every entry in `change_order` must have an old value");
            assert_eq!(
                changed_by, batch_number,
                "`change_order` and `old_values` must both be sorted by batch number"
            );
            self.bytes -= key.len() + old_value.map_or(0, |value| value.len());
            if old_values.is_empty() {
                self.old_values.remove(&key);
            }
        }
    }
}

/// Returns a key's value as of `batch_number`. That is the old value saved for the key's first
/// change after that batch.
fn value_as_of(old_values: &VecDeque<(u64, OldValue)>, batch_number: u64) -> Option<&OldValue> {
    let position = old_values.partition_point(|(batch, _)| *batch <= batch_number);
    old_values.get(position).map(|(_, old_value)| old_value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> OldValue {
        Some(IVec::from(text))
    }

    fn change(undo_log: &mut UndoLog, key: &str, old_value: OldValue) {
        if undo_log.has_views() {
            undo_log.save_old_value(key.as_bytes(), old_value);
        }
        undo_log.advance();
    }

    #[test]
    fn a_view_sees_the_values_from_before_later_writes() {
        let mut undo_log = UndoLog::new(4);
        change(&mut undo_log, "a", None);
        let early = undo_log.open_view();
        change(&mut undo_log, "a", value("1"));
        let late = undo_log.open_view();
        change(&mut undo_log, "a", value("2"));
        change(&mut undo_log, "b", None);
        assert_eq!((early, late, undo_log.last_batch), (5, 6, 8));
        assert_eq!(undo_log.value_for_view(b"a", early), Some(&value("1")));
        assert_eq!(undo_log.value_for_view(b"a", late), Some(&value("2")));
        assert_eq!(undo_log.value_for_view(b"b", late), Some(&None), "the key did not exist");
        assert_eq!(
            undo_log.value_for_view(b"a", undo_log.last_batch),
            None,
            "the key has not changed since the last batch"
        );
        assert_eq!(undo_log.value_for_view(b"c", early), None, "the key never changed");
        let all = (Bound::Unbounded, Bound::Unbounded);
        let seen: Vec<_> = undo_log.range(all, late).collect();
        assert_eq!(seen, [(&IVec::from("a"), &value("2")), (&IVec::from("b"), &None)]);
    }

    #[test]
    fn values_that_no_view_sees_are_removed() {
        let mut undo_log = UndoLog::new(0);
        let first = undo_log.open_view();
        let same_batch = undo_log.open_view();
        change(&mut undo_log, "a", None);
        let second = undo_log.open_view();
        change(&mut undo_log, "a", value("1"));
        undo_log.close_view(first);
        assert_eq!(
            undo_log.value_for_view(b"a", same_batch),
            Some(&None),
            "another view of the same batch is still open"
        );
        undo_log.close_view(same_batch);
        assert_eq!(undo_log.value_for_view(b"a", second), Some(&value("1")));
        assert_eq!(undo_log.change_order.len(), 1);
        undo_log.close_view(second);
        assert!(
            !undo_log.has_views()
                && undo_log.old_values.is_empty()
                && undo_log.change_order.is_empty()
        );
        assert_eq!(undo_log.bytes(), 0);
    }
}
