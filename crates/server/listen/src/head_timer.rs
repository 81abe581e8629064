//! The timer for the head of an HTTP/1 request.
//!
//! `hyper` starts its timeout when the connection has become idle. Then a connection could be
//! closed just when the client sends its next request. In Go's server, the time between two
//! requests does not count. So this timer starts when the first byte of the next request arrives.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use tokio::io::AsyncWrite;
use tokio::time;

use crate::coalescing::CoalescingSocket;

/// Times the heads of the requests that are read from a socket.
pub(crate) struct HeadTimer<S> {
    socket: CoalescingSocket<S>,
    /// Whether the first head is still to come. The connection has begun to read it before it asks
    /// for its timer.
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

/// Completes when a head takes too long.
struct HeadTimeout<S> {
    socket: CoalescingSocket<S>,
    /// The bytes that were read before this head.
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
