//! The ring buffer of a feed (an upstream watcher that several clients share). It holds the feed's
//! recent events, and tracks how far each client stream has read.

use std::collections::{HashMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

use parking_lot::Mutex;
use proto::etcdserverpb::ResponseHeader;
use services::Status;

use super::batch::EventBatch;

/// The size above which a ring evicts events even if slow streams have not read them yet. A stream
/// that keeps reading lags by much less, because every event wakes it.
pub(super) const RING_BYTES_MAX: usize = 8 << 20;

/// The memory budget for all rings of a layer. Above it, a ring that receives events shrinks to
/// [`RETAINED_BYTES_MAX`], and its slow streams fetch their events from the upstream again.
pub(super) const ALL_RINGS_BYTES_MAX: usize = 256 << 20;

/// The size up to which a ring retains events that all streams have already read. They serve new
/// watchers that start at a recent revision. The limit is small, because there can be many
/// thousands of rings, one per range.
const RETAINED_BYTES_MAX: usize = 32 << 10;

/// The size at which no more batches are added to a [`FeedUpdate`]. It limits the memory that a
/// slow client can keep alive.
const UPDATE_BYTES_MAX: usize = 16 << 10;

/// A client stream's queue of the feeds that have an update for it, and the stream's waker. Each
/// feed ID is queued at most once.
#[derive(Default)]
pub(super) struct FeedInbox(Mutex<(VecDeque<u64>, Option<Waker>)>);

impl FeedInbox {
    /// Pops the next feed ID. If there is none, registers `waker` to be woken when one arrives.
    pub(super) fn pop(&self, waker: &Waker) -> Option<u64> {
        let mut inbox = self.0.lock();
        let feed_id = inbox.0.pop_front();
        if feed_id.is_none() {
            inbox.1 = Some(waker.clone());
        }
        feed_id
    }

    fn push(&self, feed_id: u64) {
        let mut inbox = self.0.lock();
        inbox.0.push_back(feed_id);
        let waker = inbox.1.take();
        drop(inbox);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// The reason why a stream gets no more events from a feed.
#[derive(Clone)]
pub(super) enum FeedEnd {
    /// The stream fell too far behind. Its watchers have received all events before this revision.
    Lagged(i64),
    /// The upstream canceled its watcher with this compact revision. A member also sends this
    /// response when its history is replaced, so none of the feed's watchers may resume.
    Compacted(i64),
    /// The user of the feed has lost the permission to read its range.
    Denied(Status),
    /// The upstream watcher failed. The client stream ends with this status.
    Failed(Status),
}

/// The events and progress that a stream takes from a ring in one step.
pub(super) struct FeedUpdate {
    pub(super) batches: Vec<Arc<EventBatch>>,
    /// After `batches`, the stream has all events up to this header's revision.
    pub(super) reached: ResponseHeader,
    /// The ring's `confirmed_revision`: it is certain to have received all events up to this
    /// revision.
    pub(super) confirmed_revision: i64,
    /// Whether watchers with `progress_notify` get a progress notification after the batches.
    pub(super) has_progress_notify: bool,
    pub(super) end: Option<FeedEnd>,
}

/// The recent events of one feed, and the read positions of its client streams.
pub(super) struct EventRing {
    feed_id: u64,
    batches: VecDeque<Arc<EventBatch>>,
    bytes: usize,
    /// The total size of all rings of the layer.
    total_bytes: Arc<AtomicUsize>,
    /// The ring has all events after this revision. The floor never exceeds the cluster's revision.
    pub(super) floor: i64,
    /// The latest progress that the upstream has reported, with an event or a progress response. In
    /// etcd before 3.5.8 a progress response can overtake events, so some may still be in flight.
    position: ResponseHeader,
    /// The revision up to which all events have certainly arrived. Unlike `position`, it ignores
    /// progress responses that can overtake events.
    pub(super) confirmed_revision: i64,
    /// The cluster's revision when the upstream watcher was opened. The feed is catching up until
    /// `confirmed_revision` reaches it.
    catch_up_revision: i64,
    /// Whether the feed started before the cluster's revision, and so had to replay past events.
    pub(super) started_in_past: bool,
    /// The highest revision that any stream needs in order to complete a progress request.
    awaited_revision: i64,
    pub(super) end: Option<FeedEnd>,
    readers: HashMap<u64, RingReader>,
}

/// The read position of one client stream in a ring.
struct RingReader {
    inbox: Arc<FeedInbox>,
    /// The stream's watchers have all events before this revision. `None` if they are up to date.
    first_unread: Option<i64>,
    awaited_revision: i64,
    has_progress_notify: bool,
    /// Whether this feed is already queued in `inbox`.
    is_woken: bool,
}

impl RingReader {
    fn wake(&mut self, feed_id: u64) {
        if !mem::replace(&mut self.is_woken, true) {
            self.inbox.push(feed_id);
        }
    }
}

impl EventRing {
    pub(super) fn new(
        feed_id: u64,
        floor: i64,
        catch_up_revision: i64,
        total_bytes: Arc<AtomicUsize>,
    ) -> Self {
        Self {
            feed_id,
            batches: VecDeque::new(),
            bytes: 0,
            total_bytes,
            floor,
            position: ResponseHeader { revision: floor, ..ResponseHeader::default() },
            confirmed_revision: floor,
            catch_up_revision,
            started_in_past: floor < catch_up_revision,
            awaited_revision: 0,
            end: None,
            readers: HashMap::new(),
        }
    }

    /// Appends a batch, wakes the readers, and evicts old batches. Fails if the ring is full of
    /// events that no stream has read. The feed must then end: if it paused instead, the unread
    /// upstream stream would block its whole connection.
    pub(super) fn publish(&mut self, batch: EventBatch) -> Result<(), FeedEnd> {
        let mut slowest_unread = batch.first_revision;
        let mut fastest_unread = 0_i64;
        for reader in self.readers.values_mut() {
            let first_unread = *reader.first_unread.get_or_insert(batch.first_revision);
            slowest_unread = slowest_unread.min(first_unread);
            fastest_unread = fastest_unread.max(first_unread);
            reader.wake(self.feed_id);
        }
        // With no readers, `fastest_unread` is 0 and every event counts as unread: the first
        // watcher has not joined yet, and needs them all.
        let slowest_unread = slowest_unread.min(fastest_unread);
        let next_revision = batch.last_revision + 1;
        self.position.revision = self.position.revision.max(batch.last_revision);
        self.confirm(batch.last_revision);
        self.bytes += batch.bytes;
        let total_bytes = self.total_bytes.fetch_add(batch.bytes, Ordering::Relaxed) + batch.bytes;
        let is_over_budget = total_bytes > ALL_RINGS_BYTES_MAX;
        self.batches.push_back(Arc::new(batch));
        while self.batches.len() > 1 {
            let oldest_batch_end = self.batches[0].last_revision;
            let bytes = self.batches[0].bytes;
            let bytes_max = if is_over_budget || oldest_batch_end < slowest_unread {
                RETAINED_BYTES_MAX
            } else {
                RING_BYTES_MAX
            };
            if self.bytes <= bytes_max {
                break;
            }
            if oldest_batch_end >= fastest_unread {
                return Err(FeedEnd::Lagged(next_revision));
            }
            self.batches.pop_front();
            self.floor = oldest_batch_end;
            self.bytes -= bytes;
            self.total_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns the revision up to which the stream has taken all events.
    pub(super) fn delivered_revision(&self, stream_id: u64) -> i64 {
        self.readers[&stream_id].first_unread.map_or(self.confirmed_revision, |next_revision| {
            self.confirmed_revision.min(next_revision - 1)
        })
    }

    /// Records the upstream's cluster ID, member ID and Raft term, but not its revision.
    pub(super) fn update_header(&mut self, header: ResponseHeader) {
        self.position = ResponseHeader { revision: self.position.revision, ..header };
    }

    /// Returns whether an upstream with this header is the same cluster, and has reached every
    /// revision that the ring has confirmed.
    pub(super) fn can_resume_from(&self, header: ResponseHeader) -> bool {
        header.cluster_id == self.position.cluster_id && header.revision >= self.confirmed_revision
    }

    /// Records the header of the response that confirms the upstream watcher's creation.
    pub(super) fn record_created(&mut self, header: ResponseHeader) {
        self.update_header(header);
        self.catch_up_revision = self.catch_up_revision.max(header.revision);
    }

    /// Records that no more events at or before `revision` will arrive. Wakes the streams when the
    /// feed has caught up, so that they can move to an older feed.
    pub(super) fn confirm(&mut self, revision: i64) {
        if self.confirmed_revision < self.catch_up_revision && self.catch_up_revision <= revision {
            self.readers.values_mut().for_each(|reader| reader.wake(self.feed_id));
        }
        self.confirmed_revision = self.confirmed_revision.max(revision);
    }

    /// Returns whether a watcher may join. A watcher that needs no past events (`is_live`) may not
    /// join a feed that is still replaying past events, because a compaction can end that feed.
    pub(super) fn can_join(&self, is_live: bool) -> bool {
        let is_catching_up =
            self.started_in_past && self.confirmed_revision < self.catch_up_revision;
        self.end.is_none() && !(is_live && is_catching_up)
    }

    /// Returns the revision of the newest event, or the floor if the ring is empty.
    pub(super) fn last_event_revision(&self) -> i64 {
        self.batches.back().map_or(self.floor, |batch| batch.last_revision)
    }

    /// Records the response to a progress request, and wakes the streams that are waiting for it.
    pub(super) fn record_progress_response(&mut self, revision: i64) {
        let previous_revision = self.position.revision;
        self.position.revision = previous_revision.max(revision);
        for reader in
            self.readers.values_mut().filter(|reader| reader.awaited_revision > previous_revision)
        {
            reader.wake(self.feed_id);
        }
    }

    /// Records a periodic progress notification, and passes it on to all streams.
    pub(super) fn record_progress_notify(&mut self, revision: i64) {
        self.position.revision = self.position.revision.max(revision);
        self.confirm(revision);
        for reader in self.readers.values_mut() {
            reader.has_progress_notify = true;
            reader.wake(self.feed_id);
        }
    }

    pub(super) fn close(&mut self, end: FeedEnd) {
        self.end = Some(end);
        for reader in self.readers.values_mut() {
            reader.wake(self.feed_id);
        }
    }

    /// Returns whether the feed or a stream is waiting for a revision that the upstream has not
    /// reported yet.
    pub(super) fn needs_progress(&self) -> bool {
        self.awaited_revision.max(self.catch_up_revision) > self.position.revision
    }

    /// Registers a stream as a reader that starts at `next_revision`. If the stream is already a
    /// reader, its position can only move back.
    pub(super) fn join(&mut self, stream_id: u64, inbox: &Arc<FeedInbox>, next_revision: i64) {
        let last_event_revision = self.last_event_revision();
        let is_new = !self.readers.contains_key(&stream_id);
        let reader = self.readers.entry(stream_id).or_insert_with(|| RingReader {
            inbox: Arc::clone(inbox),
            first_unread: None,
            awaited_revision: 0,
            has_progress_notify: false,
            is_woken: false,
        });
        if next_revision <= last_event_revision {
            reader.first_unread = Some(
                reader
                    .first_unread
                    .map_or(next_revision, |first_unread| first_unread.min(next_revision)),
            );
        }
        // Always wake a new reader, because the feed may already have caught up or ended.
        if is_new || reader.first_unread.is_some() {
            reader.wake(self.feed_id);
        }
    }

    pub(super) fn leave(&mut self, stream_id: u64) {
        self.readers.remove(&stream_id);
    }

    /// Wakes the stream now, and on every progress response up to `revision`. Returns whether a
    /// progress request must be sent to the upstream.
    pub(super) fn notify_until(&mut self, stream_id: u64, revision: i64) -> bool {
        if let Some(reader) = self.readers.get_mut(&stream_id) {
            reader.awaited_revision = revision;
            reader.wake(self.feed_id);
        }
        let is_higher = revision > self.awaited_revision;
        self.awaited_revision = self.awaited_revision.max(revision);
        is_higher && self.needs_progress()
    }

    /// Takes the stream's next unread batches that start at or before `revision_max`.
    pub(super) fn take_update(&mut self, stream_id: u64, revision_max: i64) -> FeedUpdate {
        let reader =
            self.readers.get_mut(&stream_id).expect("a stream must join the ring before it reads");
        reader.is_woken = false;
        let reached = self.position;
        let confirmed_revision = self.confirmed_revision;
        let mut update = FeedUpdate {
            batches: Vec::new(),
            reached,
            confirmed_revision,
            has_progress_notify: false,
            end: None,
        };
        if let Some(first_unread) = reader.first_unread.take() {
            if first_unread <= self.floor {
                update.reached.revision = first_unread - 1;
                update.end = Some(match self.end {
                    Some(FeedEnd::Compacted(revision)) => FeedEnd::Compacted(revision),
                    _ => FeedEnd::Lagged(first_unread),
                });
                return update;
            }
            let mut bytes = 0;
            for batch in self
                .batches
                .range(self.batches.partition_point(|it| it.last_revision < first_unread)..)
            {
                if batch.first_revision > revision_max || bytes >= UPDATE_BYTES_MAX {
                    let first_unread = batch.first_revision.max(first_unread);
                    reader.first_unread = Some(first_unread);
                    update.reached.revision = first_unread - 1;
                    if batch.first_revision <= revision_max {
                        reader.wake(self.feed_id);
                    }
                    return update;
                }
                bytes += batch.bytes;
                update.batches.push(Arc::clone(batch));
            }
        }
        update.has_progress_notify =
            self.position.revision <= revision_max && mem::take(&mut reader.has_progress_notify);
        update.end.clone_from(&self.end);
        update
    }
}

impl Drop for EventRing {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
