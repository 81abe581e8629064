//! Checks that all members have the same state and return the same results as the reference model,
//! and that no caller receives data without permission.

use std::sync::Arc;

use mvcc::Changes;
use proto::authpb::permission::Type;
use proto::etcdserverpb::HashKvResponse;
use state::auth::{Auth, Caller};
use state::{Completion, Refusal};
use units::{Index, NodeId, Revision};

use super::{Checks, Violation, ensure};
use crate::model::{AuthModel, KeyAccess, RevisionRange};
use crate::workload::{Query, QueryResponse};

/// A read, and the state from which a member served it.
#[derive(Clone, Copy)]
pub(crate) struct ServedRead<'a> {
    pub(crate) query: &'a Query,
    pub(crate) caller: Caller<'a>,
    /// The last entry that the member had applied.
    pub(crate) index: Index,
    pub(crate) revisions: RevisionRange,
}

impl Checks {
    /// Checks that all members have the same state at the same index.
    pub(crate) fn check_state_hash(
        &mut self,
        node: NodeId,
        at: Index,
        hash: u64,
    ) -> Result<(), Violation> {
        self.compared += 1;
        let known = *self.state_hashes.entry(at).or_insert(hash);
        ensure!(known == hash, "{node} differs from another member after {at}");
        Ok(())
    }

    /// Checks that members with the same content report the same size, even if crashes have
    /// interrupted their compactions.
    pub(crate) fn check_size(
        &mut self,
        node: NodeId,
        content: (Index, Revision),
        size: u64,
    ) -> Result<(), Violation> {
        self.compared += 1;
        let known = *self.sizes.entry(content).or_insert(size);
        ensure!(known == size, "{node} counts {size} bytes at {content:?}, another member {known}");
        Ok(())
    }

    /// Checks that a member has the same current and compacted revision as the model at `index`.
    pub(crate) fn check_revisions(
        &mut self,
        node: NodeId,
        index: Index,
        actual: RevisionRange,
    ) -> Result<(), Violation> {
        self.compared += 1;
        let expected = self.model.revisions_at(index);
        ensure!(
            self.ignores_model || expected == Some(actual),
            "{node} shows {actual:?} after {index}, not {expected:?}"
        );
        Ok(())
    }

    /// Checks that a member has the same users and roles as the model at `index`.
    pub(crate) fn check_users(
        &mut self,
        node: NodeId,
        index: Index,
        auth: &Auth,
    ) -> Result<(), Violation> {
        self.compared += 1;
        let users = self.model.users_at(index);
        ensure!(
            self.ignores_model || users.matches(auth),
            "{node} has the users {auth:?} after {index}, not {users:?}"
        );
        Ok(())
    }

    /// Checks the changes between two revisions: none is missing or repeated, and each matches the
    /// model.
    pub(crate) fn check_events(
        &mut self,
        before: Revision,
        events: &[Arc<Changes>],
        after: Revision,
    ) -> Result<(), Violation> {
        let mut revision = before;
        for changes in events {
            self.compared += 1;
            revision = revision.next();
            ensure!(changes.revision == revision, "{} follows {before}", changes.revision);
            let expected = self.model.keyspace.changes(revision.0).iter().map(|one| &one.event);
            let actual = changes.events.iter().map(|event| &event.encoded);
            let matches_model = self.ignores_model || actual.eq(expected);
            ensure!(matches_model, "revision {revision} differs from that of the model");
        }
        ensure!(revision == after, "the store is at {after}, but its changes end at {revision}");
        Ok(())
    }

    /// Checks that the result of a command matches the model.
    pub(crate) fn check_completion(
        &mut self,
        node: NodeId,
        completion: &Completion,
    ) -> Result<(), Violation> {
        self.compared += 1;
        let Completion { index, request, result } = completion;
        // The model does not execute membership changes. Their results are compared between
        // members.
        let Some((expected_request, expected)) = self.model.result_at(*index) else {
            let done = result.is_ok();
            let known = *self.conf_changes.entry(*index).or_insert(done);
            ensure!(known == done, "{node} alone has this result at {index}: {result:?}");
            return Ok(());
        };
        ensure!(
            self.ignores_model || request == expected_request && result == expected,
            "{node} answers {request} at {index} with {result:?}, not {expected:?}"
        );
        Ok(())
    }

    /// Checks that the result of a read matches the model.
    pub(crate) fn check_read(
        &mut self,
        node: NodeId,
        read: ServedRead<'_>,
        found: &Result<QueryResponse, Refusal>,
    ) -> Result<(), Violation> {
        if self.ignores_model {
            return Ok(());
        }
        self.compared += 1;
        let ServedRead { query, caller, index, revisions } = read;
        let uses = match query {
            Query::Range(request) => KeyAccess::for_range(request),
            Query::Txn(request) => KeyAccess::for_txn(request),
        };
        let permitted = self.model.check_access(caller, &uses, index);
        let expected = permitted.and_then(|()| match query {
            Query::Range(request) => self.model.range(request, revisions).map(QueryResponse::Range),
            Query::Txn(request) => self.model.read_txn(request, revisions).map(QueryResponse::Txn),
        });
        ensure!(
            *found == expected,
            "{node} answers {query:?} of {caller:?} at {revisions:?} with {found:?}, not \
             {expected:?}"
        );
        Ok(())
    }

    /// Checks that the user was allowed to read all keys in the response, at index `since` or at
    /// some later index.
    pub(crate) fn check_readable(
        &mut self,
        user: &str,
        response: &QueryResponse,
        since: Index,
    ) -> Result<(), Violation> {
        self.compared += 1;
        let is_auth_disabled = |users: &AuthModel| !users.is_enabled;
        if self.ignores_model || self.model.users_since(since).any(is_auth_disabled) {
            return Ok(());
        }
        let keys = response.keys();
        let permits = |users: &AuthModel| {
            let mut keys = keys.iter();
            keys.all(|key| users.is_permitted(user, Type::Read, (key, &[])))
        };
        ensure!(
            self.model.users_since(since).any(permits),
            "{user:?} has read {keys:?}, and had no permission for that after {since}"
        );
        Ok(())
    }

    /// Checks that a member renews a lease only for a caller that may write all of its keys.
    pub(crate) fn check_renewal_permission(
        &mut self,
        node: NodeId,
        (caller, lease): (Caller<'_>, i64),
        (index, permitted): (Index, &Result<(), Refusal>),
    ) -> Result<(), Violation> {
        self.compared += 1;
        let expected = self.model.check_access(caller, &[KeyAccess::Lease(lease)], index);
        ensure!(
            self.ignores_model || *permitted == expected,
            "{node} answers whether {caller:?} may renew {lease} with {permitted:?}, not \
             {expected:?}"
        );
        Ok(())
    }

    /// Checks that all members return the same `HashKV` result for the same revisions.
    pub(crate) fn check_kv_hash(
        &mut self,
        node: NodeId,
        hashed: &HashKvResponse,
    ) -> Result<(), Violation> {
        self.compared += 1;
        let revisions = (hashed.hash_revision, hashed.compact_revision);
        let known = *self.kv_hashes.entry(revisions).or_insert(hashed.hash);
        ensure!(
            known == hashed.hash,
            "{node} and another member have different hashes of {revisions:?}"
        );
        Ok(())
    }
}
