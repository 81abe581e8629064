//! Tests both ends of an upgraded connection over an in-memory pipe, with a paused clock.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use links::LaneQueue;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::{JoinHandle, unconstrained, yield_now};
use tokio::time::advance;

use super::receiving::receive;
use super::{respond_to_pings_until, send};
use crate::link::PING_INTERVAL;

const BYTES_MAX: usize = 300_000;

/// Advances the clock by `count` ping intervals, in small steps so that tasks run in between.
async fn advance_ping_intervals(count: u32) {
    for _ in 0..20 * count {
        advance(PING_INTERVAL / 20).await;
    }
}

fn spawn_sender(socket: DuplexStream) -> (Arc<LaneQueue>, JoinHandle<ErrorKind>) {
    let queue = Arc::<LaneQueue>::default();
    let task = tokio::spawn(send(socket, queue.new_reader()).map(|Err(error)| error.kind()));
    (queue, task)
}

fn spawn_receiver(socket: DuplexStream) -> (UnboundedReceiver<Bytes>, JoinHandle<ErrorKind>) {
    let (frames_tx, frames) = unbounded_channel();
    let deliver = move |frame| frames_tx.send(frame).map_err(io::Error::other);
    (frames, tokio::spawn(receive(socket, BYTES_MAX, deliver).map(|Err(error)| error.kind())))
}

#[tokio::test(start_paused = true)]
async fn frames_of_any_length_arrive_in_order_despite_partial_writes_and_idle_periods() {
    for (seed, capacity) in [(1, 61), (2, 5_000), (3, 1 << 20)] {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (sender_socket, receiver_socket) = duplex(capacity);
        let (queue, _) = spawn_sender(sender_socket);
        let (mut frames, _) = spawn_receiver(receiver_socket);
        let random_bytes: Bytes = (0..BYTES_MAX).map(|_| rng.u8(..)).collect();
        for count in 1..30 {
            let frame = |_| random_bytes.slice(BYTES_MAX - (BYTES_MAX >> rng.usize(..20))..);
            let sent: Vec<Bytes> = (0..count).map(frame).collect();
            assert!(sent.iter().all(|frame| queue.push(frame.clone())));
            for frame in sent {
                assert!(frames.recv().await == Some(frame), "seed {seed}, {count} frames");
            }
            advance_ping_intervals(rng.u32(..10)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_thread_that_queues_a_frame_writes_it_only_if_it_is_short() {
    let (sender_socket, mut receiver_socket) = duplex(1 << 20);
    let (queue, _) = spawn_sender(sender_socket);
    yield_now().await;
    let mut written = Vec::new();
    for frame in [Bytes::from("short"), vec![0; BYTES_MAX].into()] {
        assert!(queue.push(frame));
        receiver_socket.read_buf(&mut written).now_or_never().transpose().unwrap();
        assert_eq!(written, b"\0\0\0\x05short");
    }
    assert_eq!(receiver_socket.read_u32().await.unwrap() as usize, BYTES_MAX);
}

#[tokio::test(start_paused = true)]
async fn inline_writes_ignore_the_coop_budget_of_the_queuing_task() {
    let (sender_socket, mut receiver_socket) = duplex(1 << 20);
    let (queue, _) = spawn_sender(sender_socket);
    yield_now().await;
    assert!((0..1_000).all(|_| queue.push(Bytes::new())));
    let read = unconstrained(receiver_socket.read(&mut [0; 8_000])).now_or_never();
    assert_eq!(read.unwrap().unwrap(), 4_000);
}

#[tokio::test(start_paused = true)]
async fn each_end_closes_the_connection_to_a_silent_peer() {
    let (one, _silent) = duplex(100);
    let (other, _silent_too) = duplex(100);
    assert_eq!(spawn_sender(one).1.await.unwrap(), ErrorKind::TimedOut);
    assert_eq!(spawn_receiver(other).1.await.unwrap(), ErrorKind::TimedOut);
}

#[tokio::test(start_paused = true)]
async fn an_idle_or_slow_sender_does_not_time_out() {
    let (mut sender_socket, receiver_socket) = duplex(100);
    let (mut frames, _) = spawn_receiver(receiver_socket);
    respond_to_pings_until(&mut sender_socket, advance_ping_intervals(10)).await.unwrap();
    sender_socket.write_u32(10).await.unwrap();
    for _ in 0..10 {
        advance_ping_intervals(1).await;
        sender_socket.write_u8(7).await.unwrap();
    }
    assert_eq!(frames.recv().await.unwrap(), [7; 10][..]);
}

#[tokio::test(start_paused = true)]
async fn a_frame_that_is_incomplete_or_too_long_is_not_delivered() {
    for (length, kind) in [(5, ErrorKind::UnexpectedEof), (u32::MAX - 1, ErrorKind::InvalidData)] {
        let (mut sender_socket, receiver_socket) = duplex(100);
        sender_socket.write_all(&[length.to_be_bytes(), *b"half"].concat()).await.unwrap();
        drop(sender_socket);
        let (mut frames, task) = spawn_receiver(receiver_socket);
        assert_eq!((task.await.unwrap(), frames.recv().await), (kind, None));
    }
}
