//! Checks results: all members must have the same ones, and they must be those of the model. No
//! caller may get an answer for which it had no permission.

use std::sync::Arc;

use mvcc::Changes;
use proto::authpb::permission::Type;
use proto::etcdserverpb::HashKvResponse;
use state::auth::{Auth, Caller};
use state::{Completion, Refusal};
use units::{Index, NodeId, Revision};

use super::{Checks, Violation, ensure};
use crate::model::{At, Use, Users};
use crate::workload::{Answer, Query};

/// A read, and the state from which a member has answered it.
#[derive(Clone, Copy)]
pub(crate) struct Read<'a> {
    pub(crate) query: &'a Query,
    pub(crate) caller: Caller<'a>,
    /// The last entry that the member had applied.
    pub(crate) index: Index,
    pub(crate) at: At,
}

impl Checks {
    /// Members must have the same state at the same index.
    pub(crate) fn state(&mut self, node: NodeId, at: Index, hash: u64) -> Result<(), Violation> {
        self.compared += 1;
        let known = *self.states.entry(at).or_insert(hash);
        ensure!(known == hash, "{node} differs from another member after {at}");
        Ok(())
    }

    /// Members with the same content must report the same size, even if crashes have interrupted
    /// their compactions.
    pub(crate) fn size(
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

    /// After an entry, a member must show the same revisions as the model.
    pub(crate) fn shows(&mut self, node: NodeId, index: Index, shown: At) -> Result<(), Violation> {
        self.compared += 1;
        let at = self.model.at(index);
        ensure!(
            self.ignores_model || at == Some(shown),
            "{node} shows {shown:?} after {index}, not {at:?}"
        );
        Ok(())
    }

    /// After an entry, a member must have the same users and roles as the model.
    pub(crate) fn has_users(
        &mut self,
        node: NodeId,
        index: Index,
        auth: &Auth,
    ) -> Result<(), Violation> {
        self.compared += 1;
        let users = self.model.users_at(index);
        ensure!(
            self.ignores_model || users.are_those_of(auth),
            "{node} has the users {auth:?} after {index}, not {users:?}"
        );
        Ok(())
    }

    /// Checks the changes between two revisions: none is missing or repeated, and each is that of
    /// the model.
    pub(crate) fn events(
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
            let told = changes.events.iter().map(|event| &event.encoded);
            let receive_response = self.ignores_model || told.eq(expected);
            ensure!(receive_response, "revision {revision} differs from that of the model");
        }
        ensure!(revision == after, "the store is at {after}, but its changes end at {revision}");
        Ok(())
    }

    /// The result of a command must be that of the model.
    pub(crate) fn completed(
        &mut self,
        node: NodeId,
        completion: &Completion,
    ) -> Result<(), Violation> {
        self.compared += 1;
        let Completion { index, request, result } = completion;
        // The model does not execute membership changes. Their results are compared between
        // members.
        let Some((expected_request, expected)) = self.model.end(*index) else {
            let done = result.is_ok();
            let known = *self.changes.entry(*index).or_insert(done);
            ensure!(known == done, "{node} alone has this result at {index}: {result:?}");
            return Ok(());
        };
        ensure!(
            self.ignores_model || request == expected_request && result == expected,
            "{node} answers {request} at {index} with {result:?}, not {expected:?}"
        );
        Ok(())
    }

    /// The result of a read must be that of the model.
    pub(crate) fn read(
        &mut self,
        node: NodeId,
        read: Read<'_>,
        found: &Result<Answer, Refusal>,
    ) -> Result<(), Violation> {
        if self.ignores_model {
            return Ok(());
        }
        self.compared += 1;
        let Read { query, caller, index, at } = read;
        let uses = match query {
            Query::Range(request) => Use::of_range(request),
            Query::Txn(request) => Use::of_txn(request),
        };
        let permitted = self.model.permits(caller, &uses, index);
        let expected = permitted.and_then(|()| match query {
            Query::Range(request) => self.model.range(request, at).map(Answer::Range),
            Query::Txn(request) => self.model.read(request, at).map(Answer::Txn),
        });
        ensure!(
            *found == expected,
            "{node} answers {query:?} of {caller:?} at {at:?} with {found:?}, not {expected:?}"
        );
        Ok(())
    }

    /// A user must have had permission for all keys of an answer, at some moment since this entry.
    pub(crate) fn was_readable(
        &mut self,
        user: &str,
        answer: &Answer,
        since: Index,
    ) -> Result<(), Violation> {
        self.compared += 1;
        let is_open = |users: &Users| !users.is_enabled;
        if self.ignores_model || self.model.users_since(since).any(is_open) {
            return Ok(());
        }
        let keys = answer.keys();
        let permits = |users: &Users| {
            let mut keys = keys.iter();
            keys.all(|key| users.permit(user, Type::Read, (key, &[])))
        };
        ensure!(
            self.model.users_since(since).any(permits),
            "{user:?} has read {keys:?}, and had no permission for that after {since}"
        );
        Ok(())
    }

    /// A member may renew a lease only for a caller that may write all of its keys.
    pub(crate) fn renewal(
        &mut self,
        node: NodeId,
        (caller, lease): (Caller<'_>, i64),
        (index, permitted): (Index, &Result<(), Refusal>),
    ) -> Result<(), Violation> {
        self.compared += 1;
        let expected = self.model.permits(caller, &[Use::Lease(lease)], index);
        ensure!(
            self.ignores_model || *permitted == expected,
            "{node} answers whether {caller:?} may renew {lease} with {permitted:?}, not \
             {expected:?}"
        );
        Ok(())
    }

    /// Members must return the same hash for the same revisions.
    pub(crate) fn hash(&mut self, node: NodeId, hashed: &HashKvResponse) -> Result<(), Violation> {
        self.compared += 1;
        let of = (hashed.hash_revision, hashed.compact_revision);
        let known = *self.hashes.entry(of).or_insert(hashed.hash);
        ensure!(known == hashed.hash, "{node} and another member have different hashes of {of:?}");
        Ok(())
    }
}
