//! Cancels the requests of clients that have disconnected.
//!
//! `hyper` does not read from an HTTP/1 connection while it is serving a request. A watch, or a
//! call that waits for a lock, would therefore run forever after its client has gone. This module
//! reads from the connection whenever `hyper` does not, so that it notices EOF. It buffers any
//! bytes that it gets until `hyper` reads again.

use std::future;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::{CoalescingSocket, SocketState};

/// How long a request may continue after the client half-closes the connection. Some clients
/// half-close after their last request and then wait for the response, which rarely takes longer
/// than this. The period is short because a disconnect looks the same as a half-close, and a
/// disconnected client must not be granted a lock that it was waiting for.
const HALF_CLOSE_GRACE: Duration = Duration::from_millis(500);

/// The limit on bytes read ahead. If the client has sent more, its disconnect is detected later.
const READ_AHEAD_BYTES_MAX: usize = 1 << 10;

impl<S: AsyncRead + AsyncWrite + Unpin> CoalescingSocket<S> {
    /// Like [`run`](Self::run), but returns `None` if the client disconnects before `work`
    /// completes.
    pub(crate) async fn until_hangup<F: Future>(&self, work: F) -> Option<F::Output> {
        let mut work = pin!(self.run(work));
        let mut grace_timer: Option<Pin<Box<Sleep>>> = None;
        future::poll_fn(|context| {
            self.state().is_reading = false;
            if let Poll::Ready(output) = work.as_mut().poll(context) {
                return Poll::Ready(Some(output));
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
    /// Reads into the read-ahead buffer, and returns `Ready` on EOF or an error. Does nothing if
    /// the task is itself waiting to read.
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
