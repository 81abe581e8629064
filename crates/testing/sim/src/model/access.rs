//! Permission checks in the reference model: lists the keys that a request reads and writes, and
//! checks that its caller may access all of them.

use proto::authpb::permission::Type;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use state::auth::Caller;
use state::{Command, Refusal};
use units::Index;

use super::Model;

/// An access to keys that requires permission.
#[derive(Clone, Copy)]
pub(crate) enum KeyAccess<'a> {
    /// All keys of an interval are read or written.
    Keys(Type, &'a [u8], &'a [u8]),
    /// All keys that are attached to a lease are written.
    Lease(i64),
}

impl Model {
    /// Checks that a caller may make these accesses in the state at the index `after`.
    pub(crate) fn check_access(
        &self,
        caller: Caller<'_>,
        accesses: &[KeyAccess<'_>],
        after: Index,
    ) -> Result<(), Refusal> {
        let users = self.users_at(after);
        if !users.is_enabled {
            return Ok(());
        }
        for one in accesses {
            match *one {
                KeyAccess::Keys(access, key, end) => users.check(caller, access, (key, end))?,
                // An administrator may revoke any lease, even with a token from an old auth
                // revision.
                KeyAccess::Lease(_) if users.check_root(caller.user).is_ok() => {}
                KeyAccess::Lease(id) => {
                    let newest = self.revisions_at(after).expect("the entry is committed").newest;
                    let all = self.keyspace.live_records(&[], &[0], newest);
                    for record in all.filter(|record| record.lease == id) {
                        users.check(caller, Type::Write, (&record.key, &[]))?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl<'a> KeyAccess<'a> {
    pub(super) fn for_command(command: &'a Command) -> Vec<Self> {
        let Command { put, txn, delete_range, lease_revoke, .. } = command;
        let put = put.iter().flat_map(Self::for_put);
        let txn = txn.iter().flat_map(Self::for_txn);
        let deletion = delete_range.iter().flat_map(Self::for_delete);
        let revocation = lease_revoke.iter().map(|request| Self::Lease(request.id));
        put.chain(txn).chain(deletion).chain(revocation).collect()
    }

    pub(crate) fn for_range(request: &'a RangeRequest) -> Vec<Self> {
        vec![Self::Keys(Type::Read, &request.key, &request.range_end)]
    }

    /// Returns the accesses of a transaction. Both branches count, because the caller's permission
    /// must not depend on the result of the comparisons.
    pub(crate) fn for_txn(request: &'a TxnRequest) -> Vec<Self> {
        let compares = request.compare.iter();
        let compares = compares.map(|one| Self::Keys(Type::Read, &one.key, &one.range_end));
        let operations = request.success.iter().chain(&request.failure);
        compares.chain(operations.flat_map(Self::for_operation)).collect()
    }

    fn for_operation(operation: &'a RequestOp) -> Vec<Self> {
        match &operation.request {
            Some(Request::RequestRange(request)) => Self::for_range(request),
            Some(Request::RequestPut(request)) => Self::for_put(request),
            Some(Request::RequestDeleteRange(request)) => Self::for_delete(request),
            Some(Request::RequestTxn(request)) => Self::for_txn(request),
            None => Vec::new(),
        }
    }

    fn for_put(request: &'a PutRequest) -> Vec<Self> {
        let mut accesses = vec![Self::Keys(Type::Write, &request.key, &[])];
        if request.prev_kv {
            accesses.push(Self::Keys(Type::Read, &request.key, &[]));
        }
        // Without this, a caller could attach a key to a lease that it may not revoke.
        if request.lease != 0 {
            accesses.push(Self::Lease(request.lease));
        }
        accesses
    }

    fn for_delete(request: &'a DeleteRangeRequest) -> Vec<Self> {
        let DeleteRangeRequest { key, range_end, prev_kv } = request;
        let mut accesses = vec![Self::Keys(Type::Write, key, range_end)];
        if *prev_kv {
            accesses.push(Self::Keys(Type::Read, key, range_end));
        }
        accesses
    }
}
