//! Creates a session's key in the queue of a lock or election, and waits until it is the oldest key
//! or the session gives up. A session is identified by its lease, and the session with the oldest
//! key holds the lock, or is the leader.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{
    PutRequest, RangeRequest, ResponseHeader, ResponseOp, TxnRequest, WatchCreateRequest,
};
use proto::mvccpb::KeyValue;

use crate::changes::WatchEvents;
use crate::keyspace::Keyspace;
use crate::ownership::{Ownership, created_at, operation};
use crate::pending::DetachOnDrop;
use crate::queue::KeyQueue;

/// A guard for a session's key that may still be waiting in the queue. Dropping it deletes the key
/// in the background, so that a canceled caller does not block the other sessions.
pub(crate) struct QueuedKey<K: Keyspace> {
    keyspace: K,
    ownership: Ownership,
    /// Whether the key is left in place when this guard is dropped.
    keep_on_drop: bool,
}

/// The result of creating a session's key.
pub(crate) struct Enqueued<K: Keyspace> {
    pub(crate) guard: QueuedKey<K>,
    pub(crate) header: ResponseHeader,
    /// Whether the key is the oldest one, so that the session need not wait.
    pub(crate) is_first: bool,
    /// The key's value, if the key already existed.
    pub(crate) existing_value: Option<Bytes>,
}

/// Creates the key for the session with this lease. If the session already has a key in this queue,
/// that key is reused.
///
/// If the caller drops the future, the transaction completes in the background, because only its
/// response shows whether there is a key to delete.
pub(crate) async fn enqueue<K: Keyspace>(
    keyspace: &K,
    queue: &KeyQueue,
    lease: i64,
    value: Bytes,
) -> Result<Enqueued<K>, K::Error> {
    let key = queue.key(lease);
    // A canceled earlier call may still be deleting this key, so wait for that first.
    keyspace.pending_requests().wait(&key).await;
    let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
    DetachOnDrop::new(keyspace, key, create_key(keyspace.clone(), put, queue.oldest_request()))
        .await
}

/// Executes `put` unless its key exists. The same transaction runs `oldest`, which reads the
/// queue's oldest key.
async fn create_key<K: Keyspace>(
    keyspace: K,
    put: PutRequest,
    oldest: RangeRequest,
) -> Result<Enqueued<K>, K::Error> {
    let key = put.key.clone();
    let lease = put.lease;
    let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let oldest = operation(Request::RequestRange(oldest));
    let request = TxnRequest {
        compare: vec![created_at(key.clone(), 0)],
        success: vec![operation(Request::RequestPut(put)), oldest.clone()],
        failure: vec![operation(Request::RequestRange(get)), oldest],
    };
    let response = keyspace.txn(request).await?;
    let header = response.header.unwrap_or_default();
    let mut keys = response.responses.into_iter().map(first_key);
    let existing = keys.next().flatten();
    let oldest = keys.next().flatten();
    let revision = existing.as_ref().map_or(header.revision, |kv| kv.create_revision);
    let is_first = oldest.is_some_and(|kv| kv.create_revision == revision);
    // If the key already existed and holds the lock, another caller with the same lease may rely on
    // it, so do not delete it on drop.
    let keep_on_drop = existing.is_some() && is_first;
    let guard = QueuedKey { keyspace, ownership: Ownership { key, revision, lease }, keep_on_drop };
    Ok(Enqueued { guard, header, is_first, existing_value: existing.map(|kv| kv.value) })
}

fn first_key(response: ResponseOp) -> Option<KeyValue> {
    match response.response {
        Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
        _ => None,
    }
}

impl<K: Keyspace> QueuedKey<K> {
    pub(crate) fn ownership(&self) -> &Ownership {
        &self.ownership
    }

    /// Disarms the guard, leaving the key in place.
    pub(crate) fn keep(mut self) -> Ownership {
        self.keep_on_drop = true;
        self.ownership.clone()
    }

    /// Deletes the key, unless `keep_on_drop` is set. If the deletion fails, the key remains until
    /// its lease ends.
    pub(crate) async fn withdraw(self) -> Result<(), K::Error> {
        if !self.keep_on_drop {
            let keyspace = self.keyspace.clone();
            self.keep().delete_key(&keyspace).await?;
        }
        Ok(())
    }

    /// Waits until the queue has no older keys. Returns `None` if the session's key was deleted.
    pub(crate) async fn wait_for_predecessors(
        self,
        queue: &KeyQueue,
    ) -> Result<Option<(Ownership, ResponseHeader)>, K::Error> {
        match wait_for_predecessors(&self.keyspace, queue, &self.ownership).await {
            Ok(header) => {
                let ownership = self.keep();
                Ok(header.map(|header| (ownership, header)))
            }
            Err(error) => {
                // Report why waiting failed, even if deleting the key fails too.
                drop(self.withdraw().await);
                Err(error)
            }
        }
    }
}

impl<K: Keyspace> Drop for QueuedKey<K> {
    fn drop(&mut self) {
        if !self.keep_on_drop {
            // Dropping this future spawns the deletion in the background.
            drop(self.ownership.delete_key(&self.keyspace));
        }
    }
}

/// Waits until the session's key is the oldest. Returns `None` if that key is deleted first.
///
/// Watches only the session's key and its predecessor, so that a deletion wakes one session instead
/// of all.
async fn wait_for_predecessors<K: Keyspace>(
    keyspace: &K,
    queue: &KeyQueue,
    ownership: &Ownership,
) -> Result<Option<ResponseHeader>, K::Error> {
    loop {
        let response = keyspace.range(queue.predecessor_request(ownership.revision)).await?;
        let header = response.header.unwrap_or_default();
        let mut keys = response.kvs.into_iter();
        if !keys
            .next()
            .is_some_and(|kv| kv.key == ownership.key && kv.create_revision == ownership.revision)
        {
            return Ok(None);
        }
        let Some(predecessor) = keys.next() else { return Ok(Some(header)) };
        let deletion = |key| WatchCreateRequest {
            key,
            start_revision: header.revision + 1,
            filters: vec![FilterType::Noput.into()],
            ..WatchCreateRequest::default()
        };
        let predecessor = WatchEvents::first_event(keyspace, deletion(predecessor.key));
        // If the watched revisions were compacted, there is no event, and the next read shows what
        // has changed.
        race(predecessor, WatchEvents::first_event(keyspace, deletion(ownership.key.clone())))
            .await?;
    }
}

/// Returns the output of the future that completes first.
async fn race<T>(first: impl Future<Output = T>, second: impl Future<Output = T>) -> T {
    let mut first = pin!(first);
    let mut second = pin!(second);
    poll_fn(|context| match first.as_mut().poll(context) {
        Poll::Pending => second.as_mut().poll(context),
        ready => ready,
    })
    .await
}
