//! A ring buffer of recent changes, from which watchers that are slightly behind catch up without
//! reading the storage engine.

use alloc::collections::VecDeque;
use alloc::sync::Arc;

use mvcc::Changes;
use units::Revision;

/// The newest revisions, without gaps, up to a total size in bytes.
#[derive(Debug)]
pub(crate) struct ChangeRing {
    changes: VecDeque<Arc<Changes>>,
    bytes: usize,
    bytes_max: usize,
}

impl ChangeRing {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { changes: VecDeque::new(), bytes: 0, bytes_max }
    }

    pub(crate) fn push(&mut self, changes: Arc<Changes>) {
        if let Some(newest) = self.changes.back() {
            assert_eq!(newest.revision.next(), changes.revision, "revisions must be consecutive");
        }
        self.bytes += cost(&changes);
        self.changes.push_back(changes);
        // This may evict even the new revision. Watchers that are behind then read it from the
        // engine.
        self.shrink_to(self.bytes_max);
    }

    /// Evicts the oldest revisions until the rest fit in `bytes_max`.
    pub(crate) fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            let Some(oldest) = self.changes.pop_front() else { break };
            self.bytes -= cost(&oldest);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.changes.clear();
        self.bytes = 0;
    }

    /// Returns whether the ring contains this revision and all later ones.
    pub(crate) fn covers(&self, revision: Revision) -> bool {
        self.changes.front().is_some_and(|oldest| oldest.revision <= revision)
    }

    /// Returns the changes from this revision on, which the ring must [cover](Self::covers).
    pub(crate) fn changes_from(&self, revision: Revision) -> impl Iterator<Item = &Arc<Changes>> {
        assert!(self.covers(revision), "the ring must contain revision {revision}");
        let oldest = self.changes.front().map_or(revision, |oldest| oldest.revision);
        let skip = usize::try_from(revision.0 - oldest.0).unwrap_or(usize::MAX);
        self.changes.range(skip.min(self.changes.len())..)
    }
}

/// Returns the approximate memory use of a revision's changes.
fn cost(changes: &Changes) -> usize {
    /// The memory of a revision in addition to its events.
    const OVERHEAD: usize = 128;
    OVERHEAD + changes.events.iter().map(mvcc::Event::memory).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use bytes::Bytes;
    use mvcc::{Event, EventKind, Previous};

    use super::*;

    #[test]
    fn the_ring_keeps_the_newest_revisions_that_fit() {
        let key = Bytes::new();
        let encoded = Bytes::from_static(&[0; 500]);
        let event =
            Event { key, kind: EventKind::Put, create: true, encoded, previous: Previous::None };
        let revision_bytes = 128 + 2 * event.memory();
        for (bytes_max, oldest) in [(3 * revision_bytes, 7), (3 * revision_bytes - 1, 8)] {
            let mut ring = ChangeRing::new(bytes_max);
            for revision in (2..10).map(Revision) {
                ring.push(Arc::new(Changes { revision, events: alloc::vec![event.clone(); 2] }));
            }
            assert!(!ring.covers(Revision(oldest - 1)));
            let kept = ring.changes_from(Revision(oldest)).map(|changes| changes.revision.0);
            assert_eq!(Vec::from_iter(kept), Vec::from_iter(oldest..10));
        }
    }
}
