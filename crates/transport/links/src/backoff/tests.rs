//! Tests the reconnect backoff with a paused clock. Each lane has its own connection to the peer.

use std::cell::Cell;
use std::future::pending;
use std::time::Duration;

use tokio::time::{self, Instant};

use super::{BACKOFF_MIN, DialBackoff};
use crate::LinkError;

/// How long an attempt takes to fail if the peer does not respond.
const TIMEOUT: Duration = Duration::from_secs(2);

async fn attempt_that_times_out(
    backoff: &DialBackoff,
    attempt_count: &Cell<u32>,
) -> Result<(), String> {
    let connect = async {
        attempt_count.set(attempt_count.get() + 1);
        time::timeout(TIMEOUT, pending::<()>()).await.expect_err("the attempt times out");
        Err(LinkError::Broken(format!("attempt {} timed out", attempt_count.get())))
    };
    backoff.try_connect(connect).await.map_err(|error| error.to_string())
}

#[tokio::test(start_paused = true)]
async fn all_lanes_share_the_outcome_of_one_attempt() {
    let backoff = DialBackoff::default();
    let attempt_count = Cell::new(0);
    for round in 1..=3 {
        let lane = || attempt_that_times_out(&backoff, &attempt_count);
        let outcomes = tokio::join!(lane(), lane(), lane());
        let failed = Err(format!("attempt {round} timed out"));
        assert_eq!(outcomes, (failed.clone(), failed.clone(), failed));
        assert_eq!(attempt_count.get(), round);
        backoff.wait().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_backoff_doubles_until_the_peer_responds() {
    let backoff = DialBackoff::default();
    let mut delays = Vec::new();
    for _ in 0..6 {
        backoff
            .try_connect(async { Err::<(), _>(LinkError::NoResponse) })
            .await
            .expect_err("the attempt fails");
        let failed = Instant::now();
        backoff.wait().await;
        delays.push(failed.elapsed().as_millis());
    }
    assert_eq!(delays, [100, 200, 400, 800, 1000, 1000]);
    backoff.try_connect(async { Ok(()) }).await.expect("the attempt succeeds");
    backoff.reset();
    let failed = backoff.try_connect(async { Err::<(), _>(LinkError::NoUrl) }).await;
    assert_eq!(failed, Err(LinkError::NoUrl));
    let start = Instant::now();
    backoff.wait().await;
    assert_eq!(start.elapsed(), BACKOFF_MIN);
}

#[tokio::test(start_paused = true)]
async fn after_a_success_other_lanes_connect_without_backoff() {
    let backoff = DialBackoff::default();
    let start = Instant::now();
    let lane = |number: u32| backoff.try_connect(async move { Ok(number) });
    assert_eq!(tokio::join!(lane(1), lane(2), lane(3)), (Ok(1), Ok(2), Ok(3)));
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn an_incoming_connection_cuts_the_backoff_short() {
    let backoff = DialBackoff::default();
    let fail = || backoff.try_connect(async { Err::<(), _>(LinkError::NoResponse) });
    for _ in 0..4 {
        fail().await.expect_err("the attempt fails");
        backoff.wait().await;
    }
    fail().await.expect_err("the attempt fails");
    let start = Instant::now();
    tokio::join!(backoff.wait(), async { backoff.on_peer_connected() });
    assert_eq!(start.elapsed(), BACKOFF_MIN);
    assert_eq!(backoff.try_connect(async { Ok(()) }).await, Ok(()));
}
