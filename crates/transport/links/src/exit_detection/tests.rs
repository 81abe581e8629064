//! Tests the detection of an exited peer, with a paused clock and simulated connection probes.

use std::cell::{Cell, RefCell};
use std::future::{pending, ready};
use std::time::Duration;

use tokio::time;

use super::{RETRIES_MAX, StreamTracker};

const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether the tracker reports an exit. Waits long enough for all probes to finish.
async fn detects_exit<F>(tracker: &StreamTracker, is_refused: impl Fn() -> F) -> bool
where
    F: Future<Output = bool>,
{
    time::timeout(TIMEOUT * 10, tracker.wait_for_exit(TIMEOUT, &is_refused)).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn an_exit_is_reported_once_after_the_last_stream_closes() {
    let tracker = StreamTracker::default();
    assert!(!detects_exit(&tracker, || ready(true)).await, "no stream was ever open");
    for _ in 0..2 {
        let first = tracker.track_stream();
        let second = tracker.track_stream();
        drop(first);
        assert!(!detects_exit(&tracker, || ready(true)).await, "a stream is open");
        let close = async move { drop(second) };
        let (is_reported, ()) = tokio::join!(detects_exit(&tracker, || ready(true)), close);
        assert!(is_reported);
        assert!(!detects_exit(&tracker, || ready(true)).await, "the exit was already reported");
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_accepts_connections_is_probed_a_limited_number_of_times() {
    for (accepted_probes, expected) in [(RETRIES_MAX, true), (RETRIES_MAX + 1, false)] {
        let tracker = StreamTracker::default();
        let probes = Cell::new(0);
        drop(tracker.track_stream());
        let is_refused = || ready(probes.replace(probes.get() + 1) >= accepted_probes);
        assert_eq!(detects_exit(&tracker, is_refused).await, expected);
        assert_eq!(probes.get(), RETRIES_MAX + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_probe_that_times_out_is_not_reported_as_an_exit() {
    let tracker = StreamTracker::default();
    drop(tracker.track_stream());
    assert!(!detects_exit(&tracker, pending::<bool>).await);
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_reconnects_during_the_probe_is_not_reported_as_exited() {
    let tracker = StreamTracker::default();
    let streams = RefCell::new(Vec::new());
    drop(tracker.track_stream());
    let is_refused = || {
        streams.borrow_mut().push(tracker.track_stream());
        ready(true)
    };
    assert!(!detects_exit(&tracker, is_refused).await);
}
