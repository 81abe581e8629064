//! Events that stay in the engine until they are sent.
//!
//! One revision can be as large as the keyspace. A watcher then receives only the positions of its
//! events, and its stream reads them while the client accepts them.

use alloc::collections::VecDeque;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use core::iter;
use core::time::Duration;

use mvcc::{Changes, Event, Fault, Interval, RevisionKey, Snapshot, Step};
use units::{Revision, Time};

use crate::{Body, Filters, Response, RevisionEvents};

/// The memory of the events that are read at once. A single event may exceed it.
const BATCH_BYTES: usize = 128 << 10;

/// The time for which a snapshot is kept. It keeps old files of the engine on the disk, so a client
/// that does not read must not hold it for long.
const PIN_TIME_MAX: Duration = Duration::from_secs(60);

/// Snapshots that are kept at once. Each can keep the engine's write buffers in memory.
const PINNED_MAX: usize = 2;

/// A response whose events may still be in the engine.
#[derive(Clone, Debug)]
pub struct PendingResponse {
    /// The response. It has no events if they are `stored`.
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
    /// The number of its events, in memory or in the engine.
    #[must_use]
    pub fn events(&self) -> usize {
        self.stored.as_ref().map_or_else(|| self.response.events(), |stored| stored.span.count)
    }

    /// The response with all its events in memory; `None` if they are compacted.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn load(&self, newest: &Snapshot) -> Result<Option<Response>, Fault> {
        let mut response = self.response.clone();
        if let (Some(stored), Body::Events(delivery)) = (&self.stored, &mut response.body) {
            let Some(source) = stored.source(newest) else { return Ok(None) };
            let mut changes = Changes { revision: stored.revision, events: Vec::new() };
            for read in stored.read(&source, 0) {
                let (_, mut event) = read?;
                source.resolve_previous(stored.revision, &mut event)?;
                changes.events.push(event);
            }
            delivery.picked.push(RevisionEvents { changes: Arc::new(changes), places: None });
        }
        Ok(Some(response))
    }
}

/// The events of one revision for one watcher, in the engine.
#[derive(Clone, Debug)]
pub struct StoredEvents {
    /// Their revision.
    pub revision: Revision,
    pub(crate) span: EventSpan,
    pub(crate) interval: Interval,
    pub(crate) filters: Filters,
    /// A snapshot that contains them even after a compaction, as long as the hub keeps it.
    pub(crate) pinned: Weak<Snapshot>,
}

/// Where a watcher's events are within their revision. Other events can be between them.
#[derive(Clone, Copy, Debug)]
pub struct EventSpan {
    pub(crate) first: u32,
    pub(crate) last: u32,
    pub(crate) count: usize,
}

impl StoredEvents {
    /// The snapshot from which to read the events; `None` if they are compacted.
    #[must_use]
    pub fn source(&self, newest: &Snapshot) -> Option<Snapshot> {
        let pinned = self.pinned.upgrade();
        let source = pinned.as_deref().unwrap_or(newest);
        has_revision(source, self.revision).then(|| source.clone())
    }

    /// Whether there are events from this position in the revision on.
    #[must_use]
    pub fn reaches(&self, position: usize) -> bool {
        position <= self.span.last as usize
    }

    /// Reads the events from a position on, each with the position after it. Call
    /// [`Snapshot::resolve_previous`] for an event whose previous value is needed.
    pub fn read(
        &self,
        source: &Snapshot,
        position: usize,
    ) -> impl Iterator<Item = Result<(usize, Event), Fault>> {
        let (mut batch, mut next) = (VecDeque::new(), position.max(self.span.first as usize));
        iter::from_fn(move || {
            if batch.is_empty() && self.reaches(next) {
                match self.read_batch(source, next) {
                    Ok(read) => batch = read,
                    Err(fault) => return Some(Err(fault)),
                }
            }
            batch.pop_front().inspect(|(after, _)| next = *after).map(Ok)
        })
    }

    fn read_batch(
        &self,
        source: &Snapshot,
        position: usize,
    ) -> Result<VecDeque<(usize, Event)>, Fault> {
        let at = |sub| RevisionKey { main: self.revision, sub };
        let first = u32::try_from(position).expect("the span reaches the position");
        let (mut batch, mut bytes) = (VecDeque::new(), 0);
        source.each_change(at(first)..=at(self.span.last), &mut |change| {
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

/// Snapshots that protect watchers from a compaction, if they fell behind only because their events
/// were too large for memory. Watchers and responses refer to them weakly.
#[derive(Debug, Default)]
pub(crate) struct PinnedSnapshots(VecDeque<(Time, Arc<Snapshot>)>);

impl PinnedSnapshots {
    pub(crate) fn pin(&mut self, now: Time, snapshot: Snapshot) -> Weak<Snapshot> {
        self.release_unused();
        if self.0.len() == PINNED_MAX {
            self.0.pop_front();
        }
        let snapshot = Arc::new(snapshot);
        let weak = Arc::downgrade(&snapshot);
        self.0.push_back((now + PIN_TIME_MAX, snapshot));
        weak
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.0.front().map(|(expires_at, _)| *expires_at)
    }

    pub(crate) fn release_expired(&mut self, now: Time) {
        self.0.retain(|(expires_at, _)| *expires_at > now);
    }

    pub(crate) fn release_unused(&mut self) {
        self.0.retain(|(_, snapshot)| Arc::weak_count(snapshot) > 0);
    }
}

/// Whether the changes of a revision can be read from the snapshot.
pub(crate) fn has_revision(snapshot: &Snapshot, revision: Revision) -> bool {
    (snapshot.compacted()..=snapshot.revision()).contains(&revision)
}
