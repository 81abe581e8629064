use std::cell::Cell;
use std::future::pending;
use std::time::Duration;

use tokio::time::{self, Instant};

use super::{Attempts, PAUSE_MIN};
use crate::LinkError;

/// How long a peer that does not answer takes to fail an attempt.
const TIMEOUT: Duration = Duration::from_secs(2);

async fn time_out(attempts: &Attempts, made: &Cell<u32>) -> Result<(), String> {
    let connect = async {
        made.set(made.get() + 1);
        time::timeout(TIMEOUT, pending::<()>()).await.expect_err("the peer does not answer");
        Err(LinkError::Broken(format!("attempt {} timed out", made.get())))
    };
    attempts.attempt(connect).await.map_err(|error| error.to_string())
}

#[tokio::test(start_paused = true)]
async fn all_lanes_share_the_outcome_of_one_attempt() {
    let (attempts, made) = (Attempts::default(), Cell::new(0));
    for round in 1..=3 {
        let lane = || time_out(&attempts, &made);
        let outcomes = tokio::join!(lane(), lane(), lane());
        let failed = Err(format!("attempt {round} timed out"));
        assert_eq!(outcomes, (failed.clone(), failed.clone(), failed));
        assert_eq!(made.get(), round);
        attempts.pause().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_pause_after_a_failure_grows_until_the_peer_answers() {
    let attempts = Attempts::default();
    let mut pauses = Vec::new();
    for _ in 0..6 {
        attempts
            .attempt(async { Err::<(), _>(LinkError::NoResponse) })
            .await
            .expect_err("it fails");
        let failed = Instant::now();
        attempts.pause().await;
        pauses.push(failed.elapsed().as_millis());
    }
    assert_eq!(pauses, [100, 200, 400, 800, 1000, 1000]);
    attempts.attempt(async { Ok(()) }).await.expect("it succeeds");
    attempts.succeeded();
    let failed = attempts.attempt(async { Err::<(), _>(LinkError::NoUrl) }).await;
    assert_eq!(failed, Err(LinkError::NoUrl));
    let begin = Instant::now();
    attempts.pause().await;
    assert_eq!(begin.elapsed(), PAUSE_MIN);
}

#[tokio::test(start_paused = true)]
async fn after_a_success_the_others_connect_without_a_pause() {
    let attempts = Attempts::default();
    let begin = Instant::now();
    let lane = |number: u32| attempts.attempt(async move { Ok(number) });
    assert_eq!(tokio::join!(lane(1), lane(2), lane(3)), (Ok(1), Ok(2), Ok(3)));
    assert_eq!(begin.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_connects_shortens_a_long_pause() {
    let attempts = Attempts::default();
    let fail = || attempts.attempt(async { Err::<(), _>(LinkError::NoResponse) });
    for _ in 0..4 {
        fail().await.expect_err("it fails");
        attempts.pause().await;
    }
    fail().await.expect_err("it fails");
    let begin = Instant::now();
    tokio::join!(attempts.pause(), async { attempts.peer_returned() });
    assert_eq!(begin.elapsed(), PAUSE_MIN);
    assert_eq!(attempts.attempt(async { Ok(()) }).await, Ok(()));
}
