//! Tests of locks: mutual exclusion, fairness, and the deletion of keys when calls are canceled.

use std::sync::Arc;

use locks::{Error, Keyspace, Ownership, lock, try_lock, unlock};
use parking_lot::Mutex;

use crate::driver::{SeededExecutor, cancel_after};
use crate::store::{MemoryKeyspace, StoreError};
use crate::{NAME, SEEDS, start};

/// Acquires the lock, which must be free.
fn acquire(driver: &mut SeededExecutor, store: &MemoryKeyspace, lease: i64) -> Ownership {
    let locked = driver.block_on(lock(store, NAME, lease)).expect("the lock is free");
    locked.expect("the store does not fail").0
}

/// The result of a call that runs as a task.
type LockResult = Arc<Mutex<Option<Result<Ownership, Error<StoreError>>>>>;

/// Spawns a task that waits for the lock.
fn spawn_waiter(driver: &SeededExecutor, store: &MemoryKeyspace, lease: i64) -> LockResult {
    let outcome = LockResult::default();
    let store = store.clone();
    let result = Arc::clone(&outcome);
    driver.spawn(async move {
        let locked = lock(&store, NAME, lease).await.map(|(lock, _)| lock);
        *result.lock() = Some(locked);
    });
    outcome
}

fn error(outcome: &LockResult) -> Option<Error<StoreError>> {
    outcome.lock().clone()?.err()
}

fn is_held(outcome: &LockResult) -> bool {
    matches!(*outcome.lock(), Some(Ok(_)))
}

/// Records which session believes that it holds the lock.
#[derive(Default)]
struct LockHolders {
    holder: Option<i64>,
    /// The create revision of the last holder's key.
    last_revision: i64,
}

/// Acquires and releases the lock a few times. Randomly cancels an attempt, and retries
/// immediately.
async fn compete(store: MemoryKeyspace, lease: i64, holders: Arc<Mutex<LockHolders>>) {
    for _ in 0..6 {
        let locking = lock(&store, NAME, lease);
        let locked = match store.random_below(2) {
            0 => Some(locking.await),
            _ => cancel_after(store.random_below(60), locking).await,
        };
        let Some(locked) = locked else { continue };
        let (lock, header) = locked.expect("the store does not fail");
        {
            let mut holders = holders.lock();
            assert_eq!(holders.holder.replace(lease), None, "two sessions hold the lock");
            assert!(holders.last_revision < lock.revision, "a session overtook another one");
            assert!(lock.revision <= header.revision);
            holders.last_revision = lock.revision;
        }
        store.random_delay().await;
        let oldest = store.keys().into_iter().min_by_key(|kv| kv.create_revision);
        assert_eq!(oldest.map(|kv| kv.key).as_ref(), Some(&lock.key));
        holders.lock().holder = None;
        // The request completes even if the session does not wait for it.
        let unlocked = cancel_after(1 + store.random_below(20), unlock(&store, &lock)).await;
        assert!(unlocked.is_none_or(|unlocked| unlocked.is_ok()));
    }
}

#[test]
fn sessions_hold_the_lock_one_after_the_other() {
    for seed in 0..SEEDS {
        let (mut driver, store) = start(seed);
        let holders = Arc::new(Mutex::new(LockHolders::default()));
        for lease in 1..=5 {
            driver.spawn(compete(store.clone(), lease, Arc::clone(&holders)));
        }
        driver.spawn(store.clone().compact_often());
        assert_eq!(driver.run(), 0, "seed {seed}: a session waits for ever");
        assert_eq!(store.keys(), [], "seed {seed}: a key was left behind");
    }
}

#[test]
fn a_key_created_by_another_client_holds_the_lock() {
    let (mut driver, store) = start(1);
    store.put("a/5849a201be6c3b6b", 7);
    // These keys are outside the lock's prefix `a/`.
    store.put("a", 8);
    store.put("a0", 8);
    let waiting = spawn_waiter(&driver, &store, 1);
    assert_eq!(driver.run(), 1);
    store.end_lease(7);
    assert_eq!(driver.run(), 0);
    assert!(is_held(&waiting));
    assert_eq!(store.keys().iter().filter(|kv| kv.key == "a/1" && kv.lease == 1).count(), 1);
}

#[test]
fn a_deletion_wakes_one_session() {
    let (mut driver, store) = start(2);
    let held = acquire(&mut driver, &store, 1);
    let waiting: Vec<LockResult> =
        (2..10).map(|lease| spawn_waiter(&driver, &store, lease)).collect();
    assert_eq!(driver.run(), waiting.len());
    let reads = store.reads();
    assert!(driver.block_on(unlock(&store, &held)).is_some_and(|unlocked| unlocked.is_ok()));
    assert_eq!(driver.run(), waiting.len() - 1);
    assert_eq!(store.reads(), reads + 1);
    assert_eq!(waiting.iter().filter(|outcome| is_held(outcome)).count(), 1);
}

/// At any point where a caller drops the future, its key is deleted and the next session gets the
/// lock.
#[test]
fn a_dropped_call_leaves_no_key() {
    for polls in 0..40 {
        let (mut driver, store) = start(3);
        let held = acquire(&mut driver, &store, 1);
        let dropped = driver.block_on(cancel_after(polls, lock(&store, NAME, 2)));
        assert!(dropped.is_some_and(|locked| locked.is_none()), "{polls}");
        let waiting = spawn_waiter(&driver, &store, 3);
        assert_eq!(driver.run(), 1);
        let keys: Vec<_> = store.keys().into_iter().map(|kv| kv.key).collect();
        assert_eq!(keys, ["a/1", "a/3"], "{polls}");
        assert!(driver.block_on(unlock(&store, &held)).is_some_and(|unlocked| unlocked.is_ok()));
        assert_eq!(driver.run(), 0);
        assert!(is_held(&waiting));
    }
}

#[test]
fn the_holder_can_acquire_its_lock_again() {
    for polls in 0..20 {
        let (mut driver, store) = start(4);
        let held = acquire(&mut driver, &store, 1);
        assert_eq!(acquire(&mut driver, &store, 1), held);
        // Canceling a second call does not release the lock that the first caller holds.
        driver.block_on(cancel_after(polls, lock(&store, NAME, 1)));
        assert_eq!(driver.run(), 0);
        assert_eq!(store.keys().len(), 1, "{polls}");
    }
}

#[test]
fn an_expired_session_stops_waiting() {
    let (mut driver, store) = start(5);
    let held = acquire(&mut driver, &store, 1);
    let expired = spawn_waiter(&driver, &store, 2);
    assert_eq!(driver.run(), 1);
    let waiting = spawn_waiter(&driver, &store, 3);
    assert_eq!(driver.run(), 2);
    store.end_lease(2);
    assert_eq!(driver.run(), 1);
    assert_eq!(error(&expired), Some(Error::SessionExpired));
    assert!(!is_held(&waiting));
    assert!(driver.block_on(unlock(&store, &held)).is_some_and(|unlocked| unlocked.is_ok()));
    assert_eq!(driver.run(), 0);
    assert!(is_held(&waiting));
}

#[test]
fn a_failed_call_leaves_no_key() {
    let (mut driver, store) = start(6);
    let held = acquire(&mut driver, &store, 1);
    let failed = spawn_waiter(&driver, &store, 2);
    assert_eq!(driver.run(), 1);
    store.break_watches();
    assert_eq!(driver.run(), 0);
    assert_eq!(error(&failed), Some(Error::Keyspace(StoreError::Stopped)));
    assert_eq!(store.keys().into_iter().map(|kv| kv.key).collect::<Vec<_>>(), [held.key]);
}

#[test]
fn try_lock_succeeds_only_if_the_lock_is_free() {
    let (mut driver, store) = start(7);
    let held = acquire(&mut driver, &store, 1);
    let tried = driver.block_on(try_lock(&store, NAME, 2));
    assert_eq!(tried.map(|tried| tried.map(|_| ())), Some(Err(Error::Locked)));
    assert_eq!(store.keys().len(), 1);
    assert!(driver.block_on(unlock(&store, &held)).is_some_and(|unlocked| unlocked.is_ok()));
    let tried = driver.block_on(try_lock(&store, NAME, 2));
    assert!(tried.is_some_and(|tried| tried.is_ok()));
}

#[test]
fn unlocking_a_lost_lock_does_not_delete_the_next_holders_key() {
    let (mut driver, store) = start(8);
    let lost = acquire(&mut driver, &store, 1);
    store.end_lease(1);
    let released = driver.block_on(unlock(&store, &lost));
    assert_eq!(released, Some(Err(Error::Released)));
    store.put("a/1", 0);
    let released = driver.block_on(unlock(&store, &lost));
    assert_eq!(released, Some(Err(Error::Released)));
    assert_eq!(store.keys().len(), 1);
}

/// Servers and clients need `Send` futures. This compiles for every keyspace only if the algorithms
/// hold no `!Send` value across an await.
#[test]
fn all_futures_are_send() {
    fn assert_send(_: &impl Send) {}
    fn check<K: Keyspace>(keyspace: &K, held: &Ownership) {
        assert_send(&lock(keyspace, NAME, 1));
        assert_send(&try_lock(keyspace, NAME, 1));
        assert_send(&unlock(keyspace, held));
        assert_send(&locks::campaign(keyspace, NAME, 1, "value".into()));
        assert_send(&locks::proclaim(keyspace, held, "value".into()));
        assert_send(&locks::resign(keyspace, held));
        assert_send(&locks::leader(keyspace, NAME));
        assert_send(&locks::observe(keyspace, NAME).next());
    }
    let (mut driver, store) = start(9);
    let held = acquire(&mut driver, &store, 1);
    check(&store, &held);
}

#[test]
fn error_messages_match_those_of_etcd() {
    let texts = [
        (Error::Locked, "mutex: Locked by another session"),
        (Error::NoLeader, "election: no leader"),
        (Error::NotLeader, "election: not leader"),
        (Error::Released, "mutex: lock has already been released"),
        (Error::SessionExpired, "mutex: session is expired"),
        (Error::Keyspace("connection refused"), "connection refused"),
    ];
    for (error, text) in texts {
        assert_eq!(error.to_string(), text);
    }
}
