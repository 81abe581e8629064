//! Buffers the responses of watch streams until their clients take them, and charges them to the
//! memory budget. The responses come from the [`watch::Hub`].

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use budget::{Grant, Memory, Purpose};
use mvcc::Changes;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use watch::{Body, StreamId, StreamItem};

use crate::monitoring::Metrics;

/// All streams together may buffer the budget's working memory divided by this number. A watcher
/// can reread its events from the store later, so most of the memory is left to requests.
const BUDGET_DIVISOR: usize = 4;

/// The response channel of each watch stream. The channels are unbounded, because the hub limits
/// each stream's responses in flight.
#[derive(Default)]
pub(crate) struct WatchChannels {
    channels: Mutex<WatchSenders>,
    /// The member's memory budget. Set when the first stream is opened.
    memory: OnceLock<Memory>,
    /// The buffer limit that was last sent to the hub; 0 before the first one.
    buffer_limit: AtomicUsize,
    /// Held while the limit changes, so that the hub receives the changes in order.
    limit_lock: Mutex<()>,
}

/// A response in the channel of a stream.
pub(crate) struct QueuedResponse {
    pub(crate) item: StreamItem,
    /// The memory charged for the response's events, if it has any.
    pub(crate) grant: Option<Arc<Grant>>,
}

#[derive(Default)]
struct WatchSenders {
    senders: HashMap<StreamId, mpsc::UnboundedSender<QueuedResponse>>,
    /// The events of the last revision that was charged, and their memory grant. All synced
    /// watchers receive a revision in a row, and share one copy of its events, so they also share
    /// one grant.
    last_charged: (Weak<Changes>, Weak<Grant>),
}

impl WatchChannels {
    /// Adds a stream, and returns the receiver of its responses.
    pub(crate) fn open(
        &self,
        stream: StreamId,
        memory: &Memory,
    ) -> mpsc::UnboundedReceiver<QueuedResponse> {
        self.memory.get_or_init(|| memory.clone());
        let (sender, responses) = mpsc::unbounded_channel();
        self.channels.lock().senders.insert(stream, sender);
        responses
    }

    pub(crate) fn remove(&self, stream: StreamId) {
        self.channels.lock().senders.remove(&stream);
    }

    /// Closes all streams.
    pub(crate) fn clear(&self) {
        self.channels.lock().senders.clear();
    }

    /// Sends a response to a stream, unless its client has closed it.
    pub(crate) fn deliver(&self, stream: StreamId, item: StreamItem, metrics: &Metrics) {
        let mut channels = self.channels.lock();
        let WatchSenders { senders, last_charged } = &mut *channels;
        let Some(responses) = senders.get(&stream) else { return };
        // Count the events before sending, because the client may take the response immediately.
        let events = gauge_value(item.events());
        metrics.watch_events_pending.add(events);
        let grant = self.charge_events(&item, last_charged);
        if responses.send(QueuedResponse { item, grant }).is_err() {
            metrics.watch_events_pending.add(-events);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.channels.lock().senders.is_empty()
    }

    /// Charges memory that watchers use. This never waits for free memory, because a compaction
    /// could meanwhile remove the events that the watcher needs.
    pub(crate) fn charge(&self, bytes: usize) -> Grant {
        self.memory.get().map_or_else(Grant::default, |memory| memory.charge(Purpose::Watch, bytes))
    }

    /// Recomputes how many bytes all streams together may buffer, and calls `notify` with that
    /// limit if it has changed.
    pub(crate) fn update_limit(&self, notify: impl FnOnce(usize)) {
        let Some(memory) = self.memory.get() else { return };
        // While memory is tight, use the smallest limit. The value 0 is reserved for "not set yet".
        let limit = if memory.is_tight() { 1 } else { memory.shares().work / BUDGET_DIVISOR };
        if self.buffer_limit.load(Ordering::Relaxed) != limit {
            let _guard = self.limit_lock.lock();
            self.buffer_limit.store(limit, Ordering::Relaxed);
            notify(limit);
        }
    }

    /// Charges the events of a response. Responses with the same single revision share one grant.
    fn charge_events(
        &self,
        item: &StreamItem,
        last_charged: &mut (Weak<Changes>, Weak<Grant>),
    ) -> Option<Arc<Grant>> {
        let StreamItem::Response(queued) = item else { return None };
        let Body::Events(delivery) = &queued.response.body else { return None };
        let [revision] = &delivery.revisions[..] else {
            return Some(Arc::new(self.charge(item.cost())));
        };
        if std::ptr::eq(last_charged.0.as_ptr(), Arc::as_ptr(&revision.changes))
            && let Some(shared) = last_charged.1.upgrade()
        {
            return Some(shared);
        }
        let grant = Arc::new(self.charge(item.cost()));
        *last_charged = (Arc::downgrade(&revision.changes), Arc::downgrade(&grant));
        Some(grant)
    }
}

/// Converts a number of events to the signed type of a gauge.
pub(crate) fn gauge_value(events: usize) -> i64 {
    i64::try_from(events).unwrap_or(i64::MAX)
}
