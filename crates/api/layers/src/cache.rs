//! A gRPC proxy layer that caches range responses, and serves identical serializable requests from
//! the cache.
//!
//! The *upstream* is the `Services` value that the layer wraps. The `_spliced` methods return
//! key-value records that are still protobuf-encoded.

mod responses;

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::{etcdserverpb as pb, spliced, v3electionpb as elect, v3lockpb};
use services::{
    Caller, Election, Kv, Lease, Lock, Messages, Services, SplicedRange, Status, async_trait,
};

use self::responses::ResponseCache;
use crate::counters::Counters;
use crate::keys::{KeyRange, written_ranges};
use crate::upstream::check_read;

/// Serves serializable range requests from a cache of up to 2,048 responses and 64 MiB.
///
/// Writes, lease revocations and compactions that pass through this layer invalidate the responses
/// that they may affect. As in etcd's proxy, writes that bypass the layer invalidate nothing, so a
/// cached response can be stale until a linearizable read replaces it.
///
/// The layer is not notified when a token expires, permissions change or authentication is enabled.
/// So on every hit it checks with the upstream that the caller may read the range. A hit saves
/// reading and transferring the keys, but not the round trip.
#[must_use]
pub fn cache(services: Services) -> Services {
    cache_counted(services, Arc::default())
}

/// Like [`cache()`], but also records hits, misses and the number of entries in `counters`.
#[must_use]
pub fn cache_counted(mut services: Services, counters: Arc<Counters>) -> Services {
    let responses = ResponseCache::new(Arc::clone(&counters));
    let layer = Arc::new(CacheLayer { upstream: services.clone(), responses, counters });
    services.kv = layer.clone();
    services.lease = layer.clone();
    services.lock = layer.clone();
    services.election = layer;
    services
}

struct CacheLayer {
    upstream: Services,
    responses: ResponseCache,
    counters: Arc<Counters>,
}

#[async_trait]
impl Kv for CacheLayer {
    services::forward! {
        upstream.kv;
        range_stream(pb::RangeRequest) -> Messages<pb::RangeStreamResponse>;
        range_stream_spliced(pb::RangeRequest) -> Messages<spliced::RangeStreamResponse>;
    }

    async fn range(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        self.range_spliced(caller, request).await?.decoded().await
    }

    async fn range_spliced(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<SplicedRange, Status> {
        // The cache key ignores the consistency level, so a linearizable read refreshes the entry.
        let serializable = pb::RangeRequest { serializable: true, ..request.clone() };
        let cache_key = Bytes::from(serializable.encode_to_vec());
        if request.serializable {
            if let Some(response) = self.responses.find(&cache_key) {
                match check_read(&*self.upstream.kv, caller, serializable).await {
                    Ok(_) => {
                        self.counters.hits.add(1);
                        return Ok(Arc::unwrap_or_clone(response).into());
                    }
                    // Fail now: forwarding the request would wait for the unreachable cluster a
                    // second time.
                    Err(status) if status.code() == services::Code::Unavailable => {
                        return Err(status);
                    }
                    // Treat it as a miss, so that the caller gets the upstream's error for the real
                    // request.
                    Err(_) => {}
                }
            }
            self.counters.misses.add(1);
        }
        let read = self.responses.begin_read(KeyRange::new(&request.key, &request.range_end));
        let response = self.upstream.kv.range_spliced(caller, request).await?;
        // A response with a `rest` is too large to be in memory at once, and is not cached.
        read.finish(cache_key, response.rest.is_none().then_some(&response.first));
        Ok(response)
    }

    async fn put(
        &self,
        caller: &Caller,
        request: pb::PutRequest,
    ) -> Result<pb::PutResponse, Status> {
        let write = self.responses.begin_write(vec![KeyRange::new(&request.key, &[])]);
        self.upstream
            .kv
            .put(caller, request)
            .await
            .inspect(|response| write.finish(response.header))
    }

    async fn put_spliced(
        &self,
        caller: &Caller,
        request: pb::PutRequest,
    ) -> Result<spliced::PutResponse, Status> {
        let write = self.responses.begin_write(vec![KeyRange::new(&request.key, &[])]);
        self.upstream
            .kv
            .put_spliced(caller, request)
            .await
            .inspect(|response| write.finish(response.header))
    }

    async fn delete_range(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        let write =
            self.responses.begin_write(vec![KeyRange::new(&request.key, &request.range_end)]);
        self.upstream
            .kv
            .delete_range(caller, request)
            .await
            .inspect(|response| write.finish(response.header))
    }

    async fn delete_range_spliced(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> Result<spliced::DeleteRangeResponse, Status> {
        let write =
            self.responses.begin_write(vec![KeyRange::new(&request.key, &request.range_end)]);
        self.upstream
            .kv
            .delete_range_spliced(caller, request)
            .await
            .inspect(|response| write.finish(response.header))
    }

    async fn txn(
        &self,
        caller: &Caller,
        request: pb::TxnRequest,
    ) -> Result<pb::TxnResponse, Status> {
        let write = self.responses.begin_write(written_ranges(&request));
        self.upstream
            .kv
            .txn(caller, request)
            .await
            .inspect(|response| write.finish(response.header))
    }

    async fn txn_spliced(
        &self,
        caller: &Caller,
        request: pb::TxnRequest,
    ) -> Result<spliced::TxnResponse, Status> {
        let write = self.responses.begin_write(written_ranges(&request));
        self.upstream
            .kv
            .txn_spliced(caller, request)
            .await
            .inspect(|response| write.finish(response.header))
    }

    async fn compact(
        &self,
        caller: &Caller,
        request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, Status> {
        let write = self.responses.begin_write(vec![KeyRange::all()]);
        self.upstream
            .kv
            .compact(caller, request)
            .await
            .inspect(|response| write.finish(response.header))
    }
}

#[async_trait]
impl Lease for CacheLayer {
    services::forward! {
        upstream.lease;
        lease_grant(pb::LeaseGrantRequest) -> pb::LeaseGrantResponse;
        lease_keep_alive(Messages<pb::LeaseKeepAliveRequest>)
            -> Messages<pb::LeaseKeepAliveResponse>;
        lease_time_to_live(pb::LeaseTimeToLiveRequest) -> pb::LeaseTimeToLiveResponse;
        lease_leases(pb::LeaseLeasesRequest) -> pb::LeaseLeasesResponse;
    }

    async fn lease_revoke(
        &self,
        caller: &Caller,
        request: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, Status> {
        // Any key may be attached to the lease, so invalidate everything.
        let write = self.responses.begin_write(vec![KeyRange::all()]);
        self.upstream
            .lease
            .lease_revoke(caller, request)
            .await
            .inspect(|response| write.finish(response.header))
    }
}

#[async_trait]
impl Lock for CacheLayer {
    async fn lock(
        &self,
        caller: &Caller,
        request: v3lockpb::LockRequest,
    ) -> Result<v3lockpb::LockResponse, Status> {
        let write = self.responses.begin_write(vec![KeyRange::with_prefix(&request.name)]);
        self.upstream
            .lock
            .lock(caller, request)
            .await
            .inspect(|response| write.finish(response.header))
    }

    async fn unlock(
        &self,
        caller: &Caller,
        request: v3lockpb::UnlockRequest,
    ) -> Result<v3lockpb::UnlockResponse, Status> {
        let write = self.responses.begin_write(vec![KeyRange::new(&request.key, &[])]);
        self.upstream
            .lock
            .unlock(caller, request)
            .await
            .inspect(|response| write.finish(response.header))
    }
}

#[async_trait]
impl Election for CacheLayer {
    services::forward! {
        upstream.election;
        leader(elect::LeaderRequest) -> elect::LeaderResponse;
        observe(elect::LeaderRequest) -> Messages<elect::LeaderResponse>;
    }

    async fn campaign(
        &self,
        caller: &Caller,
        request: elect::CampaignRequest,
    ) -> Result<elect::CampaignResponse, Status> {
        let write = self.responses.begin_write(vec![KeyRange::with_prefix(&request.name)]);
        self.upstream
            .election
            .campaign(caller, request)
            .await
            .inspect(|response| write.finish(response.header))
    }

    async fn proclaim(
        &self,
        caller: &Caller,
        request: elect::ProclaimRequest,
    ) -> Result<elect::ProclaimResponse, Status> {
        let write = self.responses.begin_write(leader_key_range(request.leader.as_ref()));
        self.upstream
            .election
            .proclaim(caller, request)
            .await
            .inspect(|response| write.finish(response.header))
    }

    async fn resign(
        &self,
        caller: &Caller,
        request: elect::ResignRequest,
    ) -> Result<elect::ResignResponse, Status> {
        let write = self.responses.begin_write(leader_key_range(request.leader.as_ref()));
        self.upstream
            .election
            .resign(caller, request)
            .await
            .inspect(|response| write.finish(response.header))
    }
}

fn leader_key_range(leader: Option<&elect::LeaderKey>) -> Vec<KeyRange> {
    leader.iter().map(|leader| KeyRange::new(&leader.key, &[])).collect()
}

#[cfg(test)]
mod tests;
