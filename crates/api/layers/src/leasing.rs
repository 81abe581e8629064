//! A gRPC proxy layer that serves linearizable reads from memory for keys that it owns. It
//! implements the protocol of the `leasing` package in etcd's Go client.
//!
//! Each key has a *leasing key*, whose name is a configured prefix followed by the key. A proxy or
//! client owns a key once it has created the leasing key, attached to its session's lease. To write
//! an owned key, a writer sets the leasing key to `REVOKE`, and waits until the owner deletes it or
//! the lease expires.
//!
//! # Invariants
//!
//! - A write is applied only if no leasing key exists for any of its keys. That includes leasing
//!   keys that this layer created. The cluster checks this in the same transaction as the write. So
//!   a canceled or delayed write cannot change an owned key, and a cached record never needs
//!   updating.
//! - A cached record is evicted before its leasing key is deleted or can expire.
//! - A key that is attached to a lease is never owned, because lease expiry does not wait for the
//!   owner.

mod owned;
mod requests;
mod session;
mod writes;

use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::{etcdserverpb as pb, spliced};
use services::{Caller, Kv, Messages, Services, SplicedRange, Status, async_trait, recoded};
use tokio::sync::mpsc;

use self::owned::{KEY_BYTES_MAX, OwnedKeys};
pub use self::session::KeyOwner;
use self::writes::GuardedWrites;
use crate::keys::{KeyRange, written_ranges};
use crate::namespace::KeyPrefix;

/// The maximum number of keys queued for acquisition. If the queue is full, the key's next read
/// tries again.
const ACQUIRE_QUEUE_MAX: usize = 256;

/// Serves linearizable single-key reads from memory while the returned [`KeyOwner`] runs a session.
/// Writes wait until the owners of their keys have released them.
///
/// Every writer of these keys must use this layer or etcd's `leasing` package, with the same
/// prefix. That includes the lock and election services, which this layer does not wrap. Reads by
/// callers with a token or a certificate always go to the upstream, which is the wrapped
/// `services`.
///
/// # Panics
///
/// Panics if `prefix` is empty.
#[must_use]
pub fn leasing(mut services: Services, prefix: &[u8]) -> (Services, KeyOwner) {
    assert!(!prefix.is_empty(), "the leasing prefix must not be empty");
    let prefix = KeyPrefix(KeyRange::with_prefix(prefix));
    let owned = Arc::new(OwnedKeys::default());
    let (acquire_queue, queue) = mpsc::channel(ACQUIRE_QUEUE_MAX);
    let owner = KeyOwner::new(services.clone(), prefix.clone(), Arc::clone(&owned), queue);
    let writes = GuardedWrites { upstream: services.clone(), prefix, owned: Arc::clone(&owned) };
    services.kv = Arc::new(LeasingKv { upstream: services.kv, owned, acquire_queue, writes });
    (services, owner)
}

struct LeasingKv {
    upstream: Arc<dyn Kv>,
    owned: Arc<OwnedKeys>,
    acquire_queue: mpsc::Sender<Bytes>,
    writes: GuardedWrites,
}

#[async_trait]
impl Kv for LeasingKv {
    async fn range(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        if !is_plain_get(caller, &request) {
            return self.upstream.range(caller, request).await;
        }
        if let Some(response) = self.owned.cached_response(&request.key) {
            return Ok(response);
        }
        let response = self.upstream.range(caller, request).await?;
        if let [record] = &response.kvs[..]
            && record.lease == 0
            && let Ok(permit) = self.acquire_queue.try_reserve()
        {
            permit.send(Bytes::copy_from_slice(&record.key));
        }
        Ok(response)
    }

    async fn range_spliced(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<SplicedRange, Status> {
        if !is_plain_get(caller, &request) {
            return self.upstream.range_spliced(caller, request).await;
        }
        recoded::<spliced::RangeResponse>(&self.range(caller, request).await?).map(Into::into)
    }

    async fn range_stream(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<Messages<pb::RangeStreamResponse>, Status> {
        self.upstream.range_stream(caller, request).await
    }

    async fn put(
        &self,
        caller: &Caller,
        request: pb::PutRequest,
    ) -> Result<pb::PutResponse, Status> {
        let written = [KeyRange::new(&request.key, &[])];
        match self.writes.apply(caller, Request::RequestPut(request), &written).await? {
            (header, Some(Response::ResponsePut(put))) => Ok(pb::PutResponse { header, ..put }),
            _ => Err(response_mismatch()),
        }
    }

    async fn delete_range(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        let written = [KeyRange::new(&request.key, &request.range_end)];
        match self.writes.apply(caller, Request::RequestDeleteRange(request), &written).await? {
            (header, Some(Response::ResponseDeleteRange(delete))) => {
                Ok(pb::DeleteRangeResponse { header, ..delete })
            }
            _ => Err(response_mismatch()),
        }
    }

    async fn txn(
        &self,
        caller: &Caller,
        request: pb::TxnRequest,
    ) -> Result<pb::TxnResponse, Status> {
        let written = written_ranges(&request);
        if written.is_empty() {
            return self.upstream.txn(caller, request).await;
        }
        match self.writes.apply(caller, Request::RequestTxn(request), &written).await? {
            (header, Some(Response::ResponseTxn(txn))) => Ok(pb::TxnResponse { header, ..txn }),
            _ => Err(response_mismatch()),
        }
    }

    async fn compact(
        &self,
        caller: &Caller,
        request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, Status> {
        self.upstream
            .compact(caller, request)
            .await
            .inspect(|response| self.owned.advance_header(response.header))
    }
}

/// Returns whether this is an anonymous read of the current value of a single key. `limit` is
/// ignored, because it does not affect the response.
fn is_plain_get(caller: &Caller, request: &pb::RangeRequest) -> bool {
    let key = request.key.clone();
    let limit = request.limit;
    caller.token.is_none()
        && caller.connection.certificate.is_none()
        && key.len() <= KEY_BYTES_MAX
        && *request == pb::RangeRequest { key, limit, ..pb::RangeRequest::default() }
}

fn response_mismatch() -> Status {
    Status::internal("the cluster's answer does not match the write")
}
