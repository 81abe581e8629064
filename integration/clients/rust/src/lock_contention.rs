//! Takes turns with other programs, by the lock service.

use etcd_client::{Client, ConnectOptions, LockOptions};

use crate::{connect_with, eventually};

/// The time after which the lock of a program that has ended is free again, in seconds. A test is
/// shorter.
const TTL: i64 = 600;

/// Acquires a lock several times as the user alice. While this function holds the lock, it writes
/// two keys. The tests check by their revisions that no other program holds the lock at the same
/// time.
pub async fn take_turns(lock: &str, worker: &str, turns: u32) {
    let lease = eventually("a lease", async || connect().await.lease_grant(TTL, None).await).await;
    let lease = lease.id();
    for turn in 0..turns {
        // These requests fail while the leader changes. Each of them can be repeated.
        let key = eventually("the lock", async || {
            let options = LockOptions::new().with_lease(lease);
            connect().await.lock(lock, Some(options)).await
        })
        .await;
        for event in ["begin", "end"] {
            let key = format!("turns/{worker}/{turn}/{event}");
            eventually("a put", async || connect().await.put(key.as_str(), "", None).await).await;
        }
        eventually("the end of the lock", async || connect().await.unlock(key.key()).await).await;
        println!("turn {turn}");
    }
}

async fn connect() -> Client {
    connect_with(ConnectOptions::new().with_user("alice", "alice")).await
}
