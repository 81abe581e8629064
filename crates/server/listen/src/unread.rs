//! Estimates the memory that `hyper` holds for a connection: request headers, reset streams, and
//! body bytes that have been received but not yet read by their request.
//!
//! `hyper` does not report this. Instead, [`MeteredReader`] counts the bytes that `hyper` reads
//! from the socket, and [`RequestBody`] counts the bytes that requests consume. The difference also
//! includes bytes that `hyper` discarded because their request had ended. To correct for that, the
//! estimate is capped at the flow-control windows of the *lagging* bodies, which are those that may
//! have unread bytes. The estimate for bodies drops to zero whenever all of them are waiting for
//! the client.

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
use tokio::time::Instant;

use self::frames::{FRAME_OVERHEAD_BYTES, FrameTracker, HEADER_OVERHEAD_BYTES};
use self::resets::ResetStreams;

pub(crate) mod frames;
mod resets;

/// This many unread bytes per connection, and header bytes per request, are covered by the fixed
/// charges for connections and requests. Ordinary requests therefore do not update the memory
/// budget.
const PREPAID_BYTES: usize = 4 << 10;

/// The maximum size of a read on an HTTP/1 connection. `hyper` doubles its 8 KiB buffer, up to 400
/// KiB, after each read that fills it. An idle connection would keep that memory, exceeding its
/// fixed charge.
const HTTP1_READ_BYTES_MAX: usize = (8 << 10) - 1;

/// Tracks the unread bytes of one connection.
#[derive(Debug)]
pub(crate) struct UnreadTracker {
    /// The connection's account in the memory budget.
    holder: Holder,
    /// The flow-control window of a stream.
    window_bytes: usize,
    received: Mutex<FrameTracker>,
    resets: Mutex<ResetStreams>,
    /// The payload bytes and the number of frames that bodies have yielded since the last report.
    consumed_bytes: AtomicUsize,
    consumed_frames: AtomicUsize,
    /// Whether an HTTP/1 request has started since the last report.
    http1_request_started: AtomicBool,
    /// The number of bodies that have not ended and are not waiting for the client.
    lagging_bodies: AtomicUsize,
    /// The size of the latest request's headers. For HTTP/2, [`UnreadTracker::take_headers_guard`]
    /// moves it to `in_flight_head_bytes`. For HTTP/1, it stays here for the lifetime of the
    /// connection.
    latest_head_bytes: AtomicUsize,
    /// The total size of the headers of in-flight HTTP/2 requests.
    in_flight_head_bytes: AtomicUsize,
}

/// A guard that counts the headers of an HTTP/2 request until it is dropped.
pub(crate) struct HeadersGuard(Arc<UnreadTracker>, usize);

/// A reader that reports the bytes from a socket to an [`UnreadTracker`].
pub(crate) struct MeteredReader<S> {
    pub(crate) socket: S,
    pub(crate) unread_tracker: Option<Arc<UnreadTracker>>,
}

/// The body of a request. Its bytes are charged to the connection until they are read.
#[derive(Debug)]
pub struct RequestBody {
    body: Incoming,
    is_http2: bool,
    /// `None` after the end of the body.
    unread_tracker: Option<Arc<UnreadTracker>>,
    /// Created the first time that the body has to wait for the client. Most bodies never have to.
    body_waker: Option<Arc<BodyWaker>>,
}

/// A waker that marks a body as lagging when bytes arrive for it, even if its reader never polls it
/// again. It then wakes the reader.
#[derive(Debug)]
struct BodyWaker {
    unread_tracker: Arc<UnreadTracker>,
    /// The reader's waker, while the body is waiting for the client.
    reader: Mutex<Option<Waker>>,
}

impl UnreadTracker {
    pub(crate) fn new(holder: Holder, window_bytes: u32, streams_limit: Option<u32>) -> Self {
        Self {
            holder,
            window_bytes: window_bytes as usize,
            received: Mutex::default(),
            resets: Mutex::new(ResetStreams::new(streams_limit)),
            consumed_bytes: AtomicUsize::new(0),
            consumed_frames: AtomicUsize::new(0),
            http1_request_started: AtomicBool::new(false),
            lagging_bodies: AtomicUsize::new(0),
            latest_head_bytes: AtomicUsize::new(0),
            in_flight_head_bytes: AtomicUsize::new(0),
        }
    }

    /// Moves the header size of the request that has just started into a guard. Returns `None` if
    /// the headers are too small to count.
    pub(crate) fn take_headers_guard(self: &Arc<Self>) -> Option<HeadersGuard> {
        let bytes = self.latest_head_bytes.load(Relaxed);
        (bytes > 0).then(|| {
            self.latest_head_bytes.store(0, Relaxed);
            self.in_flight_head_bytes.fetch_add(bytes, Relaxed);
            HeadersGuard(Arc::clone(self), bytes)
        })
    }

    /// Reports the current estimate to the memory budget, and returns it. Call this after each poll
    /// of the connection.
    pub(crate) fn report(&self) -> usize {
        let mut received = self.received.lock();
        let consumed_bytes = self.consumed_bytes.swap(0, Relaxed);
        let frames = self.consumed_frames.swap(0, Relaxed);
        let http1_request_started = self.http1_request_started.swap(false, Relaxed);
        // Requests that are queued for a memory grant have already been charged for their bytes.
        let (queued, queued_bytes) = self.holder.queued();
        if received.is_http2() {
            let lagging_bodies = self.lagging_bodies.load(Relaxed);
            let windows = lagging_bodies.saturating_sub(queued).saturating_mul(self.window_bytes);
            let bytes_max = windows.saturating_add(queued_bytes);
            received.bytes = received.bytes.saturating_sub(consumed_bytes).min(bytes_max);
            let overhead = received.overhead.saturating_sub(frames * FRAME_OVERHEAD_BYTES);
            received.overhead = if lagging_bodies > queued { overhead } else { 0 };
        } else if http1_request_started || frames > 0 {
            received.bytes = 0;
        }
        let bytes = received.bytes.saturating_sub(queued_bytes)
            + received.overhead
            + self.resets.lock().bytes()
            + received.unfinished_header_bytes()
            + self.latest_head_bytes.load(Relaxed)
            + self.in_flight_head_bytes.load(Relaxed);
        let bytes = bytes - bytes % PREPAID_BYTES;
        self.holder.set_unread(bytes);
        bytes
    }

    /// Records the header size of a new request, and counts its body as lagging.
    fn start_request<B>(&self, request: &Request<B>) {
        let uri = request.uri();
        let headers = request.headers().iter();
        let bytes =
            headers.map(|(name, value)| HEADER_OVERHEAD_BYTES + name.as_str().len() + value.len());
        let bytes = bytes.sum::<usize>()
            + uri.authority().map_or(0, |authority| authority.as_str().len())
            + uri.path_and_query().map_or(0, |path| path.as_str().len())
            + request.method().as_str().len();
        if bytes > PREPAID_BYTES {
            // Keep the maximum, because the buffer of an HTTP/1 connection stays as large as its
            // largest request head.
            self.latest_head_bytes.fetch_max(bytes, Relaxed);
        }
        self.http1_request_started.store(request.version() < Version::HTTP_2, Relaxed);
        self.lagging_bodies.fetch_add(1, Relaxed);
    }
}

impl Drop for HeadersGuard {
    fn drop(&mut self) {
        self.0.in_flight_head_bytes.fetch_sub(self.1, Relaxed);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredReader<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let socket = Pin::new(&mut this.socket);
        let Some(unread_tracker) = &this.unread_tracker else {
            return socket.poll_read(context, buffer);
        };
        let mut received = unread_tracker.received.lock();
        if received.is_http1 {
            let capacity = buffer.remaining().min(HTTP1_READ_BYTES_MAX);
            let mut limited = ReadBuf::new(buffer.initialize_unfilled_to(capacity));
            ready!(socket.poll_read(context, &mut limited))?;
            let bytes = limited.filled().len();
            buffer.advance(bytes);
        } else {
            ready!(socket.poll_read(context, buffer))?;
        }
        received.advance(&buffer.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl RequestBody {
    /// Wraps the body of a new request, and starts tracking it if the connection has a budget.
    pub(crate) fn wrap(
        request: Request<Incoming>,
        unread_tracker: Option<Arc<UnreadTracker>>,
    ) -> Request<Self> {
        if let Some(unread_tracker) = &unread_tracker {
            unread_tracker.start_request(&request);
        }
        let is_http2 = request.version() == Version::HTTP_2;
        request.map(|body| Self { body, is_http2, unread_tracker, body_waker: None })
    }

    /// Stops tracking the body. This is called at the end of the body, and not only on drop,
    /// because a streaming call can keep its body long after the client has finished sending.
    fn end(&mut self) {
        if let Some(body_waker) = self.body_waker.take() {
            body_waker.end_wait();
        }
        if let Some(unread_tracker) = self.unread_tracker.take() {
            unread_tracker.lagging_bodies.fetch_sub(1, Relaxed);
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let this = self.get_mut();
        let Self { body, unread_tracker, body_waker, .. } = &mut *this;
        let mut polled = Pin::new(&mut *body).poll_frame(context);
        let Some(unread_tracker) = unread_tracker.as_ref() else { return polled };
        if polled.is_pending() {
            let body_waker = body_waker.get_or_insert_with(|| {
                Arc::new(BodyWaker {
                    unread_tracker: Arc::clone(unread_tracker),
                    reader: Mutex::default(),
                })
            });
            // Poll again with the `BodyWaker`, so that new bytes mark the body as lagging.
            body_waker.wait(context.waker());
            let waker = Waker::from(Arc::clone(body_waker));
            polled = Pin::new(body).poll_frame(&mut Context::from_waker(&waker));
        }
        let frame = ready!(polled);
        if let Some(body_waker) = body_waker {
            body_waker.end_wait();
        }
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            unread_tracker.consumed_bytes.fetch_add(data.len(), Relaxed);
            unread_tracker.consumed_frames.fetch_add(1, Relaxed);
        } else {
            // The body has ended, with EOF, trailers or an error.
            this.end();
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
        if let Some(unread_tracker) = self.unread_tracker.as_ref().filter(|_| self.is_http2)
            && is_still_arriving(&mut self.body)
        {
            unread_tracker.resets.lock().record(Instant::now());
        }
        self.end();
    }
}

/// Discards what has arrived of an HTTP/2 body, and returns whether the client is still sending.
fn is_still_arriving(body: &mut Incoming) -> bool {
    while !body.is_end_stream() {
        match Pin::new(&mut *body).poll_frame(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(Ok(_))) => {}
            Poll::Ready(_) => break,
            Poll::Pending => return true,
        }
    }
    false
}

impl BodyWaker {
    /// Marks the body as waiting for the client, and stores the reader's waker.
    fn wait(&self, waker: &Waker) {
        let mut reader = self.reader.lock();
        if reader.replace(waker.clone()).is_none() {
            self.unread_tracker.lagging_bodies.fetch_sub(1, Relaxed);
        }
    }

    /// Marks the body as lagging again if it was waiting, and in that case returns the reader's
    /// waker.
    fn end_wait(&self) -> Option<Waker> {
        let mut reader = self.reader.lock();
        let waker = reader.take()?;
        self.unread_tracker.lagging_bodies.fetch_add(1, Relaxed);
        Some(waker)
    }
}

impl Wake for BodyWaker {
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

    const WINDOW_BYTES: u32 = 256 << 10;

    fn unread_tracker() -> Arc<UnreadTracker> {
        Arc::new(UnreadTracker::new(
            Reclaimer::new(Memory::new(512 << 20)).holder(),
            WINDOW_BYTES,
            None,
        ))
    }

    #[test]
    fn discarded_bytes_are_capped_by_the_windows_of_lagging_bodies() {
        let unread_tracker = unread_tracker();
        unread_tracker.received.lock().advance(PREFACE);
        unread_tracker.start_request(&Request::new(()));
        unread_tracker.received.lock().bytes = 100 << 20;
        assert_eq!(unread_tracker.report(), WINDOW_BYTES as usize);
    }

    #[test]
    fn data_counts_while_its_body_lags_unless_the_request_is_already_charged() {
        let unread_tracker = unread_tracker();
        unread_tracker.received.lock().advance(PREFACE);
        unread_tracker.start_request(&Request::new(()));
        unread_tracker.received.lock().bytes = 8 * PREPAID_BYTES;
        unread_tracker.consumed_bytes.store(PREPAID_BYTES, Relaxed);
        assert_eq!(unread_tracker.report(), 7 * PREPAID_BYTES);
        let queued = unread_tracker.holder.queue(Purpose::Request, 8 * PREPAID_BYTES).unwrap();
        assert_eq!(unread_tracker.report(), 0);
        drop(queued);
        assert_eq!(unread_tracker.report(), 7 * PREPAID_BYTES);
        let body_waker = Arc::new(BodyWaker {
            unread_tracker: Arc::clone(&unread_tracker),
            reader: Mutex::default(),
        });
        body_waker.wait(Waker::noop());
        assert_eq!(unread_tracker.report(), 0, "the bytes were discarded");
        body_waker.wake();
        assert_eq!(unread_tracker.lagging_bodies.load(Relaxed), 1);
    }

    #[test]
    fn large_headers_count_until_their_request_ends() {
        let unread_tracker = unread_tracker();
        let request =
            |bytes| Request::get("/").header("token", "x".repeat(bytes)).body(()).unwrap();
        unread_tracker.start_request(&request(1_000));
        assert!(unread_tracker.take_headers_guard().is_none());
        unread_tracker.start_request(&request(1 << 20));
        let head = unread_tracker.take_headers_guard();
        assert_eq!(unread_tracker.report(), 1 << 20);
        drop(head);
        assert_eq!(unread_tracker.report(), 0);
    }
}
