//! Reconstructs the store's history from watch events, and checks that all watchers agree on it.
//!
//! Several watchers watch the same prefix on different members. The first to receive an event
//! appends it to the prefix's history. All others must then receive the same event at the same
//! position. The prefixes cover all keys, so together the histories must contain every revision and
//! every acknowledged write.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::findings::Findings;

/// A put or a deletion of one key.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Change {
    pub(super) revision: i64,
    pub(super) key: Bytes,
    pub(super) is_deletion: bool,
}

/// The sequence of changes under one prefix.
#[derive(Debug, Default)]
struct PrefixHistory {
    /// The position of the first change in `changes`. Earlier ones were trimmed.
    first: usize,
    /// The changes since the last trim. They include every change that some watcher has yet to
    /// receive.
    changes: VecDeque<Change>,
}

/// The histories of all prefixes.
#[derive(Debug)]
pub(super) struct WatchHistories {
    by_prefix: Vec<PrefixHistory>,
    /// The keys that currently exist, each with the revision of its last change.
    pub(super) keys: BTreeMap<Bytes, i64>,
    /// Acknowledged writes that no watcher has received yet, by revision.
    awaiting_event: BTreeMap<i64, Bytes>,
    /// Received changes whose writes have not been acknowledged yet, by revision.
    awaiting_ack: BTreeMap<i64, Bytes>,
    /// The histories contain all revisions up to this one.
    complete_up_to: i64,
    /// The revisions above `complete_up_to` that the histories contain.
    later_revisions: BTreeSet<i64>,
}

/// The revision of an empty store, which has no event.
const FIRST_REVISION: i64 = 1;

impl WatchHistories {
    pub(super) fn new(prefixes: usize) -> Self {
        Self {
            by_prefix: (0..prefixes).map(|_| PrefixHistory::default()).collect(),
            keys: BTreeMap::new(),
            awaiting_event: BTreeMap::new(),
            awaiting_ack: BTreeMap::new(),
            complete_up_to: FIRST_REVISION,
            later_revisions: BTreeSet::new(),
        }
    }

    /// Records a change that a watcher has received after `position` earlier ones. Returns whether
    /// this watcher is the first to receive it.
    ///
    /// # Errors
    ///
    /// Fails if another watcher has received a different change at this position.
    pub(super) fn receive(
        &mut self,
        prefix: usize,
        position: usize,
        change: Change,
        findings: &mut Findings,
    ) -> Result<bool, String> {
        let history = &mut self.by_prefix[prefix];
        // `position` is never below `first`, because only changes that all watchers have received
        // are trimmed.
        if let Some(expected) = history.changes.get(position - history.first) {
            if *expected == change {
                return Ok(false);
            }
            return Err(format!("received {change:?}, but others received {expected:?}"));
        }
        if change.is_deletion {
            self.keys.remove(&change.key);
        } else {
            self.keys.insert(change.key.clone(), change.revision);
        }
        self.mark_received(change.revision);
        match self.awaiting_event.remove(&change.revision) {
            Some(key) => check_same_key(change.revision, &key, &change.key, findings),
            None => drop(self.awaiting_ack.insert(change.revision, change.key.clone())),
        }
        self.by_prefix[prefix].changes.push_back(change);
        Ok(true)
    }

    fn mark_received(&mut self, revision: i64) {
        self.later_revisions.insert(revision);
        while self.later_revisions.remove(&(self.complete_up_to + 1)) {
            self.complete_up_to += 1;
        }
    }

    /// Records a write that a member has acknowledged.
    pub(super) fn acknowledge(&mut self, revision: i64, key: &Bytes, findings: &mut Findings) {
        match self.awaiting_ack.remove(&revision) {
            Some(received) => check_same_key(revision, key, &received, findings),
            None => drop(self.awaiting_event.insert(revision, key.clone())),
        }
    }

    /// Returns the revision of the change at `position`, or `None` if no watcher has received it
    /// yet.
    pub(super) fn next_revision(&self, prefix: usize, position: usize) -> Option<i64> {
        let history = &self.by_prefix[prefix];
        history.changes.get(position - history.first).map(|change| change.revision)
    }

    /// Returns the number of changes in a prefix's history, including trimmed ones.
    pub(super) fn len(&self, prefix: usize) -> usize {
        let history = &self.by_prefix[prefix];
        history.first + history.changes.len()
    }

    /// Returns the position after the last change at or before `revision`. A watcher that has
    /// missed changes continues there.
    pub(super) fn position_after(&self, prefix: usize, revision: i64) -> usize {
        let history = &self.by_prefix[prefix];
        history.first + history.changes.partition_point(|change| change.revision <= revision)
    }

    /// Removes the changes before `position`. All watchers must have received them.
    pub(super) fn trim(&mut self, prefix: usize, position: usize) {
        let history = &mut self.by_prefix[prefix];
        history.changes.drain(..position - history.first);
        history.first = position;
    }

    /// Returns whether the histories contain all revisions up to `revision`, and all acknowledged
    /// writes.
    pub(super) fn is_complete(&self, revision: i64) -> bool {
        self.complete_up_to >= revision && self.awaiting_event.is_empty()
    }

    /// Reports acknowledged writes and revisions that the histories do not contain.
    pub(super) fn report_missing(&self, revision: i64, findings: &mut Findings) {
        for (revision, key) in &self.awaiting_event {
            findings.add_violation(|| {
                format!(
                    "no watcher received revision {revision}, the acknowledged write of {key:?}"
                )
            });
        }
        if self.complete_up_to < revision && self.awaiting_event.is_empty() {
            let missing = self.complete_up_to + 1;
            findings
                .add_violation(|| format!("no watcher received revision {missing} of {revision}"));
        }
    }
}

fn check_same_key(revision: i64, acknowledged: &Bytes, received: &Bytes, findings: &mut Findings) {
    if acknowledged != received {
        findings.add_violation(|| {
            format!("revision {revision} wrote {acknowledged:?}, watchers received {received:?}")
        });
    }
}

#[cfg(test)]
mod tests {
    use super::{Change, Findings, WatchHistories};

    fn change(revision: i64, key: &'static str) -> Change {
        Change { revision, key: key.into(), is_deletion: false }
    }

    #[test]
    fn watchers_must_receive_the_same_changes() {
        let mut histories = WatchHistories::new(1);
        let mut findings = Findings::default();
        let mut receive = |position, change| {
            histories.receive(0, position, change, &mut findings).map_err(|_| ())
        };
        assert_eq!(receive(0, change(2, "a")), Ok(true));
        assert_eq!(receive(1, change(3, "b")), Ok(true));
        assert_eq!(receive(0, change(2, "a")), Ok(false));
        assert_eq!(receive(1, change(4, "c")), Err(()), "3 is missing");
        assert_eq!(receive(1, change(3, "b")), Ok(false));
        histories.trim(0, 1);
        assert_eq!(histories.next_revision(0, 1), Some(3));
        assert_eq!((histories.len(0), histories.position_after(0, 3)), (2, 2));
        assert_eq!(findings.violations, 0);
    }

    #[test]
    fn an_acknowledged_write_without_an_event_is_detected() {
        let mut histories = WatchHistories::new(1);
        let mut findings = Findings::default();
        histories.acknowledge(2, &"a".into(), &mut findings);
        histories.acknowledge(3, &"b".into(), &mut findings);
        histories.receive(0, 0, change(2, "a"), &mut findings).expect("the first");
        assert!(!histories.is_complete(2));
        histories.report_missing(3, &mut findings);
        assert_eq!(findings.violations, 1, "{findings:?}");
        histories.receive(0, 1, change(3, "other"), &mut findings).expect("the second");
        assert_eq!(findings.violations, 2, "a different key");
        assert!(histories.is_complete(3));
    }

    #[test]
    fn a_revision_without_an_event_is_detected() {
        let mut histories = WatchHistories::new(2);
        let mut findings = Findings::default();
        histories.receive(0, 0, change(2, "a"), &mut findings).expect("the first");
        histories.receive(1, 0, change(4, "b"), &mut findings).expect("the second");
        assert!(histories.is_complete(2) && !histories.is_complete(4));
        histories.report_missing(4, &mut findings);
        assert_eq!(findings.descriptions, ["no watcher received revision 3 of 4"]);
    }
}
