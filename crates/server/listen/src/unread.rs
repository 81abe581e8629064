//! Counts what a connection has received and no request has read: headers, and the bytes of bodies.
//!
//! `hyper` does not tell how much it holds. So [`Metered`] counts what enters it, and
//! [`RequestBody`] counts what leaves it. The difference includes bytes that `hyper` has discarded,
//! because their request had ended. It is therefore reset whenever all bodies wait for the client.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::task::{Context, Poll, Wake, Waker, ready};

use budget::Holder;
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::{Request, Version};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};

use self::frames::{FRAME_BYTES, HEADER_BYTES, Received};

mod frames;

/// Up to so many bytes of a connection, and of each request's headers, are covered by their fixed
/// charges. Ordinary requests therefore do not touch the budget.
const COVERED_BYTES: usize = 4 << 10;

/// The unread bytes of one connection.
#[derive(Debug)]
pub(crate) struct Unread {
    holder: Holder,
    received: Mutex<Received>,
    /// The memory of the frames that bodies have returned since the last report.
    consumed: AtomicUsize,
    /// Whether a request has begun since the last report.
    has_begun: AtomicBool,
    /// The bodies that exist and do not wait for the client.
    lagging: AtomicUsize,
    /// The headers of the latest request, until [`Unread::take_head`]. In HTTP/1 they stay.
    latest_head: AtomicUsize,
    /// The headers of the HTTP/2 requests in progress.
    heads: AtomicUsize,
}

/// Counts the headers of an HTTP/2 request until this is dropped.
pub(crate) struct CountedHead(Arc<Unread>, usize);

/// Counts the bytes that are read from a socket.
pub(crate) struct Metered<S> {
    pub(crate) socket: S,
    pub(crate) unread: Option<Arc<Unread>>,
}

/// The body of a request. Its bytes count for the connection until they are read.
#[derive(Debug)]
pub struct RequestBody {
    body: Incoming,
    unread: Option<Arc<Unread>>,
    /// Made when the body first has to wait, which most never do.
    relay: Option<Arc<Relay>>,
}

/// Notices that bytes arrive for a body, even if its reader does not come back for them.
#[derive(Debug)]
struct Relay {
    unread: Arc<Unread>,
    /// The reader, while the body waits for the client.
    reader: Mutex<Option<Waker>>,
}

impl Unread {
    pub(crate) fn new(holder: Holder) -> Self {
        Self {
            holder,
            received: Mutex::default(),
            consumed: AtomicUsize::new(0),
            has_begun: AtomicBool::new(false),
            lagging: AtomicUsize::new(0),
            latest_head: AtomicUsize::new(0),
            heads: AtomicUsize::new(0),
        }
    }

    /// Takes over the headers of the request that has just begun, if they count.
    pub(crate) fn take_head(self: &Arc<Self>) -> Option<CountedHead> {
        let bytes = self.latest_head.load(Relaxed);
        (bytes > 0).then(|| {
            self.latest_head.store(0, Relaxed);
            self.heads.fetch_add(bytes, Relaxed);
            CountedHead(Arc::clone(self), bytes)
        })
    }

    /// Reports the memory to the budget, and returns it. Call this after each turn.
    pub(crate) fn report(&self) -> usize {
        let mut received = self.received.lock();
        let (consumed, has_begun) =
            (self.consumed.swap(0, Relaxed), self.has_begun.swap(false, Relaxed));
        // Requests that wait for a grant have taken memory for their bytes.
        let (queued, queued_bytes) = self.holder.queued();
        if received.is_http2() {
            received.bytes = received.bytes.saturating_sub(consumed);
            if self.lagging.load(Relaxed) <= queued {
                received.bytes = received.bytes.min(queued_bytes);
            }
        } else if has_begun || consumed > 0 {
            received.bytes = 0;
        }
        let bytes = received.bytes.saturating_sub(queued_bytes)
            + received.unfinished_headers()
            + self.latest_head.load(Relaxed)
            + self.heads.load(Relaxed);
        let bytes = bytes - bytes % COVERED_BYTES;
        self.holder.set_unread(bytes);
        bytes
    }

    fn begin<B>(&self, request: &Request<B>) {
        let (uri, headers) = (request.uri(), request.headers().iter());
        let bytes = headers.map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len());
        let bytes = bytes.sum::<usize>()
            + uri.authority().map_or(0, |authority| authority.as_str().len())
            + uri.path_and_query().map_or(0, |path| path.as_str().len())
            + request.method().as_str().len();
        if bytes > COVERED_BYTES {
            // The buffer of an HTTP/1 connection keeps the size of its longest head.
            self.latest_head.fetch_max(bytes, Relaxed);
        }
        self.has_begun.store(request.version() < Version::HTTP_2, Relaxed);
        self.lagging.fetch_add(1, Relaxed);
    }
}

impl Drop for CountedHead {
    fn drop(&mut self) {
        self.0.heads.fetch_sub(self.1, Relaxed);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, before) = (self.get_mut(), buffer.filled().len());
        ready!(Pin::new(&mut this.socket).poll_read(context, buffer))?;
        if let Some(unread) = &this.unread {
            unread.received.lock().follow(&buffer.filled()[before..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl RequestBody {
    /// Counts a request that begins, if its connection has a budget.
    pub(crate) fn wrap(request: Request<Incoming>, unread: Option<Arc<Unread>>) -> Request<Self> {
        if let Some(unread) = &unread {
            unread.begin(&request);
        }
        request.map(|body| Self { body, unread, relay: None })
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Self { body, unread, relay } = self.get_mut();
        let mut polled = Pin::new(&mut *body).poll_frame(context);
        let Some(unread) = unread.as_ref() else { return polled };
        if polled.is_pending() {
            let relay = relay.get_or_insert_with(|| {
                Arc::new(Relay { unread: Arc::clone(unread), reader: Mutex::default() })
            });
            relay.wait(context.waker());
            let waker = Waker::from(Arc::clone(relay));
            polled = Pin::new(body).poll_frame(&mut Context::from_waker(&waker));
        }
        let frame = ready!(polled);
        if let Some(relay) = relay {
            relay.end_wait();
        }
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            unread.consumed.fetch_add(FRAME_BYTES + data.len(), Relaxed);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let Some(relay) = &self.relay {
            relay.end_wait();
        }
        if let Some(unread) = &self.unread {
            unread.lagging.fetch_sub(1, Relaxed);
        }
    }
}

impl Relay {
    fn wait(&self, waker: &Waker) {
        let mut reader = self.reader.lock();
        if reader.replace(waker.clone()).is_none() {
            self.unread.lagging.fetch_sub(1, Relaxed);
        }
    }

    /// Returns the reader if the body was waiting.
    fn end_wait(&self) -> Option<Waker> {
        let mut reader = self.reader.lock();
        let waker = reader.take()?;
        self.unread.lagging.fetch_add(1, Relaxed);
        Some(waker)
    }
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        if let Some(reader) = self.end_wait() {
            reader.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use budget::{Memory, Purpose, Reclaimer};

    use super::*;
    use crate::authority::PREFACE;

    fn unread() -> Arc<Unread> {
        Arc::new(Unread::new(Reclaimer::new(Memory::new(512 << 20)).holder()))
    }

    #[test]
    fn data_counts_while_a_body_lags_and_has_no_other_grant() {
        let unread = unread();
        unread.received.lock().follow(PREFACE);
        unread.begin(&Request::new(()));
        unread.received.lock().bytes = 8 * COVERED_BYTES;
        unread.consumed.store(COVERED_BYTES, Relaxed);
        assert_eq!(unread.report(), 7 * COVERED_BYTES);
        let queued = unread.holder.queue(Purpose::Request, 8 * COVERED_BYTES).unwrap();
        assert_eq!(unread.report(), 0);
        drop(queued);
        assert_eq!(unread.report(), 7 * COVERED_BYTES);
        let relay = Arc::new(Relay { unread: Arc::clone(&unread), reader: Mutex::default() });
        relay.wait(Waker::noop());
        assert_eq!(unread.report(), 0, "the bytes were discarded");
        relay.wake();
        assert_eq!(unread.lagging.load(Relaxed), 1);
    }

    #[test]
    fn long_headers_count_until_their_request_ends() {
        let unread = unread();
        let request =
            |bytes| Request::get("/").header("token", "x".repeat(bytes)).body(()).unwrap();
        unread.begin(&request(1_000));
        assert!(unread.take_head().is_none());
        unread.begin(&request(1 << 20));
        let head = unread.take_head();
        assert_eq!(unread.report(), 1 << 20);
        drop(head);
        assert_eq!(unread.report(), 0);
    }
}
