//! Tests of write coalescing, and of the limits on reads and writes per poll.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf, duplex, join};
use tokio::sync::watch;
use tokio::task::yield_now;

use super::{
    BLOCKED_READ_BYTES_MAX, CoalescingSocket, POLL_READ_BYTES_MAX, POLL_WRITE_BYTES_MAX,
    SMALL_WRITE_BYTES_MAX, WRITE_BUFFER_BYTES_MAX,
};

/// Accepts and records all writes, or fails every write if `is_broken` is set.
#[derive(Clone, Debug, Default)]
struct MockSocket {
    writes: Arc<Mutex<Vec<Vec<u8>>>>,
    is_broken: bool,
}

impl MockSocket {
    fn writes(&self) -> Vec<Vec<u8>> {
        std::mem::take(&mut *self.writes.lock())
    }
}

impl AsyncWrite for MockSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        _context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_broken {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        self.writes.lock().push(bytes.to_vec());
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
        self.poll_write(context, &bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[test]
fn a_large_response_is_written_over_several_polls() {
    let socket = MockSocket::default();
    let mut coalescing = CoalescingSocket::new(socket.clone());
    let driver = coalescing.clone();
    let mut work = pin!(driver.run(async move {
        for _ in 0..3 {
            coalescing.write_all(&vec![0; POLL_WRITE_BYTES_MAX]).await.expect("the write succeeds");
        }
    }));
    for is_last in [false, false, true] {
        assert_eq!(work.as_mut().now_or_never().is_some(), is_last);
        assert_eq!(socket.writes().len(), 1);
    }
}

#[test]
fn small_writes_are_coalesced() {
    let socket = MockSocket::default();
    let mut coalescing = CoalescingSocket::new(socket.clone());
    let driver = coalescing.clone();
    let observer = socket.clone();
    let work = async move {
        for word in ["one ", "two ", "three"] {
            coalescing.write_all(word.as_bytes()).await.expect("the write succeeds");
            coalescing.flush().await.expect("the write succeeds");
        }
        assert!(observer.writes().is_empty(), "the task may write more");
    };
    driver.run(work).now_or_never().expect("the future is ready");
    assert_eq!(socket.writes(), [b"one two three"]);
}

/// Returns the writes that reach the socket when a task writes `chunks` in one poll.
fn writes_of(chunks: &[&[u8]]) -> Vec<Vec<u8>> {
    let socket = MockSocket::default();
    let mut coalescing = CoalescingSocket::new(socket.clone());
    let driver = coalescing.clone();
    let work = async move {
        for chunk in chunks {
            coalescing.write_all(chunk).await.expect("the write succeeds");
        }
    };
    driver.run(work).now_or_never().expect("the future is ready");
    socket.writes()
}

#[test]
fn large_writes_bypass_the_buffer_and_stay_in_order() {
    let large = vec![b'x'; SMALL_WRITE_BYTES_MAX + 1];
    let chunks = [b"head".as_slice(), &large, b"tail"];
    assert_eq!(writes_of(&chunks), chunks);
}

#[test]
fn the_write_buffer_is_bounded() {
    let chunk = vec![b'x'; SMALL_WRITE_BYTES_MAX];
    let writes = writes_of(&[chunk.as_slice(); 2 * WRITE_BUFFER_BYTES_MAX / SMALL_WRITE_BYTES_MAX]);
    assert!(writes.iter().all(|write| write.len() <= WRITE_BUFFER_BYTES_MAX));
    assert_eq!(writes.iter().map(Vec::len).sum::<usize>(), 2 * WRITE_BUFFER_BYTES_MAX);
}

#[tokio::test]
async fn a_full_socket_gets_the_remaining_bytes_when_writable() {
    let (socket, mut peer) = duplex(4);
    let mut coalescing = CoalescingSocket::new(socket);
    let driver = coalescing.clone();
    let work = async move {
        coalescing.write_all(b"longer than that").await.expect("the write is buffered");
        // Stay pending, like a connection that is waiting for requests.
        poll_fn(|_| Poll::<()>::Pending).await;
    };
    let task = tokio::spawn(async move { driver.run(work).await });
    let mut read = [0; 16];
    peer.read_exact(&mut read).await.expect("all bytes arrive");
    assert_eq!(&read, b"longer than that");
    task.abort();
}

#[test]
fn a_deferred_write_error_is_returned_by_the_next_flush() {
    let mut coalescing =
        CoalescingSocket::new(MockSocket { is_broken: true, ..MockSocket::default() });
    let driver = coalescing.clone();
    let mut writer = coalescing.clone();
    let work = async move { writer.write_all(b"lost").await };
    let written = driver.run(work).now_or_never().expect("the future is ready");
    assert!(written.is_ok(), "the write is buffered");
    let flushed = coalescing.flush().now_or_never().expect("the future is ready");
    assert_eq!(flushed.expect_err("the socket is broken").kind(), io::ErrorKind::BrokenPipe);
}

#[tokio::test]
async fn reads_are_limited_per_poll() {
    let (socket, mut peer) = duplex(4 * POLL_READ_BYTES_MAX);
    peer.write_all(&vec![b'x'; 3 * POLL_READ_BYTES_MAX]).await.expect("the pipe has capacity");
    drop(peer);
    let mut coalescing = CoalescingSocket::new(socket);
    let driver = coalescing.clone();
    let mut polls = Vec::new();
    let work = poll_fn(|context| {
        let mut read = 0;
        loop {
            let mut bytes = vec![0; 64 << 10];
            let mut buffer = ReadBuf::new(&mut bytes);
            let Poll::Ready(done) = Pin::new(&mut coalescing).poll_read(context, &mut buffer)
            else {
                polls.push(read);
                return Poll::Pending;
            };
            done.expect("the connection is open");
            if buffer.filled().is_empty() {
                return Poll::Ready(());
            }
            read += buffer.filled().len();
        }
    });
    driver.run(work).await;
    assert_eq!(polls, [POLL_READ_BYTES_MAX; 3]);
}

#[tokio::test]
async fn reading_stops_if_the_peer_does_not_read() {
    let (socket, mut peer) = duplex(8 * BLOCKED_READ_BYTES_MAX);
    // This pipe is too small for the response.
    let (blocked, mut responses) = duplex(4);
    let mut coalescing = CoalescingSocket::new(join(socket, blocked));
    let driver = coalescing.clone();
    peer.write_all(&vec![b'x'; 4 * BLOCKED_READ_BYTES_MAX]).await.expect("the pipe has capacity");
    let (count, mut count_rx) = watch::channel(0);
    let work = async move {
        coalescing.write_all(b"an answer").await.expect("the write is buffered");
        yield_now().await;
        let mut bytes = vec![0; 64 << 10];
        loop {
            let read = coalescing.read(&mut bytes).await.expect("the connection is open");
            count.send_modify(|count| *count += read);
        }
    };
    let mut task = pin!(driver.run(work));
    // Poll more often than is needed to reach the read limit.
    for _ in 0..10 * BLOCKED_READ_BYTES_MAX / POLL_READ_BYTES_MAX {
        assert!((&mut task).now_or_never().is_none());
    }
    assert_eq!(*count_rx.borrow_and_update(), BLOCKED_READ_BYTES_MAX);
    let mut read = [0; 9];
    tokio::select! {
        () = &mut task => {}
        response = responses.read_exact(&mut read) => { response.expect("all bytes arrive"); }
    }
    let all_read = count_rx.wait_for(|count| *count == 4 * BLOCKED_READ_BYTES_MAX);
    tokio::select! {
        () = &mut task => {}
        all_read = all_read => { all_read.expect("reading continues"); }
    }
}
