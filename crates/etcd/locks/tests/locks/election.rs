//! Tests of elections: candidates lead one after another, and observers see each leader change.

use std::sync::Arc;

use bytes::Bytes;
use locks::{Error, Ownership, campaign, leader, observe, proclaim, resign};
use parking_lot::Mutex;
use proto::mvccpb::KeyValue;

use crate::driver::{SeededExecutor, cancel_after};
use crate::store::{MemoryKeyspace, StoreError};
use crate::{NAME, SEEDS, start};

/// Wins an election that has no other candidates.
fn win(
    driver: &mut SeededExecutor,
    store: &MemoryKeyspace,
    lease: i64,
    value: &'static str,
) -> Ownership {
    let won = driver.block_on(campaign(store, NAME, lease, value.into()));
    won.expect("there is no other candidate").expect("the store does not fail").0
}

/// Returns the leader's value.
fn leader_value(
    driver: &mut SeededExecutor,
    store: &MemoryKeyspace,
) -> Result<Bytes, Error<StoreError>> {
    let found = driver.block_on(leader(store, NAME)).expect("reading does not wait");
    found.map(|response| response.kv.expect("the response contains a key").value)
}

#[test]
fn a_leader_proclaims_and_resigns() {
    let (mut driver, store) = start(1);
    assert_eq!(leader_value(&mut driver, &store), Err(Error::NoLeader));
    let first = win(&mut driver, &store, 1, "one");
    assert_eq!(leader_value(&mut driver, &store), Ok("one".into()));
    assert!(driver.block_on(proclaim(&store, &first, "uno".into())).is_some_and(|p| p.is_ok()));
    assert_eq!(leader_value(&mut driver, &store), Ok("uno".into()));

    let next = store.clone();
    driver.spawn(async move {
        let won = campaign(&next, NAME, 2, "two".into()).await;
        let (leadership, header) = won.expect("the store does not fail");
        // As in etcd, the header comes from the response that created the key.
        assert_eq!(header.revision, leadership.revision);
    });
    assert_eq!(driver.run(), 1);
    assert_eq!(leader_value(&mut driver, &store), Ok("uno".into()));
    assert!(driver.block_on(resign(&store, &first)).is_some_and(|resigned| resigned.is_ok()));
    assert_eq!(driver.run(), 0);
    assert_eq!(leader_value(&mut driver, &store), Ok("two".into()));

    let proclaimed = driver.block_on(proclaim(&store, &first, "tres".into()));
    assert_eq!(proclaimed, Some(Err(Error::NotLeader)));
    assert!(driver.block_on(resign(&store, &first)).is_some_and(|resigned| resigned.is_ok()));
    assert_eq!(leader_value(&mut driver, &store), Ok("two".into()));
}

#[test]
fn a_leader_that_campaigns_again_changes_its_value() {
    let (mut driver, store) = start(2);
    let leadership = win(&mut driver, &store, 1, "one");
    assert_eq!(win(&mut driver, &store, 1, "one"), leadership);
    assert_eq!(store.keys()[0].version, 1);
    assert_eq!(win(&mut driver, &store, 1, "uno"), leadership);
    assert_eq!(leader_value(&mut driver, &store), Ok("uno".into()));
}

#[test]
fn an_expired_candidate_does_not_lead() {
    let (mut driver, store) = start(3);
    let leadership = win(&mut driver, &store, 1, "one");
    let expired = store.clone();
    driver.spawn(async move {
        let won = campaign(&expired, NAME, 2, "two".into()).await;
        assert_eq!(won, Err(Error::NotLeader));
    });
    assert_eq!(driver.run(), 1);
    store.end_lease(2);
    assert_eq!(driver.run(), 0);
    assert_eq!(store.keys().into_iter().map(|kv| kv.key).collect::<Vec<_>>(), [leadership.key]);
}

/// Changes the leader's value a few times.
async fn proclaim_randomly(store: &MemoryKeyspace, leadership: &Ownership) {
    for value in 0..store.random_below(3) {
        store.random_delay().await;
        let proclaimed = proclaim(store, leadership, format!("{value}").into()).await;
        proclaimed.expect("the lease has not ended");
    }
}

/// Campaigns a few times. Randomly cancels the campaign, or loses the lease without resigning.
async fn compete(store: MemoryKeyspace, candidate: i64) {
    for round in 0..5 {
        let lease = 10 * candidate + round;
        let campaigning = campaign(&store, NAME, lease, format!("{lease}").into());
        if let Some(won) = cancel_after(store.random_below(200), campaigning).await {
            let (leadership, _) = won.expect("the store does not fail");
            proclaim_randomly(&store, &leadership).await;
            if store.random_below(2) == 0 {
                resign(&store, &leadership).await.expect("the store does not fail");
            }
        }
        store.end_lease(lease);
    }
}

/// Observes the election forever. The first 50 calls are randomly canceled.
async fn observe_forever(store: MemoryKeyspace, seen: Arc<Mutex<Vec<KeyValue>>>) {
    let mut observer = observe(&store, NAME);
    for call in 0..=u64::MAX {
        let poll_budget = store.random_below(30);
        let next = observer.next();
        let next = if call < 50 { cancel_after(poll_budget, next).await } else { Some(next.await) };
        if let Some(response) = next {
            let kv = response.expect("the store does not fail").kv;
            seen.lock().extend(kv);
        }
    }
}

#[test]
fn observers_see_the_last_leader() {
    for seed in 0..SEEDS {
        let (mut driver, store) = start(seed);
        let seen: [Arc<Mutex<Vec<KeyValue>>>; 2] = Default::default();
        for seen in &seen {
            driver.spawn(observe_forever(store.clone(), Arc::clone(seen)));
        }
        for candidate in 1..=4 {
            driver.spawn(compete(store.clone(), candidate));
        }
        driver.spawn(store.clone().compact_often());
        assert_eq!(driver.run(), seen.len(), "seed {seed}: a candidate waits for ever");
        assert_eq!(store.keys(), [], "seed {seed}: a key was left behind");

        // The observers wait for a candidate. They may receive its key together with new values.
        let last = store.clone();
        driver.spawn(async move {
            let won = campaign(&last, NAME, 1, "last".into()).await;
            proclaim_randomly(&last, &won.expect("the store does not fail").0).await;
        });
        assert_eq!(driver.run(), seen.len());
        for seen in &seen {
            let seen = seen.lock();
            assert_eq!(seen.last(), store.keys().first(), "seed {seed}");
            assert!(seen.windows(2).all(|pair| pair[0] != pair[1]), "seed {seed}: seen twice");
        }
    }
}
