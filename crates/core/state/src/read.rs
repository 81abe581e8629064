//! Reads of the published state, on any thread.

use alloc::vec::Vec;
use core::mem;

use backend::{Fault, Step};
use bytes::Bytes;
use mvcc::{Crc32c, HashCache, HashScope, Interval, Reader, Usage};
use proto::V2_PROBE_REVISION;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{HashKvResponse, RangeRequest, TxnRequest};
use proto::inspectpb::{UsageRequest, UsageResponse};
use proto::spliced::{RangeResponse, TxnResponse};
use units::{LeaseId, Revision};

use crate::published::Published;
use crate::queries::range::RangeQuery;
pub use crate::queries::range::ReadBudget;
use crate::queries::response::RESPONSE_BYTES_MAX;
use crate::refusal::{Refusal, header};
use crate::tables::{
    self, APPLIED, CLUSTER, FLOOR, META, OPEN, STATE_TABLES, TABLES_AFTER_FIRST_RELEASE, V2_INDEX,
};

/// Answers a range that has passed [`check::range`](crate::check::range).
///
/// # Errors
///
/// A fault of the engine. The inner error is a revision that cannot be read.
pub fn range(
    published: &Published,
    request: &RangeRequest,
) -> Result<Result<RangeResponse, Refusal>, Fault> {
    crate::queries::range::range(&published.snapshot.reader(), request)
}

/// Measures an interval of keys.
///
/// # Errors
///
/// A fault of the engine. The inner error is a revision that cannot be read.
pub fn usage(
    published: &Published,
    request: &UsageRequest,
) -> Result<Result<UsageResponse, Refusal>, Fault> {
    let reader = published.snapshot.reader();
    let interval = Interval::new(request.key.clone(), request.range_end.clone());
    let Usage { keys, bytes, estimated } = match reader.resolve(Revision(request.revision)) {
        Ok(at) => match published.limits().usage(&interval).filter(|_| at == reader.newest()) {
            Some(usage) => usage,
            None => reader.usage(&interval, at)?,
        },
        Err(refused) => return Ok(Err(refused.into())),
    };
    Ok(Ok(UsageResponse { header: header(reader.newest()), keys, bytes, estimated }))
}

/// Answers a transaction that [only reads](crate::is_read_only) and has passed
/// [`check::txn`](crate::check::txn). Returns `None` if the answer exceeds [`RESPONSE_BYTES_MAX`].
///
/// # Errors
///
/// A fault of the engine. The inner error is a revision that cannot be read.
pub fn txn(
    published: &Published,
    request: &TxnRequest,
) -> Result<Result<Option<TxnResponse>, Refusal>, Fault> {
    txn_within(published, request, ReadBudget::new(None, RESPONSE_BYTES_MAX))
}

/// Like [`txn`]. Also returns `None` if the transaction needs more than the allowance.
///
/// # Errors
///
/// A fault of the engine. The inner error is a revision that cannot be read.
pub fn txn_within(
    published: &Published,
    request: &TxnRequest,
    budget: ReadBudget,
) -> Result<Result<Option<TxnResponse>, Refusal>, Fault> {
    let reader = published.snapshot.reader();
    if !is_within_budget(budget, &reader, request)? {
        return Ok(Ok(None));
    }
    crate::apply::txn::execute_read_only(&reader, request, budget.bytes)
}

/// An upper bound for the bytes with which the operations on many keys answer. This reads nothing.
#[must_use]
pub fn response_bytes_max(published: &Published, request: &TxnRequest) -> u64 {
    published.snapshot.size().saturating_mul(crate::apply::txn::response_size_factor(request))
}

/// About how many bytes of records the answer to a transaction that writes would have in this
/// state. This reads no values, and ends at the first deletion, or above [`RESPONSE_BYTES_MAX`].
/// Returns `None` if the transaction visits more keys than the allowance.
///
/// # Errors
///
/// A fault of the engine.
pub fn estimate_response_bytes(
    published: &Published,
    request: &TxnRequest,
    budget: ReadBudget,
) -> Result<Option<usize>, Fault> {
    let reader = published.snapshot.reader();
    let fits = is_within_budget(budget, &reader, request)?;
    fits.then(|| crate::apply::txn::estimate_response_bytes(&reader, request)).transpose()
}

fn is_within_budget(
    budget: ReadBudget,
    reader: &Reader<'_>,
    txn: &TxnRequest,
) -> Result<bool, Fault> {
    budget.keys.map_or(Ok(true), |threshold| Ok(visited_keys(reader, txn, threshold)? <= threshold))
}

/// About how many keys the comparisons and all branches of a transaction visit.
fn visited_keys(reader: &Reader<'_>, txn: &TxnRequest, threshold: u64) -> Result<u64, Fault> {
    let count_keys = |key: &Bytes, range_end: &Bytes| {
        if range_end.is_empty() {
            return Ok(1);
        }
        reader.count(&Interval::new(key.clone(), range_end.clone()), reader.newest())
    };
    let compared = txn.compare.iter().map(|compare| count_keys(&compare.key, &compare.range_end));
    let read = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
        Some(Request::RequestDeleteRange(delete)) => count_keys(&delete.key, &delete.range_end),
        Some(Request::RequestRange(range)) => {
            RangeQuery::new(range).visited_keys(reader, threshold)
        }
        Some(Request::RequestTxn(txn)) => visited_keys(reader, txn, threshold),
        Some(Request::RequestPut(_)) | None => Ok(1),
    });
    compared.chain(read).sum()
}

/// Whether [`is_response_too_large`] can be true for these operations. This reads nothing.
#[must_use]
pub fn may_exceed_response_limit(published: &Published, request: &TxnRequest) -> bool {
    response_bytes_max(published, request) > RESPONSE_BYTES_MAX as u64
}

/// Whether the answer to a transaction that writes would exceed [`RESPONSE_BYTES_MAX`] in this state.
/// The transaction can then be refused before it takes effect. This reads no values, and does not
/// find every such transaction.
///
/// # Errors
///
/// A fault of the engine.
pub fn is_response_too_large(published: &Published, request: &TxnRequest) -> Result<bool, Fault> {
    Ok(crate::apply::txn::estimate_response_bytes(&published.snapshot.reader(), request)?
        > RESPONSE_BYTES_MAX)
}

/// Hashes the keyspace up to a revision, for comparing members. Reads the whole keyspace.
/// [`V2_PROBE_REVISION`] asks for the index of the v2 store instead.
///
/// # Errors
///
/// A fault of the engine. The inner error is a revision that cannot be read.
pub fn hash_kv(
    published: &Published,
    revision: Revision,
) -> Result<Result<HashKvResponse, Refusal>, Fault> {
    if revision.0 == V2_PROBE_REVISION && published.v2.is_used {
        return Ok(Ok(HashKvResponse {
            header: header(published.snapshot.revision()),
            hash_revision: published.v2.index.cast_signed(),
            ..HashKvResponse::default()
        }));
    }
    if published.uses_legacy_hash() {
        return legacy_hash_kv(published, revision);
    }
    Ok(hash_response(published, published.snapshot.reader().hash(HashScope::Revision(revision))?))
}

/// Like [`hash_kv`], but reads only what has changed since the previous call with this cache.
///
/// # Errors
///
/// As [`hash_kv`].
pub fn cached_hash_kv(
    published: &Published,
    revision: Revision,
    cache: &mut HashCache,
) -> Result<Result<HashKvResponse, Refusal>, Fault> {
    // The cache declines the revisions at which the rules of older releases differ.
    match cache.hash(&published.snapshot.reader(), revision)? {
        Some(hash) => Ok(hash_response(published, Ok(hash))),
        None => hash_kv(published, revision),
    }
}

/// Like [`hash_kv`], by the rules of releases up to 0.1.2. Members use these rules for the checks
/// among themselves, so that the result does not depend on their releases or on the level.
///
/// # Errors
///
/// A fault of the engine. The inner error is a revision that cannot be read.
pub fn legacy_hash_kv(
    published: &Published,
    revision: Revision,
) -> Result<Result<HashKvResponse, Refusal>, Fault> {
    Ok(hash_response(
        published,
        published.snapshot.reader().former_hash(HashScope::Revision(revision))?,
    ))
}

/// [`hash_kv`] or [`legacy_hash_kv`].
pub type HashKvFn = fn(&Published, Revision) -> Result<Result<HashKvResponse, Refusal>, Fault>;

fn hash_response(
    published: &Published,
    hash: Result<mvcc::Hash, mvcc::Refused>,
) -> Result<HashKvResponse, Refusal> {
    hash.map_err(Refusal::from).map(|hash| HashKvResponse {
        header: header(published.snapshot.revision()),
        hash: hash.hash,
        compact_revision: hash.compacted.0,
        hash_revision: hash.revision.0,
    })
}

/// Hashes everything that is stored: the keyspace and its compacted revision, leases, members,
/// alarms, versions, users, roles and the v2 store. Members that have applied the same entries have
/// the same hash. The applied position is left out, as in etcd, because an entry that changes
/// nothing moves it. So are the floor, the open version and etcd's index of the v2 store, because
/// they depend on how a member has joined. Reads everything.
///
/// # Errors
///
/// A fault of the engine. The inner error is a refusal to read the newest revision.
pub fn hash_all(published: &Published) -> Result<Result<u32, Refusal>, Fault> {
    let keyspace =
        match published.snapshot.reader().former_hash(HashScope::Revision(Revision(0)))? {
            Ok(hash) => hash,
            Err(refused) => return Ok(Err(refused.into())),
        };
    let mut crc = Crc32c::new();
    crc.update(&keyspace.hash.to_be_bytes());
    crc.update(&published.snapshot.compacted().0.to_be_bytes());
    for table in STATE_TABLES {
        // An older member does not have these tables, and must get the same hash as long as they
        // are empty.
        let mut is_name_pending = TABLES_AFTER_FIRST_RELEASE.contains(&table);
        if !is_name_pending {
            crc.update(table.name.as_bytes());
        }
        tables::for_each_record(published.snapshot.view().as_ref(), table, &mut |key, value| {
            if mem::take(&mut is_name_pending) {
                crc.update(table.name.as_bytes());
            }
            let local = [(META, APPLIED), (CLUSTER, FLOOR), (CLUSTER, OPEN), (CLUSTER, V2_INDEX)];
            if !local.contains(&(table, key)) {
                crc.update(key);
                crc.update(value);
            }
            Ok(())
        })?;
    }
    Ok(Ok(crc.finish()))
}

/// Hashes the keyspace up to the revision of a new compaction, in the state before the compaction.
/// Members compare this hash, because all of them compact at the same place in the log.
///
/// `published` must be the state that came with [`AppliedGroup::compacted`](crate::AppliedGroup::compacted);
/// it can be hashed at any later time. `previous` is
/// [`AppliedGroup::compacted_before`](crate::AppliedGroup::compacted_before): the result means nothing if
/// that compaction had not finished. Reads the whole keyspace.
///
/// # Errors
///
/// A fault of the engine. The inner error is a revision that cannot be read.
pub fn hash_compaction(
    published: &Published,
    previous: Revision,
) -> Result<Result<HashKvResponse, Refusal>, Fault> {
    let to = published.snapshot.compacted();
    Ok(hash_response(
        published,
        published.snapshot.reader().hash(HashScope::BeforeCompaction { former: previous, to })?,
    ))
}

/// The keys that are attached to a lease, in ascending order.
///
/// # Errors
///
/// A fault of the engine.
pub fn lease_keys(published: &Published, id: LeaseId) -> Result<Vec<Bytes>, Fault> {
    let mut keys = Vec::new();
    tables::for_each_attached_key(published.snapshot.view().as_ref(), id, &[], &mut |key| {
        keys.push(Bytes::copy_from_slice(key));
        Step::Next
    })?;
    Ok(keys)
}
