//! Transactions: comparisons, and the operations that depend on them.

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare as CompareMessage, RequestOp, TxnRequest};

use crate::keys::Keys;
use crate::kv::{Delete, Get, Put};

/// How the stored value must relate to the given one.
pub use proto::etcdserverpb::compare::CompareResult as Relation;

/// A transaction. If all comparisons hold, the [`then`](Self::then) operations run, and otherwise
/// the [`otherwise`](Self::otherwise) operations. All its changes get the same revision.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct Txn(pub(crate) TxnRequest);

impl Txn {
    /// Creates an empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds comparisons.
    pub fn when(mut self, compares: impl IntoIterator<Item = Compare>) -> Self {
        self.0.compare.extend(compares.into_iter().map(|compare| compare.0));
        self
    }

    /// Adds operations that run if all comparisons hold.
    pub fn then(mut self, operations: impl IntoIterator<Item = Operation>) -> Self {
        self.0.success.extend(operations.into_iter().map(|operation| operation.0));
        self
    }

    /// Adds operations that run if a comparison does not hold.
    pub fn otherwise(mut self, operations: impl IntoIterator<Item = Operation>) -> Self {
        self.0.failure.extend(operations.into_iter().map(|operation| operation.0));
        self
    }
}

/// An operation in a transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct Operation(RequestOp);

impl From<Get> for Operation {
    fn from(get: Get) -> Self {
        Self(RequestOp { request: Some(Request::RequestRange(get.0)) })
    }
}

impl From<Put> for Operation {
    fn from(put: Put) -> Self {
        Self(RequestOp { request: Some(Request::RequestPut(put.0)) })
    }
}

impl From<Delete> for Operation {
    fn from(delete: Delete) -> Self {
        Self(RequestOp { request: Some(Request::RequestDeleteRange(delete.0)) })
    }
}

impl From<Txn> for Operation {
    fn from(txn: Txn) -> Self {
        Self(RequestOp { request: Some(Request::RequestTxn(txn.0)) })
    }
}

/// A comparison in a transaction. For a key range, it must hold for every key in the range.
#[derive(Clone, Debug, PartialEq)]
pub struct Compare(pub(crate) CompareMessage);

impl Compare {
    /// Compares the key's version: the number of writes since it was created, or 0 if it does not
    /// exist.
    pub fn version(keys: impl Into<Keys>, relation: Relation, version: i64) -> Self {
        Self::new(keys, relation, CompareTarget::Version, TargetUnion::Version(version))
    }

    /// Compares the revision that created the key, which is 0 if it does not exist.
    pub fn create_revision(keys: impl Into<Keys>, relation: Relation, revision: i64) -> Self {
        Self::new(keys, relation, CompareTarget::Create, TargetUnion::CreateRevision(revision))
    }

    /// Compares the revision that last modified the key, which is 0 if it does not exist.
    pub fn mod_revision(keys: impl Into<Keys>, relation: Relation, revision: i64) -> Self {
        Self::new(keys, relation, CompareTarget::Mod, TargetUnion::ModRevision(revision))
    }

    /// Compares the key's value. If the key does not exist, the comparison is always false.
    pub fn value(keys: impl Into<Keys>, relation: Relation, value: impl Into<Bytes>) -> Self {
        Self::new(keys, relation, CompareTarget::Value, TargetUnion::Value(value.into()))
    }

    /// Compares the key's lease ID, which is 0 if it has no lease or does not exist.
    pub fn lease(keys: impl Into<Keys>, relation: Relation, lease: i64) -> Self {
        Self::new(keys, relation, CompareTarget::Lease, TargetUnion::Lease(lease))
    }

    fn new(
        keys: impl Into<Keys>,
        relation: CompareResult,
        target: CompareTarget,
        target_union: TargetUnion,
    ) -> Self {
        let Keys { key, range_end } = keys.into();
        Self(CompareMessage {
            result: relation.into(),
            target: target.into(),
            key,
            range_end,
            target_union: Some(target_union),
        })
    }
}
