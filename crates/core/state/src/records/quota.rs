//! The storage quota, which limits the total amount of stored data.

use mvcc::Store;
use proto::autopilotpb::Registry;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use v2store::Summary;

use crate::Command;
use crate::codec::operation::CommandOp;

/// The overhead of a put in addition to its key and value, in bytes, by etcd's estimate.
const PUT_OVERHEAD: u64 = 256;
/// The size of a lease in bytes, by etcd's estimate.
const LEASE_COST: u64 = 64;
/// A fixed allowance for members, alarms and versions. It keeps the size of an empty store above 0,
/// because some tools divide by that size.
const BASE_BYTES: u64 = 4 << 10;

/// A limit on the size of live data and history. It does not apply to the size of the engine's
/// files, because they shrink only when the engine merges them. A member would otherwise keep
/// refusing writes for some time after a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StorageQuota {
    /// The limit in bytes; `None` for no limit.
    pub bytes_max: Option<u64>,
}

impl StorageQuota {
    /// Returns the cluster-wide quota if one is set, and otherwise this quota. Cluster-wide
    /// settings are stored in `registry`, which is part of the replicated state.
    #[must_use]
    pub fn or_shared(self, registry: &Registry) -> Self {
        registry.quota_bytes.map_or(self, |bytes| Self { bytes_max: bytes.try_into().ok() })
    }

    /// Returns whether a command of this `cost` (the bytes that it may add) is allowed when `bytes`
    /// are stored. A command with no cost is always allowed, because such commands are needed to
    /// free space.
    #[must_use]
    pub fn allows(&self, bytes: u64, cost: u64) -> bool {
        cost == 0 || self.bytes_max.is_none_or(|max| bytes.saturating_add(cost) < max)
    }
}

/// Returns the size to which the quota applies, given the keyspace, the number of leases and the v2
/// store.
pub(crate) fn size(store: &Store, leases: usize, v2: Summary) -> u64 {
    BASE_BYTES + store.size + leases as u64 * LEASE_COST + v2.bytes
}

/// Returns the maximum number of bytes that a command adds, by etcd's estimate.
#[must_use]
pub fn cost(command: &Command) -> u64 {
    match CommandOp::of(command) {
        CommandOp::Put(put) => put_cost(put),
        CommandOp::Txn(txn) => txn_cost(txn),
        CommandOp::Grant(_) => LEASE_COST,
        CommandOp::V2(write) => write.stored_bytes().map_or(0, |bytes| PUT_OVERHEAD + bytes),
        _ => 0,
    }
}

/// Returns the cost of the more expensive branch.
pub(crate) fn txn_cost(txn: &TxnRequest) -> u64 {
    let branch = |ops: &[RequestOp]| ops.iter().map(op_cost).sum::<u64>();
    branch(&txn.success).max(branch(&txn.failure))
}

fn op_cost(op: &RequestOp) -> u64 {
    match &op.request {
        Some(Request::RequestPut(put)) => put_cost(put),
        Some(Request::RequestTxn(txn)) => txn_cost(txn),
        Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
    }
}

fn put_cost(put: &PutRequest) -> u64 {
    PUT_OVERHEAD + put.key.len() as u64 + put.value.len() as u64
}
