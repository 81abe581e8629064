//! Ends the requests of clients that have hung up.
//!
//! `hyper` does not read an HTTP/1 connection while it answers a request. So a watch, or a call
//! that waits for a lock, would continue for ever after its client has gone. This module reads the
//! connection when `hyper` does not, and keeps the bytes for it.

use std::future;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::{CoalescingSocket, SocketState};

/// How long a request may continue after the client has closed its sending half. Some clients do
/// that after their last request, and wait for the answer, which seldom takes longer. A client that
/// has gone looks the same. If it waits for a lock, it must not get it, so this time is short.
const HALF_CLOSE_GRACE: Duration = Duration::from_millis(500);

/// The most bytes that are read ahead. When the client has sent more, its end is noticed later.
const READ_AHEAD_BYTES_MAX: usize = 1 << 10;

impl<S: AsyncRead + AsyncWrite + Unpin> CoalescingSocket<S> {
    /// Does the same as [`run`](Self::run). Returns `None` if the client hangs up before the
    /// work is done.
    pub(crate) async fn until_hangup<F: Future>(&self, work: F) -> Option<F::Output> {
        let mut work = pin!(self.run(work));
        let mut grace_timer: Option<Pin<Box<Sleep>>> = None;
        future::poll_fn(|context| {
            self.state().is_reading = false;
            if let Poll::Ready(done) = work.as_mut().poll(context) {
                return Poll::Ready(Some(done));
            }
            if grace_timer.is_none() && self.state().poll_eof(context).is_ready() {
                grace_timer = Some(Box::pin(sleep(HALF_CLOSE_GRACE)));
            }
            match &mut grace_timer {
                Some(grace_timer) => grace_timer.as_mut().poll(context).map(|()| None),
                None => Poll::Pending,
            }
        })
        .await
    }
}

impl<S: AsyncRead + Unpin> SocketState<S> {
    /// Waits until the client sends no more, if the task does not wait for that itself.
    fn poll_eof(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while !self.is_reading && self.read_ahead.len() < READ_AHEAD_BYTES_MAX {
            let mut bytes = [0; READ_AHEAD_BYTES_MAX];
            let mut buffer = ReadBuf::new(&mut bytes);
            let read = ready!(Pin::new(&mut self.socket).poll_read(context, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                return Poll::Ready(());
            }
            self.read_ahead.extend_from_slice(buffer.filled());
        }
        Poll::Pending
    }
}
