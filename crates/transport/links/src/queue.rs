//! The send queue of one lane.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::Stream;
use parking_lot::{Mutex, MutexGuard};

use crate::TrafficMeter;

/// The maximum number of queued frames per lane. etcd's streams have the same limit.
const FRAMES_MAX: usize = 4096;

/// The maximum number of queued bytes per lane. This must be well above what a leader has in flight
/// to a peer, so that a slow connection does not drop entries.
pub const LANE_BYTES_MAX: usize = 64 << 20;

/// The maximum number of frames in one batch. Many small frames thus share one write, while the
/// receiver still gets the first ones early.
const BATCH_FRAMES_MAX: usize = 128;

/// The maximum number of bytes in one batch. A single larger frame forms a batch of its own.
pub const BATCH_BYTES_MAX: usize = 256 << 10;

/// A bounded queue of frames, which one connection at a time reads.
#[derive(Default)]
pub struct LaneQueue {
    state: Mutex<LaneQueueState>,
    meter: Arc<TrafficMeter>,
}

#[derive(Default)]
struct LaneQueueState {
    frames: VecDeque<Bytes>,
    bytes: usize,
    /// Identifies the current [`QueueReader`]. Readers of earlier generations belong to previous
    /// connections, and get no more frames.
    generation: u64,
    /// Whether the current connection has dequeued any frames.
    has_dequeued: bool,
    waker: Option<Waker>,
}

impl LaneQueue {
    /// Creates an empty queue that records its traffic in `meter`.
    pub(crate) fn new(meter: Arc<TrafficMeter>) -> Self {
        Self { state: Mutex::default(), meter }
    }

    /// Adds a frame. Returns `false` and drops the frame if the queue is full.
    pub fn push(&self, frame: Bytes) -> bool {
        let mut state = self.lock();
        let is_full =
            state.frames.len() == FRAMES_MAX || state.bytes + frame.len() > LANE_BYTES_MAX;
        // An empty queue accepts a frame of any size. Otherwise an oversized frame could never be
        // sent.
        if is_full && !state.frames.is_empty() {
            self.meter.record_send_failures(1);
            return false;
        }
        state.bytes += frame.len();
        state.frames.push_back(frame);
        if let Some(waker) = state.waker.take() {
            drop(state);
            waker.wake();
        }
        true
    }

    /// Drops all queued frames after a lost connection. Returns whether any frames may have been
    /// lost, either from the queue or after the connection dequeued them.
    pub fn clear(&self) -> bool {
        let mut state = self.lock();
        let may_be_lost = state.has_dequeued || !state.frames.is_empty();
        // The number of frames lost in flight is unknown, so count them as one failure.
        self.meter.record_send_failures(state.frames.len() + usize::from(state.has_dequeued));
        state.frames.clear();
        state.bytes = 0;
        state.has_dequeued = false;
        may_be_lost
    }

    /// Returns a reader for a new connection. All earlier readers of this queue end.
    pub fn new_reader(self: &Arc<Self>) -> QueueReader {
        let reader = self.replace_reader();
        self.lock().has_dequeued = false;
        reader
    }

    /// Like [`new_reader`](Self::new_reader), for a new connection that replaces a working one. If
    /// the new connection fails later, [`clear`](Self::clear) also reports the frames that the
    /// earlier reader dequeued as possibly lost.
    pub fn replace_reader(self: &Arc<Self>) -> QueueReader {
        let mut state = self.lock();
        state.generation += 1;
        let generation = state.generation;
        let waker = state.waker.take();
        // Release the lock first, because the waker may poll its reader inline.
        drop(state);
        // Wake the previous reader, so that it sees that it has been replaced.
        if let Some(waker) = waker {
            waker.wake();
        }
        QueueReader { queue: Arc::clone(self), generation }
    }

    fn lock(&self) -> MutexGuard<'_, LaneQueueState> {
        self.state.lock()
    }
}

/// A stream of frame batches from a [`LaneQueue`], for one connection. It ends when a newer reader
/// is created.
pub struct QueueReader {
    queue: Arc<LaneQueue>,
    generation: u64,
}

impl Stream for QueueReader {
    type Item = Vec<Bytes>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Vec<Bytes>>> {
        let mut state = self.queue.lock();
        if state.generation != self.generation {
            return Poll::Ready(None);
        }
        if state.frames.is_empty() {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        state.has_dequeued = true;
        let batch = state.take_batch();
        self.queue.meter.record_sent(batch.iter().map(Bytes::len).sum());
        Poll::Ready(Some(batch))
    }
}

impl LaneQueueState {
    fn take_batch(&mut self) -> Vec<Bytes> {
        let mut bytes = 0;
        let frames_that_fit = self.frames.iter().take(BATCH_FRAMES_MAX).take_while(|frame| {
            bytes += frame.len();
            bytes <= BATCH_BYTES_MAX
        });
        let count = frames_that_fit.count().max(1);
        let batch: Vec<Bytes> = self.frames.drain(..count).collect();
        self.bytes -= batch.iter().map(Bytes::len).sum::<usize>();
        batch
    }
}

#[cfg(test)]
mod tests;
