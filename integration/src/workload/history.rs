//! Records the events that a watcher receives, and checks that none is missing or duplicated.

use std::collections::BTreeMap;

use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;

use crate::client::Record;

/// A put, or a delete if there is no value.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Change {
    pub(super) key: String,
    pub(super) value: Option<String>,
}

/// The changes that one watcher has received, by revision, without gaps.
#[derive(Debug)]
pub(super) struct WatchHistory {
    /// The revision after which the history starts.
    base_revision: i64,
    revisions: BTreeMap<i64, Vec<Change>>,
    /// How many progress notifications have arrived.
    pub(super) notifications: usize,
    /// Whether a progress notification can overtake events, as in old releases of etcd.
    pub(super) allows_early_progress: bool,
}

impl WatchHistory {
    /// Creates an empty history that starts after this revision.
    pub(super) fn after(before: i64) -> Self {
        Self {
            base_revision: before,
            revisions: BTreeMap::new(),
            notifications: 0,
            allows_early_progress: false,
        }
    }

    /// Returns the newest revision.
    pub(super) fn last_revision(&self) -> i64 {
        self.revisions.last_key_value().map_or(self.base_revision, |(revision, _)| *revision)
    }

    /// Returns the changes of a revision.
    pub(super) fn at(&self, revision: i64) -> &[Change] {
        self.revisions.get(&revision).map_or(&[], Vec::as_slice)
    }

    /// Adds the events of one watch response. They must start a new revision, and leave no gap.
    pub(super) fn extend(&mut self, events: Vec<Event>) -> Result<(), String> {
        let known = self.last_revision();
        for event in events {
            let record = Record::from(event.kv.unwrap_or_default());
            let revision = record.mod_revision;
            let last = self.last_revision();
            if revision != last + 1 && (revision != last || revision == known) {
                return Err(format!("an event of revision {revision} follows revision {last}"));
            }
            let value = (event.r#type == EventType::Put as i32).then_some(record.value);
            self.revisions.entry(revision).or_default().push(Change { key: record.key, value });
        }
        Ok(())
    }

    /// Counts a progress notification. All events up to its revision must have arrived.
    pub(super) fn record_progress(&mut self, revision: i64) -> Result<(), String> {
        self.notifications += 1;
        let last = self.last_revision();
        if revision > last && !self.allows_early_progress {
            return Err(format!("progress to revision {revision} follows revision {last}"));
        }
        Ok(())
    }

    /// Returns the first revision that both histories contain with different changes.
    pub(super) fn first_difference(&self, other: &Self) -> Option<i64> {
        let mut pairs = self.revisions.iter().zip(&other.revisions);
        pairs.find(|(ours, theirs)| ours != theirs).map(|((revision, _), _)| *revision)
    }

    /// Returns the keys that exist at a revision, each with its mod revision and its value.
    pub(super) fn keys_at(&self, last: i64) -> BTreeMap<String, (i64, String)> {
        let mut keys = BTreeMap::new();
        for (&revision, changes) in self.revisions.range(..=last) {
            for Change { key, value } in changes {
                match value {
                    Some(value) => keys.insert(key.clone(), (revision, value.clone())),
                    None => keys.remove(key),
                };
            }
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use proto::mvccpb::KeyValue;

    use super::*;

    fn puts(revisions: &[i64]) -> Vec<Event> {
        let put = |&mod_revision: &i64| Event {
            kv: Some(KeyValue { mod_revision, ..KeyValue::default() }),
            ..Event::default()
        };
        revisions.iter().map(put).collect()
    }

    #[test]
    fn missing_and_duplicate_revisions_are_detected() {
        let mut history = WatchHistory::after(4);
        assert_eq!(history.extend(puts(&[5, 6, 6])), Ok(()));
        assert_eq!((history.last_revision(), history.at(6).len()), (6, 2));
        for revision in [5, 6, 8] {
            assert!(history.extend(puts(&[revision])).is_err(), "{revision}");
        }
        assert!(history.record_progress(6).is_ok() && history.record_progress(7).is_err());
        let mut other = WatchHistory::after(4);
        assert_eq!(other.extend(puts(&[5, 6, 7])), Ok(()));
        assert_eq!(history.first_difference(&other), Some(6));
    }
}
