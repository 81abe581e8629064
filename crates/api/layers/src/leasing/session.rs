//! The session of the gRPC proxy's leasing layer. It keeps a lease alive, and acquires and releases
//! keys by creating and deleting their leasing keys under that lease.
//!
//! A writer requests the release of a key by setting its leasing key to [`REVOKE`].
//!
//! A single loop both changes the leasing keys and handles their watch events, so the two cannot be
//! reordered. Any failed call ends the session, because its effect on the cluster is unknown.

use std::collections::HashMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::{Reason, etcdserverpb as pb};
use services::{Caller, Services, Status, status};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval, sleep, timeout};

use super::owned::{ClockReading, KEY_BYTES_MAX, KEYS_MAX, OwnedKeys, RENEWAL_VALIDITY};
use super::requests::{BATCH_MAX, REVOKE, delete, equals, only_if, operation, watch_after};
use crate::keys::KeyRange;
use crate::namespace::KeyPrefix;
use crate::upstream::{check_read, stream_ended};

/// The TTL of the session's lease. If the owner crashes, writes to its keys block for this long.
const LEASE_TTL_S: i64 = 3 * RENEWAL_VALIDITY.as_secs() as i64;

/// The pause between renewals. Each renewal also detects whether authentication has been enabled.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// How long to avoid acquiring a key after a conflict with a writer or another owner. etcd uses the
/// same value.
const BACKOFF: Duration = Duration::from_secs(2);

/// How often unread keys are released. A key that is not read for a whole interval frees its slot
/// for another.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Acquires and releases the keys that are read through [`leasing()`](crate::leasing()).
pub struct KeyOwner {
    session: LeasingSession,
    acquire_queue: mpsc::Receiver<Bytes>,
}

impl KeyOwner {
    pub(super) fn new(
        upstream: Services,
        prefix: KeyPrefix,
        owned: Arc<OwnedKeys>,
        acquire_queue: mpsc::Receiver<Bytes>,
    ) -> Self {
        let mut caller = Caller::default();
        // Make the watch fail if its member has no leader. Otherwise the session would silently
        // miss the release requests from writers.
        caller.requires_leader = true;
        Self { session: LeasingSession { upstream, prefix, owned, caller }, acquire_queue }
    }

    /// Owns keys until `stop` completes, and then releases them all. The session's calls carry no
    /// credentials.
    ///
    /// # Errors
    ///
    /// Fails if a call fails or the watch on the leasing keys is lost. All reads then go to the
    /// upstream until this function is called again.
    pub async fn run_session(&mut self, stop: impl Future<Output = ()>) -> Result<(), Status> {
        let session = &self.session;
        let mut stop = pin!(stop);
        // The previous session's future may have been dropped before it could clean up.
        session.owned.clear();
        let (lease_id, revision) = tokio::select! {
            granted = with_timeout(session.grant_lease()) => granted?,
            () = &mut stop => return Ok(()),
        };
        let outcome = tokio::select! {
            result = session.keep_alive(lease_id) => {
                result.map(drop)
            }
            result = session.own_keys(lease_id, revision, &mut self.acquire_queue) => {
                result.map(drop)
            }
            () = &mut stop => Ok(()),
        };
        session.owned.clear();
        let request = pb::LeaseRevokeRequest { id: lease_id };
        let revoked =
            with_timeout(session.upstream.lease.lease_revoke(&session.caller, request)).await;
        outcome.and(revoked.map(drop))
    }
}

/// The state that all calls of a session share.
struct LeasingSession {
    upstream: Services,
    prefix: KeyPrefix,
    owned: Arc<OwnedKeys>,
    caller: Caller,
}

impl LeasingSession {
    /// Grants the session's lease. Returns the lease ID, and a revision from before the session
    /// creates any leasing key.
    async fn grant_lease(&self) -> Result<(i64, i64), Status> {
        let revision = self.check_access().await?.revision;
        let request = pb::LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 };
        Ok((self.upstream.lease.lease_grant(&self.caller, request).await?.id, revision))
    }

    /// Fails if anonymous callers are not allowed to read.
    async fn check_access(&self) -> Result<pb::ResponseHeader, Status> {
        let range = pb::RangeRequest { key: self.prefix.0.key.clone(), ..Default::default() };
        check_read(&*self.upstream.kv, &self.caller, range).await
    }

    async fn keep_alive(&self, lease_id: i64) -> Result<Infallible, Status> {
        loop {
            let sent_at = ClockReading::now();
            with_timeout(self.renew(lease_id)).await?;
            self.owned.advance_header(Some(with_timeout(self.check_access()).await?));
            self.owned.record_renewal(sent_at);
            sleep(RENEWAL_INTERVAL).await;
        }
    }

    async fn renew(&self, lease_id: i64) -> Result<(), Status> {
        let requests =
            stream::iter([Ok::<_, Status>(pb::LeaseKeepAliveRequest { id: lease_id })]).boxed();
        let mut responses = self.upstream.lease.lease_keep_alive(&self.caller, requests).await?;
        let response = responses.try_next().await?.ok_or_else(stream_ended)?;
        if response.ttl < LEASE_TTL_S { Err(status(Reason::LeaseNotFound)) } else { Ok(()) }
    }

    /// Acquires the keys from `acquire_queue`, and releases the keys that writers request or that
    /// are no longer read. Returns only on an error.
    async fn own_keys(
        &self,
        lease_id: i64,
        revision: i64,
        acquire_queue: &mut mpsc::Receiver<Bytes>,
    ) -> Result<Infallible, Status> {
        let watching = watch_after(&self.upstream, &self.caller, self.prefix.0.clone(), revision);
        let mut responses = with_timeout(watching).await?;
        let mut contended = ContendedKeys::default();
        let mut sweeps = interval(SWEEP_INTERVAL);
        loop {
            let removed = tokio::select! {
                biased;
                response = responses.try_next() => {
                    self.remove_changed(response?.ok_or_else(stream_ended)?, &mut contended)?
                }
                _ = sweeps.tick() => self.owned.remove_unread(),
                Some(key) = acquire_queue.recv() => {
                    let can_acquire = !contended.contains(&key) && self.owned.can_acquire(&key);
                    if can_acquire && !with_timeout(self.acquire(lease_id, &key)).await? {
                        contended.insert(&key);
                    }
                    Vec::new()
                }
            };
            for keys in removed.chunks(BATCH_MAX) {
                with_timeout(self.release(lease_id, keys)).await?;
            }
        }
    }

    /// Evicts and returns the owned keys whose leasing keys have changed in any way.
    fn remove_changed(
        &self,
        response: pb::WatchResponse,
        contended: &mut ContendedKeys,
    ) -> Result<Vec<Bytes>, Status> {
        if response.canceled {
            let reason = response.cancel_reason;
            let compacted = response.compact_revision;
            return Err(Status::unavailable(format!(
                "the watcher of the leasing keys is canceled: {reason:?}, compacted {compacted}"
            )));
        }
        let mut removed = Vec::new();
        for record in response.events.into_iter().filter_map(|event| event.kv) {
            let Some(key) = self.prefix.stripped(&record.key) else { continue };
            if record.value == REVOKE {
                contended.insert(&key);
            }
            if self.owned.remove(&key, record.mod_revision) {
                removed.push(key);
            }
        }
        Ok(removed)
    }

    /// Reads a key and creates its leasing key in one transaction. Returns `false` if the key
    /// already has an owner, is attached to a lease, is itself a leasing key, or does not exist.
    async fn acquire(&self, lease_id: i64, key: &Bytes) -> Result<bool, Status> {
        if key.starts_with(&self.prefix.0.key) {
            return Ok(false);
        }
        let leasing_key = self.leasing_key(key);
        let key_range = KeyRange::new(key, &[]);
        let mut exists = equals(key_range.clone(), TargetUnion::Version(0));
        exists.result = pb::compare::CompareResult::Greater.into();
        let has_no_owner = equals(KeyRange::new(&leasing_key, &[]), TargetUnion::CreateRevision(0));
        let get = pb::RangeRequest { key: key.clone(), ..Default::default() };
        let put = pb::PutRequest { key: leasing_key, lease: lease_id, ..Default::default() };
        let request = pb::TxnRequest {
            compare: vec![has_no_owner, exists, equals(key_range, TargetUnion::Lease(0))],
            success: [Request::RequestRange(get), Request::RequestPut(put)].map(operation).into(),
            failure: Vec::new(),
        };
        let response = self.upstream.kv.txn(&self.caller, request).await?;
        if response.succeeded {
            let record = match response.responses.first().and_then(|first| first.response.as_ref())
            {
                Some(Response::ResponseRange(range)) => range.kvs.first(),
                _ => None,
            };
            let missing_key = || Status::internal("the cluster's answer lacks the acquired key");
            let (record, header) = record.zip(response.header).ok_or_else(missing_key)?;
            self.owned.insert(record, header);
        }
        Ok(response.succeeded)
    }

    /// Deletes the leasing keys for `keys`, except those that belong to another session.
    async fn release(&self, lease_id: i64, keys: &[Bytes]) -> Result<(), Status> {
        let mut request = pb::TxnRequest::default();
        for key in keys {
            let key = self.leasing_key(key);
            request.success.push(only_if(&key, TargetUnion::Lease(lease_id), delete(key.clone())));
        }
        self.upstream.kv.txn(&self.caller, request).await.map(drop)
    }

    fn leasing_key(&self, key: &Bytes) -> Bytes {
        let mut key = key.clone();
        self.prefix.add(&mut key);
        key
    }
}

/// The keys that must not be acquired for now, each with the time at which its [`BACKOFF`] ends.
#[derive(Default)]
struct ContendedKeys(HashMap<Bytes, Instant>);

impl ContendedKeys {
    fn contains(&self, key: &[u8]) -> bool {
        self.0.get(key).is_some_and(|until| Instant::now() < *until)
    }

    fn insert(&mut self, key: &[u8]) {
        if self.0.len() >= KEYS_MAX {
            self.0.clear();
        }
        if key.len() <= KEY_BYTES_MAX {
            self.0.insert(Bytes::copy_from_slice(key), Instant::now() + BACKOFF);
        }
    }
}

/// Fails `call` if it takes longer than [`RENEWAL_VALIDITY`].
async fn with_timeout<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let timed_out =
        |_| Status::unavailable("the cluster has not answered the leasing session in time");
    timeout(RENEWAL_VALIDITY, call).await.map_err(timed_out)?
}
