//! Tests the batching, size limits and reader replacement of a lane's send queue.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};

use super::{
    BATCH_BYTES_MAX, BATCH_FRAMES_MAX, FRAMES_MAX, LANE_BYTES_MAX, LaneQueue, QueueReader,
};

/// Polls `reader` once. Returns `None` if it is pending, `Some(None)` if it has ended, and
/// otherwise the number of frames in the batch.
fn next_batch_len(reader: &mut QueueReader) -> Option<Option<usize>> {
    reader.next().now_or_never().map(|batch| batch.map(|batch| batch.len()))
}

#[test]
fn small_frames_are_batched() {
    let queue = Arc::new(LaneQueue::default());
    let mut reader = queue.new_reader();
    assert_eq!(next_batch_len(&mut reader), None, "an empty queue is pending");
    for _ in 0..=BATCH_FRAMES_MAX {
        assert!(queue.push(Bytes::from_static(b"small")));
    }
    assert_eq!(next_batch_len(&mut reader), Some(Some(BATCH_FRAMES_MAX)));
    assert_eq!(next_batch_len(&mut reader), Some(Some(1)));
    assert_eq!(next_batch_len(&mut reader), None);
}

#[test]
fn a_large_frame_forms_its_own_batch() {
    let queue = Arc::new(LaneQueue::default());
    let mut reader = queue.new_reader();
    for size in [1, BATCH_BYTES_MAX + 1, 1, 1] {
        assert!(queue.push(Bytes::from(vec![0; size])));
    }
    assert_eq!(next_batch_len(&mut reader), Some(Some(1)));
    assert_eq!(next_batch_len(&mut reader), Some(Some(1)));
    assert_eq!(next_batch_len(&mut reader), Some(Some(2)));
}

#[test]
fn a_full_queue_rejects_frames_until_it_is_cleared() {
    let queue = LaneQueue::default();
    for _ in 0..FRAMES_MAX {
        assert!(queue.push(Bytes::new()));
    }
    assert!(!queue.push(Bytes::new()));
    assert!(queue.clear());
    assert!(!queue.clear());
    // The byte limit also applies, but an empty queue always accepts one frame.
    assert!(queue.push(Bytes::from(vec![0; LANE_BYTES_MAX + 1])));
    assert!(!queue.push(Bytes::from_static(b"x")));
}

#[test]
fn a_replaced_reader_gets_no_more_frames() {
    let queue = Arc::new(LaneQueue::default());
    let mut old_reader = queue.new_reader();
    assert_eq!(next_batch_len(&mut old_reader), None);
    let mut reader = queue.new_reader();
    assert!(queue.push(Bytes::from_static(b"frame")));
    assert_eq!(next_batch_len(&mut old_reader), Some(None));
    assert_eq!(next_batch_len(&mut reader), Some(Some(1)));
    assert!(queue.clear(), "dequeued frames count as possibly lost");
    assert!(!queue.clear());
}
