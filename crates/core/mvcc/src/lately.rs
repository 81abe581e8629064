//! The keys that were created and deleted recently.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use units::Revision;

/// Bytes of each half, with overhead: about 40,000 creations and deletions of keys of the usual
/// length. Small in tests, so that halves are dropped often there.
const HALF_BYTES_MAX: usize = if cfg!(test) { 1000 } else { 4 << 20 };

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
pub(crate) struct Lately {
    /// The elements of the current group.
    open: Vec<Toggle>,
    newer: Half,
    older: Half,
}

/// The creation or the deletion of a key.
#[derive(Clone, Debug)]
pub(crate) struct Toggle {
    pub(crate) revision: Revision,
    pub(crate) created: bool,
    pub(crate) key: Box<[u8]>,
}

#[derive(Clone, Debug)]
struct Half {
    newest: Option<Arc<Link>>,
    bytes: usize,
    /// The half contains every change above this revision.
    since: Revision,
}

#[derive(Debug)]
struct Link {
    toggles: Vec<Toggle>,
    older: Option<Arc<Link>>,
}

impl Lately {
    /// An empty list that starts after this revision.
    pub(crate) fn new(since: Revision) -> Self {
        let half = Half { newest: None, bytes: 0, since };
        Self { open: Vec::new(), newer: half.clone(), older: half }
    }

    /// Adds the creation or the deletion of a key. Revisions must not decrease.
    pub(crate) fn push(&mut self, revision: Revision, created: bool, key: &[u8]) {
        assert!(
            self.open.last().is_none_or(|last| last.revision <= revision),
            "revision {revision} is out of order"
        );
        self.open.push(Toggle { revision, created, key: key.into() });
    }

    /// Ends the current group, whose last revision is `revision`.
    pub(crate) fn seal(&mut self, revision: Revision) {
        if self.open.is_empty() {
            return;
        }
        let toggles = mem::take(&mut self.open);
        let older = self.newer.newest.take();
        self.newer.bytes += toggles.iter().map(|one| OVERHEAD_BYTES + one.key.len()).sum::<usize>();
        self.newer.newest = Some(Arc::new(Link { toggles, older }));
        if self.newer.bytes > HALF_BYTES_MAX {
            let empty = Half { newest: None, bytes: 0, since: revision };
            self.older = mem::replace(&mut self.newer, empty);
        }
    }

    /// The creations and deletions above a revision, the newest first. `None` if some of them have
    /// been dropped.
    pub(crate) fn above(&self, revision: Revision) -> Option<impl Iterator<Item = &Toggle>> {
        if revision < self.older.since {
            return None;
        }
        let sealed = self.newer.links().chain(self.older.links());
        let all = self.open.iter().rev().chain(sealed.flat_map(|link| link.toggles.iter().rev()));
        Some(all.take_while(move |toggle| toggle.revision > revision))
    }
}

impl Half {
    fn links(&self) -> impl Iterator<Item = &Link> {
        core::iter::successors(self.newest.as_deref(), |link| link.older.as_deref())
    }
}

impl Drop for Link {
    /// Drops the links in a loop, because recursion over thousands of them would overflow the
    /// stack.
    fn drop(&mut self) {
        let mut next = self.older.take();
        while let Some(mut link) = next.and_then(Arc::into_inner) {
            next = link.older.take();
        }
    }
}
