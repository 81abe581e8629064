//! A `hyper` executor that runs all HTTP/2 streams of a connection in the connection's own task.
//!
//! A request spends most of its time waiting for the Raft log or a quorum. If each request were a
//! task, those of a busy connection would run on several threads. The threads would contend for the
//! connection's lock, and each response would wake a thread. With a single task, one write sends
//! all responses that are ready. The API layer moves long-running work to other threads.

use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{future, mem};

use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hyper::rt::Executor;
use parking_lot::Mutex;

use crate::requests::ConnectionLoad;
use crate::unread::UnreadTracker;

type StreamFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The executor for one connection. It queues new streams until [`serve`](Self::serve) polls them.
#[derive(Clone)]
pub(crate) struct StreamExecutor {
    spawned: Arc<Mutex<Vec<StreamFuture>>>,
    load: ConnectionLoad,
    unread_tracker: Option<Arc<UnreadTracker>>,
}

impl<F: Future<Output: Send> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        // `hyper` calls this immediately after it has passed the stream's request to the service.
        let guards = (
            self.load.start_request(),
            self.unread_tracker.as_ref().and_then(UnreadTracker::take_headers_guard),
        );
        // A panic fails only that request, and not the others on the connection.
        let stream = AssertUnwindSafe(stream).catch_unwind().map(move |_| drop(guards));
        self.spawned.lock().push(Box::pin(stream));
    }
}

impl StreamExecutor {
    /// Creates an executor that counts its in-flight requests in `load`.
    pub(crate) fn new(load: ConnectionLoad) -> Self {
        Self { spawned: Arc::default(), load, unread_tracker: None }
    }

    /// Also counts the header bytes of each in-flight request in `unread_tracker`.
    pub(crate) fn with_unread_tracker(self, unread_tracker: Option<UnreadTracker>) -> Self {
        Self { unread_tracker: unread_tracker.map(Arc::new), ..self }
    }

    /// Returns the tracker of the connection's unread bytes, if there is one.
    pub(crate) fn unread_tracker(&self) -> Option<Arc<UnreadTracker>> {
        self.unread_tracker.clone()
    }

    /// Returns the connection's in-flight request counter.
    pub(crate) fn load(&self) -> ConnectionLoad {
        self.load.clone()
    }

    /// Drives a connection and its streams until the connection closes.
    pub(crate) async fn serve<C: Future>(self, connection: C) -> C::Output {
        let mut connection = pin!(connection);
        // `FuturesUnordered` wakes its own task whenever it has polled all of its futures. This
        // always-pending future prevents that. Without it, each step of a lone request would cost
        // an extra poll of the connection.
        let mut in_flight =
            FuturesUnordered::from_iter([Box::pin(future::pending()) as StreamFuture]);
        future::poll_fn(|context| {
            loop {
                if let Poll::Ready(output) = connection.as_mut().poll(context) {
                    return Poll::Ready(output);
                }
                in_flight.extend(mem::take(&mut *self.spawned.lock()));
                // If any stream has finished, poll the connection again to write its response.
                if !poll_streams(&mut in_flight, context) {
                    return Poll::Pending;
                }
            }
        })
        .await
    }
}

/// Polls all streams that were woken. Returns whether any of them finished.
fn poll_streams(in_flight: &mut FuturesUnordered<StreamFuture>, context: &mut Context<'_>) -> bool {
    let mut any_finished = false;
    while let Poll::Ready(Some(())) = in_flight.poll_next_unpin(context) {
        any_finished = true;
    }
    any_finished
}

#[cfg(test)]
mod tests;
