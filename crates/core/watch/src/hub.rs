//! The watch hub, which owns all streams and watchers and routes changes to them.
//!
//! A watcher is either [live](crate) or behind. Each stream has a bounded response queue, and a
//! live watcher falls behind when that queue is full.
//!
//! A *large revision* has too many events to hold in memory. The hub then pins a view, from
//! which watchers can read the events even after a compaction.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::ops::Bound;
use core::time::Duration;

use bytes::Bytes;
use mvcc::{Changes, Interval, KeyView, LargeRevision};
use units::{Revision, Time, injected_bug};

use crate::matching::WatcherIndex;
use crate::response::NO_WATCHER;
use crate::ring::ChangeRing;
use crate::scans::{ScanRequest, SharedScans};
use crate::stored::PinnedViews;
use crate::stream::{QueuedBytes, StreamState};
use crate::watcher::{WatcherKey, WatcherPhase, WatcherState};
use crate::{
    Body, Create, Effect, Event, EventSpan, PendingResponse, ReadOutcome, Response, RevisionEvents,
    StoredEvents, StreamId, StreamItem, WatchId, WatchRejection,
};

/// The ring buffer's size while there are no watchers. A small ring is enough for the common case
/// of a client that reads, and then watches from the revision of that read.
const UNWATCHED_RING_BYTES: usize = 1 << 20;

/// The maximum number of round-robin queue entries that one catch-up step examines. Each costs a
/// few map lookups, so a step takes well under a millisecond.
const STEP_VISITS_MAX: usize = 1_024;

/// The options of a hub.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Bytes of recent changes that are kept in memory for watchers that are slightly behind.
    pub ring_bytes_max: usize,
    /// The interval between progress notifications. Up to 10% of random jitter is added, so that
    /// the streams' timers do not all fire at once.
    pub progress_every: Duration,
    /// The seed for the jitter.
    pub seed: u64,
}

/// All streams and watchers. The crate's documentation lists the invariants.
///
/// After each call, call [`poll`](Self::poll) until it returns `None`. When idle, call
/// [`catch_up`](Self::catch_up) until it returns `false`.
#[derive(Debug)]
pub struct Hub {
    config: Config,
    /// The newest revision that the state machine has reported.
    revision: Revision,
    /// The lowest revision that can be read.
    compacted: Revision,
    ring: ChangeRing,
    streams: BTreeMap<StreamId, StreamState>,
    watchers: BTreeMap<WatcherKey, WatcherState>,
    /// The active watchers, indexed by the keys that they watch.
    index: WatcherIndex,
    /// The round-robin queue of streams with watchers that are behind. A stream may have been
    /// closed or have filled its response queue since it was added.
    catch_up_queue: VecDeque<StreamId>,
    /// The total size of all streams' response queues, and its limit.
    queued: QueuedBytes,
    /// The engine reads, which the watchers that are behind share.
    scans: SharedScans,
    pinned: PinnedViews,
    /// The deadline of each stream's next periodic progress notifications.
    progress_timers: BTreeSet<(Time, StreamId)>,
    jitter_state: u64,
    effects: VecDeque<Effect>,
}

/// Stream and watcher counts, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatcherCounts {
    /// The open streams.
    pub streams: usize,
    /// The watchers of all streams.
    pub watchers: usize,
    /// The watchers that have not received all events yet.
    pub behind: usize,
}

impl Hub {
    /// Creates a hub without watchers for a store at this revision. `compacted` is the lowest
    /// revision that can be read.
    #[must_use]
    pub fn new(config: Config, revision: Revision, compacted: Revision) -> Self {
        Self {
            config,
            revision,
            compacted,
            ring: ChangeRing::new(config.ring_bytes_max),
            streams: BTreeMap::new(),
            watchers: BTreeMap::new(),
            index: WatcherIndex::default(),
            catch_up_queue: VecDeque::new(),
            queued: QueuedBytes { total: 0, limit: usize::MAX },
            scans: SharedScans::default(),
            pinned: PinnedViews::default(),
            progress_timers: BTreeSet::new(),
            // The state of xorshift must not be 0.
            jitter_state: config.seed | 1,
            effects: VecDeque::new(),
        }
    }

    /// Switches to a store with a different history, for example after corrupt data was replaced.
    /// The new store's revisions can be lower, so a client that simply resumed would miss events.
    /// All watchers are therefore ended as compacted.
    pub fn reset(&mut self, revision: Revision, compacted: Revision) {
        // Clients recognize a compaction by a `compact_revision` above 0. Raising it to 1 hides no
        // event.
        self.revision = revision;
        self.compacted = compacted.max(Revision(1));
        self.ring.clear();
        self.pinned = PinnedViews::default();
        let active = self
            .watchers
            .iter()
            .filter(|(_, watcher)| !matches!(watcher.phase, WatcherPhase::Ended));
        for key in active.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.end_compacted(key);
        }
    }

    /// Handles an event.
    pub fn handle(&mut self, now: Time, event: Event) {
        match event {
            Event::Cancel { stream, id: watch_id } => self.cancel(stream, watch_id),
            Event::Changed { changes } => changes
                .into_iter()
                .for_each(|revision_changes| self.handle_changes(revision_changes)),
            Event::Close { stream } => self.close(stream),
            Event::Compacted { revision } => self.compact(revision),
            Event::Create { stream, create } => self.create(now, stream, create),
            Event::SetMemoryLimit { bytes } => self.queued.limit = bytes,
            Event::Open { stream } => {
                let previous = self.streams.insert(stream, StreamState::default());
                assert!(previous.is_none(), "a stream ID must not be reused");
            }
            Event::Progress { stream } => self.handle_progress_request(stream),
            Event::ReadDone { token, outcome } => self.handle_read_done(token, outcome),
            Event::Receipt { stream } => self.send_receipt(stream),
            Event::Restored { revision, compacted } => self.handle_restore(revision, compacted),
            Event::ResumePoint { stream } => self.send_resume_point(stream),
            Event::ResumePointsAfterCompactions { stream } => {
                self.streams.entry(stream).and_modify(|stream| stream.wants_resume_points = true);
            }
            Event::Dequeued { stream, cost } => self.handle_dequeued(stream, cost),
            Event::ChangedLarge { summary, keys } => {
                self.handle_large_revision(now, &summary, keys)
            }
        }
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) next.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        self.progress_timers
            .first()
            .map(|(deadline, _)| *deadline)
            .into_iter()
            .chain(self.pinned.deadline())
            .min()
    }

    /// Sends the periodic progress notifications that are due to idle watchers, and releases
    /// expired pinned views.
    pub fn handle_timeout(&mut self, now: Time) {
        self.pinned.release_expired(now);
        while let Some((_, stream_id)) =
            self.progress_timers.first().copied().filter(|(deadline, _)| *deadline <= now)
        {
            self.progress_timers.pop_first();
            let watch_ids: Vec<WatchId> = match self.streams.get_mut(&stream_id) {
                Some(stream) => {
                    stream.progress_at = None;
                    stream.watchers.iter().copied().collect()
                }
                None => continue,
            };
            self.arm_progress_timer(now, stream_id);
            watch_ids
                .into_iter()
                .for_each(|watch_id| self.send_periodic_progress((stream_id, watch_id)));
        }
    }

    /// Handles an [`Event::Dequeued`] for each of these costs, but only if no watcher of the stream
    /// waits for the room. They then cause neither an effect nor a catch-up step. Returns whether
    /// they were handled.
    pub fn try_dequeue(&mut self, stream: StreamId, costs: &[usize]) -> bool {
        let may_wait = self.streams.get(&stream).is_some_and(|stream| !stream.behind.is_empty());
        if may_wait && !injected_bug!(DequeueWakesNobody) {
            return false;
        }
        let scheduled = self.catch_up_queue.len();
        costs.iter().for_each(|cost| self.handle_dequeued(stream, *cost));
        assert_eq!(self.catch_up_queue.len(), scheduled, "nobody would run this catch-up step");
        true
    }

    /// Returns the next effect to execute.
    pub fn poll(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// Runs one catch-up step for the watchers that are behind. Returns `false` if none of them can
    /// make progress at the moment. A step is bounded, so it can run between two writes.
    pub fn catch_up(&mut self) -> bool {
        let served = self.serve_scan_result();
        let stepped = self.step_lagging_watcher();
        self.pinned.release_unused();
        let watchers = &self.watchers;
        let bytes_max = self.queued.step_bytes_max();
        let read = self
            .scans
            .start_read(self.revision, bytes_max, |request| waiting_watcher(watchers, request));
        let has_started_read = read.is_some();
        self.effects.extend(read.map(Effect::Read));
        served || stepped || has_started_read
    }

    /// Counts the streams and watchers, for metrics. Takes time linear in the number of watchers.
    #[must_use]
    pub fn counts(&self) -> WatcherCounts {
        let is_behind = |watcher: &&WatcherState| {
            matches!(watcher.phase, WatcherPhase::Behind { .. } | WatcherPhase::Reading { .. })
        };
        WatcherCounts {
            streams: self.streams.len(),
            watchers: self.watchers.len(),
            behind: self.watchers.values().filter(is_behind).count(),
        }
    }

    fn create(&mut self, now: Time, stream_id: StreamId, create: Create) {
        let Some(stream) = self.streams.get_mut(&stream_id) else {
            return;
        };
        let rejected = |rejection| Body::Refused(rejection);
        if create.start < Revision(0) {
            return self.deliver(stream_id, NO_WATCHER, rejected(WatchRejection::NegativeStart));
        }
        let Some(interval) = watched_interval(&create) else {
            return self.deliver(stream_id, NO_WATCHER, rejected(WatchRejection::EmptyRange));
        };
        let Some(watch_id) = stream.allocate_id(create.id) else {
            return self.deliver(stream_id, NO_WATCHER, rejected(WatchRejection::DuplicateId));
        };
        stream.watchers.insert(watch_id);
        self.index.insert(&interval, (stream_id, watch_id));
        let phase = match create.start {
            Revision(0) => WatcherPhase::Live { from: self.revision.next() },
            start if start > self.revision => {
                stream.future_starts.insert((start, watch_id));
                WatcherPhase::Live { from: start }
            }
            start => WatcherPhase::Behind { next: start },
        };
        stream.not_live += usize::from(!phase.is_live());
        let watcher = WatcherState {
            interval,
            filters: create.filters,
            wants_prev_kv: create.previous,
            wants_progress: create.progress,
            allows_fragments: create.fragment,
            start: create.start,
            phase,
            is_idle: true,
            pinned: Vec::new(),
        };
        self.watchers.insert((stream_id, watch_id), watcher);
        self.deliver(stream_id, watch_id, Body::Created);
        if create.progress {
            self.arm_progress_timer(now, stream_id);
        }
        if let WatcherPhase::Behind { next } = phase {
            self.fall_behind((stream_id, watch_id), next);
        }
    }

    fn cancel(&mut self, stream_id: StreamId, watch_id: WatchId) {
        let Some(stream) = self.streams.get_mut(&stream_id) else {
            return;
        };
        if !stream.watchers.remove(&watch_id) {
            return;
        }
        let watcher = self
            .watchers
            .remove(&(stream_id, watch_id))
            .expect("every watch ID of a stream must have a watcher");
        stream.not_live -= usize::from(!watcher.phase.is_live());
        stream.future_starts.remove(&(watcher.start, watch_id));
        self.index.remove(&watcher.interval, (stream_id, watch_id));
        self.deliver(stream_id, watch_id, Body::Canceled);
    }

    fn close(&mut self, stream_id: StreamId) {
        let Some(stream) = self.streams.remove(&stream_id) else {
            return;
        };
        assert!(
            self.queued.total >= stream.bytes(),
            "a stream's {} queued bytes must not exceed the total of {}",
            stream.bytes(),
            self.queued.total
        );
        self.queued.total -= stream.bytes();
        if let Some(deadline) = stream.progress_at {
            self.progress_timers.remove(&(deadline, stream_id));
        }
        for watch_id in stream.watchers {
            let watcher = self
                .watchers
                .remove(&(stream_id, watch_id))
                .expect("every watch ID of a stream must have a watcher");
            self.index.remove(&watcher.interval, (stream_id, watch_id));
        }
    }

    fn handle_dequeued(&mut self, stream_id: StreamId, cost: usize) {
        let Some(stream) = self.streams.get_mut(&stream_id) else {
            return;
        };
        stream.record_dequeued(cost);
        self.queued.total -= cost;
        self.schedule_catch_up(stream_id);
    }

    /// Tells the stream that all of its earlier requests have been handled.
    fn send_receipt(&mut self, stream_id: StreamId) {
        if self.streams.contains_key(&stream_id) {
            self.enqueue(stream_id, StreamItem::Receipt);
        }
    }

    fn compact(&mut self, revision: Revision) {
        if revision <= self.compacted {
            return;
        }
        self.compacted = revision;
        let subscribed = self
            .streams
            .iter()
            .filter(|(_, stream)| stream.wants_resume_points && stream.has_room());
        for stream_id in subscribed.map(|(stream_id, _)| *stream_id).collect::<Vec<_>>() {
            self.send_resume_point(stream_id);
        }
    }

    /// Tells the stream after which revision all of its watchers could be recreated without missing
    /// an event, if there is such a revision.
    fn send_resume_point(&mut self, stream_id: StreamId) {
        let Some(stream) = self.streams.get(&stream_id) else { return };
        // Compare with the next revision, not the current one: a watcher that starts at the next
        // revision can also resume after the current one.
        let can_resume = stream.is_synced(self.revision.next());
        self.enqueue(stream_id, StreamItem::ResumePoint(can_resume.then_some(self.revision)));
    }

    /// Marks a watcher as behind, and queues it to catch up from the revision `next`.
    fn fall_behind(&mut self, key: WatcherKey, next: Revision) {
        self.set_phase(key, WatcherPhase::Behind { next });
        self.streams
            .get_mut(&key.0)
            .expect("a watcher's stream must be open")
            .behind
            .push_back(key.1);
        self.schedule_catch_up(key.0);
    }

    /// Appends a stream to the round-robin queue, if it has watchers that are behind and room for
    /// more responses.
    fn schedule_catch_up(&mut self, stream_id: StreamId) {
        let stream =
            self.streams.get_mut(&stream_id).expect("only an open stream can be scheduled");
        if !stream.is_scheduled
            && !stream.behind.is_empty()
            && stream.has_room_for_events(self.queued)
        {
            stream.is_scheduled = true;
            self.catch_up_queue.push_back(stream_id);
        }
    }

    /// Takes the next lagging watcher of a stream that was just popped from the round-robin queue,
    /// and requeues the stream. Returns `None` if the stream's response queue is full, or if the
    /// stream or the watcher does not need to catch up any more.
    fn next_lagging_watcher(&mut self, stream_id: StreamId) -> Option<(WatcherKey, Revision)> {
        let stream = self.streams.get_mut(&stream_id)?;
        stream.is_scheduled = false;
        if !stream.has_room_for_events(self.queued) {
            return None;
        }
        let key = (stream_id, stream.behind.pop_front()?);
        self.schedule_catch_up(stream_id);
        match self.watchers.get(&key)?.phase {
            WatcherPhase::Behind { next } => Some((key, next)),
            WatcherPhase::Ended | WatcherPhase::Live { .. } | WatcherPhase::Reading { .. } => None,
        }
    }

    /// Delivers a new revision to all live watchers that it matches.
    fn handle_changes(&mut self, changes: Arc<Changes>) {
        assert!(changes.revision > self.revision, "changes must be in order");
        self.revision = changes.revision;
        self.ring.push(changes.clone());
        if self.watchers.is_empty() {
            return self.ring.shrink_to(UNWATCHED_RING_BYTES);
        }
        let mut matched: Vec<WatcherKey> = Vec::new();
        for event in &changes.events {
            self.index.visit(&event.key, &mut |watcher| matched.push(watcher));
        }
        // A command may change several of a watcher's keys, and the watcher must get them in one
        // response.
        matched.sort_unstable();
        matched.dedup();
        for key in matched {
            self.notify_live(key, &changes);
        }
    }

    /// Delivers the newest revision to a watcher, if it is live and has reached its start revision.
    /// If its stream's queue is full, the watcher falls behind.
    fn notify_live(&mut self, key: WatcherKey, changes: &Arc<Changes>) {
        let watcher = self.watchers.get_mut(&key).expect("every watcher in the index must exist");
        if !matches!(watcher.phase, WatcherPhase::Live { from } if from <= changes.revision) {
            return;
        }
        let Some(events) = watcher.select_events(changes) else {
            return;
        };
        // If the queue is full, the events are dropped so that a slow client uses no more memory.
        // The watcher reads them again once its stream has room.
        if self.streams[&key.0].has_room_for_live_events(self.queued)
            || self.has_room_or_fall_behind(key, changes.revision)
        {
            self.deliver_events(key, [events].to_vec());
        }
    }

    /// Handles a revision that is too large for memory. The live watchers that it may match fall
    /// behind, and read it from the engine. Its view is pinned, so that a compaction does not
    /// end them.
    fn handle_large_revision(&mut self, now: Time, summary: &LargeRevision, keys: KeyView) {
        let LargeRevision { revision, lowest, highest } = summary;
        assert_eq!(*revision, self.revision.next(), "revisions must be consecutive");
        self.revision = *revision;
        self.ring.clear();
        let keys = self.pinned.pin(now, keys);
        let mut matched = Vec::new();
        for (key, WatcherState { interval, phase, pinned, .. }) in &mut self.watchers {
            let overlaps =
                interval.contains(lowest) || (lowest..=highest).contains(&interval.start());
            if overlaps && matches!(*phase, WatcherPhase::Live { from } if from <= *revision) {
                matched.push(*key);
            } else if pinned.is_empty() {
                continue;
            }
            // This code also runs for a watcher that is still behind because of an earlier large
            // revision. That watcher needs the new view too.
            pinned.retain(|previous| previous.strong_count() > 0);
            pinned.push(keys.clone());
        }
        for key in matched {
            self.fall_behind(key, *revision);
        }
    }

    /// Advances the next watcher that is behind by one step. Watchers that need an engine read are
    /// queued for one along the way. Returns `false` if the round-robin queue is empty.
    fn step_lagging_watcher(&mut self) -> bool {
        for _ in 0..STEP_VISITS_MAX {
            let Some(stream_id) = self.catch_up_queue.pop_front() else { return false };
            let Some((key, next)) = self.next_lagging_watcher(stream_id) else { continue };
            if next > self.revision {
                self.set_phase(key, WatcherPhase::Live { from: next });
            } else if self.is_compacted_for(key, next) {
                self.end_compacted(key);
            } else if self.ring.covers(next) {
                let changes = self.ring.changes_from(next);
                let bytes_max = self.queued.step_bytes_max();
                let (events, stopped_at) = self.watchers[&key].select_step(changes, bytes_max);
                self.deliver_and_advance(key, events, stopped_at.unwrap_or(self.revision));
            } else {
                let token = self.scans.push(key, next);
                self.set_phase(key, WatcherPhase::Reading { token });
                continue;
            }
            break;
        }
        true
    }

    /// Delivers one step's worth of the last engine read's result to the next watcher that is
    /// waiting for it. Returns `false` if there is no such watcher.
    fn serve_scan_result(&mut self) -> bool {
        let Some(request) =
            self.scans.current_result().and_then(|result| result.requests.front().copied())
        else {
            return false;
        };
        let ScanRequest { key, next, .. } = request;
        let can_deliver = waiting_watcher(&self.watchers, &request).is_some()
            && self.has_room_or_fall_behind(key, next);
        let result = self
            .scans
            .current_result()
            .expect("the read result must exist while a watcher waits for it");
        result.requests.pop_front();
        if !can_deliver {
            return true;
        }
        if let Some(span) = result.spans.remove(&request.token) {
            self.deliver_stored(key, next, span);
            return true;
        }
        let first = result.changes.partition_point(|changes| changes.revision < next);
        let through = result.through;
        match self.watchers[&key]
            .select_step(result.changes[first..].iter(), self.queued.step_bytes_max())
        {
            (events, None) => self.deliver_and_advance(key, events, through),
            (events, Some(stopped_at)) => {
                result.requests.push_back(ScanRequest { next: stopped_at.next(), ..request });
                self.deliver_events(key, events);
            }
        }
        true
    }

    /// Delivers a large revision by reference. The stream reads its events from the engine when it
    /// sends them.
    fn deliver_stored(&mut self, key: WatcherKey, revision: Revision, span: EventSpan) {
        let watcher = &self.watchers[&key];
        if revision < self.compacted && watcher.pinned_view_with(revision).is_none() {
            return self.end_compacted(key);
        }
        self.enqueue_events(key, Vec::new(), Some(Arc::new(watcher.stored_events(revision, span))));
        self.deliver_and_advance(key, Vec::new(), revision);
    }

    /// Returns whether a watcher that needs the revision `next` must be ended because of a
    /// compaction. There is one exception to the usual rule. A watcher that fell behind only
    /// because of a large revision would still be live in etcd, so it continues if the ring or a
    /// pinned view has the revision.
    fn is_compacted_for(&self, key: WatcherKey, next: Revision) -> bool {
        let watcher = &self.watchers[&key];
        let is_in_ring = !watcher.pinned.is_empty() && self.ring.covers(next);
        next < self.compacted && !is_in_ring && watcher.pinned_view_with(next).is_none()
    }

    /// Returns whether the watcher's stream has room for events. If not, the watcher falls behind,
    /// and later continues from the revision `next`.
    fn has_room_or_fall_behind(&mut self, key: WatcherKey, next: Revision) -> bool {
        let has_room = self.streams[&key.0].has_room_for_events(self.queued);
        if !has_room {
            self.fall_behind(key, next);
        }
        has_room
    }

    fn handle_read_done(&mut self, token: u64, outcome: ReadOutcome) {
        let compacted = match outcome {
            ReadOutcome::Compacted { revision } => revision,
            ReadOutcome::Changes { .. } | ReadOutcome::Large { .. } => self.compacted,
        };
        for request in self.scans.finish_read(token, outcome) {
            // Skip watchers that have stopped waiting. After a `reset`, no watcher is waiting, so a
            // read of the old history cannot change the new history's compacted revision.
            if waiting_watcher(&self.watchers, &request).is_none() {
                continue;
            }
            self.compacted = self.compacted.max(compacted);
            if self.is_compacted_for(request.key, request.next) {
                self.end_compacted(request.key);
            } else {
                self.fall_behind(request.key, request.next);
            }
        }
    }

    /// Delivers `events`, after which the watcher has received everything up to `through`. The
    /// watcher then becomes live, or is queued for another step.
    fn deliver_and_advance(
        &mut self,
        key: WatcherKey,
        events: Vec<RevisionEvents>,
        through: Revision,
    ) {
        self.deliver_events(key, events);
        if through >= self.revision {
            let from = through.next();
            let from = if injected_bug!(LostWatchEvent) { from.next() } else { from };
            self.set_phase(key, WatcherPhase::Live { from });
        } else {
            // The step hit its limit, or new revisions arrived during the read.
            self.fall_behind(key, through.next());
        }
    }

    /// Ends a watcher whose next revision is compacted. Its ID stays in use until the client
    /// cancels it.
    fn end_compacted(&mut self, key: WatcherKey) {
        self.set_phase(key, WatcherPhase::Ended);
        self.index.remove(&self.watchers[&key].interval, key);
        self.deliver(key.0, key.1, Body::Compacted { revision: self.compacted });
    }

    /// Handles the replacement of the store by a snapshot. The ring is cleared, because it lacks
    /// the changes that the snapshot skipped.
    fn handle_restore(&mut self, revision: Revision, compacted: Revision) {
        // The store can be ahead of a snapshot only if its data was corrupt. Treat that as a change
        // of history.
        if revision < self.revision || compacted.max(Revision(1)) < self.compacted {
            return self.reset(revision, compacted);
        }
        // Live watchers have received everything up to the revision that the store had before the
        // snapshot.
        let next = self.revision.next();
        self.revision = revision;
        self.compacted = self.compacted.max(compacted);
        self.ring.clear();
        self.pinned = PinnedViews::default();
        let missed = self.watchers.iter().filter_map(|(key, watcher)| match watcher.phase {
            WatcherPhase::Live { from } if from.max(next) <= revision => {
                Some((*key, from.max(next)))
            }
            _ => None,
        });
        for (key, next) in missed.collect::<Vec<_>>() {
            self.fall_behind(key, next);
        }
    }

    /// Responds to a progress request, but only if every watcher of the stream has received all
    /// events. If the stream's queue is full, the request is dropped as in etcd, and the client
    /// retries.
    fn handle_progress_request(&mut self, stream_id: StreamId) {
        let Some(stream) = self.streams.get(&stream_id) else {
            return;
        };
        if stream.has_room() && stream.is_synced(self.revision) {
            self.deliver(stream_id, NO_WATCHER, Body::Progress);
        }
    }

    /// Sends a progress notification to a watcher that requested them, if it is up to date and has
    /// had no events since the timer last fired.
    fn send_periodic_progress(&mut self, key: WatcherKey) {
        let revision = self.revision;
        let watcher =
            self.watchers.get_mut(&key).expect("every watch ID of a stream must have a watcher");
        let was_idle = mem::replace(&mut watcher.is_idle, true);
        let is_due = was_idle && watcher.wants_progress && watcher.is_synced(revision);
        if is_due && self.streams[&key.0].has_room() {
            self.deliver(key.0, key.1, Body::Progress);
        }
    }

    /// Starts the stream's progress timer, unless it is already running.
    fn arm_progress_timer(&mut self, now: Time, stream_id: StreamId) {
        let period = self.config.progress_every;
        // A xorshift generator is good enough for jitter.
        self.jitter_state ^= self.jitter_state << 13;
        self.jitter_state ^= self.jitter_state >> 7;
        self.jitter_state ^= self.jitter_state << 17;
        let stream = self
            .streams
            .get_mut(&stream_id)
            .expect("only an open stream can have a progress timer");
        if stream.progress_at.is_none() {
            let permille =
                u32::try_from(self.jitter_state % 100).expect("a number below 100 must fit in u32");
            let deadline = now + period + period * permille / 1_000;
            stream.progress_at = Some(deadline);
            self.progress_timers.insert((deadline, stream_id));
        }
    }

    /// Changes a watcher's phase, and updates its stream's `not_live` count.
    fn set_phase(&mut self, key: WatcherKey, phase: WatcherPhase) {
        let watcher = self.watchers.get_mut(&key).expect("the watcher must exist");
        let stream = self.streams.get_mut(&key.0).expect("a watcher's stream must be open");
        stream.not_live += usize::from(!phase.is_live());
        stream.not_live -= usize::from(!watcher.phase.is_live());
        assert!(watcher.phase != WatcherPhase::Ended, "the ended watcher {key:?} became {phase:?}");
        watcher.phase = phase;
        if matches!(phase, WatcherPhase::Ended | WatcherPhase::Live { .. }) {
            watcher.pinned = Vec::new();
        }
    }

    /// Delivers events, if there are any. The response header carries the store's revision, which
    /// for live events is also their own.
    fn deliver_events(&mut self, key: WatcherKey, events: Vec<RevisionEvents>) {
        if !events.is_empty() {
            self.enqueue_events(key, events, None);
        }
    }

    /// Queues an events response. The events are either in `events`, or still in the engine
    /// (`stored`).
    fn enqueue_events(
        &mut self,
        key: WatcherKey,
        events: Vec<RevisionEvents>,
        stored: Option<Arc<StoredEvents>>,
    ) {
        let watcher = self.watchers.get_mut(&key).expect("the watcher must exist");
        assert!(watcher.phase != WatcherPhase::Ended, "the ended watcher {key:?} was sent events");
        watcher.is_idle = false;
        let body = Body::Events(watcher.delivery(events));
        let response = Response { id: key.1, revision: self.revision, body };
        self.enqueue(key.0, StreamItem::Response(PendingResponse { response, stored }));
    }

    /// Queues a response that has no events.
    fn deliver(&mut self, stream_id: StreamId, watch_id: WatchId, body: Body) {
        let revision = match body {
            // As in etcd, a compaction notice has no header revision.
            Body::Compacted { .. } => Revision(0),
            _ => self.revision,
        };
        self.enqueue(
            stream_id,
            StreamItem::Response(Response { id: watch_id, revision, body }.into()),
        );
    }

    fn enqueue(&mut self, stream_id: StreamId, item: StreamItem) {
        let stream =
            self.streams.get_mut(&stream_id).expect("only an open stream can receive a response");
        let cost = item.cost();
        stream.record_enqueued(cost);
        self.queued.total += cost;
        self.effects.push_back(Effect::Deliver { stream: stream_id, item });
    }
}

/// Returns the watcher that made `request`, unless it has since ended or been canceled.
fn waiting_watcher<'a>(
    watchers: &'a BTreeMap<WatcherKey, WatcherState>,
    request: &ScanRequest,
) -> Option<&'a WatcherState> {
    watchers
        .get(&request.key)
        .filter(|watcher| watcher.phase == WatcherPhase::Reading { token: request.token })
}

/// Returns the key interval of a create request, or `None` if it cannot contain a key. The rules
/// are those of range requests, except that an empty key means the lowest possible key.
fn watched_interval(create: &Create) -> Option<Interval> {
    let lowest = || Bytes::from_static(b"\0");
    let key = if create.key.is_empty() { lowest() } else { create.key.clone() };
    let watched_interval = Interval::new(key, create.range_end.clone());
    match watched_interval.bounds() {
        (Bound::Included(start), Bound::Excluded(end)) if end <= start => None,
        _ => Some(watched_interval),
    }
}
