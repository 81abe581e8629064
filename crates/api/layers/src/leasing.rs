//! Answers reads of keys that this layer owns from memory, by etcd's protocol for leasing keys.
//!
//! The *leasing key* of a key is a prefix and that key. The participant that has created it, with
//! the lease of its session, owns the key. A writer sets the leasing key to `REVOKE`, and waits
//! until the owner deletes it or the lease expires.
//!
//! # Invariants
//!
//! - A write is applied only while none of its keys has a leasing key, not even one of this layer.
//!   The cluster compares that in the same transaction. So a write that is canceled or delayed
//!   cannot change an owned key, and no record in memory is ever updated.
//! - A record leaves the memory before its leasing key is deleted or can expire.
//! - A key with a lease is never owned, because its expiry does not wait for an owner.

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

/// Keys that wait to be acquired. A key that finds no room is queued by its next read.
const ACQUIRE_QUEUE_MAX: usize = 256;

/// Answers linearizable reads of single keys from memory, while the returned [`KeyOwner`] runs a
/// session. Writes wait until the owners of their keys have given them up.
///
/// All writers of these keys must use this layer or etcd's package `leasing`, with the same prefix.
/// That includes the services for locks and elections, which this layer does not replace. Reads of
/// callers with a token or a certificate always go to the upstream.
///
/// # Panics
///
/// When the prefix is empty.
#[must_use]
pub fn leasing(mut services: Services, prefix: &[u8]) -> (Services, KeyOwner) {
    assert!(!prefix.is_empty(), "leasing keys need a prefix");
    let (prefix, owned) =
        (KeyPrefix(KeyRange::with_prefix(prefix)), Arc::new(OwnedKeys::default()));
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

/// Whether a caller without credentials asks for the newest record of one key. A limit does not
/// change that answer.
fn is_plain_get(caller: &Caller, request: &pb::RangeRequest) -> bool {
    let (key, limit) = (request.key.clone(), request.limit);
    caller.token.is_none()
        && caller.connection.certificate.is_none()
        && key.len() <= KEY_BYTES_MAX
        && *request == pb::RangeRequest { key, limit, ..pb::RangeRequest::default() }
}

fn response_mismatch() -> Status {
    Status::internal("the cluster's answer does not match the write")
}
