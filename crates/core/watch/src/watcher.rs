//! A single watcher: its options, how far it has caught up, and which events it matches.
//!
//! A watcher that is behind catches up in bounded steps, between which writes can run.

use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;

use mvcc::{Changes, Interval, KeyView};
use units::{Revision, injected_bug};

use crate::stored::has_revision;
use crate::{Delivery, EventSpan, Filters, RevisionEvents, StoredEvents, StreamId, WatchId};

/// The maximum number of revisions in one catch-up response, as in etcd.
const CATCH_UP_REVISIONS_MAX: usize = 1_000;

/// The maximum number of events, matching or not, that one catch-up step examines. The step still
/// finishes the current revision. This bounds how long the step delays the next write.
const STEP_EVENTS_MAX: usize = 4_096;

/// Identifies a watcher across all streams.
pub(crate) type WatcherKey = (StreamId, WatchId);

#[derive(Debug)]
pub(crate) struct WatcherState {
    pub(crate) interval: Interval,
    pub(crate) filters: Filters,
    pub(crate) wants_prev_kv: bool,
    pub(crate) wants_progress: bool,
    pub(crate) allows_fragments: bool,
    /// The requested start revision. Progress is not reported before it is reached.
    pub(crate) start: Revision,
    pub(crate) phase: WatcherPhase,
    /// Whether the watcher has received no events since its progress timer last fired.
    pub(crate) is_idle: bool,
    /// Views that protect the watcher from compaction. This is empty unless the watcher fell
    /// behind because a revision was too large for memory. It then has a view for that
    /// revision, and for each later large one.
    pub(crate) pinned: Vec<Weak<KeyView>>,
}

/// How far a watcher has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatcherPhase {
    /// The watcher has received all events before `next`, but not all up to the newest revision.
    Behind {
        /// The first revision that the watcher has not received.
        next: Revision,
    },
    /// A compaction ended the watcher. Its ID stays in use until the client cancels it.
    Ended,
    /// The watcher has received all events, and gets new ones directly. It skips revisions before
    /// `from`.
    Live {
        /// The first revision to deliver.
        from: Revision,
    },
    /// The watcher is behind, and waits for changes from the engine.
    Reading {
        /// The token of its [`ScanRequest`](crate::scans::ScanRequest).
        token: u64,
    },
}

impl WatcherPhase {
    pub(crate) fn is_live(self) -> bool {
        matches!(self, Self::Live { .. })
    }
}

impl WatcherState {
    /// Selects the events of a revision that match the watcher. Returns `None` if there are none.
    pub(crate) fn select_events(&self, changes: &Arc<Changes>) -> Option<RevisionEvents> {
        let is_match = |event: &mvcc::Event| {
            self.interval.contains(&event.key) && self.filters.allows(event.kind)
        };
        let matching = || (0..).zip(&changes.events).filter(|(_, event)| is_match(event));
        let (count, bytes) = matching()
            .fold((0, 0), |(count, bytes), (_, event)| (count + 1, bytes + event.memory()));
        if count == 0 {
            return None;
        }
        if count == changes.events.len() {
            return Some(RevisionEvents { changes: changes.clone(), places: None });
        }
        // Share the revision's events if at least half of their memory is for this watcher.
        if 2 * bytes >= changes.events.iter().map(mvcc::Event::memory).sum() {
            let indexes = matching().map(|(index, _)| index).collect::<Vec<u32>>();
            return Some(RevisionEvents { changes: changes.clone(), places: Some(indexes) });
        }
        // Copy the events instead of sharing the revision. A queued response must not retain much
        // more memory than it is charged for.
        let events = matching().map(|(_, event)| event.clone()).collect();
        let changes = Arc::new(Changes { revision: changes.revision, events });
        Some(RevisionEvents { changes, places: None })
    }

    /// Selects the events for one catch-up step. If the step hits a limit before the end of
    /// `revisions`, also returns the last revision that it covered.
    pub(crate) fn select_step<'a>(
        &self,
        revisions: impl Iterator<Item = &'a Arc<Changes>>,
        bytes_max: usize,
    ) -> (Vec<RevisionEvents>, Option<Revision>) {
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut examined = 0;
        for changes in revisions {
            let is_full = events.len() == CATCH_UP_REVISIONS_MAX || bytes >= bytes_max;
            if is_full || examined >= STEP_EVENTS_MAX {
                return (events, Some(Revision(changes.revision.0 - 1)));
            }
            examined += changes.events.len().max(1);
            if let Some(selected) = self.select_events(changes) {
                bytes += selected.events().map(|event| event.encoded.len()).sum::<usize>();
                events.push(selected);
            }
        }
        (events, None)
    }

    /// Returns whether the watcher is live, and its start revision is at most `revision`.
    pub(crate) fn is_synced(&self, revision: Revision) -> bool {
        let is_live = self.phase.is_live() || injected_bug!(ProgressTooEarly);
        is_live && self.start <= revision
    }

    pub(crate) fn delivery(&self, revisions: Vec<RevisionEvents>) -> Delivery {
        Delivery { revisions, previous: self.wants_prev_kv, fragment: self.allows_fragments }
    }

    /// Creates a reference to the watcher's events in a large revision, which stay in the engine.
    pub(crate) fn stored_events(&self, revision: Revision, span: EventSpan) -> StoredEvents {
        let interval = self.interval.clone();
        let filters = self.filters;
        let pinned = self.pinned_view_with(revision).unwrap_or_default();
        StoredEvents { revision, span, interval, filters, pinned }
    }

    /// Returns one of the watcher's pinned views that contains `revision`.
    pub(crate) fn pinned_view_with(&self, revision: Revision) -> Option<Weak<KeyView>> {
        let contains_revision = |pinned: &&Weak<KeyView>| {
            pinned.upgrade().is_some_and(|keys| has_revision(&keys, revision))
        };
        self.pinned.iter().find(contains_revision).cloned()
    }
}
