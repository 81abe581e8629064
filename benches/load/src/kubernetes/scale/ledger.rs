//! Tracks the expected revisions of the objects of one resource type, to detect lost writes and
//! lost watch events.

use std::collections::HashSet;

use proto::mvccpb::KeyValue;

/// For each object, the revision of its last acknowledged write, and of the last event that each
/// watcher has received for it.
pub(super) struct ObjectLedger {
    acknowledged: Vec<i64>,
    watched: Vec<Vec<i64>>,
    in_flight: HashSet<usize>,
    /// The objects whose last update failed, but may still have been applied.
    uncertain: HashSet<usize>,
}

impl ObjectLedger {
    /// Creates a ledger from the revisions at which the objects were created.
    pub(super) fn new(revisions: Vec<i64>, watchers: usize) -> Self {
        let watched = vec![revisions.clone(); watchers];
        let (in_flight, uncertain) = Default::default();
        Self { acknowledged: revisions, watched, in_flight, uncertain }
    }

    /// Marks an update as in flight, and returns the revision for its compare-and-swap. Returns
    /// `None` if the object already has an update in flight.
    pub(super) fn begin_update(&mut self, object: usize) -> Option<i64> {
        self.in_flight.insert(object).then(|| self.acknowledged[object])
    }

    /// Records the result of an update. `revision` is `None` if the request failed.
    pub(super) fn end_update(&mut self, object: usize, revision: Option<i64>) {
        self.in_flight.remove(&object);
        if let Some(revision) = revision {
            self.acknowledged[object] = revision;
            self.uncertain.remove(&object);
        } else {
            self.uncertain.insert(object);
        }
    }

    /// Checks a revision that the store has returned for an object against the acknowledged one.
    pub(super) fn check_stored(&self, object: usize, stored: i64) -> Result<(), String> {
        let known = self.acknowledged[object];
        if stored == known || stored > known && self.uncertain.contains(&object) {
            return Ok(());
        }
        Err(format!("object {object} has revision {stored}, but {known} was acknowledged"))
    }

    /// Records a watch event, and checks that it directly follows this watcher's previous event for
    /// the object.
    pub(super) fn check_event(
        &mut self,
        watcher: usize,
        object: usize,
        revision: i64,
        previous: Option<&KeyValue>,
    ) -> Result<(), String> {
        let last = std::mem::replace(&mut self.watched[watcher][object], revision);
        let previous = previous.map(|previous| previous.mod_revision);
        if previous == Some(last) {
            return Ok(());
        }
        Err(format!("watcher {watcher}: event {revision} follows {previous:?} instead of {last}"))
    }

    /// Returns whether every watcher has received the event of every acknowledged write.
    pub(super) fn are_watchers_caught_up(&self) -> bool {
        let is_current =
            |seen: &Vec<i64>| seen.iter().zip(&self.acknowledged).all(|(seen, last)| seen >= last);
        self.watched.iter().all(is_current)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_revision_may_be_newer_after_a_failed_update_but_never_older() {
        let mut ledger = ObjectLedger::new(vec![5], 0);
        let accepted =
            |ledger: &ObjectLedger| [4, 5, 6].map(|at| ledger.check_stored(0, at).is_ok());
        assert_eq!(accepted(&ledger), [false, true, false]);
        assert_eq!([ledger.begin_update(0), ledger.begin_update(0)], [Some(5), None]);
        ledger.end_update(0, None);
        assert_eq!(accepted(&ledger), [false, true, true]);
    }

    #[test]
    fn a_missing_or_duplicate_event_is_detected() {
        let mut ledger = ObjectLedger::new(vec![5], 1);
        ledger.end_update(0, Some(8));
        assert!(!ledger.are_watchers_caught_up());
        let accepted = [(6, 5), (6, 5), (8, 7)].map(|(revision, mod_revision)| {
            let previous = KeyValue { mod_revision, ..KeyValue::default() };
            ledger.check_event(0, 0, revision, Some(&previous)).is_ok()
        });
        assert_eq!(accepted, [true, false, false]);
        assert!(ledger.are_watchers_caught_up());
    }
}
