//! Executes range requests: selects, filters, sorts and limits keys, within a memory budget.
//!
//! A [`Refusal`] means that the requested revision is compacted or in the future.

use alloc::boxed::Box;
use alloc::vec::{self, Vec};
use core::cmp::Ordering;
use core::ops::ControlFlow;

use backend::{Direction, Fault, Projection};
use bytes::Bytes;
use mvcc::{Arena, Counter, Interval, Meta, Reader, Record, ScannedRecord, Walk};
use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::spliced::{RangeResponse, Records};
use units::Revision;

use crate::refusal::{Refusal, header};

/// A sorted range with a limit prunes its buffer once it holds twice the limit, by sorting it and
/// dropping the records beyond the limit. The buffer must also hold at least this many records, so
/// that a small limit does not cause frequent sorting.
const PRUNE_RECORDS_MIN: usize = if cfg!(test) { 8 } else { 1024 };

/// The resources that one read attempt may use. A read that needs more returns no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadBudget {
    /// The maximum number of keys to visit, for a read that must be quick; `None` for a read that
    /// is allowed to take long.
    pub keys: Option<u64>,
    /// The maximum size of the records to hold in memory. The last record can exceed this.
    pub bytes: usize,
}

impl ReadBudget {
    /// Creates a budget of `keys` keys and `bytes` bytes.
    #[must_use]
    pub fn new(keys: Option<u64>, bytes: usize) -> Self {
        Self { keys, bytes }
    }

    /// Returns whether the number of keys that a range visits is within the budget. Deleted keys
    /// are not counted.
    pub(crate) fn allows(self, reader: &Reader<'_>, request: &RangeRequest) -> Result<bool, Fault> {
        let Some(keys_max) = self.keys else { return Ok(true) };
        Ok(RangeQuery::new(request).visited_keys(reader, keys_max)? <= keys_max)
    }
}

/// Executes a range request on one state of the keyspace. The response contains the records in
/// their stored encoding.
pub(crate) fn range(
    reader: &Reader<'_>,
    request: &RangeRequest,
) -> Result<Result<RangeResponse, Refusal>, Fault> {
    Ok(range_first_fragment(reader, request, usize::MAX)?.map(|(response, _)| response))
}

/// Like [`range`], at an already resolved revision. Returns `None` if the range needs more than
/// about `bytes_max` bytes of memory.
pub(crate) fn range_within(
    reader: &Reader<'_>,
    request: &RangeRequest,
    revision: Revision,
    bytes_max: usize,
) -> Result<Option<RangeResponse>, Fault> {
    let query = RangeQuery { sorted_bytes_max: bytes_max, ..RangeQuery::new(request) };
    let result = query.execute(reader, revision, bytes_max)?;
    Ok(result.and_then(|(response, rest)| rest.is_none().then_some(response)))
}

/// Like [`range`], but returns `None` if the range exceeds the budget.
pub(crate) fn range_in_budget(
    reader: &Reader<'_>,
    request: &RangeRequest,
    budget: ReadBudget,
) -> Result<Result<Option<RangeResponse>, Refusal>, Fault> {
    let revision = match reader.resolve(Revision(request.revision)) {
        Ok(revision) => revision,
        Err(refused) => return Ok(Err(refused.into())),
    };
    if !budget.allows(reader, request)? {
        return Ok(Ok(None));
    }
    let result =
        RangeQuery::with_budget(request, budget).execute(reader, revision, budget.bytes)?;
    Ok(Ok(result.and_then(|(response, rest)| rest.is_none().then_some(response))))
}

/// The request for the records that did not fit into a response, if there are any.
pub(crate) type RemainingRange = Option<Box<RangeRequest>>;

/// Like [`range`], but a range in key order stops once its records reach `bytes_max` bytes. If
/// records remain, the request for them is returned too. The response's `more` field is then not
/// yet valid.
pub(crate) fn range_first_fragment(
    reader: &Reader<'_>,
    request: &RangeRequest,
    bytes_max: usize,
) -> Result<Result<(RangeResponse, RemainingRange), Refusal>, Fault> {
    let revision = match reader.resolve(Revision(request.revision)) {
        Ok(revision) => revision,
        Err(refused) => return Ok(Err(refused.into())),
    };
    Ok(Ok(RangeQuery::new(request)
        .execute(reader, revision, bytes_max)?
        .expect("a read without a sort memory limit always returns a result")))
}

/// Like [`range_first_fragment`], for one chunk of a stream in key order. It counts only its own
/// records, because counting the remaining keys for every chunk takes quadratic time at an old
/// revision.
pub(crate) fn stream_chunk(
    reader: &Reader<'_>,
    request: &RangeRequest,
    bytes_max: usize,
) -> Result<Result<RangeResponse, Refusal>, Fault> {
    let revision = match reader.resolve(Revision(request.revision)) {
        Ok(revision) => revision,
        Err(refused) => return Ok(Err(refused.into())),
    };
    let page = RangeQuery::new(request)
        .read(reader, revision, bytes_max)?
        .expect("a read without a sort memory limit always returns a result");
    let count = count_to_i64(page.kvs.len() as u64);
    let more = page.more || page.rest.is_some();
    Ok(Ok(RangeResponse { kvs: page.kvs, count, more, ..RangeResponse::default() }))
}

/// The result of a range that is sorted by a field other than the key. Such a range is read all at
/// once.
#[derive(Debug)]
pub(crate) struct SortedRange {
    /// The records, in their wire encoding.
    pub(crate) records: vec::IntoIter<Bytes>,
    /// Whether the limit left out records.
    pub(crate) more: bool,
    /// The number of keys in the range.
    pub(crate) count: u64,
}

/// Reads a range that is sorted by a field other than the key. Returns `None` if that exceeds the
/// budget.
pub(crate) fn read_sorted_range(
    reader: &Reader<'_>,
    request: &RangeRequest,
    budget: ReadBudget,
) -> Result<Result<Option<SortedRange>, Refusal>, Fault> {
    let revision = match reader.resolve(Revision(request.revision)) {
        Ok(revision) => revision,
        Err(refused) => return Ok(Err(refused.into())),
    };
    if !budget.allows(reader, request)? {
        return Ok(Ok(None));
    }
    let query = RangeQuery::with_budget(request, budget);
    let target = query.target.unwrap_or(SortTarget::Key);
    let Some((records, more, visited)) = query.read_sorted(reader, revision, target)? else {
        return Ok(Ok(None));
    };
    let count = visited.map_or_else(|| reader.count(&query.keys, revision), Ok)?;
    let records =
        records.iter().map(|record| query.encode_record(record)).collect::<Vec<_>>().into_iter();
    Ok(Ok(Some(SortedRange { records, more, count })))
}

/// A parsed range request.
pub(crate) struct RangeQuery<'a> {
    request: &'a RangeRequest,
    keys: Interval,
    /// The maximum number of records.
    limit: usize,
    order: Direction,
    /// The field to sort by; `None` for the key.
    target: Option<SortTarget>,
    /// Whether the result consists of the first records of the scan, so that the scan can stop at
    /// the limit.
    can_stop_at_limit: bool,
    projection: Projection,
    /// The memory limit for records that are sorted by a field other than the key.
    sorted_bytes_max: usize,
    /// The limit on the total bytes scanned for such a sort, including records that are pruned
    /// later.
    scanned_bytes_max: usize,
}

/// The sorted records, whether the limit left some out, and the number of keys in the range if the
/// scan visited them all.
type SortedRecords = (Vec<Record>, bool, Option<u64>);

/// The records that one scan returns.
#[derive(Default)]
pub(crate) struct RangePage<'a> {
    pub(crate) kvs: Records,
    /// The request for the records that did not fit into the size limit.
    pub(crate) rest: RemainingRange,
    /// Whether the limit left out records.
    more: bool,
    /// The number of keys in the range, if the scan visited them all.
    total_keys: Option<u64>,
    /// Counts the keys that the scan visited, so that the total can be computed without counting
    /// them again.
    counter: Option<Counter<'a>>,
}

impl<'a> RangeQuery<'a> {
    /// Parses a request. An unknown sort order or target means the default, as in etcd once a
    /// request has passed validation.
    pub(crate) fn new(request: &'a RangeRequest) -> Self {
        let order = SortOrder::try_from(request.sort_order).unwrap_or(SortOrder::None);
        let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
        let by_key = target == SortTarget::Key;
        let descending = order == SortOrder::Descend;
        // Sorting by value needs the values even if they are not returned.
        let needs_values = !request.keys_only || target == SortTarget::Value;
        Self {
            request,
            keys: Interval::new(request.key.clone(), request.range_end.clone()),
            limit: usize::try_from(request.limit)
                .ok()
                .filter(|limit| *limit > 0)
                .unwrap_or(usize::MAX),
            order: if descending { Direction::Descending } else { Direction::Ascending },
            target: (!by_key).then_some(target),
            // An etcd quirk: with a sort target other than the key but no sort order, only the
            // first records in key order are sorted.
            can_stop_at_limit: by_key || order == SortOrder::None && !has_filters(request),
            projection: if needs_values { Projection::Records } else { Projection::Keys },
            sorted_bytes_max: usize::MAX,
            scanned_bytes_max: usize::MAX,
        }
    }

    fn with_budget(request: &'a RangeRequest, budget: ReadBudget) -> Self {
        let scanned_bytes_max = budget.keys.map_or(usize::MAX, |_| budget.bytes);
        Self { sorted_bytes_max: budget.bytes, scanned_bytes_max, ..Self::new(request) }
    }

    /// Estimates how many keys the query visits. If the request alone shows that there are at most
    /// `threshold`, the keys are not counted.
    pub(crate) fn visited_keys(&self, reader: &Reader<'_>, threshold: u64) -> Result<u64, Fault> {
        if self.keys.as_single().is_some() || self.request.count_only && self.request.revision <= 0
        {
            return Ok(1);
        }
        let limit = self.limit as u64;
        // Even with a limit, the response includes the count of all keys, so counting must be cheap
        // too.
        let revision = self.request.revision;
        let counts_quickly = revision <= 0 || reader.counts_quickly(Revision(revision));
        if self.can_stop_at_limit
            && !has_filters(self.request)
            && limit <= threshold
            && counts_quickly
        {
            return Ok(limit);
        }
        reader.count(&self.keys, reader.newest())
    }

    /// Implements [`range_first_fragment`]. Returns `None` if there are too many records to sort.
    fn execute(
        &self,
        reader: &Reader<'_>,
        revision: Revision,
        bytes_max: usize,
    ) -> Result<Option<(RangeResponse, RemainingRange)>, Fault> {
        let mut response =
            RangeResponse { header: header(reader.newest()), ..RangeResponse::default() };
        if self.request.count_only {
            response.count = count_to_i64(reader.count(&self.keys, revision)?);
            return Ok(Some((response, None)));
        }
        let Some(page) = self.read(reader, revision, bytes_max)? else { return Ok(None) };
        response.count = count_to_i64(match (page.total_keys, &page.counter) {
            (Some(total_keys), _) => total_keys,
            (None, Some(counter)) => reader.count_on(&self.keys, counter)?,
            (None, None) => reader.count(&self.keys, revision)?,
        });
        response.kvs = page.kvs;
        response.more = page.more;
        Ok(Some((response, page.rest)))
    }

    /// Reads the records in the requested order. Returns `None` if there are too many to sort.
    fn read<'r>(
        &self,
        reader: &'r Reader<'_>,
        revision: Revision,
        bytes_max: usize,
    ) -> Result<Option<RangePage<'r>>, Fault> {
        if let Some(key) = self.keys.as_single() {
            return Ok(Some(self.single_key_page(reader.get(key, revision)?)));
        }
        let Some(target) = self.target else {
            return self.read_in_key_order(reader, revision, bytes_max).map(Some);
        };
        Ok(self.read_sorted(reader, revision, target)?.map(|(records, more, total_keys)| {
            RangePage { kvs: self.encode_all(&records), more, total_keys, ..RangePage::default() }
        }))
    }

    fn single_key_page(&self, record: Option<Record>) -> RangePage<'static> {
        let total_keys = Some(u64::from(record.is_some()));
        let matching = record.filter(|record| self.passes_filters(&record.meta));
        RangePage { kvs: self.encode_all(matching.as_slice()), total_keys, ..RangePage::default() }
    }

    /// Reads in key order, which is the engine's order, until the limit or `bytes_max` is reached.
    pub(crate) fn read_in_key_order<'r>(
        &self,
        reader: &'r Reader<'_>,
        revision: Revision,
        bytes_max: usize,
    ) -> Result<RangePage<'r>, Fault> {
        let mut page = RangePage::default();
        let mut visited = 0;
        // A counter saves work only if a limit can stop the scan early. It needs the keys in
        // ascending order.
        let is_paginated = self.limit < usize::MAX && self.order == Direction::Ascending;
        let mut counter = if is_paginated { reader.counter(&self.keys, revision) } else { None };
        let walk =
            Walk { order: self.order, projection: self.projection, ahead: self.read_ahead() };
        reader.scan(&self.keys, revision, walk, &mut |scanned| {
            if let Some(counter) = &mut counter {
                counter.add_key(scanned.key());
            }
            if self.passes_filters(&scanned.meta) {
                if page.kvs.len() == self.limit {
                    page.more = true;
                    return ControlFlow::Break(());
                }
                if page.kvs.encoded_len() >= bytes_max {
                    page.rest =
                        Some(self.remaining_request(scanned.key(), page.kvs.len(), revision));
                    return ControlFlow::Break(());
                }
                self.append_record(&scanned, &mut page.kvs);
            }
            // The count includes the keys that the filters leave out, as in etcd.
            visited += 1;
            ControlFlow::Continue(())
        })?;
        page.total_keys = (!page.more && page.rest.is_none()).then_some(visited);
        page.counter = counter;
        Ok(page)
    }

    /// Builds the request for the records from `key` on, after `returned` records have been read.
    fn remaining_request(
        &self,
        key: &[u8],
        returned: usize,
        revision: Revision,
    ) -> Box<RangeRequest> {
        debug_assert!(
            returned < self.limit,
            "the {returned} records already returned must be fewer than the limit of {}",
            self.limit
        );
        let mut rest = Box::new(RangeRequest { revision: revision.0, ..self.request.clone() });
        match self.order {
            Direction::Ascending => rest.key = Bytes::copy_from_slice(key),
            Direction::Descending => rest.range_end = [key, &[0]].concat().into(),
        }
        if rest.limit > 0 {
            rest.limit -= count_to_i64(returned as u64);
        }
        rest
    }

    /// Measures the result of [`read_in_key_order`](Self::read_in_key_order) without reading
    /// values. Returns the number of records, their encoded length, and whether the limit leaves
    /// some out.
    pub(crate) fn measure(
        &self,
        reader: &Reader<'_>,
        revision: Revision,
    ) -> Result<(usize, usize, bool), Fault> {
        let mut records = 0;
        let mut bytes = 0;
        let mut more = Ok(false);
        let length = |scanned: &ScannedRecord<'_>| match scanned.whole_length() {
            _ if self.request.keys_only => Ok(scanned.key_only().len()),
            Some(length) => Ok(length),
            None => Ok(reader.get(scanned.key(), revision)?.map_or(0, |record| record.bytes.len())),
        };
        let walk =
            Walk { order: self.order, projection: Projection::Keys, ahead: self.read_ahead() };
        reader.scan(&self.keys, revision, walk, &mut |scanned| {
            if !self.passes_filters(&scanned.meta) {
                return ControlFlow::Continue(());
            }
            match length(&scanned) {
                Ok(length) if records < self.limit => {
                    records += 1;
                    bytes += Records::encoded_len_of(length);
                    ControlFlow::Continue(())
                }
                result => {
                    more = result.map(|_| true);
                    ControlFlow::Break(())
                }
            }
        })?;
        more.map(|more| (records, bytes, more))
    }

    /// Reads the records, sorts them by the field `target`, and applies the limit. Returns `None`
    /// if that needs too much memory.
    fn read_sorted(
        &self,
        reader: &Reader<'_>,
        revision: Revision,
        target: SortTarget,
    ) -> Result<Option<SortedRecords>, Fault> {
        let sort = |records: &mut Vec<Record>| {
            records.sort_by(|left, right| {
                let order = compare(target, left, right);
                if self.order == Direction::Descending { order.reverse() } else { order }
            });
        };
        let record_memory = |record: &Record| size_of::<Record>() + record.bytes.len();
        let mut arena = Arena::new();
        let mut records: Vec<Record> = Vec::new();
        let mut visited = 0;
        let mut bytes = 0;
        let mut stopped_at_limit = false;
        let mut fits = true;
        let mut scanned_bytes = 0;
        let prune_at = self.read_ahead().saturating_mul(2).max(PRUNE_RECORDS_MIN);
        let ahead = if self.can_stop_at_limit { self.read_ahead() } else { usize::MAX };
        let walk = Walk { order: Direction::Ascending, projection: self.projection, ahead };
        reader.scan(&self.keys, revision, walk, &mut |scanned| {
            visited += 1;
            if self.passes_filters(&scanned.meta) {
                let record = scanned.record(&mut arena);
                bytes += record_memory(&record);
                scanned_bytes += record_memory(&record);
                records.push(record);
            }
            let is_full = bytes > self.sorted_bytes_max;
            if scanned_bytes > self.scanned_bytes_max
                || is_full && records.len() <= self.read_ahead()
            {
                fits = false;
            } else if is_full || records.len() >= prune_at {
                // Prune the records beyond the limit, which cannot be in the response. If memory is
                // full, continue only if pruning frees half of it, so that sorting stays rare.
                sort(&mut records);
                records.truncate(self.read_ahead());
                bytes = records.iter().map(record_memory).sum();
                fits = !is_full || bytes <= self.sorted_bytes_max / 2;
                // Copy the remaining records. They share arena pages with the pruned records, and
                // would otherwise keep that memory allocated.
                records.iter_mut().for_each(|record| record.bytes = arena.keep(&record.bytes));
            }
            stopped_at_limit = self.can_stop_at_limit && records.len() > self.limit;
            if stopped_at_limit || !fits {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        if !fits {
            return Ok(None);
        }
        sort(&mut records);
        let more = records.len() > self.limit;
        records.truncate(self.limit);
        Ok(Some((records, more, (!stopped_at_limit).then_some(visited))))
    }

    /// Returns whether a record passes the request's revision filters.
    fn passes_filters(&self, meta: &Meta) -> bool {
        let within = |revision: Revision, min: i64, max: i64| {
            // A bound of 0 means no bound. The lower bound needs no special case, because no
            // revision is negative.
            revision.0 >= min && (max == 0 || revision.0 <= max)
        };
        let request = self.request;
        within(meta.modified, request.min_mod_revision, request.max_mod_revision)
            && within(meta.create, request.min_create_revision, request.max_create_revision)
    }

    /// Returns the number of records to read if no filter drops any. One record beyond the limit
    /// shows whether there are more.
    fn read_ahead(&self) -> usize {
        self.limit.saturating_add(1)
    }

    /// Appends a record to the response, in its wire encoding.
    fn append_record(&self, scanned: &ScannedRecord<'_>, kvs: &mut Records) {
        if self.request.keys_only {
            kvs.push(scanned.key_only());
        } else if let Some(shared) = scanned.shared() {
            kvs.push_shared(shared.clone());
        } else {
            kvs.push(scanned.bytes());
        }
    }

    fn encode_all(&self, records: &[Record]) -> Records {
        let mut kvs = Records::default();
        for record in records {
            kvs.push_shared(self.encode_record(record));
        }
        kvs
    }

    /// Returns the wire encoding of a record. As in etcd, a `keys_only` request omits the lease as
    /// well as the value, unless it sorts by value, for which etcd reads the whole record.
    fn encode_record(&self, record: &Record) -> Bytes {
        match (self.request.keys_only, self.projection) {
            (false, _) => record.bytes.clone(),
            (true, Projection::Keys) => record.key_only(),
            (true, Projection::Records) => record.without_value(),
        }
    }
}

pub(crate) fn has_filters(request: &RangeRequest) -> bool {
    [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ]
    .iter()
    .any(|bound| *bound != 0)
}

fn compare(target: SortTarget, left: &Record, right: &Record) -> Ordering {
    match target {
        SortTarget::Create => left.meta.create.cmp(&right.meta.create),
        SortTarget::Key => left.key().cmp(&right.key()),
        SortTarget::Mod => left.meta.modified.cmp(&right.meta.modified),
        SortTarget::Value => left.value().cmp(&right.value()),
        SortTarget::Version => left.meta.version.cmp(&right.meta.version),
    }
}

/// Converts a count to the signed type that responses use.
pub(crate) fn count_to_i64(count: u64) -> i64 {
    i64::try_from(count).expect("a key count fits into an i64")
}
