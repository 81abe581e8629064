//! Locks.

use bytes::Bytes;
use proto::etcdserverpb::ResponseHeader;

use crate::claim::{Enqueued, enqueue};
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::ownership::Ownership;
use crate::queue::KeyQueue;

/// Waits until the session with this lease holds the lock. The header is that of the response that
/// proved it. If the session already holds the lock, this succeeds at once.
///
/// If the caller drops the future, the session's key is deleted in the background. If this function
/// returns an error, it has tried to delete the key.
///
/// # Errors
///
/// - [`Error::SessionExpired`], when the session's key was deleted while it waited.
/// - [`Error::Keyspace`], when a request or a watch failed. If the very first request failed after
///   the server had received it, the session's key may exist. It then waits for the lock until the
///   lease ends, or until another call with the same lease takes over.
pub async fn lock<K: Keyspace>(
    keyspace: &K,
    name: &[u8],
    lease: i64,
) -> Result<(Ownership, ResponseHeader), Error<K::Error>> {
    let queue = KeyQueue::new(name);
    let enqueued = enqueue(keyspace, &queue, lease, Bytes::new()).await.map_err(Error::Keyspace)?;
    let Enqueued { claim, header, is_first, .. } = enqueued;
    if is_first {
        return Ok((claim.keep(), header));
    }
    let acquired = claim.wait_for_predecessors(&queue).await.map_err(Error::Keyspace)?;
    acquired.ok_or(Error::SessionExpired)
}

/// Takes the lock if no other session holds it or waits for it. Otherwise as [`lock`].
///
/// # Errors
///
/// - [`Error::Locked`], when another session holds the lock.
/// - [`Error::Keyspace`], as in [`lock`].
pub async fn try_lock<K: Keyspace>(
    keyspace: &K,
    name: &[u8],
    lease: i64,
) -> Result<(Ownership, ResponseHeader), Error<K::Error>> {
    let queue = KeyQueue::new(name);
    let enqueued = enqueue(keyspace, &queue, lease, Bytes::new()).await.map_err(Error::Keyspace)?;
    let Enqueued { claim, header, is_first, .. } = enqueued;
    if is_first {
        return Ok((claim.keep(), header));
    }
    claim.withdraw().await.map_err(Error::Keyspace)?;
    Err(Error::Locked)
}

/// Releases a lock. The next session then gets it. If the caller drops the future, the request
/// completes in the background.
///
/// # Errors
///
/// - [`Error::Released`], when the session did not hold the lock any more, for example because its
///   lease had expired. Another session may have held the lock since.
/// - [`Error::Keyspace`], when the request failed.
pub async fn unlock<K: Keyspace>(
    keyspace: &K,
    lock: &Ownership,
) -> Result<ResponseHeader, Error<K::Error>> {
    let response = lock.delete_key(keyspace).await.map_err(Error::Keyspace)?;
    if response.succeeded { Ok(response.header.unwrap_or_default()) } else { Err(Error::Released) }
}
