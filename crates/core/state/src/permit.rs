//! Permission checks for reads and commands. They run in etcd's order, because the order determines
//! which error a caller gets.
//!
//! Commands are checked when they are applied, so that all members make the same decision. A read
//! is checked against the same immutable [`Published`] state that it reads from, so the permissions
//! and the keys are from the same point in time.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::cell::RefCell;

use auth::{Access, Auth, Caller, TreeOrder};
use backend::{Fault, Step, View};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use units::{Index, LeaseId, injected_bug};

use crate::Command;
use crate::codec::operation::CommandOp;
use crate::level::{Level, Version};
use crate::published::Published;
use crate::refusal::Refusal;
use crate::tables::for_each_attached_key;

/// The result of a permission check. The inner error is a denial.
type PermissionResult = Result<Result<(), Refusal>, Fault>;

/// Checks that the caller may read a range.
///
/// # Errors
///
/// Fails if the caller may not read all keys in the range.
pub fn range(
    published: &Published,
    caller: Caller<'_>,
    request: &RangeRequest,
) -> Result<(), Refusal> {
    let keys = (&request.key[..], &request.range_end[..]);
    Ok(published.auth.check_as_etcd(caller, Access::Read, keys, TreeOrder::ByKeyAndEnd)?)
}

/// Checks that the caller may run a transaction: its comparisons, and the operations of both
/// branches.
///
/// # Errors
///
/// Fails if the storage engine does. The inner error means that the caller lacks permission for a
/// comparison or an operation.
pub fn txn(published: &Published, caller: Caller<'_>, request: &TxnRequest) -> PermissionResult {
    let view = published.snapshot.view();
    let mut writers = LeaseWriterCache::default();
    into_permission_result(
        PermissionChecker::new(&published.auth, caller, &**view, &mut writers).check_txn(request),
    )
}

/// Checks that the caller may access all keys that are attached to a lease.
///
/// # Errors
///
/// Fails if the storage engine does. The inner error means that the caller may not access one of
/// the keys.
pub fn lease(
    published: &Published,
    caller: Caller<'_>,
    access: Access,
    id: LeaseId,
) -> Result<Result<LeasePermit, Refusal>, Fault> {
    let auth = &published.auth;
    let view = published.snapshot.view();
    let mut writers = LeaseWriterCache::default();
    let result = into_permission_result(
        PermissionChecker::new(auth, caller, &**view, &mut writers).check_lease(access, id),
    )?;
    let revision = auth.is_enabled().then(|| auth.revision());
    Ok(result.map(|()| LeasePermit {
        id,
        auth_revision: revision,
        applied: published.applied.index,
    }))
}

/// Proof that a user may access all keys of a lease. It avoids checking each key again, until the
/// lease gains a key, or users or roles change.
#[derive(Clone, Copy, Debug)]
pub struct LeasePermit {
    id: LeaseId,
    /// The auth revision at the time of the check; `None` if authentication was disabled.
    auth_revision: Option<u64>,
    /// The applied index at the time of the check.
    applied: Index,
}

impl LeasePermit {
    /// Returns whether the permit is still valid in `published`, which must not be older than the
    /// state that was checked. `caller` must be the same user.
    #[must_use]
    pub fn is_valid(&self, published: &Published, caller: Caller<'_>) -> bool {
        // Enabling authentication does not always change the auth revision. So a permit that was
        // issued while it was disabled has no revision, and never matches.
        let revision = published.auth.revision();
        self.auth_revision == Some(revision)
            && caller.revision >= revision
            && !published.last_attached.has_new_keys_since(self.id, self.applied)
    }
}

/// Caches, for each lease, the last user that put a key with it. That user may write all keys of
/// the lease, so its next put with the lease can skip checking them. A lease can have many keys.
#[derive(Debug, Default)]
pub(crate) struct LeaseWriterCache(BTreeMap<LeaseId, LeaseWriter>);

impl LeaseWriterCache {
    /// Invalidates the entry of a lease that gains a key without a permission check.
    pub(crate) fn invalidate(&mut self, id: LeaseId) {
        self.0.remove(&id);
    }
}

#[derive(Debug)]
struct LeaseWriter {
    user: String,
    /// The auth revision at which the user was checked.
    auth_revision: u64,
}

/// The maximum number of cached leases, which take less than 10 MB. When the cache is full it is
/// cleared, and the keys of every lease are checked again.
const LEASE_WRITERS_MAX: usize = 1 << 16;

/// The variant of the permission rules in use. It depends on the command [`Level`], because all
/// members must make the same decisions as the oldest release among them.
#[derive(Clone, Copy)]
pub(crate) enum PermissionRules {
    /// An older etcdd rule: a permission with an empty key starts at the lowest key.
    FromEmptyKey,
    /// An older etcdd rule: a range whose end precedes its key needs permission only for that key.
    KeyOfReversedRange,
    /// etcd's rules. They depend on how etcd sorts its interval tree of permissions, which changed
    /// in 3.7.
    Etcd(TreeOrder),
}

impl PermissionRules {
    /// Returns the rules for a cluster at this level. `mixed_version` is the etcd version that may
    /// join the cluster, or `None` if only etcdd may.
    pub(crate) fn of(level: Level, mixed_version: Option<Version>) -> Self {
        match mixed_version {
            Some(version) if version < Version::etcd(7) => Self::Etcd(TreeOrder::ByKey),
            None if !level.has_imported_rules() => Self::FromEmptyKey,
            None if level < Level::CORRECTED => Self::KeyOfReversedRange,
            Some(_) | None => Self::Etcd(TreeOrder::ByKeyAndEnd),
        }
    }
}

/// Checks a command for the user that is named in its header.
pub(crate) fn command(
    auth: &Auth,
    rules: PermissionRules,
    command: &Command,
    view: &dyn View,
    writers: &mut LeaseWriterCache,
) -> PermissionResult {
    let (user, revision) = match &command.header {
        Some(header) => (header.username.as_str(), header.auth_revision),
        None => ("", 0),
    };
    let checker = PermissionChecker::new(auth, Caller { user, revision }, view, writers);
    into_permission_result(PermissionChecker { rules, ..checker }.check_command(command))
}

/// Why a check did not pass. One error type lets the checks use `?`.
enum CheckFailure {
    Fault(Fault),
    Refused(Refusal),
}

impl From<Fault> for CheckFailure {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl From<auth::AuthRefusal> for CheckFailure {
    fn from(refusal: auth::AuthRefusal) -> Self {
        Self::Refused(refusal.into())
    }
}

fn into_permission_result(result: Result<(), CheckFailure>) -> PermissionResult {
    match result {
        Ok(()) => Ok(Ok(())),
        Err(CheckFailure::Refused(refusal)) => Ok(Err(refusal)),
        Err(CheckFailure::Fault(fault)) => Err(fault),
    }
}

/// Checks one caller's request against one state.
struct PermissionChecker<'a> {
    auth: &'a Auth,
    caller: Caller<'a>,
    view: &'a dyn View,
    writers: RefCell<&'a mut LeaseWriterCache>,
    /// Reads always use the newest rules, because no other member has to reach the same decision.
    rules: PermissionRules,
}

impl<'a> PermissionChecker<'a> {
    fn new(
        auth: &'a Auth,
        caller: Caller<'a>,
        view: &'a dyn View,
        writers: &'a mut LeaseWriterCache,
    ) -> Self {
        Self {
            auth,
            caller,
            view,
            writers: RefCell::new(writers),
            rules: PermissionRules::of(Level::NEWEST, None),
        }
    }

    fn check_command(&self, command: &Command) -> Result<(), CheckFailure> {
        match CommandOp::of(command) {
            CommandOp::Put(request) => self.check_put(request),
            CommandOp::Txn(request) => self.check_txn(request),
            CommandOp::DeleteRange(request) => {
                self.check_keys(Access::Write, &request.key, &request.range_end)?;
                self.check_prev_kv(request)
            }
            CommandOp::Range(request) => {
                self.check_keys(Access::Read, &request.key, &request.range_end)
            }
            CommandOp::Revoke(request) => self.check_lease(Access::Write, LeaseId(request.id)),
            CommandOp::ChangeLimits(_) | CommandOp::ChangeUsers(_) => {
                Ok(self.auth.check_root(self.caller.user)?)
            }
            // Either the member that received the request has already checked it, or a member
            // issued the command itself.
            _ => Ok(()),
        }
    }

    fn check_txn(&self, request: &TxnRequest) -> Result<(), CheckFailure> {
        for compare in &request.compare {
            self.check_keys(Access::Read, &compare.key, &compare.range_end)?;
        }
        // Both branches are checked, so that the decision does not depend on the result of the
        // comparisons.
        self.check_ops(&request.success)?;
        if injected_bug!(FailureBranchUnchecked) {
            Ok(())
        } else {
            self.check_ops(&request.failure)
        }
    }

    fn check_ops(&self, ops: &[RequestOp]) -> Result<(), CheckFailure> {
        ops.iter().try_for_each(|op| match &op.request {
            Some(Request::RequestRange(request)) => {
                self.check_keys(Access::Read, &request.key, &request.range_end)
            }
            Some(Request::RequestPut(request)) => self.check_put(request),
            Some(Request::RequestDeleteRange(request)) => {
                self.check_prev_kv(request)?;
                self.check_keys(Access::Write, &request.key, &request.range_end)
            }
            Some(Request::RequestTxn(request)) => self.check_txn(request),
            None => Ok(()),
        })
    }

    fn check_put(&self, request: &PutRequest) -> Result<(), CheckFailure> {
        self.check_keys(Access::Write, &request.key, &[])?;
        self.check_attach(LeaseId(request.lease))?;
        if request.prev_kv { self.check_keys(Access::Read, &request.key, &[]) } else { Ok(()) }
    }

    /// Checks that the caller may write all keys of a lease before attaching another key to it.
    /// Otherwise the caller could keep the lease's owner from revoking it, because a revocation
    /// needs write access to the new key too.
    fn check_attach(&self, id: LeaseId) -> Result<(), CheckFailure> {
        if id == LeaseId::NONE {
            return Ok(());
        }
        let user = self.caller.user;
        let revision = self.auth.revision();
        let mut writers = self.writers.borrow_mut();
        let LeaseWriterCache(writers) = &mut **writers;
        let is_cached_caller =
            |writer: &LeaseWriter| writer.user == user && writer.auth_revision == revision;
        if writers.get(&id).is_some_and(is_cached_caller) {
            return Ok(());
        }
        self.check_lease(Access::Write, id)?;
        if writers.len() >= LEASE_WRITERS_MAX {
            writers.clear();
        }
        // Replace the cached user, because the lease may now gain keys that the previous user
        // cannot write.
        writers.insert(id, LeaseWriter { user: user.into(), auth_revision: revision });
        Ok(())
    }

    /// Checks that the caller may read the deleted keys, if it requests them with `prev_kv`.
    fn check_prev_kv(&self, request: &DeleteRangeRequest) -> Result<(), CheckFailure> {
        if request.prev_kv {
            self.check_keys(Access::Read, &request.key, &request.range_end)
        } else {
            Ok(())
        }
    }

    fn check_lease(&self, access: Access, id: LeaseId) -> Result<(), CheckFailure> {
        // `check_root` also succeeds if authentication is disabled.
        if id == LeaseId::NONE || self.auth.check_root(self.caller.user).is_ok() {
            return Ok(());
        }
        let mut result = Ok(());
        for_each_attached_key(self.view, id, &[], &mut |key| {
            result = self.check_keys(access, key, &[]);
            if result.is_ok() { Step::Next } else { Step::Stop }
        })?;
        result
    }

    fn check_keys(&self, access: Access, key: &[u8], range_end: &[u8]) -> Result<(), CheckFailure> {
        let Self { auth, caller, .. } = *self;
        Ok(match self.rules {
            PermissionRules::FromEmptyKey => {
                auth.check_from_empty_key(caller, access, key, range_end)
            }
            PermissionRules::KeyOfReversedRange => auth.check(caller, access, key, range_end),
            PermissionRules::Etcd(order) => {
                auth.check_as_etcd(caller, access, (key, range_end), order)
            }
        }?)
    }
}
