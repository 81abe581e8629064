//! `etcdserverpb.KV` for a snapshot or data directory: ranges and read-only transactions.
//!
//! The `_spliced` methods return key-value records that are still protobuf-encoded, and `recoded`
//! decodes such a response into the ordinary message type.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use prost::Message;
use proto::{etcdserverpb as pb, spliced};
use services::{Caller, Data, Kv, Messages, SplicedRange, Status, async_trait, recoded};
use state::{ChunkedRange, RangeRemainder, check, read};

use crate::error::{invalid_request_status, stream_refusal_status};
use crate::store::ReadOnlyStore;
use crate::txn;

/// The chunk size for range streams and large ranges. This is etcd's default request size limit, so
/// every client accepts it.
const CHUNK_BYTES: usize = 3 << 19;

#[async_trait]
impl Kv for ReadOnlyStore {
    async fn range(
        &self,
        _: &Caller,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        check::range(&request).map_err(invalid_request_status)?;
        let mut response = self.read(move |state| read::range(state, &request)).await?;
        response.header = self.header();
        recoded(&response)
    }

    async fn range_spliced(
        &self,
        _: &Caller,
        request: pb::RangeRequest,
    ) -> Result<SplicedRange, Status> {
        check::range(&request).map_err(invalid_request_status)?;
        let first_read = self.read(move |state| {
            RangeRemainder::start(state, &request, CHUNK_BYTES, run_sequentially)
        });
        let (mut first, rest) = first_read.await?;
        first.header = self.header();
        let Some(rest) = rest else { return Ok(first.into()) };
        let remaining_bytes = rest.bytes();
        let chunks = stream::try_unfold((Some(rest), self.clone()), read_remainder);
        Ok(SplicedRange::partial(first, remaining_bytes, chunks.boxed()))
    }

    async fn range_stream(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<Messages<pb::RangeStreamResponse>, Status> {
        let chunks = self.range_stream_spliced(caller, request).await?;
        Ok(chunks.map(|chunk| recoded(&chunk?)).boxed())
    }

    async fn range_stream_spliced(
        &self,
        _: &Caller,
        request: pb::RangeRequest,
    ) -> Result<Messages<spliced::RangeStreamResponse>, Status> {
        check::range(&request).map_err(invalid_request_status)?;
        let range = ChunkedRange::new(request, CHUNK_BYTES).map_err(stream_refusal_status)?;
        Ok(stream::try_unfold((range, self.clone()), next_chunk).boxed())
    }

    async fn txn(&self, _: &Caller, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        txn::execute(self, request).await
    }

    async fn put(&self, _: &Caller, _: pb::PutRequest) -> Result<pb::PutResponse, Status> {
        Err(self.read_only())
    }

    async fn delete_range(
        &self,
        _: &Caller,
        _: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        Err(self.read_only())
    }

    async fn compact(
        &self,
        _: &Caller,
        _: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, Status> {
        Err(self.read_only())
    }
}

/// The unread remainder of a large range, and the store that keeps its engine open.
type UnreadRange = (Option<Box<RangeRemainder>>, ReadOnlyStore);

async fn read_remainder((rest, store): UnreadRange) -> Result<Option<(Data, UnreadRange)>, Status> {
    let Some(rest) = rest else { return Ok(None) };
    let (chunk, rest) = store.read(move |_| rest.read(CHUNK_BYTES).map(Ok)).await?;
    Ok(Some((Bytes::from(chunk.encode_to_vec()).into(), (rest, store))))
}

async fn next_chunk(
    (mut range, store): (ChunkedRange, ReadOnlyStore),
) -> Result<Option<(spliced::RangeStreamResponse, (ChunkedRange, ReadOnlyStore))>, Status> {
    let read = store.read(move |state| Ok(range.next(state)?.map(|chunk| (chunk, range))));
    let (chunk, range) = read.await?;
    let Some(mut chunk) = chunk else { return Ok(None) };
    // Only the last chunk has a header.
    chunk.header = chunk.header.and(store.header());
    Ok(Some((spliced::RangeStreamResponse { range_response: Some(chunk) }, (range, store))))
}

/// Reads the two halves of a range sequentially instead of in parallel.
fn run_sequentially(first: &mut (dyn FnMut() + Send), second: &mut dyn FnMut()) {
    first();
    second();
}
