//! The timer for reading the head (request line and headers) of an HTTP/1 request.
//!
//! `hyper` starts its header timeout as soon as the connection becomes idle, so it could close a
//! connection just as the client sends its next request. Go's server does not count the time
//! between requests. This timer does the same, by starting only when the first byte of the next
//! request arrives.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use tokio::io::AsyncWrite;
use tokio::time;

use crate::coalescing::CoalescingSocket;

/// A `hyper` timer whose timeouts start at the first byte of a request.
pub(crate) struct HeadTimer<S> {
    socket: CoalescingSocket<S>,
    /// Whether the next timeout is for the first request. The connection has already started
    /// reading that request when `hyper` creates the timeout.
    is_first: AtomicBool,
}

impl<S> HeadTimer<S> {
    pub(crate) fn new(socket: CoalescingSocket<S>) -> Self {
        Self { socket, is_first: AtomicBool::new(true) }
    }
}

impl<S: AsyncWrite + Send + Unpin + 'static> Timer for HeadTimer<S> {
    fn sleep(&self, timeout: Duration) -> Pin<Box<dyn Sleep>> {
        let socket = self.socket.clone();
        let is_first = self.is_first.swap(false, Ordering::Relaxed);
        let bytes_before = if is_first { 0 } else { socket.bytes_read() };
        Box::pin(HeadTimeout { socket, bytes_before, timeout, sleep: None })
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(self.now()))
    }
}

/// A future that completes when a request head takes too long to arrive.
struct HeadTimeout<S> {
    socket: CoalescingSocket<S>,
    /// The number of bytes read from the socket before this request.
    bytes_before: u64,
    timeout: Duration,
    /// `None` until the first byte has arrived.
    sleep: Option<Pin<Box<time::Sleep>>>,
}

impl<S: AsyncWrite + Send + Unpin + 'static> Sleep for HeadTimeout<S> {}

impl<S: AsyncWrite + Unpin> Future for HeadTimeout<S> {
    type Output = ();

    /// `hyper` calls this after each read that does not complete the head.
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        if this.sleep.is_none() && this.socket.bytes_read() == this.bytes_before {
            return Poll::Pending;
        }
        let timeout = this.timeout;
        let sleep = this.sleep.get_or_insert_with(|| Box::pin(time::sleep(timeout)));
        sleep.as_mut().poll(context)
    }
}
