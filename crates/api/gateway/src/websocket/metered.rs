//! Reserves memory from the member's budget for WebSocket messages as they arrive.
//!
//! A [`Grant`] is the reserved memory, and a [`Holder`] is the connection's account in the budget.
//! tungstenite's buffer stays as large as the largest message so far, so the grant never shrinks.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use budget::{Grant, Holder, Purpose, SMALL_BYTES_MAX};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Messages up to this size need no grant, because the budget already charges a fixed amount for
/// each connection.
const UNMETERED_BYTES_MAX: usize = 8 << 10;

/// One message can be in tungstenite's buffer while an earlier one waits for the call to consume
/// it.
const COPIES_PER_MESSAGE: usize = 2;

/// The grant grows in steps of this size. The budget sets some memory aside for grants of up to
/// `SMALL_BYTES_MAX`. This grant is long-lived and must not use that memory, so each step is
/// larger.
const STEP_BYTES: usize = 2 * SMALL_BYTES_MAX;

/// A socket whose reads fail with [`io::ErrorKind::OutOfMemory`] if the memory budget is exhausted.
pub(super) struct MeteredSocket<S> {
    pub(super) socket: S,
    /// The number of bytes read since the last complete message. The task that receives messages
    /// resets it.
    pending_bytes: Arc<AtomicUsize>,
    holder: Option<Holder>,
    grant: Grant,
}

impl<S> MeteredSocket<S> {
    pub(super) fn new(socket: S, pending_bytes: Arc<AtomicUsize>, holder: Option<Holder>) -> Self {
        Self { socket, pending_bytes, holder, grant: Grant::default() }
    }

    fn record_read(&mut self, read_bytes: usize) -> io::Result<()> {
        let pending_bytes =
            self.pending_bytes.fetch_add(read_bytes, Ordering::Relaxed) + read_bytes;
        let Some(holder) = &self.holder else { return Ok(()) };
        let needed = (COPIES_PER_MESSAGE * pending_bytes).next_multiple_of(STEP_BYTES);
        let granted = self.grant.bytes();
        if pending_bytes <= UNMETERED_BYTES_MAX || needed <= granted {
            return Ok(());
        }
        let memory = holder.memory();
        let additional = needed - granted;
        let grant = memory.try_take(Purpose::Gateway, additional).map_err(|_| {
            io::Error::new(io::ErrorKind::OutOfMemory, memory.refuse(Purpose::Gateway, additional))
        })?;
        self.grant.merge(grant);
        holder.hold(additional);
        Ok(())
    }
}

impl<S> Drop for MeteredSocket<S> {
    fn drop(&mut self) {
        if let Some(holder) = &self.holder {
            holder.release(self.grant.bytes());
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredSocket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let filled_before = buffer.filled().len();
        ready!(Pin::new(&mut this.socket).poll_read(context, buffer))?;
        Poll::Ready(this.record_read(buffer.filled().len() - filled_before))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MeteredSocket<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().socket).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use budget::{Memory, Reclaimer};

    use super::*;

    #[test]
    fn a_large_message_reserves_memory_or_fails() {
        let memory = Memory::new(512 << 20);
        let holder = Reclaimer::new(memory.clone()).holder();
        let mut socket = MeteredSocket::new((), Arc::default(), Some(holder));
        socket.record_read(UNMETERED_BYTES_MAX).unwrap();
        assert_eq!(memory.used(Purpose::Gateway), 0);
        socket.record_read(1).unwrap();
        assert_eq!(memory.used(Purpose::Gateway), STEP_BYTES);
        let _all_memory = memory.charge(Purpose::Answer, memory.largest_grant());
        assert_eq!(socket.record_read(STEP_BYTES).unwrap_err().kind(), io::ErrorKind::OutOfMemory);
        drop(socket);
        assert_eq!(memory.used(Purpose::Gateway), 0);
    }
}
