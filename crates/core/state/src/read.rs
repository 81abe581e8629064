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
use crate::queries::answer::ANSWER_BYTES_MAX;
pub use crate::queries::range::Allowance;
use crate::queries::range::Query;
use crate::refusal::{Refusal, header};
use crate::tables::{
    self, APPLIED, CLUSTER, FLOOR, LATER_TABLES, META, OPEN, STATE_TABLES, V2_INDEX,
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
/// [`check::txn`](crate::check::txn). Returns `None` if the answer exceeds [`ANSWER_BYTES_MAX`].
///
/// # Errors
///
/// A fault of the engine. The inner error is a revision that cannot be read.
pub fn txn(
    published: &Published,
    request: &TxnRequest,
) -> Result<Result<Option<TxnResponse>, Refusal>, Fault> {
    txn_within(published, request, Allowance::new(None, ANSWER_BYTES_MAX))
}

/// Like [`txn`]. Also returns `None` if the transaction needs more than the allowance.
///
/// # Errors
///
/// A fault of the engine. The inner error is a revision that cannot be read.
pub fn txn_within(
    published: &Published,
    request: &TxnRequest,
    allowance: Allowance,
) -> Result<Result<Option<TxnResponse>, Refusal>, Fault> {
    let reader = published.snapshot.reader();
    if !covers(allowance, &reader, request)? {
        return Ok(Ok(None));
    }
    crate::apply::txn::read(&reader, request, allowance.bytes)
}

/// An upper bound for the bytes with which the operations on many keys answer. This reads nothing.
#[must_use]
pub fn answer_bytes_max(published: &Published, request: &TxnRequest) -> u64 {
    published.snapshot.size().saturating_mul(crate::apply::txn::answer_factor(request))
}

/// About how many bytes of records the answer to a transaction that writes would have in this
/// state. This reads no values, and ends at the first deletion, or above [`ANSWER_BYTES_MAX`].
/// Returns `None` if the transaction visits more keys than the allowance.
///
/// # Errors
///
/// A fault of the engine.
pub fn answer_bytes(
    published: &Published,
    request: &TxnRequest,
    allowance: Allowance,
) -> Result<Option<usize>, Fault> {
    let reader = published.snapshot.reader();
    let is_covered = covers(allowance, &reader, request)?;
    is_covered.then(|| crate::apply::txn::answer_bytes(&reader, request)).transpose()
}

fn covers(allowance: Allowance, reader: &Reader<'_>, txn: &TxnRequest) -> Result<bool, Fault> {
    allowance.keys.map_or(Ok(true), |few| Ok(visited_keys(reader, txn, few)? <= few))
}

/// About how many keys the comparisons and all branches of a transaction visit.
fn visited_keys(reader: &Reader<'_>, txn: &TxnRequest, few: u64) -> Result<u64, Fault> {
    let all = |key: &Bytes, range_end: &Bytes| {
        if range_end.is_empty() {
            return Ok(1);
        }
        reader.count(&Interval::new(key.clone(), range_end.clone()), reader.newest())
    };
    let compared = txn.compare.iter().map(|compare| all(&compare.key, &compare.range_end));
    let read = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
        Some(Request::RequestDeleteRange(delete)) => all(&delete.key, &delete.range_end),
        Some(Request::RequestRange(range)) => Query::new(range).visited_keys(reader, few),
        Some(Request::RequestTxn(txn)) => visited_keys(reader, txn, few),
        Some(Request::RequestPut(_)) | None => Ok(1),
    });
    compared.chain(read).sum()
}

/// Whether [`is_answer_too_large`] can be true for these operations. This reads nothing.
#[must_use]
pub fn may_answer_much(published: &Published, request: &TxnRequest) -> bool {
    answer_bytes_max(published, request) > ANSWER_BYTES_MAX as u64
}

/// Whether the answer to a transaction that writes would exceed [`ANSWER_BYTES_MAX`] in this state.
/// The transaction can then be refused before it takes effect. This reads no values, and does not
/// find every such transaction.
///
/// # Errors
///
/// A fault of the engine.
pub fn is_answer_too_large(published: &Published, request: &TxnRequest) -> Result<bool, Fault> {
    Ok(crate::apply::txn::answer_bytes(&published.snapshot.reader(), request)? > ANSWER_BYTES_MAX)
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
    if published.has_former_hash() {
        return former_hash_kv(published, revision);
    }
    Ok(hashed(published, published.snapshot.reader().hash(HashScope::Revision(revision))?))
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
        Some(hash) => Ok(hashed(published, Ok(hash))),
        None => hash_kv(published, revision),
    }
}

/// Like [`hash_kv`], by the rules of releases up to 0.1.2. Members use these rules for the checks
/// among themselves, so that the result does not depend on their releases or on the level.
///
/// # Errors
///
/// A fault of the engine. The inner error is a revision that cannot be read.
pub fn former_hash_kv(
    published: &Published,
    revision: Revision,
) -> Result<Result<HashKvResponse, Refusal>, Fault> {
    Ok(hashed(published, published.snapshot.reader().former_hash(HashScope::Revision(revision))?))
}

/// [`hash_kv`] or [`former_hash_kv`].
pub type HashKv = fn(&Published, Revision) -> Result<Result<HashKvResponse, Refusal>, Fault>;

fn hashed(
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
        let mut is_named = LATER_TABLES.contains(&table);
        if !is_named {
            crc.update(table.name.as_bytes());
        }
        tables::each(published.snapshot.view().as_ref(), table, &mut |key, value| {
            if mem::take(&mut is_named) {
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
/// `published` must be the state that came with [`Applied::compacted`](crate::Applied::compacted);
/// it can be hashed at any later time. `former` is
/// [`Applied::compacted_before`](crate::Applied::compacted_before): the result means nothing if
/// that compaction had not finished. Reads the whole keyspace.
///
/// # Errors
///
/// A fault of the engine. The inner error is a revision that cannot be read.
pub fn hash_compaction(
    published: &Published,
    former: Revision,
) -> Result<Result<HashKvResponse, Refusal>, Fault> {
    let to = published.snapshot.compacted();
    Ok(hashed(
        published,
        published.snapshot.reader().hash(HashScope::BeforeCompaction { former, to })?,
    ))
}

/// The keys that are attached to a lease, in ascending order.
///
/// # Errors
///
/// A fault of the engine.
pub fn lease_keys(published: &Published, id: LeaseId) -> Result<Vec<Bytes>, Fault> {
    let mut keys = Vec::new();
    tables::each_lease_key(published.snapshot.view().as_ref(), id, &[], &mut |key| {
        keys.push(Bytes::copy_from_slice(key));
        Step::Next
    })?;
    Ok(keys)
}
