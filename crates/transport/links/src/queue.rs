//! The queue of one lane: frames that wait to be sent on its connection.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::Stream;
use parking_lot::{Mutex, MutexGuard};

use crate::TrafficMeter;

/// The most frames that wait in one lane. etcd's streams have the same limit.
const FRAMES_MAX: usize = 4096;

/// The most bytes that wait in one lane. This must be well above what a leader has in flight to a
/// peer, so that a slow connection drops no entries.
pub const LANE_BYTES_MAX: usize = 64 << 20;

/// The most frames in one batch. Many small frames then need one write, and the receiver still gets
/// the first ones early.
const BATCH_FRAMES_MAX: usize = 128;

/// The most bytes in one batch. A single larger frame is a batch of its own.
pub const BATCH_BYTES_MAX: usize = 256 << 10;

/// A bounded queue of frames. One connection at a time takes frames from it.
#[derive(Default)]
pub struct LaneQueue {
    state: Mutex<LaneQueueState>,
    meter: Arc<TrafficMeter>,
}

#[derive(Default)]
struct LaneQueueState {
    frames: VecDeque<Bytes>,
    bytes: usize,
    /// The [`QueueReader`] that may take frames. Earlier ones belong to lost connections.
    generation: u64,
    /// Whether the current [`QueueReader`] has taken frames.
    has_dequeued: bool,
    waker: Option<Waker>,
}

impl LaneQueue {
    /// An empty queue, which counts its frames here.
    pub(crate) fn new(meter: Arc<TrafficMeter>) -> Self {
        Self { state: Mutex::default(), meter }
    }

    /// Adds a frame. Returns `false` and drops the frame if the queue is full.
    pub fn push(&self, frame: Bytes) -> bool {
        let mut state = self.lock();
        let is_full =
            state.frames.len() == FRAMES_MAX || state.bytes + frame.len() > LANE_BYTES_MAX;
        // An empty queue takes a frame of any length. Otherwise a long one could never be sent.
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

    /// Drops all frames, because the connection is lost. Returns whether frames may be lost: those
    /// in the queue, or those that the connection had taken.
    pub fn clear(&self) -> bool {
        let mut state = self.lock();
        let may_be_lost = state.has_dequeued || !state.frames.is_empty();
        // Of the frames that the connection had taken, at least one may be lost.
        self.meter.record_send_failures(state.frames.len() + usize::from(state.has_dequeued));
        state.frames.clear();
        state.bytes = 0;
        state.has_dequeued = false;
        may_be_lost
    }

    /// The frames for a new connection. All earlier [`QueueReader`] streams of this queue end.
    pub fn new_reader(self: &Arc<Self>) -> QueueReader {
        let reader = self.replace_reader();
        self.lock().has_dequeued = false;
        reader
    }

    /// Like [`new_reader`](Self::new_reader), for a connection that replaces one that still works.
    /// Frames that the earlier one has taken can still be lost.
    pub fn replace_reader(self: &Arc<Self>) -> QueueReader {
        let mut state = self.lock();
        state.generation += 1;
        let (generation, waker) = (state.generation, state.waker.take());
        // A waker may poll its stream, so the lock must be free.
        drop(state);
        // The earlier stream waits for frames. It must find out that it has ended.
        if let Some(waker) = waker {
            waker.wake();
        }
        QueueReader { queue: Arc::clone(self), generation }
    }

    fn lock(&self) -> MutexGuard<'_, LaneQueueState> {
        self.state.lock()
    }
}

/// The frames of a queue, in batches, for one connection.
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
        let fitting = self.frames.iter().take(BATCH_FRAMES_MAX).take_while(|frame| {
            bytes += frame.len();
            bytes <= BATCH_BYTES_MAX
        });
        let count = fitting.count().max(1);
        let batch: Vec<Bytes> = self.frames.drain(..count).collect();
        self.bytes -= batch.iter().map(Bytes::len).sum::<usize>();
        batch
    }
}

#[cfg(test)]
mod tests;
