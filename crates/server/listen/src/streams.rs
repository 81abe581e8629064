//! Runs the requests of a connection in the task that reads the connection.
//!
//! A request mostly waits for the log or for a quorum. If each request were a task, those of a busy
//! connection would run on several threads. The threads would wait for the connection's lock, and
//! each answer would wake a thread. With one task, one write sends all answers that are ready. The
//! API does long work on other threads.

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

/// The HTTP/2 streams of a connection that have begun and have not been polled yet.
#[derive(Clone)]
pub(crate) struct StreamExecutor {
    spawned: Arc<Mutex<Vec<StreamFuture>>>,
    usage: ConnectionLoad,
    unread: Option<Arc<UnreadTracker>>,
}

impl<F: Future<Output: Send> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        // `hyper` calls this right after the service has received the stream's request.
        let guards =
            (self.usage.start_request(), self.unread.as_ref().and_then(UnreadTracker::take_head));
        // A panic in one request ends that request, not the others of the connection.
        let stream = AssertUnwindSafe(stream).catch_unwind().map(move |_| drop(guards));
        self.spawned.lock().push(Box::pin(stream));
    }
}

impl StreamExecutor {
    /// A connection without requests, which are counted in this share.
    pub(crate) fn new(usage: ConnectionLoad) -> Self {
        Self { spawned: Arc::default(), usage, unread: None }
    }

    /// Also counts the headers of the requests.
    pub(crate) fn with_unread(self, unread: Option<UnreadTracker>) -> Self {
        Self { unread: unread.map(Arc::new), ..self }
    }

    /// The unread bytes of the connection, if they are counted.
    pub(crate) fn unread(&self) -> Option<Arc<UnreadTracker>> {
        self.unread.clone()
    }

    /// The number of requests in progress.
    pub(crate) fn usage(&self) -> ConnectionLoad {
        self.usage.clone()
    }

    /// Drives a connection and its streams until the connection ends.
    pub(crate) async fn serve<C: Future>(self, connection: C) -> C::Output {
        let mut connection = pin!(connection);
        // The set wakes its own task whenever it has polled all its futures. Without this idle
        // one, each step of a lone request would cost a further poll of the connection.
        let mut in_flight =
            FuturesUnordered::from_iter([Box::pin(future::pending()) as StreamFuture]);
        future::poll_fn(|context| {
            loop {
                if let Poll::Ready(output) = connection.as_mut().poll(context) {
                    return Poll::Ready(output);
                }
                in_flight.extend(mem::take(&mut *self.spawned.lock()));
                // If streams have ended, the connection is polled again to write their answers.
                if !poll_streams(&mut in_flight, context) {
                    return Poll::Pending;
                }
            }
        })
        .await
    }
}

/// Polls all streams that were woken. Returns whether any has ended.
fn poll_streams(in_flight: &mut FuturesUnordered<StreamFuture>, context: &mut Context<'_>) -> bool {
    let mut any_finished = false;
    while let Poll::Ready(Some(())) = in_flight.poll_next_unpin(context) {
        any_finished = true;
    }
    any_finished
}

#[cfg(test)]
mod tests;
