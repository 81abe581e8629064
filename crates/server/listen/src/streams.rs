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

use crate::requests::Share;
use crate::unread::Unread;

type Stream = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The HTTP/2 streams of a connection that have begun and have not been polled yet.
#[derive(Clone)]
pub(crate) struct Streams {
    begun: Arc<Mutex<Vec<Stream>>>,
    share: Share,
    unread: Option<Arc<Unread>>,
}

impl<F: Future<Output: Send> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, stream: F) {
        // `hyper` calls this right after the service has received the stream's request.
        let place = (self.share.enter(), self.unread.as_ref().and_then(Unread::take_head));
        // A panic in one request ends that request, not the others of the connection.
        let stream = AssertUnwindSafe(stream).catch_unwind().map(move |_| drop(place));
        self.begun.lock().push(Box::pin(stream));
    }
}

impl Streams {
    /// A connection without requests, which are counted in this share.
    pub(crate) fn new(share: Share) -> Self {
        Self { begun: Arc::default(), share, unread: None }
    }

    /// Also counts the headers of the requests.
    pub(crate) fn counting(self, unread: Option<Unread>) -> Self {
        Self { unread: unread.map(Arc::new), ..self }
    }

    /// The unread bytes of the connection, if they are counted.
    pub(crate) fn unread(&self) -> Option<Arc<Unread>> {
        self.unread.clone()
    }

    /// The number of requests in progress.
    pub(crate) fn share(&self) -> Share {
        self.share.clone()
    }

    /// Drives a connection and its streams until the connection ends.
    pub(crate) async fn serve<C: Future>(self, connection: C) -> C::Output {
        let mut connection = pin!(connection);
        // The set wakes its own task whenever it has polled all its futures. Without this idle
        // one, each step of a lone request would cost a further poll of the connection.
        let mut under_way = FuturesUnordered::from_iter([Box::pin(future::pending()) as Stream]);
        future::poll_fn(|context| {
            loop {
                if let Poll::Ready(ended) = connection.as_mut().poll(context) {
                    return Poll::Ready(ended);
                }
                under_way.extend(mem::take(&mut *self.begun.lock()));
                // If streams have ended, the connection is polled again to write their answers.
                if !answered(&mut under_way, context) {
                    return Poll::Pending;
                }
            }
        })
        .await
    }
}

/// Polls all streams that were woken. Returns whether any has ended.
fn answered(under_way: &mut FuturesUnordered<Stream>, context: &mut Context<'_>) -> bool {
    let mut any = false;
    while let Poll::Ready(Some(())) = under_way.poll_next_unpin(context) {
        any = true;
    }
    any
}

#[cfg(test)]
mod tests;
