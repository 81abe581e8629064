//! Read operations on a [`Published`] state, which is an immutable view of the state machine. They
//! can run on any thread.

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
    self, APPLIED, CLUSTER, FLOOR, META, MIXED_VERSION, STATE_TABLES, TABLES_AFTER_FIRST_RELEASE,
    V2_INDEX,
};

/// Executes a range request that has passed [`check::range`](crate::check::range).
///
/// # Errors
///
/// Fails if the storage engine does. The inner error means that the revision is compacted or in the
/// future.
pub fn range(
    published: &Published,
    request: &RangeRequest,
) -> Result<Result<RangeResponse, Refusal>, Fault> {
    crate::queries::range::range(&published.snapshot.reader(), request)
}

/// Returns the number of keys in a key range, and their total size.
///
/// # Errors
///
/// Fails if the storage engine does. The inner error means that the revision is compacted or in the
/// future.
pub fn usage(
    published: &Published,
    request: &UsageRequest,
) -> Result<Result<UsageResponse, Refusal>, Fault> {
    let reader = published.snapshot.reader();
    let interval = Interval::new(request.key.clone(), request.range_end.clone());
    let Usage { keys, bytes, estimated } = match reader.resolve(Revision(request.revision)) {
        Ok(revision) => {
            match published.limits().usage(&interval).filter(|_| revision == reader.newest()) {
                Some(usage) => usage,
                None => reader.usage(&interval, revision)?,
            }
        }
        Err(refused) => return Ok(Err(refused.into())),
    };
    Ok(Ok(UsageResponse { header: header(reader.newest()), keys, bytes, estimated }))
}

/// Executes a [read-only](crate::is_read_only) transaction that has passed
/// [`check::txn`](crate::check::txn). Returns `None` if the response would exceed
/// [`RESPONSE_BYTES_MAX`].
///
/// # Errors
///
/// Fails if the storage engine does. The inner error means that a revision is compacted or in the
/// future.
pub fn txn(
    published: &Published,
    request: &TxnRequest,
) -> Result<Result<Option<TxnResponse>, Refusal>, Fault> {
    txn_within(published, request, ReadBudget::new(None, RESPONSE_BYTES_MAX))
}

/// Like [`txn`], but also returns `None` if the transaction exceeds the budget.
///
/// # Errors
///
/// Fails if the storage engine does. The inner error means that a revision is compacted or in the
/// future.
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

/// Returns an upper bound on the response size of a transaction's multi-key operations. This does
/// not read the engine.
#[must_use]
pub fn response_bytes_max(published: &Published, request: &TxnRequest) -> u64 {
    published.snapshot.size().saturating_mul(crate::apply::txn::response_size_factor(request))
}

/// Estimates the size of the records in the response to a write transaction, if it ran on this
/// state. The estimate reads no values, and stops at the first delete or once it exceeds
/// [`RESPONSE_BYTES_MAX`]. Returns `None` if the transaction visits more keys than the budget
/// allows.
///
/// # Errors
///
/// Fails if the storage engine does.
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

/// Estimates how many keys a transaction visits in its comparisons and all of its branches.
fn visited_keys(reader: &Reader<'_>, txn: &TxnRequest, threshold: u64) -> Result<u64, Fault> {
    let count_keys = |key: &Bytes, range_end: &Bytes| {
        if range_end.is_empty() {
            return Ok(1);
        }
        reader.count(&Interval::new(key.clone(), range_end.clone()), reader.newest())
    };
    let comparison_keys =
        txn.compare.iter().map(|compare| count_keys(&compare.key, &compare.range_end));
    let operation_keys = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
        Some(Request::RequestDeleteRange(delete)) => count_keys(&delete.key, &delete.range_end),
        Some(Request::RequestRange(range)) => {
            RangeQuery::new(range).visited_keys(reader, threshold)
        }
        Some(Request::RequestTxn(txn)) => visited_keys(reader, txn, threshold),
        Some(Request::RequestPut(_)) | None => Ok(1),
    });
    comparison_keys.chain(operation_keys).sum()
}

/// Hashes the keyspace up to a revision, for comparing members. This reads the whole keyspace. The
/// special revision [`V2_PROBE_REVISION`] returns the index of the v2 store instead.
///
/// # Errors
///
/// Fails if the storage engine does. The inner error means that the revision is compacted or in the
/// future.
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
/// Fails like [`hash_kv`].
pub fn cached_hash_kv(
    published: &Published,
    revision: Revision,
    cache: &mut HashCache,
) -> Result<Result<HashKvResponse, Refusal>, Fault> {
    // The cache returns `None` for revisions that older releases hash differently.
    match cache.hash(&published.snapshot.reader(), revision)? {
        Some(hash) => Ok(hash_response(published, Ok(hash))),
        None => hash_kv(published, revision),
    }
}

/// Like [`hash_kv`], but always uses the algorithm of etcdd releases up to 0.1.2. Members use it
/// for their own consistency checks, so that the result depends neither on their releases nor on
/// the features that the cluster has enabled.
///
/// # Errors
///
/// Fails if the storage engine does. The inner error means that the revision is compacted or in the
/// future.
pub fn legacy_hash_kv(
    published: &Published,
    revision: Revision,
) -> Result<Result<HashKvResponse, Refusal>, Fault> {
    Ok(hash_response(
        published,
        published.snapshot.reader().former_hash(HashScope::Revision(revision))?,
    ))
}

/// The signature of [`hash_kv`] and [`legacy_hash_kv`].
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

/// Hashes the entire stored state: the keyspace and its compacted revision, leases, members,
/// alarms, versions, users, roles and the v2 store. Members that have applied the same entries get
/// the same hash.
///
/// The applied position is excluded, as in etcd, because even an entry that changes nothing
/// advances it. The [log floor](Published::floor), the [etcd version of a mixed
/// cluster](Published::mixed_version) and etcd's v2 index are excluded because they depend on how a
/// member joined.
///
/// # Errors
///
/// Fails if the storage engine does. The inner error means that the newest revision cannot be read.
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
        // Older releases lack the tables that were added later, and must get the same hash while
        // those tables are empty. So the name of such a table is hashed only if it has a record.
        let mut is_name_pending = TABLES_AFTER_FIRST_RELEASE.contains(&table);
        if !is_name_pending {
            crc.update(table.name.as_bytes());
        }
        tables::for_each_record(published.snapshot.view().as_ref(), table, &mut |key, value| {
            if mem::take(&mut is_name_pending) {
                crc.update(table.name.as_bytes());
            }
            let excluded =
                [(META, APPLIED), (CLUSTER, FLOOR), (CLUSTER, MIXED_VERSION), (CLUSTER, V2_INDEX)];
            if !excluded.contains(&(table, key)) {
                crc.update(key);
                crc.update(value);
            }
            Ok(())
        })?;
    }
    Ok(Ok(crc.finish()))
}

/// Hashes the keyspace up to the revision of a new compaction, as it was before that compaction.
/// Members can compare this hash, because they all compact at the same log position.
///
/// `published` must be the state from the batch that set
/// [`AppliedBatch::compacted`](crate::AppliedBatch::compacted). It can be hashed at any later time.
/// `previous` is the revision of the previous compaction, from
/// [`AppliedBatch::compacted_before`](crate::AppliedBatch::compacted_before). The result is
/// meaningless if that compaction had not finished. This reads the whole keyspace.
///
/// # Errors
///
/// Fails if the storage engine does. The inner error means that a revision cannot be read.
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

/// Returns the keys that are attached to a lease, in ascending order.
///
/// # Errors
///
/// Fails if the storage engine does.
pub fn lease_keys(published: &Published, id: LeaseId) -> Result<Vec<Bytes>, Fault> {
    let mut keys = Vec::new();
    tables::for_each_attached_key(published.snapshot.view().as_ref(), id, &[], &mut |key| {
        keys.push(Bytes::copy_from_slice(key));
        Step::Next
    })?;
    Ok(keys)
}
