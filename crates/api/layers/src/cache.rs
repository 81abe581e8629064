//! A gRPC proxy layer that caches range responses, and serves identical serializable requests from
//! the cache.
//!
//! The *upstream* is the `Services` value that the layer wraps. The `_spliced` methods return
//! key-value records that are still protobuf-encoded.

mod responses;

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::{etcdserverpb as pb, spliced};
use services::{Caller, Kv, Messages, Services, SplicedRange, Status, async_trait};

use self::responses::ResponseCache;
use crate::counters::Counters;
use crate::upstream::check_read;

/// Serves serializable range requests from a cache of up to 2,048 responses and 64 MiB.
///
/// Before it serves a cached response, the layer checks with the upstream that the caller may read
/// the range, and that the revision is still the same. So a hit is as fresh as a read from the
/// upstream. It saves reading and transferring the keys, but not the round trip.
#[must_use]
pub fn cache(services: Services) -> Services {
    cache_counted(services, Arc::default())
}

/// Like [`cache()`], but also records hits, misses and the number of entries in `counters`.
#[must_use]
pub fn cache_counted(mut services: Services, counters: Arc<Counters>) -> Services {
    let responses = ResponseCache::new(Arc::clone(&counters));
    services.kv = Arc::new(CacheLayer { upstream: services.clone(), responses, counters });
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
        put(pb::PutRequest) -> pb::PutResponse;
        put_spliced(pb::PutRequest) -> spliced::PutResponse;
        delete_range(pb::DeleteRangeRequest) -> pb::DeleteRangeResponse;
        delete_range_spliced(pb::DeleteRangeRequest) -> spliced::DeleteRangeResponse;
        txn(pb::TxnRequest) -> pb::TxnResponse;
        txn_spliced(pb::TxnRequest) -> spliced::TxnResponse;
        compact(pb::CompactionRequest) -> pb::CompactionResponse;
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
                    Ok(now) if response.header.is_some_and(|it| state_of(it) == state_of(now)) => {
                        self.counters.hits.add(1);
                        return Ok(Arc::unwrap_or_clone(response).into());
                    }
                    // Fail now: forwarding the request would wait for the unreachable cluster a
                    // second time.
                    Err(status) if status.code() == services::Code::Unavailable => {
                        return Err(status);
                    }
                    // Treat an error as a miss too, so that the caller gets the upstream's error
                    // for the real request.
                    Ok(_) | Err(_) => {}
                }
            }
            self.counters.misses.add(1);
        }
        let response = self.upstream.kv.range_spliced(caller, request).await?;
        // A response with a `rest` is too large to be in memory at once, and is not cached.
        self.responses.replace(cache_key, response.rest.is_none().then_some(&response.first));
        Ok(response)
    }
}

/// Identifies the data that a response was read from. A restore can reuse a revision.
fn state_of(header: pb::ResponseHeader) -> (u64, u64, i64) {
    (header.cluster_id, header.raft_term, header.revision)
}

#[cfg(test)]
mod tests;
