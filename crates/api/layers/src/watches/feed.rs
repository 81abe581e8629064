//! Lets client watchers of the same key range share one upstream watcher.
//!
//! Any client watcher of the same range that starts after the floor of a feed's ring can join that
//! feed. [`FeedTable`] finds a feed to join, or opens a new one.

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

/// All feeds of a watch layer.
pub(super) struct FeedTable {
    pub(super) upstream: Services,
    pub(super) counters: Arc<Counters>,
    /// The feeds of each topic, oldest first. Lock order: take this lock before a ring's.
    by_topic: Mutex<HashMap<FeedTopic, Vec<FeedEntry>>>,
    /// The next ID for a feed or a client stream.
    next_id: AtomicU64,
    /// The total size of all rings.
    ring_bytes: Arc<AtomicUsize>,
}

/// The properties that client watchers must have in common to share a feed.
#[derive(Clone, Eq, Hash, PartialEq)]
struct FeedTopic {
    range: KeyRange,
    requires_leader: bool,
    /// The credentials of the upstream watcher. The upstream ends it when their user loses the
    /// permission, and knows nothing about the other clients of the feed.
    token: Option<Arc<str>>,
    certified_user: Option<String>,
    /// Whether the watchers start at compacted revisions, and are only waiting to be canceled.
    is_compacted: bool,
}

/// A feed in the table. The entry has its own reference to the ring, so that a lookup can inspect
/// the ring without upgrading `feed`. An upgraded reference could be the last one, and dropping a
/// `WatchFeed` while the table is locked would deadlock.
struct FeedEntry {
    id: u64,
    ring: Arc<Mutex<EventRing>>,
    feed: Weak<WatchFeed>,
}

/// The revision at which a client watcher starts.
#[derive(Clone, Copy)]
pub(super) enum WatchStart {
    /// With the next change. The value is the cluster's current revision; the watcher may start
    /// after it, or after any later revision.
    After(i64),
    /// At revision `next`. The cluster is known to have reached `cluster_revision`.
    At { next: i64, cluster_revision: i64 },
    /// At a compacted revision. A ring may still have it, but the watcher must be canceled.
    Compacted(i64),
}

/// One upstream watcher and its ring. Dropping the feed cancels the watcher.
pub(super) struct WatchFeed {
    pub(super) id: u64,
    pub(super) ring: Arc<Mutex<EventRing>>,
    table: Arc<FeedTable>,
    topic: FeedTopic,
    /// Signals the feed's task to send a progress request.
    progress_requested: Arc<Notify>,
    /// Closes when the upstream has created the watcher, or has failed to.
    open_signal: watch::Receiver<()>,
    /// Whether the topic may have an older feed. This avoids locking the table for every event.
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

    /// Finds or opens a feed for a client watcher, and returns it with the watcher's first
    /// revision. The caller's permission to read `range` must already have been checked.
    pub(super) fn find_or_open(
        self: &Arc<Self>,
        caller: &Caller,
        range: &KeyRange,
        start: WatchStart,
    ) -> (Arc<WatchFeed>, i64) {
        let topic = FeedTopic {
            range: range.clone(),
            requires_leader: caller.requires_leader,
            token: caller.token.clone(),
            certified_user: caller.certified_user().map(str::to_owned),
            is_compacted: matches!(start, WatchStart::Compacted(_)),
        };
        let (next, cluster_revision) = match start {
            WatchStart::After(revision) => (revision + 1, revision),
            WatchStart::At { next, cluster_revision } => (next, cluster_revision),
            WatchStart::Compacted(next) => (next, next),
        };
        let mut by_topic = self.by_topic.lock();
        let topic_feeds = by_topic.entry(topic.clone()).or_default();
        let is_live = next > cluster_revision;
        for entry in topic_feeds.iter() {
            let next = match (entry.floor_if_joinable(is_live), start) {
                (Some(floor), WatchStart::After(_)) => next.max(floor + 1),
                (Some(floor), _) if floor < next => next,
                _ => continue,
            };
            if let Some(feed) = entry.feed.upgrade() {
                return (feed, next);
            }
        }
        let id = self.allocate_id();
        let floor = cluster_revision.min(next - 1);
        let ring = EventRing::new(id, floor, cluster_revision, Arc::clone(&self.ring_bytes));
        let ring = Arc::new(Mutex::new(ring));
        let progress_requested = Arc::new(Notify::new());
        let (opened, open_signal) = watch::channel(());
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
            // Prefer 0 ("now"): a watcher with a future start revision gets no progress responses
            // until the cluster reaches that revision.
            start_revision: if floor == cluster_revision { 0 } else { floor + 1 },
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        let task = tokio::spawn(task.run(self.upstream.clone(), caller.clone(), create));
        let feed = Arc::new(WatchFeed {
            id,
            ring: Arc::clone(&ring),
            table: Arc::clone(self),
            topic,
            progress_requested,
            open_signal,
            has_older: AtomicBool::new(!topic_feeds.is_empty()),
            task: task.abort_handle(),
        });
        topic_feeds.push(FeedEntry { id, ring, feed: Arc::downgrade(&feed) });
        self.counters.upstream_watchers.add(1);
        (feed, next)
    }
}

impl FeedEntry {
    /// Returns the ring's floor, or `None` if a new client watcher cannot join this feed. `is_live`
    /// means that the watcher needs no past events.
    fn floor_if_joinable(&self, is_live: bool) -> Option<i64> {
        let ring = self.ring.lock();
        ring.can_join(is_live).then_some(ring.floor)
    }
}

impl WatchFeed {
    pub(super) fn range(&self) -> &KeyRange {
        &self.topic.range
    }

    /// Waits until the upstream has created the watcher, or has failed to.
    pub(super) async fn wait_until_open(&self) {
        let mut open_signal = self.open_signal.clone();
        while open_signal.changed().await.is_ok() {}
    }

    /// Wakes the client stream `stream_id` now, and again on every progress response until the ring
    /// has reached `revision`. Sends a progress request to the upstream if necessary. Does not
    /// block.
    pub(super) fn notify_until(&self, stream_id: u64, revision: i64) {
        if self.ring.lock().notify_until(stream_id, revision) {
            self.progress_requested.notify_one();
        }
    }

    pub(super) fn request_progress(&self) {
        self.progress_requested.notify_one();
    }

    /// Returns an older feed of the same topic that has all events after `revision`. This feed must
    /// have received all events up to `revision`.
    pub(super) fn find_older(&self, revision: i64) -> Option<Arc<Self>> {
        if !self.has_older.load(Ordering::Relaxed) {
            return None;
        }
        let (last_event_revision, is_live) = {
            let ring = self.ring.lock();
            (ring.last_event_revision(), !ring.started_in_past)
        };
        let by_topic = self.table.by_topic.lock();
        let topic_feeds = by_topic.get(&self.topic)?;
        self.has_older.store(topic_feeds[0].id != self.id, Ordering::Relaxed);
        topic_feeds.iter().take_while(|entry| entry.id != self.id).find_map(|entry| {
            let mut ring = entry.ring.lock();
            if !ring.can_join(is_live) || ring.floor > revision {
                return None;
            }
            // This feed has seen no events between `last_event_revision` and the older feed's
            // floor. Lower that floor, so that watchers that start in this gap need no feed of
            // their own.
            ring.floor = ring.floor.min(last_event_revision);
            entry.feed.upgrade()
        })
    }
}

impl Drop for WatchFeed {
    fn drop(&mut self) {
        self.task.abort();
        self.table.counters.upstream_watchers.subtract(1);
        let mut by_topic = self.table.by_topic.lock();
        if let Some(topic_feeds) = by_topic.get_mut(&self.topic) {
            topic_feeds.retain(|entry| entry.id != self.id);
            if topic_feeds.is_empty() {
                by_topic.remove(&self.topic);
            }
        }
    }
}
