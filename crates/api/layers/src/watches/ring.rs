//! The recent events of one upstream watcher, and how far each stream has read them.

use std::collections::{HashMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

use parking_lot::Mutex;
use proto::etcdserverpb::ResponseHeader;
use services::Status;

use super::batch::EventBatch;

/// Above this size, a ring drops events that slow streams have not read. A stream that reads
/// is behind by much less, because each event wakes it.
pub(super) const RING_BYTES_MAX: usize = 8 << 20;

/// While all rings of a layer together are larger, a ring that gets events treats
/// [`RETAINED_BYTES_MAX`] as its limit. Its slow streams then get their events from the upstream again.
pub(super) const ALL_RINGS_BYTES_MAX: usize = 256 << 20;

/// A ring keeps this much of the events that all streams have read, for watchers that start a
/// moment ago. It is little, because each of many thousand ranges has a ring.
const RETAINED_BYTES_MAX: usize = 32 << 10;

/// A stream takes no further batch at once beyond this size. A slow client keeps these batches.
const UPDATE_BYTES_MAX: usize = 16 << 10;

/// The feeds that have news for a stream, each at most once.
#[derive(Default)]
pub(super) struct FeedInbox(Mutex<(VecDeque<u64>, Option<Waker>)>);

impl FeedInbox {
    /// The next feed. If there is none, the next one wakes the stream.
    pub(super) fn pop(&self, waker: &Waker) -> Option<u64> {
        let mut inbox = self.0.lock();
        let feed = inbox.0.pop_front();
        if feed.is_none() {
            inbox.1 = Some(waker.clone());
        }
        feed
    }

    fn push(&self, feed: u64) {
        let mut inbox = self.0.lock();
        inbox.0.push_back(feed);
        let waker = inbox.1.take();
        drop(inbox);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Why a stream gets no more events from a feed.
#[derive(Clone)]
pub(super) enum FeedEnd {
    /// The stream reads too slowly. Its watchers have all events before this revision.
    Behind(i64),
    /// The upstream has canceled its watcher with this compact revision. A member also does that
    /// when its history is replaced, and the responses look alike. So no watcher may resume.
    Compacted(i64),
    Broken(Status),
}

/// What a stream takes from a ring.
pub(super) struct FeedUpdate {
    pub(super) batches: Vec<Arc<EventBatch>>,
    /// With these batches, the stream has all events up to the revision in this header.
    pub(super) reached: ResponseHeader,
    /// The ring has all events up to this revision, also if the upstream's answers overtake events.
    pub(super) confirmed: i64,
    /// Whether watchers with `progress_notify` get a response after the batches.
    pub(super) has_progress_notify: bool,
    pub(super) end: Option<FeedEnd>,
}

pub(super) struct EventRing {
    feed: u64,
    batches: VecDeque<Arc<EventBatch>>,
    bytes: usize,
    /// The bytes of all rings of the layer.
    total_bytes: Arc<AtomicUsize>,
    /// The ring has all events after this revision. The cluster has reached it.
    pub(super) floor: i64,
    /// The upstream has sent all events up to the revision in this header.
    position: ResponseHeader,
    /// The position without answers that can overtake events.
    pub(super) confirmed: i64,
    /// The cluster's revision when the feed began. The feed catches up until it is confirmed.
    catch_up_revision: i64,
    pub(super) started_in_past: bool,
    /// The highest revision that a stream needs for a progress request.
    awaited_revision: i64,
    pub(super) end: Option<FeedEnd>,
    readers: HashMap<u64, RingReader>,
}

/// A stream that reads a ring.
struct RingReader {
    inbox: Arc<FeedInbox>,
    /// The watchers of the stream have all events before this revision. `None` if they have all.
    first_unread: Option<i64>,
    awaited_revision: i64,
    has_progress_notify: bool,
    is_woken: bool,
}

impl RingReader {
    fn wake(&mut self, feed: u64) {
        if !mem::replace(&mut self.is_woken, true) {
            self.inbox.push(feed);
        }
    }
}

impl EventRing {
    pub(super) fn new(
        feed: u64,
        floor: i64,
        catch_up_revision: i64,
        total_bytes: Arc<AtomicUsize>,
    ) -> Self {
        Self {
            feed,
            batches: VecDeque::new(),
            bytes: 0,
            total_bytes,
            floor,
            position: ResponseHeader { revision: floor, ..ResponseHeader::default() },
            confirmed: floor,
            catch_up_revision,
            started_in_past: floor < catch_up_revision,
            awaited_revision: 0,
            end: None,
            readers: HashMap::new(),
        }
    }

    /// Adds events. The error means that the ring is full of events that no stream has read. The
    /// feed must end then: an upstream stream that is not read would block its whole connection.
    pub(super) fn publish(&mut self, batch: EventBatch) -> Result<(), FeedEnd> {
        let (mut slowest, mut fastest) = (batch.first_revision, 0_i64);
        for reader in self.readers.values_mut() {
            let first_unread = *reader.first_unread.get_or_insert(batch.first_revision);
            (slowest, fastest) = (slowest.min(first_unread), fastest.max(first_unread));
            reader.wake(self.feed);
        }
        // Without a reader, the first watcher has not joined yet, and needs everything.
        let slowest = slowest.min(fastest);
        let next = batch.last_revision + 1;
        self.position.revision = self.position.revision.max(batch.last_revision);
        self.confirm(batch.last_revision);
        self.bytes += batch.bytes;
        let total_bytes = self.total_bytes.fetch_add(batch.bytes, Ordering::Relaxed) + batch.bytes;
        let is_over_budget = total_bytes > ALL_RINGS_BYTES_MAX;
        self.batches.push_back(Arc::new(batch));
        while self.batches.len() > 1 {
            let (last, bytes) = (self.batches[0].last_revision, self.batches[0].bytes);
            let bytes_max =
                if is_over_budget || last < slowest { RETAINED_BYTES_MAX } else { RING_BYTES_MAX };
            if self.bytes <= bytes_max {
                break;
            }
            if last >= fastest {
                return Err(FeedEnd::Behind(next));
            }
            self.batches.pop_front();
            (self.floor, self.bytes) = (last, self.bytes - bytes);
            self.total_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The revision up to which a stream has taken all events.
    pub(super) fn delivered_revision(&self, stream: u64) -> i64 {
        self.readers[&stream]
            .first_unread
            .map_or(self.confirmed, |next| self.confirmed.min(next - 1))
    }

    /// Records the cluster, the member and the term of the upstream.
    pub(super) fn update_header(&mut self, header: ResponseHeader) {
        self.position = ResponseHeader { revision: self.position.revision, ..header };
    }

    /// Whether an upstream with this header can have all events that the ring has received.
    pub(super) fn can_resume_from(&self, header: ResponseHeader) -> bool {
        header.cluster_id == self.position.cluster_id && header.revision >= self.confirmed
    }

    /// Records the response with which the upstream has created its watcher.
    pub(super) fn record_created(&mut self, header: ResponseHeader) {
        self.update_header(header);
        self.catch_up_revision = self.catch_up_revision.max(header.revision);
    }

    /// Records that no event up to this revision follows. Streams learn when the feed has caught
    /// up, so that they can leave it for an older one.
    pub(super) fn confirm(&mut self, revision: i64) {
        if self.confirmed < self.catch_up_revision && self.catch_up_revision <= revision {
            self.readers.values_mut().for_each(|reader| reader.wake(self.feed));
        }
        self.confirmed = self.confirmed.max(revision);
    }

    /// Whether a watcher may join. One that needs no past events (`is_live`) stays away from a feed
    /// that still reads the past, because a compaction can end that feed.
    pub(super) fn can_join(&self, is_live: bool) -> bool {
        let is_catching_up = self.started_in_past && self.confirmed < self.catch_up_revision;
        self.end.is_none() && !(is_live && is_catching_up)
    }

    /// The range has no known event after this revision.
    pub(super) fn last_event_revision(&self) -> i64 {
        self.batches.back().map_or(self.floor, |batch| batch.last_revision)
    }

    /// Records the answer to a progress request.
    pub(super) fn record_progress_response(&mut self, revision: i64) {
        let before = self.position.revision;
        self.position.revision = before.max(revision);
        for reader in self.readers.values_mut().filter(|reader| reader.awaited_revision > before) {
            reader.wake(self.feed);
        }
    }

    /// Passes a periodic progress response on.
    pub(super) fn record_progress_notify(&mut self, revision: i64) {
        self.position.revision = self.position.revision.max(revision);
        self.confirm(revision);
        for reader in self.readers.values_mut() {
            reader.has_progress_notify = true;
            reader.wake(self.feed);
        }
    }

    pub(super) fn close(&mut self, end: FeedEnd) {
        self.end = Some(end);
        for reader in self.readers.values_mut() {
            reader.wake(self.feed);
        }
    }

    /// Whether the feed or a stream waits for a revision that the upstream has not reported.
    pub(super) fn needs_progress(&self) -> bool {
        self.awaited_revision.max(self.catch_up_revision) > self.position.revision
    }

    /// Lets a stream read from revision `next` on, besides what it reads already.
    pub(super) fn join(&mut self, stream: u64, inbox: &Arc<FeedInbox>, next: i64) {
        let (newest, is_new) = (self.last_event_revision(), !self.readers.contains_key(&stream));
        let reader = self.readers.entry(stream).or_insert_with(|| RingReader {
            inbox: Arc::clone(inbox),
            first_unread: None,
            awaited_revision: 0,
            has_progress_notify: false,
            is_woken: false,
        });
        if next <= newest {
            reader.first_unread =
                Some(reader.first_unread.map_or(next, |first_unread| first_unread.min(next)));
        }
        // The feed may have caught up or ended before the stream joins.
        if is_new || reader.first_unread.is_some() {
            reader.wake(self.feed);
        }
    }

    pub(super) fn leave(&mut self, stream: u64) {
        self.readers.remove(&stream);
    }

    /// Wakes a stream, and again with each progress up to this revision. Returns whether the
    /// upstream must be asked for that.
    pub(super) fn notify_until(&mut self, stream: u64, revision: i64) -> bool {
        if let Some(reader) = self.readers.get_mut(&stream) {
            reader.awaited_revision = revision;
            reader.wake(self.feed);
        }
        let is_new = revision > self.awaited_revision;
        self.awaited_revision = self.awaited_revision.max(revision);
        is_new && self.needs_progress()
    }

    /// Takes the next batches of a stream that begin at revision `limit` or before.
    pub(super) fn take(&mut self, stream: u64, limit: i64) -> FeedUpdate {
        let reader = self.readers.get_mut(&stream).expect("the stream has joined");
        reader.is_woken = false;
        let (reached, confirmed) = (self.position, self.confirmed);
        let mut update = FeedUpdate {
            batches: Vec::new(),
            reached,
            confirmed,
            has_progress_notify: false,
            end: None,
        };
        if let Some(first_unread) = reader.first_unread.take() {
            if first_unread <= self.floor {
                update.reached.revision = first_unread - 1;
                update.end = Some(match self.end {
                    Some(FeedEnd::Compacted(revision)) => FeedEnd::Compacted(revision),
                    _ => FeedEnd::Behind(first_unread),
                });
                return update;
            }
            let mut bytes = 0;
            for batch in self
                .batches
                .range(self.batches.partition_point(|it| it.last_revision < first_unread)..)
            {
                if batch.first_revision > limit || bytes >= UPDATE_BYTES_MAX {
                    let first_unread = batch.first_revision.max(first_unread);
                    reader.first_unread = Some(first_unread);
                    update.reached.revision = first_unread - 1;
                    if batch.first_revision <= limit {
                        reader.wake(self.feed);
                    }
                    return update;
                }
                bytes += batch.bytes;
                update.batches.push(Arc::clone(batch));
            }
        }
        update.has_progress_notify =
            self.position.revision <= limit && mem::take(&mut reader.has_progress_notify);
        update.end.clone_from(&self.end);
        update
    }
}

impl Drop for EventRing {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
