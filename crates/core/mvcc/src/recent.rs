//! The keys that were created and deleted recently.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use units::Revision;

/// Bytes of each half, with overhead: about 40,000 creations and deletions of keys of the usual
/// length. Small in tests, so that halves are dropped often there.
const SEGMENT_BYTES_MAX: usize = if cfg!(test) { 1000 } else { 4 << 20 };

/// Bytes of an element besides its key.
const OVERHEAD_BYTES: usize = 64;

/// The creations and deletions of keys since some revision. With them the count at a recent
/// revision follows from the newest count: subtract the keys created since, and add those deleted.
/// The pages after the first one of a long list are counted this way.
///
/// The memory is bounded: when the newer half is full, it becomes the older half, and the former
/// older half is dropped. Cloning is cheap: a batch adds one link in front of a list that it shares
/// with older snapshots.
#[derive(Clone, Debug)]
pub(crate) struct RecentKeyChanges {
    /// The elements of the current group.
    pending: Vec<ExistenceChange>,
    newer: ChangeSegment,
    older: ChangeSegment,
}

/// The creation or the deletion of a key.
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
    /// The half contains every change above this revision.
    since: Revision,
}

#[derive(Debug)]
struct ChangeBatch {
    changes: Vec<ExistenceChange>,
    older: Option<Arc<ChangeBatch>>,
}

impl RecentKeyChanges {
    /// An empty list that starts after this revision.
    pub(crate) fn new(since: Revision) -> Self {
        let segment = ChangeSegment { newest: None, bytes: 0, since };
        Self { pending: Vec::new(), newer: segment.clone(), older: segment }
    }

    /// Adds the creation or the deletion of a key. Revisions must not decrease.
    pub(crate) fn push(&mut self, revision: Revision, created: bool, key: &[u8]) {
        assert!(
            self.pending.last().is_none_or(|last| last.revision <= revision),
            "revision {revision} is out of order"
        );
        self.pending.push(ExistenceChange { revision, created, key: key.into() });
    }

    /// Ends the current group, whose last revision is `revision`.
    pub(crate) fn seal(&mut self, revision: Revision) {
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

    /// The creations and deletions above a revision, the newest first. `None` if some of them have
    /// been dropped.
    pub(crate) fn changes_after(
        &self,
        revision: Revision,
    ) -> Option<impl Iterator<Item = &ExistenceChange>> {
        if revision < self.older.since {
            return None;
        }
        let sealed = self.newer.batches().chain(self.older.batches());
        let all =
            self.pending.iter().rev().chain(sealed.flat_map(|batch| batch.changes.iter().rev()));
        Some(all.take_while(move |change| change.revision > revision))
    }
}

impl ChangeSegment {
    fn batches(&self) -> impl Iterator<Item = &ChangeBatch> {
        core::iter::successors(self.newest.as_deref(), |batch| batch.older.as_deref())
    }
}

impl Drop for ChangeBatch {
    /// Drops the links in a loop, because recursion over thousands of them would overflow the
    /// stack.
    fn drop(&mut self) {
        let mut next = self.older.take();
        while let Some(mut batch) = next.and_then(Arc::into_inner) {
            next = batch.older.take();
        }
    }
}
