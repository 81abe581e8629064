//! Request builders and client methods for etcd's `KV` service.

use bytes::Bytes;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, TxnResponse,
};
use tokio::time::Instant;

use crate::call::{send, with_deadline};
use crate::client::Client;
use crate::error::Error;
use crate::incoming::ResponseStream;
use crate::keys::Keys;
use crate::txn::Txn;

/// The field by which a response is sorted.
pub use proto::etcdserverpb::range_request::SortTarget as SortBy;

/// A builder for a range request, which reads keys.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Get(pub(crate) RangeRequest);

/// The order in which a response is sorted.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Order {
    /// The smallest first.
    Ascending,
    /// The largest first.
    Descending,
}

impl Get {
    /// Reads `keys` at the latest revision. The read is linearizable.
    pub fn new(keys: impl Into<Keys>) -> Self {
        let Keys { key, range_end } = keys.into();
        Self(RangeRequest { key, range_end, ..RangeRequest::default() })
    }

    /// Returns at most this many keys; 0 means all.
    pub fn limit(mut self, limit: i64) -> Self {
        self.0.limit = limit;
        self
    }

    /// Reads the keys as they were at this revision; 0 means the latest.
    pub fn revision(mut self, revision: i64) -> Self {
        self.0.revision = revision;
        self
    }

    /// Sorts the response. The default is ascending key order.
    pub fn sorted(mut self, by: SortBy, order: Order) -> Self {
        self.0.sort_target = by.into();
        self.0.sort_order = match (by, order) {
            // Ascending key order is the default, so leave the order unspecified. An explicit order
            // makes members read all keys before they apply the limit.
            (SortTarget::Key, Order::Ascending) => SortOrder::None,
            (_, Order::Ascending) => SortOrder::Ascend,
            (_, Order::Descending) => SortOrder::Descend,
        }
        .into();
        self
    }

    /// Sorts the response by this field and leaves the order unspecified, which means ascending.
    /// Unlike [`sorted`](Self::sorted), this is accepted in a range stream, but members may apply
    /// the limit before they sort.
    pub fn sorted_by(mut self, by: SortBy) -> Self {
        self.0.sort_target = by.into();
        self.0.sort_order = SortOrder::None.into();
        self
    }

    /// Makes the read serializable: the chosen member serves it from its applied state, which may
    /// be stale.
    pub fn serializable(mut self) -> Self {
        self.0.serializable = true;
        self
    }

    /// Returns the keys without their values.
    pub fn keys_only(mut self) -> Self {
        self.0.keys_only = true;
        self
    }

    /// Returns only the number of keys.
    pub fn count_only(mut self) -> Self {
        self.0.count_only = true;
        self
    }

    /// Returns only keys that were last modified at this revision or later.
    pub fn mod_revision_min(mut self, revision: i64) -> Self {
        self.0.min_mod_revision = revision;
        self
    }

    /// Returns only keys that were last modified at this revision or earlier.
    pub fn mod_revision_max(mut self, revision: i64) -> Self {
        self.0.max_mod_revision = revision;
        self
    }

    /// Returns only keys that were created at this revision or later.
    pub fn create_revision_min(mut self, revision: i64) -> Self {
        self.0.min_create_revision = revision;
        self
    }

    /// Returns only keys that were created at this revision or earlier.
    pub fn create_revision_max(mut self, revision: i64) -> Self {
        self.0.max_create_revision = revision;
        self
    }
}

/// A builder for a put request, which writes one key.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Put(pub(crate) PutRequest);

impl Put {
    /// Sets a key to a value, without a lease.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        let key = key.into();
        let value = value.into();
        Self(PutRequest { key, value, ..PutRequest::default() })
    }

    /// Rewrites a key with its current value. This gives it a new revision, and can change its
    /// lease. The key must exist.
    pub fn touch(key: impl Into<Bytes>) -> Self {
        Self(PutRequest { key: key.into(), ignore_value: true, ..PutRequest::default() })
    }

    /// Attaches the key to this lease.
    pub fn lease(mut self, lease: i64) -> Self {
        self.0.lease = lease;
        self
    }

    /// Keeps the key attached to its current lease. The key must exist.
    pub fn same_lease(mut self) -> Self {
        self.0.ignore_lease = true;
        self
    }

    /// Returns the previous key-value pair, too.
    pub fn with_previous(mut self) -> Self {
        self.0.prev_kv = true;
        self
    }
}

/// A builder for a delete-range request.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Delete(pub(crate) DeleteRangeRequest);

impl Delete {
    /// Deletes these keys.
    pub fn new(keys: impl Into<Keys>) -> Self {
        let Keys { key, range_end } = keys.into();
        Self(DeleteRangeRequest { key, range_end, prev_kv: false })
    }

    /// Returns the deleted key-value pairs, too.
    pub fn with_previous(mut self) -> Self {
        self.0.prev_kv = true;
        self
    }
}

/// How long [`Client::compact`] waits before it returns.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Compaction {
    /// Returns as soon as the compacted revisions are no longer readable.
    Logical,
    /// Returns after the chosen member has deleted the compacted revisions from its storage.
    Physical,
}

impl Client {
    /// Reads keys.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn get(&self, get: Get) -> Result<RangeResponse, Error> {
        self.call(get.0, send!(kv.range)).await
    }

    /// Reads keys in chunks. All chunks are from the same revision.
    ///
    /// # Errors
    ///
    /// Fails like [`Client::get`]. Some members do not support range streams, or do not support
    /// every option in them.
    pub async fn get_stream(&self, get: Get) -> Result<RangeStream, Error> {
        let deadline = self.deadline();
        let chunks = self.call(get.0, send!(kv.range_stream)).await?;
        Ok(RangeStream { chunks: ResponseStream::new(chunks), deadline })
    }

    /// Writes a key.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn put(&self, put: Put) -> Result<PutResponse, Error> {
        self.call(put.0, send!(kv.put)).await
    }

    /// Deletes keys.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn delete(&self, delete: Delete) -> Result<DeleteRangeResponse, Error> {
        self.call(delete.0, send!(kv.delete_range)).await
    }

    /// Runs a transaction. Either all operations of the chosen branch take effect, or none.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse, Error> {
        self.call(txn.0, send!(kv.txn)).await
    }

    /// Compacts the key history, discarding it up to `revision`.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn compact(
        &self,
        revision: i64,
        compaction: Compaction,
    ) -> Result<CompactionResponse, Error> {
        let physical = compaction == Compaction::Physical;
        let request = CompactionRequest { revision, physical };
        self.call(request, send!(kv.compact)).await
    }
}

/// The response to [`Client::get_stream`], chunk by chunk. Only the last chunk has a header and a
/// count.
#[derive(Debug)]
pub struct RangeStream {
    chunks: ResponseStream<RangeStreamResponse>,
    deadline: Option<Instant>,
}

impl RangeStream {
    /// Returns the next chunk, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// Fails if the stream breaks or the client's timeout expires. The chunks received so far are
    /// then an incomplete response.
    pub async fn next(&mut self) -> Result<Option<RangeResponse>, Error> {
        match with_deadline(self.deadline, self.chunks.message()).await {
            Some(Ok(chunk)) => Ok(chunk.map(|chunk| chunk.range_response.unwrap_or_default())),
            Some(Err(status)) => Err(Error::from_status(&status)),
            None => Err(Error::Deadline { last: None }),
        }
    }

    /// Receives all chunks and merges them into one response, as [`Client::get`] would return it.
    ///
    /// # Errors
    ///
    /// Fails like [`RangeStream::next`].
    pub async fn collect(mut self) -> Result<RangeResponse, Error> {
        let mut merged = RangeResponse::default();
        while let Some(chunk) = self.next().await? {
            merged.kvs.extend(chunk.kvs);
            if chunk.header.is_some() {
                merged.header = chunk.header;
                merged.count = chunk.count;
                merged.more = chunk.more;
            }
        }
        Ok(merged)
    }
}
