//! A client's stream: the ids of its watchers, and the room in its queue.

use alloc::collections::{BTreeSet, VecDeque};

use units::{Revision, Time, planted};

use crate::WatchId;

/// Bytes of events after which a catch-up response ends, at the end of a revision. This is large
/// enough to be efficient, and small enough that several responses fit into a stream's queue.
pub(crate) const CATCH_UP_BYTES_MAX: usize = 1 << 20;

/// Responses that may wait in a stream's queue, as in etcd.
const RESPONSES_MAX: usize = 128;

/// Bytes of responses that may wait in a stream's queue; a single response may exceed it, and so
/// may live events. It is enough for a few catch-up responses of [`CATCH_UP_BYTES_MAX`].
const BYTES_MAX: usize = 4 << 20;

/// Replaces [`BYTES_MAX`] and [`CATCH_UP_BYTES_MAX`] while memory is short. It is above 0, so that
/// clients that do not read cannot stop those that do. A thousand streams then take about 64 MiB.
const LOW_MEMORY_BYTES_MAX: usize = 32 << 10;

/// The bytes in the queues of all streams.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueuedBytes {
    pub(crate) total: usize,
    /// From this total on, memory is short.
    pub(crate) limit: usize,
}

impl QueuedBytes {
    /// The bytes of events after which a catch-up response ends.
    pub(crate) fn step_bytes_max(self) -> usize {
        self.limit.saturating_sub(self.total).clamp(LOW_MEMORY_BYTES_MAX, CATCH_UP_BYTES_MAX)
    }
}

#[derive(Debug, Default)]
pub(crate) struct StreamState {
    /// All watchers, including those that ended because of a compaction: their ids stay in use
    /// until the client cancels them.
    pub(crate) watchers: BTreeSet<WatchId>,
    /// The number of watchers that are not live.
    pub(crate) not_live: usize,
    /// The watchers that were created for a future revision, by that revision.
    pub(crate) future_starts: BTreeSet<(Revision, WatchId)>,
    /// Watchers that are behind, in the order of their next steps. Some of them may have been
    /// canceled or have caught up since they were added.
    pub(crate) behind: VecDeque<WatchId>,
    /// Whether the stream is among those that take turns to catch up.
    pub(crate) is_scheduled: bool,
    /// The time of the next progress responses; `None` if no watcher has asked for them.
    pub(crate) progress_at: Option<Time>,
    /// Whether the stream gets a resume point after each compaction.
    pub(crate) wants_resume_points: bool,
    /// The responses in the queue, and their cost.
    responses: usize,
    bytes: usize,
    /// The next id to assign.
    next_id: i64,
}

impl StreamState {
    pub(crate) fn has_room(&self) -> bool {
        self.responses < RESPONSES_MAX && self.bytes < BYTES_MAX
    }

    /// Whether there is room for events. Without it, a response is in the queue, so the hub will
    /// learn when to check again.
    pub(crate) fn has_room_for_events(&self, queued: QueuedBytes) -> bool {
        self.has_room() && (queued.total < queued.limit || self.bytes < LOW_MEMORY_BYTES_MAX)
    }

    /// Whether live events of any size may wait, as in etcd. They then outlast a compaction.
    /// They take at most half of the limit, so that one paused client does not slow the others.
    pub(crate) fn has_room_for_live_events(&self, queued: QueuedBytes) -> bool {
        self.responses < RESPONSES_MAX && queued.total < queued.limit / 2
    }

    /// The cost of the responses in the queue.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether there are watchers, and all have started and received all events up to the newest
    /// revision. The answer takes no longer with many watchers.
    pub(crate) fn is_synced(&self, newest: Revision) -> bool {
        debug_assert!(
            self.not_live <= self.watchers.len(),
            "{} of {} watchers are not live",
            self.not_live,
            self.watchers.len()
        );
        let are_live = self.not_live == 0 || planted!(ProgressTooEarly);
        let have_started = self.future_starts.last().is_none_or(|(start, _)| *start <= newest);
        !self.watchers.is_empty() && are_live && have_started
    }

    pub(crate) fn record_enqueued(&mut self, cost: usize) {
        self.responses += 1;
        self.bytes += cost;
    }

    pub(crate) fn record_dequeued(&mut self, cost: usize) {
        assert!(self.responses > 0 && self.bytes >= cost, "more was taken than delivered");
        self.responses -= 1;
        self.bytes -= cost;
    }

    /// The requested id, or the next free one if `requested` is 0. Returns `None` if the requested id
    /// is in use.
    pub(crate) fn allocate_id(&mut self, requested: WatchId) -> Option<WatchId> {
        if requested != WatchId(0) {
            return (!self.watchers.contains(&requested)).then_some(requested);
        }
        while self.watchers.contains(&WatchId(self.next_id)) {
            self.next_id += 1;
        }
        let id = WatchId(self.next_id);
        self.next_id += 1;
        Some(id)
    }
}
