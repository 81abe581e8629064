//! Wraps a connection's socket. Collects small writes and limits reads.
//!
//! `h2` writes each larger piece of data to the socket separately and flushes after it. That is one
//! write for each of many answers, and two for a single one, because its trailers are separate. So
//! this module collects the data that the connection's task writes. It writes the data to the
//! socket when the task has nothing more to do.
//!
//! `h2` also reads until there is nothing more to read, and only then returns the requests that it
//! has read. So the task may read at most [`TURN_BYTES_MAX`] in one turn, which is one poll of the
//! task. If a client does not read its answers, the task stops reading after
//! [`UNTAKEN_BYTES_MAX`].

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
const GATHERED_BYTES_MAX: usize = 256 << 10;

/// The first room for collected bytes, so that it does not grow for each frame of a short answer.
const GATHERED_BYTES_MIN: usize = 1 << 10;

/// Pieces up to this size are copied and collected. Larger ones are written directly, because a
/// separate write is then cheap in comparison.
const PIECE_BYTES_MAX: usize = 32 << 10;

/// The most bytes that the task reads in one turn. A large request takes several turns. Between
/// them, the task begins the requests that it has read, and the thread's other connections have
/// their turns. These bytes are about a thousand small requests, or a few milliseconds of work.
pub(crate) const TURN_BYTES_MAX: usize = 64 << 10;

/// The bytes after which the task writes no more in one turn: about half a millisecond of work. A
/// client that reads long answers quickly would otherwise keep the thread for tens of milliseconds.
const TURN_WRITTEN_MAX: usize = 512 << 10;

/// The most bytes that are read while the socket accepts no writes. `h2` may queue a frame in
/// return for each frame that it reads. So this limits the memory that a client can occupy by not
/// reading. If a client writes all its requests before it reads an answer, it can write this much,
/// and as much more as the kernel's buffers hold.
pub(crate) const UNTAKEN_BYTES_MAX: usize = 4 << 20;

/// A socket that one task reads and writes. Clones share the socket.
#[derive(Debug)]
pub(crate) struct Gathering<S>(Arc<Mutex<Wire<S>>>);

#[derive(Debug)]
struct Wire<S> {
    socket: S,
    /// Collected bytes, which are written before any others.
    gathered: BytesMut,
    /// Whether the task is being polled, so that it may write more.
    holding: bool,
    /// An error of a write after the task's turn. The task's next write returns it.
    broken: Option<io::Error>,
    /// Bytes read so far.
    all_bytes: u64,
    /// Bytes read in this turn of the task.
    turn_bytes: usize,
    /// Bytes written to the socket in this turn.
    turn_written: usize,
    /// While the socket accepts no writes, the number of bytes read since then.
    untaken_bytes: Option<usize>,
    /// Whether the task waits for bytes, because its last read in this turn returned none.
    is_reading: bool,
    /// Bytes that were read while the task did not read.
    ahead: BytesMut,
    /// Dropped with the socket, for [`Gathering::closed`].
    open: Option<oneshot::Sender<Infallible>>,
    /// Learns how many bytes the socket transfers.
    holder: Option<Holder>,
}

impl<S> Clone for Gathering<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: AsyncWrite + Unpin> Gathering<S> {
    pub(crate) fn new(socket: S) -> Self {
        Self(Arc::new(Mutex::new(Wire {
            socket,
            gathered: BytesMut::new(),
            holding: false,
            broken: None,
            all_bytes: 0,
            turn_bytes: 0,
            turn_written: 0,
            untaken_bytes: None,
            is_reading: false,
            ahead: BytesMut::new(),
            open: None,
            holder: None,
        })))
    }

    /// Reports the bytes that the socket transfers to this holder.
    pub(crate) fn reporting_to(self, holder: Option<Holder>) -> Self {
        self.wire().holder = holder;
        self
    }

    /// Runs the work that uses this socket. After each poll of the work, writes everything that was
    /// collected to the socket.
    pub(crate) async fn during<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(work);
        future::poll_fn(|context| {
            // The lock is free during the poll, because the work takes it for each read and write.
            self.wire().begin_turn();
            let done = work.as_mut().poll(context);
            self.wire().let_go(context);
            done
        })
        .await
    }

    /// Waits until all other clones are dropped.
    pub(crate) async fn closed(self) {
        let (open, closed) = oneshot::channel();
        self.wire().open = Some(open);
        drop(self);
        // Nothing is ever sent.
        drop(closed.await);
    }

    /// How many bytes the task has read so far.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.wire().all_bytes
    }

    /// The lock is always free, because only one task uses the socket.
    fn wire(&self) -> MutexGuard<'_, Wire<S>> {
        self.0.lock()
    }
}

impl<S: AsyncWrite + Unpin> Wire<S> {
    fn transferred(&self, bytes: usize) {
        if let Some(holder) = &self.holder {
            holder.transferred(bytes);
        }
    }

    fn begin_turn(&mut self) {
        self.holding = true;
        self.turn_bytes = 0;
        self.turn_written = 0;
    }

    fn let_go(&mut self, context: &mut Context<'_>) {
        self.holding = false;
        // If the socket has no room, it wakes the task when there is room again.
        if let Poll::Ready(Err(error)) = self.poll_flush(context) {
            self.gathered = BytesMut::new();
            self.broken = Some(error);
            // The task learns of the error only when it uses the socket again, so it must run once
            // more.
            context.waker().wake_by_ref();
        }
    }

    /// Whether a piece of this size can be collected. If not, this function has written everything
    /// that was collected, and the caller must write the piece directly.
    fn poll_hold(&mut self, context: &mut Context<'_>, size: usize) -> Poll<io::Result<bool>> {
        if let Some(error) = self.broken.take() {
            return Poll::Ready(Err(error));
        }
        if self.holding && self.turn_written >= TURN_WRITTEN_MAX {
            // The thread's other tasks have their turns before this one continues.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let fits = self.gathered.len() + size <= GATHERED_BYTES_MAX;
        if self.holding && fits && size <= PIECE_BYTES_MAX {
            return Poll::Ready(Ok(true));
        }
        ready!(self.write_out(context))?;
        Poll::Ready(Ok(false))
    }

    /// Records whether the socket accepts writes. If the task had to stop reading and the socket
    /// accepts writes again, wakes the task, because its last attempt to read may have been earlier
    /// in this turn.
    fn note(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = &written {
            self.transferred(*bytes);
            self.turn_written += bytes;
        }
        if written.is_pending() {
            self.untaken_bytes.get_or_insert(0);
        } else if self.untaken_bytes.take().is_some_and(|bytes| bytes >= UNTAKEN_BYTES_MAX) {
            context.waker().wake_by_ref();
        }
        written
    }

    fn write_out(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.gathered.is_empty() {
            let written = Pin::new(&mut self.socket).poll_write(context, &self.gathered);
            match ready!(self.note(context, written))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.gathered.advance(written),
            }
        }
        // An idle connection uses no memory for writes.
        if !self.holding {
            self.gathered = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(error) = self.broken.take() {
            return Poll::Ready(Err(error));
        }
        // `let_go` flushes at the end of the turn. If that fails, `broken` keeps the error for the
        // task.
        if self.holding {
            return Poll::Ready(Ok(()));
        }
        ready!(self.write_out(context))?;
        Pin::new(&mut self.socket).poll_flush(context)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Gathering<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut wire = self.wire();
        wire.is_reading = true;
        if !wire.ahead.is_empty() {
            wire.is_reading = false;
            let size = wire.ahead.len().min(buffer.remaining());
            buffer.put_slice(&wire.ahead.split_to(size));
            return Poll::Ready(Ok(()));
        }
        if wire.holding && wire.turn_bytes >= TURN_BYTES_MAX {
            // The thread's other tasks have their turns before this one continues.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        if wire.untaken_bytes.is_some_and(|bytes| bytes >= UNTAKEN_BYTES_MAX) {
            // The socket wakes the task when it accepts writes again.
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut wire.socket).poll_read(context, buffer))?;
        wire.is_reading = false;
        let read = buffer.filled().len() - before;
        wire.transferred(read);
        wire.all_bytes += read as u64;
        wire.turn_bytes += read;
        wire.untaken_bytes = wire.untaken_bytes.map(|bytes| bytes + read);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Gathering<S> {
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
        let mut wire = self.wire();
        let size = slices.iter().map(|slice| slice.len()).sum();
        if !ready!(wire.poll_hold(context, size))? {
            let written = Pin::new(&mut wire.socket).poll_write_vectored(context, slices);
            return wire.note(context, written);
        }
        if wire.gathered.capacity() == 0 {
            // More frames usually follow, and growing would copy this one again.
            wire.gathered = BytesMut::with_capacity((3 * size).max(GATHERED_BYTES_MIN));
        }
        for slice in slices {
            wire.gathered.extend_from_slice(slice);
        }
        Poll::Ready(Ok(size))
    }

    fn is_write_vectored(&self) -> bool {
        self.wire().socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.wire().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut wire = self.wire();
        ready!(wire.write_out(context))?;
        Pin::new(&mut wire.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
