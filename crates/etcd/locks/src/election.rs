//! Leader election: campaigning, proclaiming, resigning and observing, as in etcd's `concurrency`
//! package. Each candidate is a session, identified by its lease, and the one with the oldest key
//! is the leader.

use std::mem;

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{PutRequest, ResponseHeader, WatchCreateRequest};
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use proto::v3electionpb::LeaderResponse;

use crate::changes::WatchEvents;
use crate::claim::{Enqueued, enqueue};
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::ownership::Ownership;
use crate::queue::KeyQueue;

/// Waits until the session with this lease leads the election. Observers see `value`, for example
/// the leader's address. Also returns the header of the response that created the session's key.
///
/// If the session is already a candidate or the leader, its value is updated if it differs.
/// Cancellation and errors have the same effects as in [`lock`](crate::lock).
///
/// # Errors
///
/// - [`Error::NotLeader`] if the session's key was deleted while it waited.
/// - [`Error::Keyspace`], as in [`lock`](crate::lock).
pub async fn campaign<K: Keyspace>(
    keyspace: &K,
    name: &[u8],
    lease: i64,
    value: Bytes,
) -> Result<(Ownership, ResponseHeader), Error<K::Error>> {
    let queue = KeyQueue::new(name);
    let enqueued =
        enqueue(keyspace, &queue, lease, value.clone()).await.map_err(Error::Keyspace)?;
    let Enqueued { guard, header, is_first, existing_value } = enqueued;
    if existing_value.is_some_and(|existing_value| existing_value != value)
        && let Err(error) = proclaim(keyspace, guard.ownership(), value).await
    {
        // Report why the update failed, even if deleting the key fails too.
        drop(guard.withdraw().await);
        return Err(error);
    }
    if is_first {
        return Ok((guard.keep(), header));
    }
    let elected = guard.wait_for_predecessors(&queue).await.map_err(Error::Keyspace)?;
    elected.map(|(ownership, _)| (ownership, header)).ok_or(Error::NotLeader)
}

/// Changes the leader's value.
///
/// # Errors
///
/// - [`Error::NotLeader`] if the session no longer leads the election.
/// - [`Error::Keyspace`] if the request failed.
pub async fn proclaim<K: Keyspace>(
    keyspace: &K,
    leadership: &Ownership,
    value: Bytes,
) -> Result<ResponseHeader, Error<K::Error>> {
    let key = leadership.key.clone();
    let lease = leadership.lease;
    let put = Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() });
    let response = leadership.execute_if_owner(keyspace, put).await.map_err(Error::Keyspace)?;
    if response.succeeded { Ok(response.header.unwrap_or_default()) } else { Err(Error::NotLeader) }
}

/// Gives up the leadership, so that the next candidate leads. If the session no longer leads, this
/// changes nothing and succeeds. If the caller drops the future, the request completes in the
/// background.
///
/// # Errors
///
/// Returns [`Error::Keyspace`] if the request failed.
pub async fn resign<K: Keyspace>(
    keyspace: &K,
    leadership: &Ownership,
) -> Result<ResponseHeader, Error<K::Error>> {
    let response = leadership.delete_key(keyspace).await.map_err(Error::Keyspace)?;
    Ok(response.header.unwrap_or_default())
}

/// Returns the leader's key and value.
///
/// # Errors
///
/// - [`Error::NoLeader`] if there is no candidate.
/// - [`Error::Keyspace`] if the request failed.
pub async fn leader<K: Keyspace>(
    keyspace: &K,
    name: &[u8],
) -> Result<LeaderResponse, Error<K::Error>> {
    let response =
        keyspace.range(KeyQueue::new(name).oldest_request()).await.map_err(Error::Keyspace)?;
    let kv = response.kvs.into_iter().next().ok_or(Error::NoLeader)?;
    Ok(LeaderResponse { header: response.header, kv: Some(kv) })
}

/// Observes the leaders of an election, starting with the current one.
pub fn observe<K: Keyspace>(keyspace: &K, name: &[u8]) -> LeaderObserver<K> {
    LeaderObserver {
        keyspace: keyspace.clone(),
        queue: KeyQueue::new(name),
        last_returned: None,
        step: ObserverStep::Read,
    }
}

/// A stream of an election's leaders and their values, in order. It may skip short-lived leaders or
/// values, but never the latest one.
pub struct LeaderObserver<K: Keyspace> {
    keyspace: K,
    queue: KeyQueue,
    /// The most recently returned key-value pair, used to suppress duplicates.
    last_returned: Option<KeyValue>,
    step: ObserverStep<K>,
}

/// The next step of an observer.
enum ObserverStep<K: Keyspace> {
    /// Read the leader.
    Read,
    /// Watch the leader's key.
    Watch(WatchCreateRequest),
    /// Wait for changes to the leader's key.
    Wait(WatchEvents<K>),
}

impl<K: Keyspace> LeaderObserver<K> {
    /// Waits for the next leader, or for a new value from the current one. The response always
    /// contains a key. This method is cancel-safe.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Keyspace`] if a request or watch failed. The next call tries again.
    pub async fn next(&mut self) -> Result<LeaderResponse, Error<K::Error>> {
        loop {
            let leader = self.advance().await.map_err(Error::Keyspace)?;
            if let Some((header, kv)) = leader
                && self.last_returned.as_ref() != Some(&kv)
            {
                self.last_returned = Some(kv.clone());
                return Ok(LeaderResponse { header: Some(header), kv: Some(kv) });
            }
        }
    }

    /// Performs one step. Returns the leader's key if the step read it or received it from the
    /// watch.
    async fn advance(&mut self) -> Result<Option<(ResponseHeader, KeyValue)>, K::Error> {
        // Reset to `Read` first, so that the observer rereads the leader if this step fails or is
        // canceled.
        match mem::replace(&mut self.step, ObserverStep::Read) {
            ObserverStep::Read => {
                let Some((header, kv)) = self.read_leader().await? else { return Ok(None) };
                self.step = ObserverStep::Watch(WatchCreateRequest {
                    key: kv.key.clone(),
                    start_revision: header.revision + 1,
                    ..WatchCreateRequest::default()
                });
                Ok(Some((header, kv)))
            }
            ObserverStep::Watch(request) => {
                if let Some(events) = WatchEvents::start(&self.keyspace, request).await? {
                    self.step = ObserverStep::Wait(events);
                }
                Ok(None)
            }
            ObserverStep::Wait(mut events) => {
                let Some((header, event)) = events.next().await? else { return Ok(None) };
                if event.r#type() == EventType::Delete {
                    return Ok(None);
                }
                self.step = ObserverStep::Wait(events);
                Ok(event.kv.map(|kv| (header, kv)))
            }
        }
    }

    /// Reads the leader. If there is none, waits for the first candidate. Returns `None` if that
    /// watch fails because of a compaction.
    async fn read_leader(&mut self) -> Result<Option<(ResponseHeader, KeyValue)>, K::Error> {
        let response = self.keyspace.range(self.queue.oldest_request()).await?;
        let header = response.header.unwrap_or_default();
        if let Some(kv) = response.kvs.into_iter().next() {
            return Ok(Some((header, kv)));
        }
        let candidates = WatchCreateRequest {
            key: self.queue.start.clone(),
            range_end: self.queue.end.clone(),
            start_revision: header.revision + 1,
            filters: vec![FilterType::Nodelete.into()],
            // Only the first event is needed, and one revision can be as large as the whole
            // keyspace.
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let first = WatchEvents::first_event(&self.keyspace, candidates).await?;
        Ok(first.and_then(|(header, event)| {
            let kv = event.kv?;
            // The response may contain later events, which are dropped here. Return this event's
            // revision in the header, so that the next watch starts right after it and receives
            // them again.
            Some((ResponseHeader { revision: kv.mod_revision, ..header }, kv))
        }))
    }
}
