//! A proxy layer that makes serializable reads monotonic, so that they never go back to an older
//! revision.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use futures_util::{StreamExt, TryStreamExt};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use services::{Caller, Kv, Messages, Services, Status, async_trait};

/// Wraps `services` so that no range response is older than any earlier `Kv` response.
///
/// A serializable read whose response is too old is retried as a linearizable one. Streamed ranges
/// and ranges in transactions are always made linearizable, because they cannot be retried.
pub(crate) fn with_monotonic_reads(mut services: Services) -> Services {
    services.kv = Arc::new(OrderedKv { upstream: services.kv, newest: Arc::default() });
    services
}

struct OrderedKv {
    upstream: Arc<dyn Kv>,
    newest: Arc<NewestRevision>,
}

/// The highest revision in any response so far; 0 before the first response.
#[derive(Default)]
struct NewestRevision(AtomicI64);

impl NewestRevision {
    fn advance(&self, header: Option<pb::ResponseHeader>) {
        self.0.fetch_max(header.unwrap_or_default().revision, Ordering::AcqRel);
    }
}

#[async_trait]
impl Kv for OrderedKv {
    async fn range(
        &self,
        caller: &Caller,
        mut request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        let min_revision = self.newest.0.load(Ordering::Acquire);
        // Until a revision has been seen, reads are linearizable, so that they also stay monotonic
        // across a proxy restart.
        if request.serializable && min_revision > 0 {
            let serializable_response = self.upstream.range(caller, request.clone()).await?;
            if serializable_response.header.is_some_and(|header| header.revision >= min_revision) {
                self.newest.advance(serializable_response.header);
                return Ok(serializable_response);
            }
        }
        request.serializable = false;
        self.upstream
            .range(caller, request)
            .await
            .inspect(|response| self.newest.advance(response.header))
    }

    async fn range_stream(
        &self,
        caller: &Caller,
        mut request: pb::RangeRequest,
    ) -> Result<Messages<pb::RangeStreamResponse>, Status> {
        request.serializable = false;
        let newest = Arc::clone(&self.newest);
        let chunks = self.upstream.range_stream(caller, request).await?;
        let advance = move |chunk: &pb::RangeStreamResponse| {
            newest.advance(chunk.range_response.as_ref().and_then(|range| range.header));
        };
        Ok(chunks.inspect_ok(advance).boxed())
    }

    async fn put(
        &self,
        caller: &Caller,
        request: pb::PutRequest,
    ) -> Result<pb::PutResponse, Status> {
        self.upstream
            .put(caller, request)
            .await
            .inspect(|response| self.newest.advance(response.header))
    }

    async fn delete_range(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        let result = self.upstream.delete_range(caller, request).await;
        result.inspect(|response| self.newest.advance(response.header))
    }

    async fn txn(
        &self,
        caller: &Caller,
        mut request: pb::TxnRequest,
    ) -> Result<pb::TxnResponse, Status> {
        // A transaction is serializable only if all its operations are serializable ranges.
        for operation in request.success.iter_mut().chain(&mut request.failure) {
            if let Some(Request::RequestRange(range)) = &mut operation.request {
                range.serializable = false;
            }
        }
        self.upstream
            .txn(caller, request)
            .await
            .inspect(|response| self.newest.advance(response.header))
    }

    async fn compact(
        &self,
        caller: &Caller,
        request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, Status> {
        self.upstream
            .compact(caller, request)
            .await
            .inspect(|response| self.newest.advance(response.header))
    }
}
