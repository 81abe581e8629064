//! The watchers of the upstream.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use proto::etcdserverpb::WatchCreateRequest;
use services::{Caller, Services};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

use super::feed_task::FeedTask;
use super::ring::EventRing;
use crate::counters::Counters;
use crate::keys::KeyRange;

/// All feeds of a layer.
pub(super) struct FeedTable {
    pub(super) upstream: Services,
    pub(super) counters: Arc<Counters>,
    /// The feeds of each topic, the oldest first. Lock this before a ring.
    by_topic: Mutex<HashMap<FeedTopic, Vec<FeedEntry>>>,
    /// Numbers feeds and streams.
    next_id: AtomicU64,
    /// The size of all rings.
    ring_bytes: Arc<AtomicUsize>,
}

/// What the watchers of a feed have in common.
#[derive(Clone, Eq, Hash, PartialEq)]
struct FeedTopic {
    range: KeyRange,
    requires_leader: bool,
    /// Whether the upstream watcher leaves a member that cannot serve. Its token may have expired
    /// by then, which would end the streams of all its clients.
    moves_with_token: bool,
    /// Whether the watchers start at compacted revisions, and only wait to be canceled.
    is_compacted: bool,
}

/// The ring can be examined without the feed, which must not be dropped while the list is locked.
struct FeedEntry {
    id: u64,
    ring: Arc<Mutex<EventRing>>,
    feed: Weak<WatchFeed>,
}

/// Where a watcher starts.
#[derive(Clone, Copy)]
pub(super) enum WatchStart {
    /// After this revision of the cluster, or after any later one.
    After(i64),
    /// At revision `next`. The cluster has reached revision `known`.
    At { next: i64, cluster_revision: i64 },
    /// At a revision that is compacted. A ring may have it, but the watcher must be canceled.
    Compacted(i64),
}

/// One watcher of the upstream. Dropping it cancels the watcher.
pub(super) struct WatchFeed {
    pub(super) id: u64,
    pub(super) ring: Arc<Mutex<EventRing>>,
    feeds: Arc<FeedTable>,
    topic: FeedTopic,
    /// Makes the task send a progress request.
    progress_requested: Arc<Notify>,
    /// Its sender is dropped when the upstream has created the watcher, or has failed.
    opening: watch::Receiver<()>,
    /// Whether the topic may have an older feed. It saves locking the list for each event.
    has_older: AtomicBool,
    task: AbortHandle,
}

impl FeedTable {
    pub(super) fn new(upstream: Services, counters: Arc<Counters>) -> Self {
        Self {
            upstream,
            counters,
            by_topic: Mutex::default(),
            next_id: AtomicU64::new(0),
            ring_bytes: Arc::default(),
        }
    }

    pub(super) fn allocate_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Finds or opens a feed, and returns it with the first revision of the watcher. The caller
    /// must be permitted to read the range.
    pub(super) fn find_or_open(
        self: &Arc<Self>,
        caller: &Caller,
        range: &KeyRange,
        start: WatchStart,
    ) -> (Arc<WatchFeed>, i64) {
        let topic = FeedTopic {
            range: range.clone(),
            requires_leader: caller.requires_leader,
            moves_with_token: caller.moves_streams && caller.token.is_some(),
            is_compacted: matches!(start, WatchStart::Compacted(_)),
        };
        let (next, cluster_revision) = match start {
            WatchStart::After(revision) => (revision + 1, revision),
            WatchStart::At { next, cluster_revision } => (next, cluster_revision),
            WatchStart::Compacted(next) => (next, next),
        };
        let mut by_topic = self.by_topic.lock();
        let others = by_topic.entry(topic.clone()).or_default();
        let is_live = next > cluster_revision;
        for other in others.iter() {
            let next = match (other.floor_if_joinable(is_live), start) {
                (Some(floor), WatchStart::After(_)) => next.max(floor + 1),
                (Some(floor), _) if floor < next => next,
                _ => continue,
            };
            if let Some(feed) = other.feed.upgrade() {
                return (feed, next);
            }
        }
        let (id, floor) = (self.allocate_id(), cluster_revision.min(next - 1));
        let ring = EventRing::new(id, floor, cluster_revision, Arc::clone(&self.ring_bytes));
        let ring = Arc::new(Mutex::new(ring));
        let (progress_requested, (opened, opening)) = (Arc::new(Notify::new()), watch::channel(()));
        let task = FeedTask {
            ring: Arc::clone(&ring),
            progress_requested: Arc::clone(&progress_requested),
            opened: Some(opened),
            last_revision: floor,
            progress_can_overtake: false,
        };
        let create = WatchCreateRequest {
            key: range.key.clone(),
            range_end: range.end.clone(),
            // A watcher that names the next revision gets no progress until the cluster has it.
            start_revision: if floor == cluster_revision { 0 } else { floor + 1 },
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        let task = tokio::spawn(task.run(self.upstream.clone(), caller.clone(), create));
        let feed = Arc::new(WatchFeed {
            id,
            ring: Arc::clone(&ring),
            feeds: Arc::clone(self),
            topic,
            progress_requested,
            opening,
            has_older: AtomicBool::new(!others.is_empty()),
            task: task.abort_handle(),
        });
        others.push(FeedEntry { id, ring, feed: Arc::downgrade(&feed) });
        self.counters.feeds.add(1);
        (feed, next)
    }
}

impl FeedEntry {
    /// The floor of the ring; `None` if the feed does not admit the watcher.
    fn floor_if_joinable(&self, is_live: bool) -> Option<i64> {
        let ring = self.ring.lock();
        ring.can_join(is_live).then_some(ring.floor)
    }
}

impl WatchFeed {
    pub(super) fn range(&self) -> &KeyRange {
        &self.topic.range
    }

    /// Waits until the upstream has created the watcher, or has failed.
    pub(super) async fn wait_until_open(&self) {
        let mut opening = self.opening.clone();
        while opening.changed().await.is_ok() {}
    }

    /// Wakes a stream, and again until the ring has all events up to this revision.
    pub(super) fn notify_until(&self, stream: u64, revision: i64) {
        if self.ring.lock().notify_until(stream, revision) {
            self.progress_requested.notify_one();
        }
    }

    pub(super) fn request_progress(&self) {
        self.progress_requested.notify_one();
    }

    /// An older feed of the topic that has all events after this revision. This feed must have
    /// received all events up to it.
    pub(super) fn find_older(&self, revision: i64) -> Option<Arc<Self>> {
        if !self.has_older.load(Ordering::Relaxed) {
            return None;
        }
        let (newest, is_live) = {
            let ring = self.ring.lock();
            (ring.last_event_revision(), !ring.started_in_past)
        };
        let by_topic = self.feeds.by_topic.lock();
        let all = by_topic.get(&self.topic)?;
        self.has_older.store(all[0].id != self.id, Ordering::Relaxed);
        all.iter().take_while(|other| other.id != self.id).find_map(|other| {
            let mut ring = other.ring.lock();
            if !ring.can_join(is_live) || ring.floor > revision {
                return None;
            }
            // The range has no event from `newest` to the floor, so watchers that start there need
            // no feed of their own.
            ring.floor = ring.floor.min(newest);
            other.feed.upgrade()
        })
    }
}

impl Drop for WatchFeed {
    fn drop(&mut self) {
        self.task.abort();
        self.feeds.counters.feeds.subtract(1);
        let mut by_topic = self.feeds.by_topic.lock();
        if let Some(all) = by_topic.get_mut(&self.topic) {
            all.retain(|other| other.id != self.id);
            if all.is_empty() {
                by_topic.remove(&self.topic);
            }
        }
    }
}
