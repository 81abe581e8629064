//! The queue of one lane: frames that wait to be sent on its connection.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::Stream;
use parking_lot::{Mutex, MutexGuard};

use crate::Meter;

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
pub struct Queue {
    state: Mutex<State>,
    meter: Arc<Meter>,
}

#[derive(Default)]
struct State {
    frames: VecDeque<Bytes>,
    bytes: usize,
    /// The [`Outgoing`] that may take frames. Earlier ones belong to lost connections.
    session: u64,
    /// Whether the current [`Outgoing`] has taken frames.
    taken: bool,
    waker: Option<Waker>,
}

impl Queue {
    /// An empty queue, which counts its frames here.
    pub(crate) fn new(meter: Arc<Meter>) -> Self {
        Self { state: Mutex::default(), meter }
    }

    /// Adds a frame. Returns `false` and drops the frame if the queue is full.
    pub fn push(&self, frame: Bytes) -> bool {
        let mut state = self.lock();
        let full = state.frames.len() == FRAMES_MAX || state.bytes + frame.len() > LANE_BYTES_MAX;
        // An empty queue takes a frame of any length. Otherwise a long one could never be sent.
        if full && !state.frames.is_empty() {
            self.meter.lost(1);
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
        let lost = state.taken || !state.frames.is_empty();
        // Of the frames that the connection had taken, at least one may be lost.
        self.meter.lost(state.frames.len() + usize::from(state.taken));
        state.frames.clear();
        state.bytes = 0;
        state.taken = false;
        lost
    }

    /// The frames for a new connection. All earlier [`Outgoing`] streams of this queue end.
    pub fn outgoing(self: &Arc<Self>) -> Outgoing {
        let outgoing = self.continued();
        self.lock().taken = false;
        outgoing
    }

    /// Like [`outgoing`](Self::outgoing), for a connection that replaces one that still works.
    /// Frames that the earlier one has taken can still be lost.
    pub fn continued(self: &Arc<Self>) -> Outgoing {
        let mut state = self.lock();
        state.session += 1;
        let (session, waker) = (state.session, state.waker.take());
        // A waker may poll its stream, so the lock must be free.
        drop(state);
        // The earlier stream waits for frames. It must find out that it has ended.
        if let Some(waker) = waker {
            waker.wake();
        }
        Outgoing { queue: Arc::clone(self), session }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// The frames of a queue, in batches, for one connection.
pub struct Outgoing {
    queue: Arc<Queue>,
    session: u64,
}

impl Stream for Outgoing {
    type Item = Vec<Bytes>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Vec<Bytes>>> {
        let mut state = self.queue.lock();
        if state.session != self.session {
            return Poll::Ready(None);
        }
        if state.frames.is_empty() {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        state.taken = true;
        let batch = state.take_batch();
        self.queue.meter.sent(batch.iter().map(Bytes::len).sum());
        Poll::Ready(Some(batch))
    }
}

impl State {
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
