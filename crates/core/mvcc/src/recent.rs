//! An in-memory log of recent key creations and deletions, for counting keys at a recent revision.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use units::Revision;

/// The size of each of the two segments, including overhead: about 40,000 creations and deletions
/// of typical keys. Small in tests, so that segments are dropped often.
const SEGMENT_BYTES_MAX: usize = if cfg!(test) { 1000 } else { 4 << 20 };

/// The memory of an entry in addition to its key.
const OVERHEAD_BYTES: usize = 64;

/// The key creations and deletions since some revision. The key count at a recent revision is the
/// newest count, minus the keys created since then, plus those deleted. A paginated list needs this
/// for every page after the first, because all pages are read at the first page's revision.
///
/// Memory is bounded by two segments: when the newer one is full, it replaces the older one.
/// Cloning is cheap, because each segment is a linked list that is shared with older views, and
/// a write batch only prepends a node.
#[derive(Clone, Debug)]
pub(crate) struct RecentKeyChanges {
    /// The changes of the batch that is being built.
    pending: Vec<ExistenceChange>,
    newer: ChangeSegment,
    older: ChangeSegment,
}

/// The creation or deletion of a key.
#[derive(Clone, Debug)]
pub(crate) struct ExistenceChange {
    pub(crate) revision: Revision,
    pub(crate) created: bool,
    pub(crate) key: Box<[u8]>,
}

#[derive(Clone, Debug)]
struct ChangeSegment {
    newest: Option<Arc<ChangeBatch>>,
    bytes: usize,
    /// The segment starts after this revision.
    since: Revision,
}

#[derive(Debug)]
struct ChangeBatch {
    changes: Vec<ExistenceChange>,
    older: Option<Arc<ChangeBatch>>,
}

impl RecentKeyChanges {
    /// Creates an empty log that starts after the revision `since`.
    pub(crate) fn new(since: Revision) -> Self {
        let segment = ChangeSegment { newest: None, bytes: 0, since };
        Self { pending: Vec::new(), newer: segment.clone(), older: segment }
    }

    /// Records the creation or deletion of a key. Revisions must not decrease.
    pub(crate) fn push(&mut self, revision: Revision, created: bool, key: &[u8]) {
        assert!(
            self.pending.last().is_none_or(|last| last.revision <= revision),
            "revision {revision} is out of order"
        );
        self.pending.push(ExistenceChange { revision, created, key: key.into() });
    }

    /// Moves the pending changes into the newer segment. `revision` is the last revision of their
    /// batch.
    pub(crate) fn finish_batch(&mut self, revision: Revision) {
        if self.pending.is_empty() {
            return;
        }
        let changes = mem::take(&mut self.pending);
        let older = self.newer.newest.take();
        self.newer.bytes +=
            changes.iter().map(|change| OVERHEAD_BYTES + change.key.len()).sum::<usize>();
        self.newer.newest = Some(Arc::new(ChangeBatch { changes, older }));
        if self.newer.bytes > SEGMENT_BYTES_MAX {
            let empty = ChangeSegment { newest: None, bytes: 0, since: revision };
            self.older = mem::replace(&mut self.newer, empty);
        }
    }

    /// Returns the creations and deletions after `revision`, newest first, or `None` if some of
    /// them have been dropped.
    pub(crate) fn changes_after(
        &self,
        revision: Revision,
    ) -> Option<impl Iterator<Item = &ExistenceChange>> {
        if revision < self.older.since {
            return None;
        }
        let flushed = self.newer.batches().chain(self.older.batches());
        let all =
            self.pending.iter().rev().chain(flushed.flat_map(|batch| batch.changes.iter().rev()));
        Some(all.take_while(move |change| change.revision > revision))
    }
}

impl ChangeSegment {
    fn batches(&self) -> impl Iterator<Item = &ChangeBatch> {
        core::iter::successors(self.newest.as_deref(), |batch| batch.older.as_deref())
    }
}

impl Drop for ChangeBatch {
    /// Drops the list iteratively, because recursing through thousands of nodes would overflow the
    /// stack.
    fn drop(&mut self) {
        let mut next = self.older.take();
        while let Some(mut batch) = next.and_then(Arc::into_inner) {
            next = batch.older.take();
        }
    }
}
