//! Long answers to ranges, which are read piece by piece while they are sent.
//!
//! A message begins with its length. So the beginning of an answer is collected, and the rest is
//! first only measured. Both passes read the same snapshot.

use alloc::boxed::Box;
use core::ops::Range;

use backend::Fault;
use bytes::Bytes;
use mvcc::{Interval, Reader, Snapshot};
use prost::Message;
use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::spliced::RangeResponse;
use units::Revision;

use crate::published::Published;
use crate::queries::range::{Allowance, Page, Query, Rest, beginning, whole};
use crate::refusal::Refusal;

/// A range with so many keys is read in two halves at once. Fewer keys take less than two
/// milliseconds. With more, the first half alone would fill the beginning of the answer.
const HALVED_KEYS: Range<u64> = if cfg!(test) { 100..2000 } else { 10_000..500_000 };

/// Runs two functions, at the same time if that is possible.
pub type JoinParallel = fn(&mut (dyn FnMut() + Send), &mut dyn FnMut());

/// The part of an answer that is not read yet. It keeps a view of the engine.
pub struct RangeRest {
    snapshot: Snapshot,
    /// The request for the remaining records, at a resolved revision.
    request: RangeRequest,
    /// The fields that follow the records.
    end: RangeResponse,
    records: usize,
    bytes: usize,
}

/// A piece of an answer, and the rest if there is one. The encodings of all pieces together are the
/// encoding of the answer.
pub type RangePiece = (RangeResponse, Option<Box<RangeRest>>);

impl RangeRest {
    /// Like [`read::range`](crate::read::range), but stops collecting records once they have
    /// `bytes_max` bytes. A range that is not sorted by key is read as a whole.
    ///
    /// # Errors
    ///
    /// A fault of the engine. The inner error is a revision that cannot be read.
    pub fn begin(
        published: &Published,
        request: &RangeRequest,
        bytes_max: usize,
        join_parallel: JoinParallel,
    ) -> Result<Result<RangePiece, Refusal>, Fault> {
        let reader = published.snapshot.reader();
        let begun = match middle(&reader, request) {
            Some(middle) => in_halves(&reader, request, middle, bytes_max, join_parallel)?,
            None => beginning(&reader, request, bytes_max)?,
        };
        let (RangeResponse { header, kvs, count, .. }, request) = match begun {
            Ok((response, Some(rest))) => (response, *rest),
            all => return Ok(all.map(|(response, _)| (response, None))),
        };
        let (records, bytes, more) =
            Query::new(&request).measure(&reader, Revision(request.revision))?;
        let end = RangeResponse { more, count, ..RangeResponse::default() };
        let (snapshot, bytes) = (published.snapshot.clone(), bytes + end.encoded_len());
        let rest = Box::new(Self { snapshot, request, end, records, bytes });
        Ok(Ok((RangeResponse { header, kvs, ..RangeResponse::default() }, Some(rest))))
    }

    /// Like [`begin`](Self::begin). Returns `None` if a short read, or a range that is not sorted
    /// by key, needs more than the allowance.
    ///
    /// # Errors
    ///
    /// A fault of the engine. The inner error is a revision that cannot be read.
    pub fn begin_within(
        published: &Published,
        request: &RangeRequest,
        allowance: Allowance,
        join_parallel: JoinParallel,
    ) -> Result<Result<Option<RangePiece>, Refusal>, Fault> {
        if allowance.keys.is_none() && request.sort_target == i32::from(SortTarget::Key) {
            return Ok(Self::begin(published, request, allowance.bytes, join_parallel)?.map(Some));
        }
        let answer = whole(&published.snapshot.reader(), request, allowance)?;
        Ok(answer.map(|answer| answer.map(|response| (response, None))))
    }

    /// The number of remaining records.
    #[must_use]
    pub fn records(&self) -> usize {
        self.records
    }

    /// The length of the remaining encoding.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Reads the next piece, of about this size.
    ///
    /// # Errors
    ///
    /// A fault of the engine, or records that differ from their heads.
    pub fn read(self, bytes_max: usize) -> Result<RangePiece, Fault> {
        let (reader, at) = (self.snapshot.reader(), Revision(self.request.revision));
        let Page { kvs, rest, .. } = Query::new(&self.request).in_order(&reader, at, bytes_max)?;
        let end = if rest.is_none() { self.end.clone() } else { RangeResponse::default() };
        let piece = RangeResponse { kvs, ..end };
        match (rest, self.bytes.checked_sub(piece.encoded_len())) {
            (None, Some(0)) => Ok((piece, None)),
            (Some(request), Some(bytes)) => {
                let records = self.records.saturating_sub(piece.kvs.len());
                Ok((piece, Some(Box::new(Self { request: *request, records, bytes, ..self }))))
            }
            _ => Err(Fault::Corrupt {
                file: "table heads".into(),
                what: "the length of a version differs from that in its head".into(),
            }),
        }
    }
}

/// The first key of the second half, if the range is worth reading in halves.
fn middle(reader: &Reader<'_>, request: &RangeRequest) -> Option<Bytes> {
    let ascends = request.sort_target == i32::from(SortTarget::Key)
        && request.sort_order != i32::from(SortOrder::Descend);
    if request.range_end.is_empty() || request.limit > 0 || request.count_only || !ascends {
        return None;
    }
    reader.middle(&Interval::new(request.key.clone(), request.range_end.clone()), HALVED_KEYS)
}

/// Like [`beginning`], but reads the keys below and from `middle` at the same time.
fn in_halves(
    reader: &Reader<'_>,
    request: &RangeRequest,
    middle: Bytes,
    bytes_max: usize,
    join_parallel: JoinParallel,
) -> Result<Result<(RangeResponse, Rest), Refusal>, Fault> {
    let lower = RangeRequest { range_end: middle.clone(), ..request.clone() };
    let upper = RangeRequest { key: middle, ..request.clone() };
    let read = |half| Some(beginning(reader, half, bytes_max.div_ceil(2)));
    let (mut low, mut high) = (None, None);
    join_parallel(&mut || high = read(&upper), &mut || low = read(&lower));
    let (low, high) = low.zip(high).expect("both functions have run");
    let ((mut low, low_rest), (high, high_rest)) = match (low?, high?) {
        (Ok(low), Ok(high)) => (low, high),
        (Err(refusal), _) | (_, Err(refusal)) => return Ok(Err(refusal)),
    };
    low.count += high.count;
    if let Some(mut rest) = low_rest {
        // The second half does not follow yet, and is read again later.
        rest.range_end = upper.range_end;
        return Ok(Ok((low, Some(rest))));
    }
    low.kvs.append(high.kvs);
    Ok(Ok((low, high_rest)))
}
