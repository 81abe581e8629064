//! Tracks the watchers of each watch stream, for the reports of `etcdctl top`.
//!
//! A stream forwards each create request to the watch hub, which serves all watchers of the member,
//! and which creates or rejects the watcher later.

use std::collections::{BTreeMap, VecDeque};
use std::iter;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use services::Connection;
use watch::{Body, WatchId};

use super::{ActivityTracker, sent};

/// The watchers of one stream. Reports include them until this value is dropped.
pub(crate) struct StreamWatchers {
    activity: Arc<ActivityTracker>,
    id: u64,
    watched: Arc<WatchedKeys>,
    /// The keys of the watchers that the watch hub has not created or rejected yet. The hub
    /// responds in request order.
    requested: VecDeque<Bytes>,
}

/// A stream's connection and watched keys, shared between the stream and the reports.
pub(super) struct WatchedKeys {
    pub(super) connection: Arc<Connection>,
    keys: Mutex<BTreeMap<WatchId, Bytes>>,
}

impl StreamWatchers {
    pub(crate) fn new(activity: &Arc<ActivityTracker>, connection: &Arc<Connection>) -> Self {
        let id = activity.next_id.fetch_add(1, Ordering::Relaxed);
        let connection = Arc::clone(connection);
        let watched = Arc::new(WatchedKeys { connection, keys: Mutex::default() });
        activity.streams.lock().insert(id, Arc::clone(&watched));
        Self { activity: Arc::clone(activity), id, watched, requested: VecDeque::new() }
    }

    /// Returns the number of requested watchers that the hub has not created or rejected yet.
    pub(crate) fn pending_count(&self) -> usize {
        self.requested.len()
    }

    /// Records that a watcher on `key` was requested from the hub.
    pub(crate) fn requested(&mut self, key: Bytes) {
        self.requested.push_back(key);
    }

    /// Updates the watchers for a response from the hub.
    pub(crate) fn handle_response(&mut self, id: WatchId, body: &Body) {
        match body {
            Body::Created => {
                let key = self
                    .requested
                    .pop_front()
                    .expect("the hub responds exactly once to each create request");
                self.watched.keys.lock().insert(id, key);
            }
            Body::Refused(_) => drop(self.requested.pop_front()),
            Body::Canceled | Body::Compacted { .. } => drop(self.watched.keys.lock().remove(&id)),
            Body::Events(_) | Body::Progress => {}
        }
    }

    /// Counts a sent message for the prefix of its watcher's key.
    pub(crate) fn count_sent(&self, id: WatchId, bytes: usize) {
        if self.activity.is_recording()
            && let Some(key) = self.watched.keys.lock().get(&id)
        {
            self.activity.count_key(key, || sent(bytes));
        }
    }
}

impl Drop for StreamWatchers {
    fn drop(&mut self) {
        self.activity.streams.lock().remove(&self.id);
    }
}

impl WatchedKeys {
    /// Iterates over the start key of each watcher. The lock is released after each key, so that a
    /// report does not stall a stream with many watchers.
    pub(super) fn keys(&self) -> impl Iterator<Item = Bytes> {
        let mut after = Bound::Unbounded;
        iter::from_fn(move || {
            let keys = self.keys.lock();
            let (id, key) = keys.range((after, Bound::Unbounded)).next()?;
            after = Bound::Excluded(*id);
            Some(key.clone())
        })
    }
}
