//! Range requests in the reference model: reads all records in the range, then filters, sorts and
//! truncates them.

use std::cmp::Ordering;

use bytes::Bytes;
use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::mvccpb::KeyValue;
use proto::spliced::RangeResponse;
use state::Refusal;

use super::{Keyspace, RevisionRange, encode_record, header};

pub(super) fn range(
    keyspace: &Keyspace,
    request: &RangeRequest,
    at: RevisionRange,
) -> Result<RangeResponse, Refusal> {
    let revision = match request.revision {
        requested if requested <= 0 => at.newest,
        requested if requested > at.newest => return Err(Refusal::Future),
        requested if requested < at.compacted => return Err(Refusal::Compacted),
        requested => requested,
    };
    let records: Vec<&KeyValue> =
        keyspace.live_records(&request.key, &request.range_end, revision).collect();
    let count = records.len() as i64;
    let header = header(at.newest);
    if request.count_only {
        return Ok(RangeResponse { header, count, ..RangeResponse::default() });
    }
    let mut matching: Vec<&KeyValue> =
        records.into_iter().filter(|record| passes_filters(request, record)).collect();
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
    let limit = limit.unwrap_or(usize::MAX);
    // A single key has at most one record, so the limit does not apply.
    let mut more = false;
    if !request.range_end.is_empty() {
        sort(request, limit, &mut matching);
        more = matching.len() > limit;
        matching.truncate(limit);
    }
    let kvs = matching.into_iter().map(|record| encode_result(request, record)).collect();
    Ok(RangeResponse { header, kvs, more, count })
}

fn passes_filters(request: &RangeRequest, record: &KeyValue) -> bool {
    let within = |revision: i64, min: i64, max: i64| {
        (min == 0 || revision >= min) && (max == 0 || revision <= max)
    };
    within(record.mod_revision, request.min_mod_revision, request.max_mod_revision)
        && within(record.create_revision, request.min_create_revision, request.max_create_revision)
}

fn sort(request: &RangeRequest, limit: usize, records: &mut Vec<&KeyValue>) {
    let order = request.sort_order();
    let target = request.sort_target();
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    let unfiltered = filters.iter().all(|filter| *filter == 0);
    // As in etcd: without a sort order, only the first `limit + 1` records by key are sorted.
    if target != SortTarget::Key && order == SortOrder::None && unfiltered {
        records.truncate(limit.saturating_add(1));
    }
    records.sort_by(|one, other| {
        let ascending = compare(target, one, other);
        if order == SortOrder::Descend { ascending.reverse() } else { ascending }
    });
}

fn compare(target: SortTarget, one: &KeyValue, other: &KeyValue) -> Ordering {
    match target {
        SortTarget::Create => one.create_revision.cmp(&other.create_revision),
        SortTarget::Key => one.key.cmp(&other.key),
        SortTarget::Mod => one.mod_revision.cmp(&other.mod_revision),
        SortTarget::Value => one.value.cmp(&other.value),
        SortTarget::Version => one.version.cmp(&other.version),
    }
}

/// Encodes a record for the response. With `keys_only`, it has no value and no lease, except that
/// it retains the lease if the records are sorted by value.
fn encode_result(request: &RangeRequest, record: &KeyValue) -> Bytes {
    if !request.keys_only {
        return encode_record(record);
    }
    let lease = if request.sort_target() == SortTarget::Value { record.lease } else { 0 };
    encode_record(&KeyValue { value: Bytes::new(), lease, ..record.clone() })
}
