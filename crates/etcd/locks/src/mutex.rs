//! Distributed locks, compatible with the mutex in etcd's `concurrency` package.

use bytes::Bytes;
use proto::etcdserverpb::ResponseHeader;

use crate::claim::{Enqueued, enqueue};
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::ownership::Ownership;
use crate::queue::KeyQueue;

/// Waits until the session with this lease holds the lock. Also returns the header of the response
/// that confirmed the ownership. Succeeds immediately if the session already holds the lock.
///
/// If the caller drops the future, the session's key is deleted in the background. If this function
/// returns an error, it has tried to delete the key.
///
/// # Errors
///
/// - [`Error::SessionExpired`] if the session's key was deleted while it waited.
/// - [`Error::Keyspace`] if a request or watch failed. If the very first request failed after the
///   server had received it, the session's key may exist. The key then stays in the queue until the
///   lease ends, or until another call with the same lease reuses it.
pub async fn lock<K: Keyspace>(
    keyspace: &K,
    name: &[u8],
    lease: i64,
) -> Result<(Ownership, ResponseHeader), Error<K::Error>> {
    let queue = KeyQueue::new(name);
    let enqueued = enqueue(keyspace, &queue, lease, Bytes::new()).await.map_err(Error::Keyspace)?;
    let Enqueued { guard, header, is_first, .. } = enqueued;
    if is_first {
        return Ok((guard.keep(), header));
    }
    let acquired = guard.wait_for_predecessors(&queue).await.map_err(Error::Keyspace)?;
    acquired.ok_or(Error::SessionExpired)
}

/// Acquires the lock if no other session holds it or is waiting for it. Otherwise behaves like
/// [`lock`], but does not wait.
///
/// # Errors
///
/// - [`Error::Locked`] if another session holds the lock.
/// - [`Error::Keyspace`], as in [`lock`].
pub async fn try_lock<K: Keyspace>(
    keyspace: &K,
    name: &[u8],
    lease: i64,
) -> Result<(Ownership, ResponseHeader), Error<K::Error>> {
    let queue = KeyQueue::new(name);
    let enqueued = enqueue(keyspace, &queue, lease, Bytes::new()).await.map_err(Error::Keyspace)?;
    let Enqueued { guard, header, is_first, .. } = enqueued;
    if is_first {
        return Ok((guard.keep(), header));
    }
    guard.withdraw().await.map_err(Error::Keyspace)?;
    Err(Error::Locked)
}

/// Releases a lock, which passes it to the next session. If the caller drops the future, the
/// request completes in the background.
///
/// # Errors
///
/// - [`Error::Released`] if the session no longer held the lock, for example because its lease had
///   expired. Another session may have held the lock since.
/// - [`Error::Keyspace`] if the request failed.
pub async fn unlock<K: Keyspace>(
    keyspace: &K,
    lock: &Ownership,
) -> Result<ResponseHeader, Error<K::Error>> {
    let response = lock.delete_key(keyspace).await.map_err(Error::Keyspace)?;
    if response.succeeded { Ok(response.header.unwrap_or_default()) } else { Err(Error::Released) }
}
