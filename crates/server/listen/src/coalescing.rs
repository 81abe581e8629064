//! Wraps a connection's socket. Collects small writes and limits reads.
//!
//! `h2` writes each larger piece of data to the socket separately and flushes after it. That is one
//! write for each of many answers, and two for a single one, because its trailers are separate. So
//! this module collects the data that the connection's task writes. It writes the data to the
//! socket when the task has nothing more to do.
//!
//! `h2` also reads until there is nothing more to read, and only then returns the requests that it
//! has read. So the task may read at most [`POLL_READ_BYTES_MAX`] in one turn, which is one poll of the
//! task. If a client does not read its answers, the task stops reading after
//! [`BLOCKED_READ_BYTES_MAX`].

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

/// The most bytes that are collected: a thousand small answers, or 15 frames of a long one.
const WRITE_BUFFER_BYTES_MAX: usize = 256 << 10;

/// The first room for collected bytes, so that it does not grow for each frame of a short answer.
const WRITE_BUFFER_BYTES_MIN: usize = 1 << 10;

/// Pieces up to this size are copied and collected. Larger ones are written directly, because a
/// separate write is then cheap in comparison.
const SMALL_WRITE_BYTES_MAX: usize = 32 << 10;

/// The most bytes that the task reads in one turn. A large request takes several turns. Between
/// them, the task begins the requests that it has read, and the thread's other connections have
/// their turns. These bytes are about a thousand small requests, or a few milliseconds of work.
pub(crate) const POLL_READ_BYTES_MAX: usize = 64 << 10;

/// The bytes after which the task writes no more in one turn: about half a millisecond of work. A
/// client that reads long answers quickly would otherwise keep the thread for tens of milliseconds.
const POLL_WRITE_BYTES_MAX: usize = 512 << 10;

/// The most bytes that are read while the socket accepts no writes. `h2` may queue a frame in
/// return for each frame that it reads. So this limits the memory that a client can occupy by not
/// reading. If a client writes all its requests before it reads an answer, it can write this much,
/// and as much more as the kernel's buffers hold.
pub(crate) const BLOCKED_READ_BYTES_MAX: usize = 4 << 20;

/// A socket that one task reads and writes. Clones share the socket.
#[derive(Debug)]
pub(crate) struct CoalescingSocket<S>(Arc<Mutex<SocketState<S>>>);

#[derive(Debug)]
struct SocketState<S> {
    socket: S,
    /// Collected bytes, which are written before any others.
    write_buffer: BytesMut,
    /// Whether the task is being polled, so that it may write more.
    is_polling: bool,
    /// An error of a write after the task's turn. The task's next write returns it.
    deferred_error: Option<io::Error>,
    /// Bytes read so far.
    total_read: u64,
    /// Bytes read in this turn of the task.
    read_in_poll: usize,
    /// Bytes written to the socket in this turn.
    written_in_poll: usize,
    /// While the socket accepts no writes, the number of bytes read since then.
    read_while_blocked: Option<usize>,
    /// Whether the task waits for bytes, because its last read in this turn returned none.
    is_reading: bool,
    /// Bytes that were read while the task did not read.
    read_ahead: BytesMut,
    /// Dropped with the socket, for [`CoalescingSocket::closed`].
    drop_signal: Option<oneshot::Sender<Infallible>>,
    /// Learns how many bytes the socket transfers.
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

    /// Reports the bytes that the socket transfers to this holder.
    pub(crate) fn reporting_to(self, holder: Option<Holder>) -> Self {
        self.state().holder = holder;
        self
    }

    /// Runs the work that uses this socket. After each poll of the work, writes everything that was
    /// collected to the socket.
    pub(crate) async fn run<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(work);
        future::poll_fn(|context| {
            // The lock is free during the poll, because the work takes it for each read and write.
            self.state().begin_poll();
            let done = work.as_mut().poll(context);
            self.state().end_poll(context);
            done
        })
        .await
    }

    /// Waits until all other clones are dropped.
    pub(crate) async fn closed(self) {
        let (drop_signal, closed) = oneshot::channel();
        self.state().drop_signal = Some(drop_signal);
        drop(self);
        // Nothing is ever sent.
        drop(closed.await);
    }

    /// How many bytes the task has read so far.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.state().total_read
    }

    /// The lock is always free, because only one task uses the socket.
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
        // If the socket has no room, it wakes the task when there is room again.
        if let Poll::Ready(Err(error)) = self.poll_flush(context) {
            self.write_buffer = BytesMut::new();
            self.deferred_error = Some(error);
            // The task learns of the error only when it uses the socket again, so it must run once
            // more.
            context.waker().wake_by_ref();
        }
    }

    /// Whether a piece of this size can be collected. If not, this function has written everything
    /// that was collected, and the caller must write the piece directly.
    fn poll_can_buffer(
        &mut self,
        context: &mut Context<'_>,
        size: usize,
    ) -> Poll<io::Result<bool>> {
        if let Some(error) = self.deferred_error.take() {
            return Poll::Ready(Err(error));
        }
        if self.is_polling && self.written_in_poll >= POLL_WRITE_BYTES_MAX {
            // The thread's other tasks have their turns before this one continues.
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

    /// Records whether the socket accepts writes. If the task had to stop reading and the socket
    /// accepts writes again, wakes the task, because its last attempt to read may have been earlier
    /// in this turn.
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
        // An idle connection uses no memory for writes.
        if !self.is_polling {
            self.write_buffer = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(error) = self.deferred_error.take() {
            return Poll::Ready(Err(error));
        }
        // `end_poll` flushes at the end of the turn. If that fails, `broken` keeps the error for the
        // task.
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
            // The thread's other tasks have their turns before this one continues.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        if state.read_while_blocked.is_some_and(|bytes| bytes >= BLOCKED_READ_BYTES_MAX) {
            // The socket wakes the task when it accepts writes again.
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
            // More frames usually follow, and growing would copy this one again.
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
