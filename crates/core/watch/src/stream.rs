//! The state that the [`Hub`](crate::Hub) keeps for one watch stream: its watch IDs, and the
//! backpressure accounting for its response queue.
//!
//! A watcher that is behind receives its events in *catch-up responses*.

use alloc::collections::{BTreeSet, VecDeque};

use units::{Revision, Time, injected_bug};

use crate::WatchId;

/// The size limit of a catch-up response. The revision that reaches the limit is still included.
/// The limit is large enough to be efficient, and small enough that several responses fit in a
/// stream's queue.
pub(crate) const CATCH_UP_BYTES_MAX: usize = 1 << 20;

/// The maximum number of responses in a stream's queue, as in etcd.
const RESPONSES_MAX: usize = 128;

/// The maximum size of a stream's queue, enough for a few catch-up responses of
/// [`CATCH_UP_BYTES_MAX`]. A single response may exceed it, and so may live events.
const BYTES_MAX: usize = 4 << 20;

/// The limit that replaces [`BYTES_MAX`] and [`CATCH_UP_BYTES_MAX`] under memory pressure. It is
/// not 0, so that stalled clients cannot block the others. A thousand streams then use about 64
/// MiB.
const LOW_MEMORY_BYTES_MAX: usize = 32 << 10;

/// The total size of all streams' queues, and its limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueuedBytes {
    pub(crate) total: usize,
    /// The total at which memory pressure starts.
    pub(crate) limit: usize,
}

impl QueuedBytes {
    /// Returns the current size limit of a catch-up response.
    pub(crate) fn step_bytes_max(self) -> usize {
        self.limit.saturating_sub(self.total).clamp(LOW_MEMORY_BYTES_MAX, CATCH_UP_BYTES_MAX)
    }
}

#[derive(Debug, Default)]
pub(crate) struct StreamState {
    /// All watchers, including those that a compaction ended: their IDs stay in use until the
    /// client cancels them.
    pub(crate) watchers: BTreeSet<WatchId>,
    /// The number of watchers that are not live.
    pub(crate) not_live: usize,
    /// The watchers that were created with a future start revision, ordered by that revision.
    pub(crate) future_starts: BTreeSet<(Revision, WatchId)>,
    /// The round-robin queue of watchers that are behind. A watcher may have been canceled or have
    /// caught up since it was added.
    pub(crate) behind: VecDeque<WatchId>,
    /// Whether the stream is in the hub's catch-up queue.
    pub(crate) is_scheduled: bool,
    /// When the next periodic progress notifications are due; `None` if no watcher has requested
    /// them.
    pub(crate) progress_at: Option<Time>,
    /// Whether, after each compaction, the stream is told the revision from which its watchers
    /// could resume.
    pub(crate) wants_resume_points: bool,
    /// The number of responses in the queue. `bytes` is their total cost.
    queued_responses: usize,
    bytes: usize,
    /// The next watch ID to assign.
    next_id: i64,
}

impl StreamState {
    pub(crate) fn has_room(&self) -> bool {
        self.queued_responses < RESPONSES_MAX && self.bytes < BYTES_MAX
    }

    /// Returns whether the queue has room for events. An empty queue always has room. So if this
    /// returns `false`, an [`Event::Dequeued`](crate::Event::Dequeued) will follow, and the hub
    /// then checks again.
    pub(crate) fn has_room_for_events(&self, queued: QueuedBytes) -> bool {
        self.has_room() && (queued.total < queued.limit || self.bytes < LOW_MEMORY_BYTES_MAX)
    }

    /// Returns whether live events may be queued even beyond [`BYTES_MAX`], as in etcd. That is
    /// useful because queued events survive a compaction. It is allowed only while all queues
    /// together use less than half of the global limit, so that one stalled client does not slow
    /// down the others.
    pub(crate) fn has_room_for_live_events(&self, queued: QueuedBytes) -> bool {
        self.queued_responses < RESPONSES_MAX && queued.total < queued.limit / 2
    }

    /// Returns the total cost of the queued responses.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the stream has watchers, and all of them have started and received all
    /// events up to `newest`. Does not iterate over the watchers.
    pub(crate) fn is_synced(&self, newest: Revision) -> bool {
        debug_assert!(
            self.not_live <= self.watchers.len(),
            "the {} watchers that are not live must not exceed the total of {}",
            self.not_live,
            self.watchers.len()
        );
        let are_live = self.not_live == 0 || injected_bug!(ProgressTooEarly);
        let have_started = self.future_starts.last().is_none_or(|(start, _)| *start <= newest);
        !self.watchers.is_empty() && are_live && have_started
    }

    pub(crate) fn record_enqueued(&mut self, cost: usize) {
        self.queued_responses += 1;
        self.bytes += cost;
    }

    pub(crate) fn record_dequeued(&mut self, cost: usize) {
        assert!(
            self.queued_responses > 0 && self.bytes >= cost,
            "a stream must not dequeue more than was queued"
        );
        self.queued_responses -= 1;
        self.bytes -= cost;
    }

    /// Returns the requested watch ID, or the next free one if `requested` is 0. Returns `None` if
    /// the requested ID is in use.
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

#[cfg(test)]
mod tests {
    use super::*;

    fn with_queue(responses: usize, bytes: usize) -> StreamState {
        StreamState { queued_responses: responses, bytes, ..StreamState::default() }
    }

    #[test]
    fn a_queue_is_full_at_128_responses_or_four_mebibytes() {
        let queues = [with_queue(127, (4 << 20) - 1), with_queue(128, 0), with_queue(1, 4 << 20)];
        assert_eq!(queues.each_ref().map(StreamState::has_room), [true, false, false]);
        let has_room = |total| {
            let queued = QueuedBytes { total, limit: 100 };
            queues.each_ref().map(|stream| stream.has_room_for_live_events(queued))
        };
        assert_eq!([49, 50].map(has_room), [[true, false, true], [false; 3]]);
    }

    #[test]
    fn memory_pressure_shrinks_queues_and_responses_to_a_minimum() {
        let limit = 8 << 20;
        let minimum = 32 << 10;
        let queued = |total| QueuedBytes { total, limit };
        let has_room = |(bytes, total)| with_queue(1, bytes).has_room_for_events(queued(total));
        let cases = [(minimum, limit - 1), (minimum - 1, limit), (minimum, limit)];
        assert_eq!(cases.map(has_room), [true, true, false]);
        let steps = [0, limit - 100_000, limit].map(|total| queued(total).step_bytes_max());
        assert_eq!(steps, [1 << 20, 100_000, minimum]);
    }
}
