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
    GATHERED_BYTES_MAX, Gathering, PIECE_BYTES_MAX, TURN_BYTES_MAX, TURN_WRITTEN_MAX,
    UNTAKEN_BYTES_MAX,
};

/// Accepts and records all writes. If it is broken, every write fails.
#[derive(Clone, Debug, Default)]
struct Socket {
    writes: Arc<Mutex<Vec<Vec<u8>>>>,
    is_broken: bool,
}

impl Socket {
    fn writes(&self) -> Vec<Vec<u8>> {
        std::mem::take(&mut *self.writes.lock())
    }
}

impl AsyncWrite for Socket {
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
fn a_long_answer_is_written_in_turns() {
    let socket = Socket::default();
    let mut gathering = Gathering::new(socket.clone());
    let outside = gathering.clone();
    let mut work = pin!(outside.during(async move {
        for _ in 0..3 {
            gathering.write_all(&vec![0; TURN_WRITTEN_MAX]).await.expect("it takes everything");
        }
    }));
    for is_last in [false, false, true] {
        assert_eq!(work.as_mut().now_or_never().is_some(), is_last);
        assert_eq!(socket.writes().len(), 1);
    }
}

#[test]
fn small_pieces_are_sent_in_one_write() {
    let socket = Socket::default();
    let mut gathering = Gathering::new(socket.clone());
    let outside = gathering.clone();
    let seen = socket.clone();
    let work = async move {
        for word in ["one ", "two ", "three"] {
            gathering.write_all(word.as_bytes()).await.expect("it takes everything");
            gathering.flush().await.expect("it takes everything");
        }
        assert!(seen.writes().is_empty(), "the task may write more");
    };
    outside.during(work).now_or_never().expect("nothing is waited for");
    assert_eq!(socket.writes(), [b"one two three"]);
}

/// The writes that a socket receives if a task writes these pieces in one turn.
fn writes_of(pieces: &[&[u8]]) -> Vec<Vec<u8>> {
    let socket = Socket::default();
    let mut gathering = Gathering::new(socket.clone());
    let outside = gathering.clone();
    let work = async move {
        for piece in pieces {
            gathering.write_all(piece).await.expect("it takes everything");
        }
    };
    outside.during(work).now_or_never().expect("nothing is waited for");
    socket.writes()
}

#[test]
fn large_pieces_are_written_directly_and_in_order() {
    let large = vec![b'x'; PIECE_BYTES_MAX + 1];
    let pieces = [b"head".as_slice(), &large, b"tail"];
    assert_eq!(writes_of(&pieces), pieces);
}

#[test]
fn the_collected_bytes_are_limited() {
    let piece = vec![b'x'; PIECE_BYTES_MAX];
    let writes = writes_of(&[piece.as_slice(); 2 * GATHERED_BYTES_MAX / PIECE_BYTES_MAX]);
    assert!(writes.iter().all(|write| write.len() <= GATHERED_BYTES_MAX));
    assert_eq!(writes.iter().map(Vec::len).sum::<usize>(), 2 * GATHERED_BYTES_MAX);
}

#[tokio::test]
async fn a_socket_without_room_gets_the_rest_later() {
    let (socket, mut peer) = duplex(4);
    let mut gathering = Gathering::new(socket);
    let outside = gathering.clone();
    let work = async move {
        gathering.write_all(b"longer than that").await.expect("it is gathered");
        // A connection that waits for requests does the same.
        poll_fn(|_| Poll::<()>::Pending).await;
    };
    let served = tokio::spawn(async move { outside.during(work).await });
    let mut read = [0; 16];
    peer.read_exact(&mut read).await.expect("all bytes arrive");
    assert_eq!(&read, b"longer than that");
    served.abort();
}

#[test]
fn the_next_write_returns_the_error_of_a_late_write() {
    let mut gathering = Gathering::new(Socket { is_broken: true, ..Socket::default() });
    let outside = gathering.clone();
    let mut writer = gathering.clone();
    let work = async move { writer.write_all(b"lost").await };
    let written = outside.during(work).now_or_never().expect("nothing is waited for");
    assert!(written.is_ok(), "it is gathered");
    let flushed = gathering.flush().now_or_never().expect("nothing is waited for");
    assert_eq!(flushed.expect_err("it is broken").kind(), io::ErrorKind::BrokenPipe);
}

#[tokio::test]
async fn a_turn_reads_a_limited_number_of_bytes_and_the_next_one_continues() {
    let (socket, mut peer) = duplex(4 * TURN_BYTES_MAX);
    peer.write_all(&vec![b'x'; 3 * TURN_BYTES_MAX]).await.expect("there is room");
    drop(peer);
    let mut gathering = Gathering::new(socket);
    let outside = gathering.clone();
    let mut turns = Vec::new();
    let work = poll_fn(|context| {
        let mut read = 0;
        loop {
            let mut bytes = vec![0; 64 << 10];
            let mut buffer = ReadBuf::new(&mut bytes);
            let Poll::Ready(done) = Pin::new(&mut gathering).poll_read(context, &mut buffer) else {
                turns.push(read);
                return Poll::Pending;
            };
            done.expect("it is open");
            if buffer.filled().is_empty() {
                return Poll::Ready(());
            }
            read += buffer.filled().len();
        }
    });
    outside.during(work).await;
    assert_eq!(turns, [TURN_BYTES_MAX; 3]);
}

#[tokio::test]
async fn reading_stops_if_the_peer_does_not_read() {
    let (socket, mut peer) = duplex(8 * UNTAKEN_BYTES_MAX);
    // This pipe has no room for the answer.
    let (untaken, mut answers) = duplex(4);
    let mut gathering = Gathering::new(join(socket, untaken));
    let outside = gathering.clone();
    peer.write_all(&vec![b'x'; 4 * UNTAKEN_BYTES_MAX]).await.expect("there is room");
    let (count, mut counted) = watch::channel(0);
    let work = async move {
        gathering.write_all(b"an answer").await.expect("it is gathered");
        yield_now().await;
        let mut bytes = vec![0; 64 << 10];
        loop {
            let read = gathering.read(&mut bytes).await.expect("it is open");
            count.send_modify(|count| *count += read);
        }
    };
    let mut served = pin!(outside.during(work));
    // These are more turns than reading up to the limit takes.
    for _ in 0..10 * UNTAKEN_BYTES_MAX / TURN_BYTES_MAX {
        assert!((&mut served).now_or_never().is_none());
    }
    assert_eq!(*counted.borrow_and_update(), UNTAKEN_BYTES_MAX);
    let mut read = [0; 9];
    tokio::select! {
        () = &mut served => {}
        answer = answers.read_exact(&mut read) => { answer.expect("all bytes arrive"); }
    }
    let all = counted.wait_for(|count| *count == 4 * UNTAKEN_BYTES_MAX);
    tokio::select! {
        () = &mut served => {}
        all = all => { all.expect("reading continues"); }
    }
}
