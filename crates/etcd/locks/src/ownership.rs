//! The key through which a session holds a lock or leads an election.

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, RequestOp, TxnRequest, TxnResponse};

use crate::keyspace::Keyspace;
use crate::pending::DetachOnDrop;

/// The key through which a session holds a lock or leads an election. The session loses ownership
/// when the key is deleted, for example because its lease has expired. Dropping this value does not
/// release it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use = "the lock or the election stays occupied until the key is deleted"]
pub struct Ownership {
    /// The key: `<name>/<lease ID in hex>`.
    pub key: Bytes,
    /// The key's create revision. Sessions are served in the order of these revisions.
    pub revision: i64,
    /// The session's lease. The key is deleted when the lease ends.
    pub lease: i64,
}

impl Ownership {
    /// Returns a comparison that holds as long as the session has this ownership. A transaction
    /// that includes it changes nothing once the lock is lost.
    pub fn compare(&self) -> Compare {
        created_at(self.key.clone(), self.revision)
    }

    /// Deletes the key if the session still has this ownership. The deletion happens even if the
    /// future is dropped.
    pub(crate) fn delete_key<'a, K: Keyspace>(
        &self,
        keyspace: &'a K,
    ) -> DetachOnDrop<'a, K, Result<TxnResponse, K::Error>> {
        let ownership = self.clone();
        let owned_keyspace = keyspace.clone();
        DetachOnDrop::new(keyspace, self.key.clone(), async move {
            let key = ownership.key.clone();
            let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
            ownership.execute_if_owner(&owned_keyspace, Request::RequestDeleteRange(delete)).await
        })
    }

    /// Executes an operation if the session still has this ownership.
    pub(crate) async fn execute_if_owner<K: Keyspace>(
        &self,
        keyspace: &K,
        request: Request,
    ) -> Result<TxnResponse, K::Error> {
        let compare = vec![self.compare()];
        let success = vec![operation(request)];
        keyspace.txn(TxnRequest { compare, success, ..TxnRequest::default() }).await
    }
}

/// Returns a comparison that holds if the key's create revision is `revision`. Revision 0 means
/// that the key does not exist.
pub(crate) fn created_at(key: Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key,
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    }
}

pub(crate) fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}
