//! Watch events that stay in the storage engine until they are sent.
//!
//! One revision, such as a range deletion, can be as large as the keyspace. A watcher's response
//! then holds only the positions (sub revisions) of its events, and the stream reads the events as
//! fast as the client consumes them. To keep the events readable after a compaction, a view
//! that contains them is *pinned* (retained) for a limited time.

use alloc::collections::VecDeque;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use core::iter;
use core::time::Duration;

use mvcc::{Changes, Event, Fault, Interval, KeyView, RevisionKey, Step};
use units::{Revision, Time};

use crate::{Body, Filters, Response, RevisionEvents};

/// The memory limit for one batch of events. A single event may exceed it.
const BATCH_BYTES: usize = 128 << 10;

/// How long a view stays pinned. A view keeps obsolete engine files on disk, so a stalled
/// client must not hold it for long.
const PIN_TIME_MAX: Duration = Duration::from_secs(60);

/// The maximum number of pinned views. Each can keep the engine's write buffers in memory.
const PINNED_MAX: usize = 2;

/// A response whose events may still be in the engine.
#[derive(Clone, Debug)]
pub struct PendingResponse {
    /// The response. It contains no events if `stored` is set.
    pub response: Response,
    /// The events of a large revision.
    pub stored: Option<Arc<StoredEvents>>,
}

impl From<Response> for PendingResponse {
    fn from(response: Response) -> Self {
        Self { response, stored: None }
    }
}

impl PendingResponse {
    /// Returns the number of events, whether they are in memory or in the engine.
    #[must_use]
    pub fn events(&self) -> usize {
        self.stored.as_ref().map_or_else(|| self.response.events(), |stored| stored.span.count)
    }

    /// Returns the response with all its events loaded into memory, or `None` if they are
    /// compacted. `newest` is the latest view of the keyspace.
    ///
    /// # Errors
    ///
    /// Returns a `Fault` if the engine cannot be read.
    pub fn load(&self, newest: &KeyView) -> Result<Option<Response>, Fault> {
        let mut response = self.response.clone();
        if let (Some(stored), Body::Events(delivery)) = (&self.stored, &mut response.body) {
            let Some(source) = stored.source(newest) else { return Ok(None) };
            let mut changes = Changes { revision: stored.revision, events: Vec::new() };
            for item in stored.read(&source, 0) {
                let (_, mut event) = item?;
                source.resolve_previous(stored.revision, &mut event)?;
                changes.events.push(event);
            }
            delivery.revisions.push(RevisionEvents { changes: Arc::new(changes), places: None });
        }
        Ok(Some(response))
    }
}

/// A reference to one watcher's events in one revision, which are still in the engine.
#[derive(Clone, Debug)]
pub struct StoredEvents {
    /// The revision of the events.
    pub revision: Revision,
    pub(crate) span: EventSpan,
    pub(crate) interval: Interval,
    pub(crate) filters: Filters,
    /// A view that contains the events even after a compaction, for as long as it is pinned.
    pub(crate) pinned: Weak<KeyView>,
}

/// The first and last sub revision of a watcher's events, and their count. Non-matching events may
/// lie in between.
#[derive(Clone, Copy, Debug)]
pub struct EventSpan {
    pub(crate) first: u32,
    pub(crate) last: u32,
    pub(crate) count: usize,
}

impl StoredEvents {
    /// Returns the view to read the events from: the pinned one if it still exists, and
    /// otherwise `newest`. Returns `None` if the events are compacted.
    #[must_use]
    pub fn source(&self, newest: &KeyView) -> Option<KeyView> {
        let pinned = self.pinned.upgrade();
        let source = pinned.as_deref().unwrap_or(newest);
        has_revision(source, self.revision).then(|| source.clone())
    }

    /// Returns whether any events remain at or after the sub revision `position`.
    #[must_use]
    pub fn reaches(&self, position: usize) -> bool {
        position <= self.span.last as usize
    }

    /// Reads the events from the sub revision `position` on. Each event is paired with the position
    /// at which to resume after it. Call [`KeyView::resolve_previous`] on an event whose previous
    /// value is needed.
    pub fn read(
        &self,
        source: &KeyView,
        position: usize,
    ) -> impl Iterator<Item = Result<(usize, Event), Fault>> {
        let mut batch = VecDeque::new();
        let mut next = position.max(self.span.first as usize);
        iter::from_fn(move || {
            if batch.is_empty() && self.reaches(next) {
                match self.read_batch(source, next) {
                    Ok(new_batch) => batch = new_batch,
                    Err(fault) => return Some(Err(fault)),
                }
            }
            batch.pop_front().inspect(|(resume_at, _)| next = *resume_at).map(Ok)
        })
    }

    fn read_batch(
        &self,
        source: &KeyView,
        position: usize,
    ) -> Result<VecDeque<(usize, Event)>, Fault> {
        let revision_key = |sub| RevisionKey { main: self.revision, sub };
        let first = u32::try_from(position).expect("a position within the span must fit in u32");
        let mut batch = VecDeque::new();
        let mut bytes = 0;
        source.each_change(revision_key(first)..=revision_key(self.span.last), &mut |change| {
            if self.interval.contains(change.key()) && self.filters.allows(change.kind()) {
                let event = change.event();
                bytes += event.memory();
                batch.push_back((change.at().sub as usize + 1, event));
            }
            if bytes < BATCH_BYTES { Step::Next } else { Step::Stop }
        })?;
        Ok(batch)
    }
}

/// The pinned views, each with its expiry time. They protect a watcher from compaction if it
/// fell behind only because a revision was too large for memory. Watchers and responses hold weak
/// references to them.
#[derive(Debug, Default)]
pub(crate) struct PinnedViews(VecDeque<(Time, Arc<KeyView>)>);

impl PinnedViews {
    pub(crate) fn pin(&mut self, now: Time, keys: KeyView) -> Weak<KeyView> {
        self.release_unused();
        if self.0.len() == PINNED_MAX {
            self.0.pop_front();
        }
        let keys = Arc::new(keys);
        let weak = Arc::downgrade(&keys);
        self.0.push_back((now + PIN_TIME_MAX, keys));
        weak
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.0.front().map(|(expires_at, _)| *expires_at)
    }

    pub(crate) fn release_expired(&mut self, now: Time) {
        self.0.retain(|(expires_at, _)| *expires_at > now);
    }

    pub(crate) fn release_unused(&mut self) {
        self.0.retain(|(_, keys)| Arc::weak_count(keys) > 0);
    }
}

/// Returns whether the changes of `revision` can be read from the view.
pub(crate) fn has_revision(keys: &KeyView, revision: Revision) -> bool {
    (keys.compacted()..=keys.revision()).contains(&revision)
}

#[cfg(test)]
mod tests {
    use backend::{Backend, MemBackend, MemDisk};
    use mvcc::{Group, Heads};
    use units::LeaseId;

    use super::*;

    /// Returns a revision that puts 20 keys, of which four fill a batch, and a reference to the
    /// events of all but its first and last key.
    fn large_revision() -> (KeyView, StoredEvents) {
        let engine = MemBackend::open(&MemDisk::new()).unwrap();
        let mut group = Group::new(&KeyView::open(engine.view()).unwrap(), Heads::new());
        for key in 1..=20 {
            group.put(&[key].to_vec().into(), &[0; BATCH_BYTES / 4], LeaseId::NONE).unwrap();
        }
        group.end();
        engine.write(group.finish().0).unwrap();
        let events = StoredEvents {
            revision: Revision(2),
            span: EventSpan { first: 1, last: 18, count: 18 },
            interval: Interval::all(),
            filters: Filters::default(),
            pinned: Weak::new(),
        };
        (KeyView::open(engine.view()).unwrap(), events)
    }

    #[test]
    fn stored_events_are_read_in_bounded_batches_from_any_position() {
        let (keys, events) = large_revision();
        assert_eq!(events.read_batch(&keys, 1).unwrap().len(), 4);
        for (position, first_key) in [(0, 2), (7, 8), (18, 19), (19, 20)] {
            let read = events.read(&keys, position).map(Result::unwrap);
            let expected = (first_key..20).map(|key| (usize::from(key), key));
            assert!(read.map(|(resume_at, event)| (resume_at, event.key[0])).eq(expected));
        }
    }

    #[test]
    fn stored_events_skip_other_keys_and_filtered_kinds() {
        let (keys, all) = large_revision();
        let interval = Interval::new([5].to_vec().into(), [8].to_vec().into());
        let some_keys = StoredEvents { interval, ..all.clone() };
        let no_puts =
            StoredEvents { filters: Filters { omits_puts: true, omits_deletes: false }, ..all };
        assert_eq!([some_keys, no_puts].map(|events| events.read(&keys, 0).count()), [3, 0]);
    }

    #[test]
    fn pinned_views_are_limited_in_number_and_in_time() {
        let keys = large_revision().0;
        let mut pinned = PinnedViews::default();
        let times = [1, 2, 3].map(|seconds| Time(Duration::from_secs(seconds)));
        let pins = times.map(|now| pinned.pin(now, keys.clone()));
        assert_eq!(pins.each_ref().map(Weak::strong_count), [0, 1, 1]);
        assert_eq!(pinned.deadline(), Some(times[1] + PIN_TIME_MAX));
        pinned.release_expired(times[1] + PIN_TIME_MAX);
        assert_eq!(pins.each_ref().map(Weak::strong_count), [0, 0, 1]);
    }
}
