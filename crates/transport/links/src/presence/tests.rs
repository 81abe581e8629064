use std::cell::{Cell, RefCell};
use std::future::{pending, ready};
use std::time::Duration;

use tokio::time;

use super::{Presence, RETRIES_MAX};

const PATIENCE: Duration = Duration::from_secs(2);

/// Whether the peer counts as ended before the paused clock has passed all timers.
async fn has_ended<F>(presence: &Presence, refuses: impl Fn() -> F) -> bool
where
    F: Future<Output = bool>,
{
    time::timeout(PATIENCE * 10, presence.ended(PATIENCE, &refuses)).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn a_peer_ends_once_after_its_last_stream() {
    let presence = Presence::default();
    assert!(!has_ended(&presence, || ready(true)).await, "it was never connected");
    for _ in 0..2 {
        let (first, second) = (presence.open(), presence.open());
        drop(first);
        assert!(!has_ended(&presence, || ready(true)).await, "a stream is open");
        let close = async move { drop(second) };
        let (is_reported, ()) = tokio::join!(has_ended(&presence, || ready(true)), close);
        assert!(is_reported);
        assert!(!has_ended(&presence, || ready(true)).await, "the loss was reported");
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_accepts_is_probed_a_few_times() {
    for (accepted, expected) in [(RETRIES_MAX, true), (RETRIES_MAX + 1, false)] {
        let (presence, probes) = (Presence::default(), Cell::new(0));
        drop(presence.open());
        let refuses = || ready(probes.replace(probes.get() + 1) >= accepted);
        assert_eq!(has_ended(&presence, refuses).await, expected);
        assert_eq!(probes.get(), RETRIES_MAX + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_does_not_answer_has_not_ended() {
    let presence = Presence::default();
    drop(presence.open());
    assert!(!has_ended(&presence, pending::<bool>).await);
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_connects_during_the_probe_has_not_ended() {
    let (presence, streams) = (Presence::default(), RefCell::new(Vec::new()));
    drop(presence.open());
    let refuses = || {
        streams.borrow_mut().push(presence.open());
        ready(true)
    };
    assert!(!has_ended(&presence, refuses).await);
}
