//! The keyspace's in-memory state, [`Store`], and the [`KeyView`] that pairs it with a view of the
//! storage engine.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::ops::{Bound, RangeInclusive};

use backend::{Direction, Fault, Projection, Step, View};
use bytes::Bytes;
use units::Revision;

use crate::change::{Changes, Event, Previous, Selection, StoredChange};
use crate::fences::Fences;
use crate::reader::Reader;
use crate::recent::RecentKeyChanges;
use crate::revision::RevisionKey;
use crate::size;
use crate::tables::scan;
use crate::tables::{
    COMPACT_FINISHED, COMPACT_SCHEDULED, CURRENT, KEYSPACE, REVISIONS, StoredVersion, corrupt_table,
};

/// The revision of an empty store, as in etcd.
const FIRST_REVISION: Revision = Revision(1);

/// The compacted revision of a store that was never compacted, as in etcd.
const NEVER_COMPACTED: Revision = Revision(-1);

/// Appended to the stored revision once the store contains a key longer than
/// [`PLAIN_KEY_BYTES_MAX`](crate::PLAIN_KEY_BYTES_MAX). Older releases, which would misread such
/// keys, then fail to parse the revision and stop. The cluster's command level is not a sufficient
/// guard, because a restored snapshot can contain long keys at any level.
const LONG_KEYS_MARKER: &[u8] = b"long keys";

/// The keyspace's in-memory state: revisions, size and key counts. It is small and cheap to clone.
#[derive(Clone, Debug)]
pub struct Store {
    /// The newest revision.
    pub revision: Revision,
    /// Reads below this revision are refused; −1 if nothing was ever compacted.
    pub compacted: Revision,
    /// History below this revision has been removed. It is lower than `compacted` while a
    /// compaction runs.
    pub finished: Revision,
    /// The size of live data and history in bytes, the same on every member.
    pub size: u64,
    /// The target revision of a compaction that was unfinished when the store was opened, or −1.
    /// Versions superseded up to this revision may already be removed.
    pub(crate) interrupted_compaction: Revision,
    /// Whether the store has ever contained a key that is too long for older releases.
    pub(crate) has_long_keys: bool,
    /// The key counts for each block of adjacent keys.
    pub(crate) fences: Fences,
    pub(crate) recent: RecentKeyChanges,
    /// An identity token, shared by all states that descend from one [`open`](Self::open) call and
    /// therefore have the same history.
    pub(crate) identity: Arc<()>,
}

impl Store {
    /// Loads the state from the engine. Reads no keys, unless the size must be recomputed. That
    /// happens once for a data directory in the older on-disk format 1.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn open(view: &dyn View) -> Result<Self, Fault> {
        let scheduled = read_revision(view, COMPACT_SCHEDULED)?.unwrap_or(NEVER_COMPACTED);
        let finished = read_revision(view, COMPACT_FINISHED)?.unwrap_or(NEVER_COMPACTED);
        let compacted = scheduled.max(finished);
        // The stored current revision is normally at least as high as the newest version and the
        // compacted revision. Take the maximum in case the engine was populated in some other way.
        let current = read_revision(view, CURRENT)?.unwrap_or(FIRST_REVISION);
        let revision = current.max(newest_stored_revision(view)?).max(compacted);
        // A compaction's progress is not stored, so an unfinished one may have removed any of its
        // versions.
        let interrupted_compaction = if finished < compacted { compacted } else { NEVER_COMPACTED };
        let fences = Fences::open(view)?;
        let recent = RecentKeyChanges::new(revision);
        let has_long_keys =
            view.get(KEYSPACE, CURRENT)?.is_some_and(|value| value.ends_with(LONG_KEYS_MARKER));
        let mut store = Self {
            revision,
            compacted,
            finished,
            size: 0,
            interrupted_compaction,
            has_long_keys,
            fences,
            recent,
            identity: Arc::default(),
        };
        store.size = size::open(view, &store)?;
        Ok(store)
    }

    /// Encodes the current revision, followed by the long-key marker if needed.
    pub(crate) fn encode_revision(&self) -> Vec<u8> {
        [
            &self.revision.0.to_be_bytes()[..],
            if self.has_long_keys { LONG_KEYS_MARKER } else { &[] },
        ]
        .concat()
    }

    /// Subtracts the size of removed versions. Saturates at 0 instead of panicking: the size is
    /// used only for the quota, so a miscount must not stop every member at once.
    pub(crate) fn subtract_size(&mut self, bytes: u64) {
        self.size = self.size.saturating_sub(bytes);
    }
}

/// Reads the revision that is stored under `name` in the `keyspace` table.
fn read_revision(view: &dyn View, name: &[u8]) -> Result<Option<Revision>, Fault> {
    let Some(bytes) = view.get(KEYSPACE, name)? else {
        return Ok(None);
    };
    let bytes = <[u8; 8]>::try_from(bytes.strip_suffix(LONG_KEYS_MARKER).unwrap_or(&bytes))
        .map_err(|_| corrupt_table(KEYSPACE, "a revision has the wrong length"))?;
    Ok(Some(Revision(i64::from_be_bytes(bytes))))
}

/// Returns the main revision of the newest stored version.
fn newest_stored_revision(view: &dyn View) -> Result<Revision, Fault> {
    let mut last = FIRST_REVISION;
    let full_range = (Bound::Unbounded, Bound::Unbounded);
    scan(view, REVISIONS, full_range, (Direction::Descending, Projection::Keys), &mut |key, _| {
        let at = RevisionKey::decode(key)
            .ok_or_else(|| corrupt_table(REVISIONS, "a key is not a revision"))?;
        last = at.main;
        Ok(Step::Stop)
    })?;
    Ok(last)
}

/// An immutable state of the keyspace. It is cheap to clone and can be read on any thread.
#[derive(Clone)]
pub struct KeyView {
    view: Arc<dyn View>,
    store: Arc<Store>,
}

impl KeyView {
    /// Combines a view with the matching in-memory state.
    #[must_use]
    pub fn new(view: Arc<dyn View>, store: Arc<Store>) -> Self {
        Self { view, store }
    }

    /// Opens the keyspace in an engine.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn open(view: Arc<dyn View>) -> Result<Self, Fault> {
        let store = Arc::new(Store::open(&*view)?);
        Ok(Self { view, store })
    }

    /// Returns the engine view, through which other crates read their own tables.
    #[must_use]
    pub fn view(&self) -> &Arc<dyn View> {
        &self.view
    }

    /// Returns the in-memory state.
    #[must_use]
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Returns the newest revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.store.revision
    }

    /// Returns the compacted revision, below which reads are refused, or −1 if there has been no
    /// compaction.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.store.compacted
    }

    /// Returns the size of live data and history in bytes. It is the same on every member and with
    /// every engine.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.store.size
    }

    /// Returns a reader of this state.
    #[must_use]
    pub fn reader(&self) -> Reader<'_> {
        Reader::new(&*self.view, &self.store, self.store.revision)
    }

    /// Returns the selected changes of the revisions `from..=to` in order, and the revision up to
    /// which the result is complete. Compacted changes are silently missing, so compare `from` with
    /// [`compacted`](Self::compacted) first.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn select(
        &self,
        from: Revision,
        to: Revision,
        selection: Selection<'_>,
    ) -> Result<(Vec<Arc<Changes>>, Revision), Fault> {
        self.reader().select(from, to, selection)
    }

    /// Returns all changes of the revisions `from..=to`, stopping after the revision that exceeds
    /// `bytes_max`. See [`select`](Self::select).
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn changes(
        &self,
        from: Revision,
        to: Revision,
        bytes_max: usize,
    ) -> Result<Vec<Arc<Changes>>, Fault> {
        let wants = &mut |_, _: &[u8]| true;
        let selection = Selection {
            wants,
            kept_bytes_max: bytes_max,
            read_bytes_max: usize::MAX,
            revision_bytes_max: usize::MAX,
        };
        Ok(self.select(from, to, selection)?.0)
    }

    /// Visits the changes at `positions` in order, without buffering them. Compacted changes are
    /// skipped.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn each_change(
        &self,
        positions: RangeInclusive<RevisionKey>,
        visit: &mut dyn FnMut(&StoredChange<'_>) -> Step,
    ) -> Result<(), Fault> {
        self.reader().each_change(positions, visit)
    }

    /// Corrects [`Event::previous`] in an event that was built from a [`StoredChange`]. Afterwards
    /// the field holds the key's state before `revision`, even if that revision changed the key
    /// more than once.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn resolve_previous(&self, revision: Revision, event: &mut Event) -> Result<(), Fault> {
        let before = Revision(revision.0 - 1);
        if event.may_repeat_key(revision) && before >= self.store.compacted {
            let record = self.reader().get(&event.key, before)?;
            event.previous = record.map_or(Previous::None, |record| Previous::Record(record.bytes));
        }
        Ok(())
    }

    /// Returns the event's `prev_kv`: the encoded `KeyValue` that its key had before `revision`.
    /// Returns `None` if the key did not exist, or if that version is compacted.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn previous(&self, revision: Revision, event: &Event) -> Result<Option<Bytes>, Fault> {
        // etcd reads `prev_kv` at the preceding revision, so there is none if that revision is
        // compacted. Check this first, so that an event in memory gives the same result as one read
        // from the engine.
        if revision.0 - 1 < self.store.compacted.0 {
            return Ok(None);
        }
        let mut at = match &event.previous {
            Previous::None => return Ok(None),
            Previous::Record(record) => return Ok(Some(record.clone())),
            Previous::At(at) => *at,
        };
        loop {
            // Follow the links back to the first version that is older than `revision`.
            let Some(value) = self.view.get(REVISIONS, &at.encode())? else {
                return Ok(None);
            };
            let version = StoredVersion::read(&value)?;
            if at.main < revision {
                return Ok(Some(version.shared_record(&value)));
            }
            match version.previous {
                Some(previous) => at = previous,
                None => return Ok(None),
            }
        }
    }
}

impl fmt::Debug for KeyView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyView").field("store", &self.store).finish_non_exhaustive()
    }
}
