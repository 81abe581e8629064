//! Serves a range as a stream of chunks, so that a large range does not have to fit into memory.

use core::mem;

use backend::Fault;
use bytes::Bytes;
use mvcc::Reader;
use prost::Message;
use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::spliced::RangeResponse;
use units::Revision;

use crate::published::Published;
use crate::queries::range::{
    ReadBudget, SortedRange, count_to_i64, has_filters, range, read_sorted_range, stream_chunk,
};
use crate::refusal::{Refusal, header};

/// The number of keys in the first chunk, as in etcd. Later chunks adapt to the size of the
/// records.
const FIRST_CHUNK_KEYS: usize = 10;

/// A range that is served in chunks, all at the same revision. Merged, the chunks equal the
/// response to a plain range request.
#[derive(Debug)]
pub struct ChunkedRange {
    /// The request for the keys that have not been read yet.
    request: RangeRequest,
    /// The number of keys in the next chunk.
    chunk_keys: usize,
    /// The approximate size of a chunk in bytes.
    chunk_bytes: usize,
    /// The store's revision when the first chunk was read.
    start_revision: Option<Revision>,
    /// The unsent records of a range that is not sorted by key. Such a range is read all at once,
    /// with the first chunk.
    sorted: Option<SortedRange>,
    /// The number of keys in the chunks returned so far.
    sent_keys: u64,
    is_finished: bool,
}

/// Why a range cannot be streamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamRefusal {
    /// The request filters by revision.
    Filters,
    /// The request has a sort order other than ascending by key.
    Order,
}

impl ChunkedRange {
    /// Creates a stream for a range that has passed [`check::range`](crate::check::range).
    /// `chunk_bytes` is the approximate chunk size; use etcd's request size limit.
    ///
    /// # Errors
    ///
    /// Returns a [`StreamRefusal`] if the range cannot be streamed.
    pub fn new(request: RangeRequest, chunk_bytes: usize) -> Result<Self, StreamRefusal> {
        let by_key = request.sort_target == i32::from(SortTarget::Key)
            && request.sort_order == i32::from(SortOrder::Ascend);
        if request.sort_order != i32::from(SortOrder::None) && !by_key {
            return Err(StreamRefusal::Order);
        }
        if has_filters(&request) {
            return Err(StreamRefusal::Filters);
        }
        let request = RangeRequest { sort_order: i32::from(SortOrder::None), ..request };
        let chunk_keys = FIRST_CHUNK_KEYS;
        let start_revision = None;
        let sorted = None;
        Ok(Self {
            request,
            chunk_keys,
            chunk_bytes,
            start_revision,
            sorted,
            sent_keys: 0,
            is_finished: false,
        })
    }

    /// For a new stream that is sorted by a field other than the key, reads and sorts all records.
    /// Returns a copy of the stream that holds them, or `None` if that exceeds the budget.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does. The inner error means that the revision is compacted or in
    /// the future.
    pub fn sorted_within(
        &self,
        published: &Published,
        budget: ReadBudget,
    ) -> Result<Result<Option<Self>, Refusal>, Fault> {
        let reader = published.snapshot.reader();
        let request = self.request.clone();
        let sorted_range = read_sorted_range(&reader, &request, budget)?;
        let start_revision = Some(reader.newest());
        Ok(sorted_range.map(|sorted_range| {
            sorted_range.map(|sorted_range| Self {
                request,
                start_revision,
                sorted: Some(sorted_range),
                ..*self
            })
        }))
    }

    /// Returns the memory held by sorted records that have not been sent yet.
    #[must_use]
    pub fn sorted_bytes(&self) -> usize {
        let records = self.sorted.iter().flat_map(|sorted| sorted.records.as_slice());
        records.map(|record| size_of::<Bytes>() + record.len()).sum()
    }

    /// Reads the next chunk from `published`, the latest state at the time of the call. Returns
    /// `None` after the last chunk. Only the last chunk has a header, a count and `more`.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does. The inner error means that the revision cannot be read,
    /// possibly because it was compacted after the first chunk.
    pub fn next(
        &mut self,
        published: &Published,
    ) -> Result<Result<Option<RangeResponse>, Refusal>, Fault> {
        self.next_within(published, usize::MAX)
    }

    /// Like [`next`](Self::next), but ends the chunk once it reaches `bytes_max` bytes.
    ///
    /// # Errors
    ///
    /// Fails like [`next`](Self::next).
    pub fn next_within(
        &mut self,
        published: &Published,
        bytes_max: usize,
    ) -> Result<Result<Option<RangeResponse>, Refusal>, Fault> {
        let bytes_max = bytes_max.max(1);
        // Assume that this is the last chunk. `adapt_chunk_size` clears the flag if more follow.
        if mem::replace(&mut self.is_finished, true) {
            return Ok(Ok(None));
        }
        let reader = published.snapshot.reader();
        if self.request.count_only {
            return Ok(range(&reader, &self.request)?.map(Some));
        }
        let start_revision = *self.start_revision.get_or_insert_with(|| reader.newest());
        if self.request.sort_target != i32::from(SortTarget::Key) {
            return self.next_sorted(&reader, start_revision, bytes_max);
        }
        // Each chunk is read from the latest state, so pin the revision to keep them consistent.
        if self.request.revision <= 0 {
            self.request.revision = start_revision.0;
        }
        let limit = usize::try_from(self.request.limit).ok().filter(|limit| *limit > 0);
        let keys = limit.map_or(self.chunk_keys, |limit| limit.min(self.chunk_keys));
        let request = RangeRequest { limit: count_to_i64(keys as u64), ..self.request.clone() };
        let mut chunk = match stream_chunk(&reader, &request, bytes_max)? {
            Ok(chunk) => chunk,
            Err(refusal) => return Ok(Err(refusal)),
        };
        // The request starts after the keys that were already sent, so its count does not include
        // them.
        let sent_before = self.sent_keys;
        self.sent_keys += chunk.kvs.len() as u64;
        let reached_limit = limit.is_some_and(|limit| chunk.kvs.len() == limit);
        // The stream must end when it reaches its limit, because a remaining limit of 0 would mean
        // no limit.
        if reached_limit || !chunk.more {
            chunk.header = header(start_revision);
            if chunk.more {
                let keys = mvcc::Interval::new(request.key, request.range_end);
                chunk.count = count_to_i64(reader.count(&keys, Revision(request.revision))?);
            }
            chunk.count += count_to_i64(sent_before);
            return Ok(Ok(Some(chunk)));
        }
        self.advance(&chunk, limit);
        Ok(Ok(Some(RangeResponse { kvs: chunk.kvs, ..RangeResponse::default() })))
    }

    /// Returns the next chunk of a range that is sorted by a field other than the key.
    fn next_sorted(
        &mut self,
        reader: &Reader<'_>,
        start_revision: Revision,
        bytes_max: usize,
    ) -> Result<Result<Option<RangeResponse>, Refusal>, Fault> {
        let mut remaining = match self.sorted.take() {
            Some(remaining) => remaining,
            None => {
                match read_sorted_range(reader, &self.request, ReadBudget::new(None, usize::MAX))? {
                    Ok(sorted_range) => sorted_range
                        .expect("a read with an unlimited budget always returns a result"),
                    Err(refusal) => return Ok(Err(refusal)),
                }
            }
        };
        let mut chunk = RangeResponse::default();
        for record in remaining.records.by_ref().take(self.chunk_keys) {
            chunk.kvs.push_shared(record);
            if chunk.kvs.encoded_len() >= bytes_max {
                break;
            }
        }
        if remaining.records.len() == 0 {
            chunk.header = header(start_revision);
            chunk.count = count_to_i64(remaining.count);
            chunk.more = remaining.more;
        } else {
            self.sorted = Some(remaining);
            self.adapt_chunk_size(&chunk);
        }
        Ok(Ok(Some(chunk)))
    }

    /// Moves the start of the request past the last key of `chunk`.
    fn advance(&mut self, chunk: &RangeResponse, limit: Option<usize>) {
        let last_record = chunk.kvs.last().expect("every chunk but the last contains a key");
        let last_record = mvcc::Record::read(Bytes::copy_from_slice(last_record))
            .expect("a record that was just read from the store is valid");
        // Appending a zero byte gives the smallest key after the last one.
        self.request.key = Bytes::from([&last_record.key()[..], &[0]].concat());
        if let Some(limit) = limit {
            debug_assert!(
                chunk.kvs.len() < limit,
                "a chunk that is not the last must stay below the limit of {limit} keys"
            );
            self.request.limit = count_to_i64((limit - chunk.kvs.len()) as u64);
        }
        self.adapt_chunk_size(chunk);
    }

    /// Adapts the number of keys per chunk to the size of `chunk`, and marks the stream as
    /// unfinished.
    fn adapt_chunk_size(&mut self, chunk: &RangeResponse) {
        let bytes = chunk.encoded_len();
        if bytes < self.chunk_bytes / 2 && chunk.kvs.len() == self.chunk_keys {
            self.chunk_keys *= 2;
        } else if bytes > self.chunk_bytes * 2 {
            self.chunk_keys = (self.chunk_keys / 2).max(1);
        }
        self.is_finished = false;
    }
}
