//! Stores the answers to ranges, for serializable ranges that ask the same.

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

/// Answers serializable ranges from a cache of 2,048 answers and 64 MiB.
///
/// Writes, revocations and compactions through this layer remove the answers that they can change.
/// As in etcd's proxy, other writes do not, so an answer can be old until a linearizable range
/// replaces it.
///
/// Tokens expire, permissions change and authentication is enabled without a notice to this layer.
/// So it asks the upstream before each hit whether the caller may read the range. A hit saves
/// reading and transferring the keys, and not the round trip.
#[must_use]
pub fn cache(services: Services) -> Services {
    cache_counted(services, Arc::default())
}

/// The same as [`cache()`], and counts hits, misses and entries.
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
        let serializable = pb::RangeRequest { serializable: true, ..request.clone() };
        let encoded = Bytes::from(serializable.encode_to_vec());
        if request.serializable {
            if let Some(response) = self.responses.find(&encoded) {
                match check_read(&*self.upstream.kv, caller, serializable).await {
                    Ok(_) => {
                        self.counters.hits.add(1);
                        return Ok(Arc::unwrap_or_clone(response).into());
                    }
                    // The range would wait for an unreachable cluster again.
                    Err(status) if status.code() == services::Code::Unavailable => {
                        return Err(status);
                    }
                    // The range itself gets the upstream's error.
                    Err(_) => {}
                }
            }
            self.counters.misses.add(1);
        }
        let read = self.responses.begin_read(KeyRange::new(&request.key, &request.range_end));
        let response = self.upstream.kv.range_spliced(caller, request).await?;
        read.finish(encoded, response.rest.is_none().then_some(&response.first));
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
        // The lease can have any keys.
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
