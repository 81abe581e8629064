//! Large range responses, which are read fragment by fragment while they are being sent.
//!
//! A gRPC message starts with its length, so the size of the whole response must be known before it
//! is sent. Only the first fragment is read into memory at once. The remainder is measured from the
//! key index, and read later. Both passes use the same view of the keyspace.

use alloc::boxed::Box;
use core::ops::Range;

use backend::Fault;
use bytes::Bytes;
use mvcc::{Interval, KeyView, Reader};
use prost::Message;
use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::spliced::RangeResponse;
use units::Revision;

use crate::published::Published;
use crate::queries::range::{
    RangePage, RangeQuery, ReadBudget, RemainingRange, range_first_fragment, range_in_budget,
};
use crate::refusal::Refusal;

/// A range whose number of keys is within these bounds is read as two halves in parallel. A smaller
/// range takes less than two milliseconds anyway. In a larger range, the first half alone would
/// fill the first fragment.
const PARALLEL_KEYS: Range<u64> = if cfg!(test) { 100..2000 } else { 10_000..500_000 };

/// Runs two functions, in parallel if possible, and returns when both have finished.
pub type JoinParallel = fn(&mut (dyn FnMut() + Send), &mut dyn FnMut());

/// The unread remainder of a range response. It holds a view of the engine.
pub struct RangeRemainder {
    key_view: KeyView,
    /// The request for the remaining records, at a resolved revision.
    request: RangeRequest,
    /// The response fields that are encoded after the records.
    trailer: RangeResponse,
    records: usize,
    bytes: usize,
}

/// A fragment of a response, and the remainder if there is one. Concatenating the encodings of all
/// fragments gives the encoding of the whole response.
pub type RangeFragment = (RangeResponse, Option<Box<RangeRemainder>>);

impl RangeRemainder {
    /// Like [`read::range`](crate::read::range), but stops collecting records once they reach
    /// `bytes_max` bytes. A range that is not sorted by key is read all at once.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does. The inner error means that the revision is compacted or in
    /// the future.
    pub fn start(
        published: &Published,
        request: &RangeRequest,
        bytes_max: usize,
        join_parallel: JoinParallel,
    ) -> Result<Result<RangeFragment, Refusal>, Fault> {
        let reader = published.snapshot.reader();
        let first = match split_key(&reader, request) {
            Some(split_key) => read_halves(&reader, request, split_key, bytes_max, join_parallel)?,
            None => range_first_fragment(&reader, request, bytes_max)?,
        };
        let (RangeResponse { header, kvs, count, .. }, request) = match first {
            Ok((response, Some(rest))) => (response, *rest),
            complete => return Ok(complete.map(|(response, _)| (response, None))),
        };
        let (records, bytes, more) =
            RangeQuery::new(&request).measure(&reader, Revision(request.revision))?;
        let trailer = RangeResponse { more, count, ..RangeResponse::default() };
        let key_view = published.snapshot.clone();
        let bytes = bytes + trailer.encoded_len();
        let rest = Box::new(Self { key_view, request, trailer, records, bytes });
        Ok(Ok((RangeResponse { header, kvs, ..RangeResponse::default() }, Some(rest))))
    }

    /// Like [`start`](Self::start), but returns `None` if the range exceeds the budget and cannot
    /// be split into fragments. That is the case if the budget limits the number of keys, or the
    /// range is not sorted by key.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does. The inner error means that the revision is compacted or in
    /// the future.
    pub fn start_within(
        published: &Published,
        request: &RangeRequest,
        budget: ReadBudget,
        join_parallel: JoinParallel,
    ) -> Result<Result<Option<RangeFragment>, Refusal>, Fault> {
        if budget.keys.is_none() && request.sort_target == i32::from(SortTarget::Key) {
            return Ok(Self::start(published, request, budget.bytes, join_parallel)?.map(Some));
        }
        let result = range_in_budget(&published.snapshot.reader(), request, budget)?;
        Ok(result.map(|result| result.map(|response| (response, None))))
    }

    /// Returns the number of remaining records.
    #[must_use]
    pub fn records(&self) -> usize {
        self.records
    }

    /// Returns the encoded length of the remainder.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Reads the next fragment, of about `bytes_max` bytes.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does, or if the records do not have the lengths that were
    /// measured from the key index.
    pub fn read(self, bytes_max: usize) -> Result<RangeFragment, Fault> {
        let reader = self.key_view.reader();
        let revision = Revision(self.request.revision);
        let RangePage { kvs, rest, .. } =
            RangeQuery::new(&self.request).read_in_key_order(&reader, revision, bytes_max)?;
        let trailer = if rest.is_none() { self.trailer.clone() } else { RangeResponse::default() };
        let fragment = RangeResponse { kvs, ..trailer };
        match (rest, self.bytes.checked_sub(fragment.encoded_len())) {
            (None, Some(0)) => Ok((fragment, None)),
            (Some(request), Some(bytes)) => {
                let records = self.records.saturating_sub(fragment.kvs.len());
                Ok((fragment, Some(Box::new(Self { request: *request, records, bytes, ..self }))))
            }
            // The `heads` table is the key index. It records the length of each key's newest
            // version.
            _ => Err(Fault::Corrupt {
                file: "table heads".into(),
                what: "the length of a version differs from that in its head".into(),
            }),
        }
    }
}

/// Returns the first key of the second half, if the range is worth reading in parallel.
fn split_key(reader: &Reader<'_>, request: &RangeRequest) -> Option<Bytes> {
    let is_ascending_by_key = request.sort_target == i32::from(SortTarget::Key)
        && request.sort_order != i32::from(SortOrder::Descend);
    if request.range_end.is_empty()
        || request.limit > 0
        || request.count_only
        || !is_ascending_by_key
    {
        return None;
    }
    reader.middle(&Interval::new(request.key.clone(), request.range_end.clone()), PARALLEL_KEYS)
}

/// Like [`range_first_fragment`], but reads the keys before and from `split_key` in parallel.
fn read_halves(
    reader: &Reader<'_>,
    request: &RangeRequest,
    split_key: Bytes,
    bytes_max: usize,
    join_parallel: JoinParallel,
) -> Result<Result<(RangeResponse, RemainingRange), Refusal>, Fault> {
    let lower = RangeRequest { range_end: split_key.clone(), ..request.clone() };
    let upper = RangeRequest { key: split_key, ..request.clone() };
    let read = |half| Some(range_first_fragment(reader, half, bytes_max.div_ceil(2)));
    let mut low = None;
    let mut high = None;
    join_parallel(&mut || high = read(&upper), &mut || low = read(&lower));
    let (low, high) = low.zip(high).expect("join_parallel runs both functions before it returns");
    let ((mut low, low_remainder), (high, high_remainder)) = match (low?, high?) {
        (Ok(low), Ok(high)) => (low, high),
        (Err(refusal), _) | (_, Err(refusal)) => return Ok(Err(refusal)),
    };
    low.count += high.count;
    if let Some(mut rest) = low_remainder {
        // The first half is incomplete, so discard the second. It is read again with the remainder.
        rest.range_end = upper.range_end;
        return Ok(Ok((low, Some(rest))));
    }
    low.kvs.append(high.kvs);
    Ok(Ok((low, high_remainder)))
}
