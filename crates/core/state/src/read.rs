//! Reads of the published state, on any thread.

use alloc::vec::Vec;
use core::mem;

use backend::{Fault, Step};
use bytes::Bytes;
use mvcc::{Crc32c, HashScope, Interval, Usage};
use proto::V2_PROBE_REVISION;
use proto::etcdserverpb::{HashKvResponse, RangeRequest, TxnRequest};
use proto::inspectpb::{UsageRequest, UsageResponse};
use proto::spliced::{RangeResponse, TxnResponse};
use units::{LeaseId, Revision};

use crate::answer::ANSWER_BYTES_MAX;
use crate::outcome::{Refusal, header};
use crate::published::Published;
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
    crate::range::range(&published.snapshot.reader(), request)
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
        Ok(at) => reader.usage(&interval, at)?,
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
    crate::txn::read(&published.snapshot.reader(), request)
}

/// Whether [`is_answer_too_large`] can be true for these operations. This reads nothing.
#[must_use]
pub fn may_answer_much(published: &Published, request: &TxnRequest) -> bool {
    let bytes_max = published.snapshot.size().saturating_mul(crate::txn::answer_factor(request));
    bytes_max > ANSWER_BYTES_MAX as u64
}

/// Whether the answer to a transaction that writes would exceed [`ANSWER_BYTES_MAX`] in this state.
/// The transaction can then be refused before it takes effect. This reads no values, and does not
/// find every such transaction.
///
/// # Errors
///
/// A fault of the engine.
pub fn is_answer_too_large(published: &Published, request: &TxnRequest) -> Result<bool, Fault> {
    crate::txn::is_answer_too_large(&published.snapshot.reader(), request)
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
    hash(published, HashScope::Revision(revision))
}

fn hash(published: &Published, scope: HashScope) -> Result<Result<HashKvResponse, Refusal>, Fault> {
    let hash = published.snapshot.reader().hash(scope)?;
    Ok(hash.map_err(Refusal::from).map(|hash| HashKvResponse {
        header: header(published.snapshot.revision()),
        hash: hash.hash,
        compact_revision: hash.compacted.0,
        hash_revision: hash.revision.0,
    }))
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
    let keyspace = match published.snapshot.reader().hash(HashScope::Revision(Revision(0)))? {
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
    hash(published, HashScope::BeforeCompaction { former, to })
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
