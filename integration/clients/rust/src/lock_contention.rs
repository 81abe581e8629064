//! Competes with other client applications for a lock of etcd's lock service.

use etcd_client::{Client, ConnectOptions, LockOptions};

use crate::{connect_with, eventually};

/// The lease TTL in seconds, after which the lock of an exited application is released. It is
/// longer than a test.
const TTL: i64 = 600;

/// Acquires a lock `turns` times as the user alice, and writes two keys each time while holding it.
/// The black-box tests use the revisions of these keys to check that no other application held the
/// lock at the same time.
pub async fn take_turns(lock: &str, worker: &str, turns: u32) {
    let lease = eventually("a lease", async || connect().await.lease_grant(TTL, None).await).await;
    let lease = lease.id();
    for turn in 0..turns {
        // These requests fail during a leader change. Each of them is safe to retry.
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
