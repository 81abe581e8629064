//! A socket wrapper that coalesces small writes, and limits how much a connection reads.
//!
//! `h2` writes every chunk of data above a small size to the socket separately, and flushes after
//! it. That costs one system call per response, or two for a lone response, whose trailers are
//! written separately. This module instead buffers what the connection's task writes during one
//! poll, and writes it to the socket when the poll ends.
//!
//! `h2` also reads until the socket is empty before it yields any of the requests that it has read.
//! The task may therefore read at most [`POLL_READ_BYTES_MAX`] per poll. If the client does not
//! read its responses, the task stops reading after [`BLOCKED_READ_BYTES_MAX`].

use std::convert::Infallible;
use std::future;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use budget::Holder;
use bytes::{Buf, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

mod hangup;

/// The maximum size of the write buffer: a thousand small responses, or 15 frames of a large one.
const WRITE_BUFFER_BYTES_MAX: usize = 256 << 10;

/// The minimum capacity of the write buffer, so that it does not grow for each frame of a small
/// response.
const WRITE_BUFFER_BYTES_MIN: usize = 1 << 10;

/// Writes up to this size are copied into the buffer. Larger ones go directly to the socket,
/// because the system call is then cheap by comparison.
const SMALL_WRITE_BYTES_MAX: usize = 32 << 10;

/// The maximum number of bytes that the task reads per poll, so a large request takes several
/// polls. Between polls, the task starts the requests that it has read, and the thread's other
/// connections run. This is about a thousand small requests, or a few milliseconds of work.
pub(crate) const POLL_READ_BYTES_MAX: usize = 64 << 10;

/// The task yields after writing this many bytes in one poll, which takes about half a millisecond.
/// A client that reads large responses quickly would otherwise occupy the thread for tens of
/// milliseconds.
const POLL_WRITE_BYTES_MAX: usize = 512 << 10;

/// The maximum number of bytes read while writes to the socket are blocked. `h2` can queue a reply
/// for each frame that it reads, so this bounds the memory that a client can tie up by not reading.
/// A client that sends all its requests before reading any response can send this much, plus what
/// the kernel buffers hold.
pub(crate) const BLOCKED_READ_BYTES_MAX: usize = 4 << 20;

/// A socket with write coalescing, used by a single task. Clones share the socket.
#[derive(Debug)]
pub(crate) struct CoalescingSocket<S>(Arc<Mutex<SocketState<S>>>);

#[derive(Debug)]
struct SocketState<S> {
    socket: S,
    /// Buffered bytes, which must be written before any others.
    write_buffer: BytesMut,
    /// Whether the task is being polled. While it is, more writes may follow, so flushing is
    /// deferred.
    is_polling: bool,
    /// An error from the flush at the end of a poll. It is returned by the task's next write.
    deferred_error: Option<io::Error>,
    /// Bytes read so far.
    total_read: u64,
    /// Bytes read during the current poll.
    read_in_poll: usize,
    /// Bytes written to the socket during the current poll.
    written_in_poll: usize,
    /// The bytes read since writes to the socket became blocked, or `None` if they are not blocked.
    read_while_blocked: Option<usize>,
    /// Whether the task is waiting for input, because its last read in this poll was pending.
    is_reading: bool,
    /// Bytes that the `hangup` module read while checking for a disconnect. The task reads them
    /// next.
    read_ahead: BytesMut,
    /// Dropped together with the socket, which wakes [`CoalescingSocket::closed`].
    drop_signal: Option<oneshot::Sender<Infallible>>,
    /// The connection's account in the memory budget, to which transferred bytes are reported.
    holder: Option<Holder>,
}

impl<S> Clone for CoalescingSocket<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: AsyncWrite + Unpin> CoalescingSocket<S> {
    pub(crate) fn new(socket: S) -> Self {
        Self(Arc::new(Mutex::new(SocketState {
            socket,
            write_buffer: BytesMut::new(),
            is_polling: false,
            deferred_error: None,
            total_read: 0,
            read_in_poll: 0,
            written_in_poll: 0,
            read_while_blocked: None,
            is_reading: false,
            read_ahead: BytesMut::new(),
            drop_signal: None,
            holder: None,
        })))
    }

    /// Reports the number of bytes sent and received to `holder`, the connection's account in the
    /// memory budget. The budget uses them to detect stalled connections.
    pub(crate) fn reporting_to(self, holder: Option<Holder>) -> Self {
        self.state().holder = holder;
        self
    }

    /// Drives the future `work`, which uses this socket, and flushes the write buffer after each
    /// poll.
    pub(crate) async fn run<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(work);
        future::poll_fn(|context| {
            // The lock is not held during the poll, because `work` takes it for each read and
            // write.
            self.state().begin_poll();
            let poll = work.as_mut().poll(context);
            self.state().end_poll(context);
            poll
        })
        .await
    }

    /// Waits until all other clones are dropped.
    pub(crate) async fn closed(self) {
        let (drop_signal, closed) = oneshot::channel();
        self.state().drop_signal = Some(drop_signal);
        drop(self);
        // Nothing is ever sent, so this completes when the sender is dropped.
        drop(closed.await);
    }

    /// Returns the number of bytes that the task has read so far.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.state().total_read
    }

    /// Locks the state. There is no contention, because only one task uses the socket.
    fn state(&self) -> MutexGuard<'_, SocketState<S>> {
        self.0.lock()
    }
}

impl<S: AsyncWrite + Unpin> SocketState<S> {
    fn record_transfer(&self, bytes: usize) {
        if let Some(holder) = &self.holder {
            holder.transferred(bytes);
        }
    }

    fn begin_poll(&mut self) {
        self.is_polling = true;
        self.read_in_poll = 0;
        self.written_in_poll = 0;
    }

    fn end_poll(&mut self, context: &mut Context<'_>) {
        self.is_polling = false;
        // If the flush is pending, the socket wakes the task when it becomes writable.
        if let Poll::Ready(Err(error)) = self.poll_flush(context) {
            self.write_buffer = BytesMut::new();
            self.deferred_error = Some(error);
            // The task sees the error only when it next uses the socket, so wake it once more.
            context.waker().wake_by_ref();
        }
    }

    /// Returns whether a write of `size` bytes can be buffered. If not, the buffer has been
    /// drained, and the caller must write directly to the socket.
    fn poll_can_buffer(
        &mut self,
        context: &mut Context<'_>,
        size: usize,
    ) -> Poll<io::Result<bool>> {
        if let Some(error) = self.deferred_error.take() {
            return Poll::Ready(Err(error));
        }
        if self.is_polling && self.written_in_poll >= POLL_WRITE_BYTES_MAX {
            // Yield to the thread's other tasks.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let fits = self.write_buffer.len() + size <= WRITE_BUFFER_BYTES_MAX;
        if self.is_polling && fits && size <= SMALL_WRITE_BYTES_MAX {
            return Poll::Ready(Ok(true));
        }
        ready!(self.poll_drain(context))?;
        Poll::Ready(Ok(false))
    }

    /// Records the result of a write, including whether the socket is blocked. If reading was
    /// suspended and the socket is writable again, wakes the task, which may already have tried to
    /// read earlier in this poll.
    fn record_write(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = &written {
            self.record_transfer(*bytes);
            self.written_in_poll += bytes;
        }
        if written.is_pending() {
            self.read_while_blocked.get_or_insert(0);
        } else if self
            .read_while_blocked
            .take()
            .is_some_and(|bytes| bytes >= BLOCKED_READ_BYTES_MAX)
        {
            context.waker().wake_by_ref();
        }
        written
    }

    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.write_buffer.is_empty() {
            let written = Pin::new(&mut self.socket).poll_write(context, &self.write_buffer);
            match ready!(self.record_write(context, written))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.write_buffer.advance(written),
            }
        }
        // Free the buffer, so that an idle connection holds no memory for writes.
        if !self.is_polling {
            self.write_buffer = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(error) = self.deferred_error.take() {
            return Poll::Ready(Err(error));
        }
        // `end_poll` flushes when the poll ends, and stores any error in `deferred_error`.
        if self.is_polling {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_drain(context))?;
        Pin::new(&mut self.socket).poll_flush(context)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for CoalescingSocket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.state();
        state.is_reading = true;
        if !state.read_ahead.is_empty() {
            state.is_reading = false;
            let size = state.read_ahead.len().min(buffer.remaining());
            buffer.put_slice(&state.read_ahead.split_to(size));
            return Poll::Ready(Ok(()));
        }
        if state.is_polling && state.read_in_poll >= POLL_READ_BYTES_MAX {
            // Yield to the thread's other tasks.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        if state.read_while_blocked.is_some_and(|bytes| bytes >= BLOCKED_READ_BYTES_MAX) {
            // The socket wakes the task when it becomes writable again.
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut state.socket).poll_read(context, buffer))?;
        state.is_reading = false;
        let read = buffer.filled().len() - before;
        state.record_transfer(read);
        state.total_read += read as u64;
        state.read_in_poll += read;
        state.read_while_blocked = state.read_while_blocked.map(|bytes| bytes + read);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescingSocket<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.state();
        let size = slices.iter().map(|slice| slice.len()).sum();
        if !ready!(state.poll_can_buffer(context, size))? {
            let written = Pin::new(&mut state.socket).poll_write_vectored(context, slices);
            return state.record_write(context, written);
        }
        if state.write_buffer.capacity() == 0 {
            // Allocate extra capacity: more frames usually follow, and growing would copy this one
            // again.
            state.write_buffer = BytesMut::with_capacity((3 * size).max(WRITE_BUFFER_BYTES_MIN));
        }
        for slice in slices {
            state.write_buffer.extend_from_slice(slice);
        }
        Poll::Ready(Ok(size))
    }

    fn is_write_vectored(&self) -> bool {
        self.state().socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.state().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
        ready!(state.poll_drain(context))?;
        Pin::new(&mut state.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
