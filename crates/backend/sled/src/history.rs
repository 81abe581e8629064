//! The old values that views still see although the tree no longer contains them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use sled::IVec;

/// The value of a key, or `None` if the key does not exist.
pub(crate) type Value = Option<IVec>;

/// The existing views, and the old values of keys that were changed since.
///
/// # Invariants
///
/// - If batch `n` changed a key and a view of an earlier batch exists, `former` contains the key's
///   value before batch `n`.
/// - `changed` lists the keys in `former` with the batches that changed them, oldest first.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The number of the last batch.
    newest: u64,
    /// For each batch, the number of views of it.
    views: BTreeMap<u64, usize>,
    /// For each key, the batches that changed it with the value before each of them, oldest first.
    former: BTreeMap<IVec, VecDeque<(u64, Value)>>,
    changed: VecDeque<(u64, IVec)>,
    /// The total size of the keys and values, in bytes.
    bytes: usize,
}

impl History {
    /// Creates a history for a tree that consists of this many batches.
    pub(crate) fn since(newest: u64) -> Self {
        Self { newest, ..Self::default() }
    }

    /// The approximate memory usage, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Opens a view of the last batch and returns the batch's number. The view must be closed.
    pub(crate) fn open_view(&mut self) -> u64 {
        *self.views.entry(self.newest).or_default() += 1;
        self.newest
    }

    pub(crate) fn close_view(&mut self, number: u64) {
        let held = self.views.get_mut(&number).expect("a view is closed once");
        *held -= 1;
        if *held == 0 {
            self.views.remove(&number);
            self.forget();
        }
    }

    /// Whether there are views, for which old values must be kept.
    pub(crate) fn is_watched(&self) -> bool {
        !self.views.is_empty()
    }

    /// Keeps the value that a key has before the next batch. Must be called once for each key of
    /// the batch.
    pub(crate) fn remember(&mut self, key: &[u8], before: Value) {
        assert!(self.is_watched(), "without views, the value would never be removed");
        let (number, key) = (self.newest + 1, IVec::from(key));
        self.bytes += key.len() + before.as_ref().map_or(0, |value| value.len());
        let former = self.former.entry(key.clone()).or_default();
        assert!(former.back().is_none_or(|(last, _)| *last < number), "called twice for a batch");
        former.push_back((number, before));
        self.changed.push_back((number, key));
    }

    /// Records that the next batch is in the tree, and returns its number.
    pub(crate) fn advance(&mut self) -> u64 {
        self.newest += 1;
        self.newest
    }

    /// Returns the value that a view of this batch sees, if it differs from the one in the tree.
    pub(crate) fn seen(&self, key: &[u8], number: u64) -> Option<&Value> {
        at(self.former.get(key)?, number)
    }

    /// Returns the keys in a range whose values changed after this batch, with the values that a
    /// view of the batch sees.
    pub(crate) fn range(
        &self,
        range: (Bound<&[u8]>, Bound<&[u8]>),
        number: u64,
    ) -> impl DoubleEndedIterator<Item = (&IVec, &Value)> {
        let former = self.former.range::<[u8], _>(range);
        former.filter_map(move |(key, former)| Some((key, at(former, number)?)))
    }

    /// Removes values that no view sees. Views of batch `n` and later do not need the values before
    /// `n`.
    fn forget(&mut self) {
        let oldest = self.views.keys().next().copied().unwrap_or(u64::MAX);
        while let Some((number, _)) = self.changed.front()
            && *number <= oldest
        {
            let (number, key) = self.changed.pop_front().expect("the loop has checked it");
            let former = self.former.get_mut(&key).expect("every changed key has a former value");
            let (first, before) = former.pop_front().expect("every change has a former value");
            assert_eq!(first, number, "both are in the order of batches");
            self.bytes -= key.len() + before.map_or(0, |value| value.len());
            if former.is_empty() {
                self.former.remove(&key);
            }
        }
    }
}

/// Returns the value before the first batch that a view of batch `number` does not see.
fn at(former: &VecDeque<(u64, Value)>, number: u64) -> Option<&Value> {
    let nth = former.partition_point(|(batch, _)| *batch <= number);
    former.get(nth).map(|(_, before)| before)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> Value {
        Some(IVec::from(text))
    }

    fn change(history: &mut History, key: &str, before: Value) {
        if history.is_watched() {
            history.remember(key.as_bytes(), before);
        }
        history.advance();
    }

    #[test]
    fn a_view_sees_the_values_from_before_later_writes() {
        let mut history = History::since(4);
        change(&mut history, "a", None);
        let early = history.open_view();
        change(&mut history, "a", value("1"));
        let late = history.open_view();
        change(&mut history, "a", value("2"));
        change(&mut history, "b", None);
        assert_eq!((early, late, history.newest), (5, 6, 8));
        assert_eq!(history.seen(b"a", early), Some(&value("1")));
        assert_eq!(history.seen(b"a", late), Some(&value("2")));
        assert_eq!(history.seen(b"b", late), Some(&None), "the key did not exist");
        assert_eq!(history.seen(b"a", history.newest), None, "the tree has the value");
        assert_eq!(history.seen(b"c", early), None, "the key never changed");
        let all = (Bound::Unbounded, Bound::Unbounded);
        let seen: Vec<_> = history.range(all, late).collect();
        assert_eq!(seen, [(&IVec::from("a"), &value("2")), (&IVec::from("b"), &None)]);
    }

    #[test]
    fn values_that_no_view_sees_are_removed() {
        let mut history = History::since(0);
        let (first, again) = (history.open_view(), history.open_view());
        change(&mut history, "a", None);
        let second = history.open_view();
        change(&mut history, "a", value("1"));
        history.close_view(first);
        assert_eq!(history.seen(b"a", again), Some(&None), "there is a second view");
        history.close_view(again);
        assert_eq!(history.seen(b"a", second), Some(&value("1")));
        assert_eq!(history.changed.len(), 1);
        history.close_view(second);
        assert!(!history.is_watched() && history.former.is_empty() && history.changed.is_empty());
        assert_eq!(history.bytes(), 0);
    }
}
