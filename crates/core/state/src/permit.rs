//! Whether a caller may make a request. The order of the checks is etcd's, because it decides which
//! error a caller gets.
//!
//! Commands are checked when they are applied, so that all members decide alike. Reads are checked
//! on the published state that they use. If that state permits a read, the caller could read these
//! keys at that time.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::cell::RefCell;

use auth::{Access, Auth, Caller, TreeOrder};
use backend::{Fault, Step, View};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use units::{Index, LeaseId, planted};

use crate::Command;
use crate::codec::operation::CommandOp;
use crate::level::{Level, Version};
use crate::published::Published;
use crate::refusal::Refusal;
use crate::tables::for_each_attached_key;

/// The result of a check. The outer error is a fault of the engine.
type PermissionResult = Result<Result<(), Refusal>, Fault>;

/// Checks a range.
///
/// # Errors
///
/// When the caller may not read all of its keys.
pub fn range(
    published: &Published,
    caller: Caller<'_>,
    request: &RangeRequest,
) -> Result<(), Refusal> {
    let keys = (&request.key[..], &request.range_end[..]);
    Ok(published.auth.check_as_etcd(caller, Access::Read, keys, TreeOrder::ByKeyAndEnd)?)
}

/// Checks a transaction: the comparisons, and the operations of both branches.
///
/// # Errors
///
/// A fault of the engine. The inner error means that the caller may not do one of them.
pub fn txn(published: &Published, caller: Caller<'_>, request: &TxnRequest) -> PermissionResult {
    let (view, mut writers) = (published.snapshot.view(), LeaseWriterCache::default());
    split_failure(
        PermissionChecker::new(&published.auth, caller, &**view, &mut writers).check_txn(request),
    )
}

/// Checks that a caller can access all keys that are attached to a lease.
///
/// # Errors
///
/// A fault of the engine. The inner error means that the caller may not access one of them.
pub fn lease(
    published: &Published,
    caller: Caller<'_>,
    access: Access,
    id: LeaseId,
) -> Result<Result<LeasePermit, Refusal>, Fault> {
    let (auth, view, mut writers) =
        (&published.auth, published.snapshot.view(), LeaseWriterCache::default());
    let checked = split_failure(
        PermissionChecker::new(auth, caller, &**view, &mut writers).check_lease(access, id),
    )?;
    let revision = auth.is_enabled().then(|| auth.revision());
    Ok(checked.map(|()| LeasePermit { id, revision, applied: published.applied.index }))
}

/// The result of a check of a lease's keys that has passed. It lets the same user access them again
/// without another look at each key, until the lease gets a key or users or roles change.
#[derive(Clone, Copy, Debug)]
pub struct LeasePermit {
    id: LeaseId,
    /// The revision of users and roles; `None` if authentication was disabled.
    revision: Option<u64>,
    /// The last entry before the check.
    applied: Index,
}

impl LeasePermit {
    /// Whether the check need not be repeated on this state, which must not be older than that of
    /// the check. `caller` must have the same name as then.
    #[must_use]
    pub fn is_valid(&self, published: &Published, caller: Caller<'_>) -> bool {
        // Authentication can be enabled without a new revision. A permit from before, when nothing
        // was checked, has no revision.
        let revision = published.auth.revision();
        self.revision == Some(revision)
            && caller.revision >= revision
            && !published.last_attached.has_new_keys_since(self.id, self.applied)
    }
}

/// For each lease, the user that has last used it for a put. This user can write all keys of the
/// lease, so its next put with the lease needs no look at these keys. There may be many.
#[derive(Debug, Default)]
pub(crate) struct LeaseWriterCache(BTreeMap<LeaseId, LeaseWriter>);

impl LeaseWriterCache {
    /// Forgets the user of a lease that gets a key without a check.
    pub(crate) fn forget(&mut self, id: LeaseId) {
        self.0.remove(&id);
    }
}

#[derive(Debug)]
struct LeaseWriter {
    user: String,
    /// The revision of users and roles at which this was checked.
    revision: u64,
}

/// The most leases for which the last user is known. They take less than 10 MB. If there are more,
/// the keys of all leases are checked again.
const LEASE_WRITERS_MAX: usize = 1 << 16;

/// The rules by which permissions are checked.
#[derive(Clone, Copy)]
pub(crate) enum PermissionRules {
    /// A permission with an empty key begins at the lowest key.
    FromEmptyKey,
    /// A reversed range needs only the permission for its key.
    KeyOfReversedRange,
    /// etcd's.
    Etcd(TreeOrder),
}

impl PermissionRules {
    /// The rules of a cluster with this level and this open version.
    pub(crate) fn of(level: Level, open_version: Option<Version>) -> Self {
        match open_version {
            Some(version) if version < Version::etcd(7) => Self::Etcd(TreeOrder::ByKey),
            None if !level.has_imported_rules() => Self::FromEmptyKey,
            None if level < Level::CORRECTED => Self::KeyOfReversedRange,
            Some(_) | None => Self::Etcd(TreeOrder::ByKeyAndEnd),
        }
    }
}

/// Checks a command, for the caller that its header names.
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
    let check = PermissionChecker::new(auth, Caller { user, revision }, view, writers);
    split_failure(PermissionChecker { rules, ..check }.check_command(command))
}

/// Why a check ends early.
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

fn split_failure(checked: Result<(), CheckFailure>) -> PermissionResult {
    match checked {
        Ok(()) => Ok(Ok(())),
        Err(CheckFailure::Refused(refusal)) => Ok(Err(refusal)),
        Err(CheckFailure::Fault(fault)) => Err(fault),
    }
}

/// A caller, and the state on which its request is checked.
struct PermissionChecker<'a> {
    auth: &'a Auth,
    caller: Caller<'a>,
    view: &'a dyn View,
    writers: RefCell<&'a mut LeaseWriterCache>,
    /// Reads use the newest rules, because no other member repeats their checks.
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
            // The member that received the request has checked it, or the command is a member's.
            _ => Ok(()),
        }
    }

    fn check_txn(&self, request: &TxnRequest) -> Result<(), CheckFailure> {
        for compare in &request.compare {
            self.check_keys(Access::Read, &compare.key, &compare.range_end)?;
        }
        // Both branches are checked, so that the answer does not depend on what the comparisons
        // find.
        self.check_ops(&request.success)?;
        if planted!(FailureBranchUnchecked) { Ok(()) } else { self.check_ops(&request.failure) }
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

    /// Checks that the caller can write all keys of a lease that is to get another one. Otherwise
    /// the lease could be revoked only by a user that can write this key, too.
    fn check_attach(&self, id: LeaseId) -> Result<(), CheckFailure> {
        if id == LeaseId::NONE {
            return Ok(());
        }
        let (user, revision) = (self.caller.user, self.auth.revision());
        let mut writers = self.writers.borrow_mut();
        let LeaseWriterCache(writers) = &mut **writers;
        let is_same = |writer: &LeaseWriter| writer.user == user && writer.revision == revision;
        if writers.get(&id).is_some_and(is_same) {
            return Ok(());
        }
        self.check_lease(Access::Write, id)?;
        if writers.len() >= LEASE_WRITERS_MAX {
            writers.clear();
        }
        // The lease may now get keys that the former user cannot write.
        writers.insert(id, LeaseWriter { user: user.into(), revision });
        Ok(())
    }

    /// Checks that the caller can read the deleted keys, if it wants to have them.
    fn check_prev_kv(&self, request: &DeleteRangeRequest) -> Result<(), CheckFailure> {
        if request.prev_kv {
            self.check_keys(Access::Read, &request.key, &request.range_end)
        } else {
            Ok(())
        }
    }

    fn check_lease(&self, access: Access, id: LeaseId) -> Result<(), CheckFailure> {
        // This also ends the check if authentication is disabled.
        if id == LeaseId::NONE || self.auth.check_root(self.caller.user).is_ok() {
            return Ok(());
        }
        let mut checked = Ok(());
        for_each_attached_key(self.view, id, &[], &mut |key| {
            checked = self.check_keys(access, key, &[]);
            if checked.is_ok() { Step::Next } else { Step::Stop }
        })?;
        checked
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
