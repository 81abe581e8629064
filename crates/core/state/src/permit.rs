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
use crate::codec::operation::Operation;
use crate::level::{Level, Version};
use crate::published::Published;
use crate::refusal::Refusal;
use crate::tables::each_lease_key;

/// The result of a check. The outer error is a fault of the engine.
type Checked = Result<Result<(), Refusal>, Fault>;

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
pub fn txn(published: &Published, caller: Caller<'_>, request: &TxnRequest) -> Checked {
    let (view, mut writers) = (published.snapshot.view(), Writers::default());
    settled(Check::new(&published.auth, caller, &**view, &mut writers).txn(request))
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
        (&published.auth, published.snapshot.view(), Writers::default());
    let checked = settled(Check::new(auth, caller, &**view, &mut writers).lease(access, id))?;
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
    pub fn holds(&self, published: &Published, caller: Caller<'_>) -> bool {
        // Authentication can be enabled without a new revision. A permit from before, when nothing
        // was checked, has no revision.
        let revision = published.auth.revision();
        self.revision == Some(revision)
            && caller.revision >= revision
            && !published.attached.is_after(self.id, self.applied)
    }
}

/// For each lease, the user that has last used it for a put. This user can write all keys of the
/// lease, so its next put with the lease needs no look at these keys. There may be many.
#[derive(Debug, Default)]
pub(crate) struct Writers(BTreeMap<LeaseId, Writer>);

impl Writers {
    /// Forgets the user of a lease that gets a key without a check.
    pub(crate) fn forget(&mut self, id: LeaseId) {
        self.0.remove(&id);
    }
}

#[derive(Debug)]
struct Writer {
    user: String,
    /// The revision of users and roles at which this was checked.
    revision: u64,
}

/// The most leases for which the last user is known. They take less than 10 MB. If there are more,
/// the keys of all leases are checked again.
const WRITERS_MAX: usize = 1 << 16;

/// The rules by which permissions are checked.
#[derive(Clone, Copy)]
pub(crate) enum Rules {
    /// A permission with an empty key begins at the lowest key.
    FromEmptyKey,
    /// A reversed range needs only the permission for its key.
    KeyOfReversedRange,
    /// etcd's.
    Etcd(TreeOrder),
}

impl Rules {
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
    rules: Rules,
    command: &Command,
    view: &dyn View,
    writers: &mut Writers,
) -> Checked {
    let (user, revision) = match &command.header {
        Some(header) => (header.username.as_str(), header.auth_revision),
        None => ("", 0),
    };
    let check = Check::new(auth, Caller { user, revision }, view, writers);
    settled(Check { rules, ..check }.command(command))
}

/// Why a check ends early.
enum End {
    Fault(Fault),
    Refused(Refusal),
}

impl From<Fault> for End {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl From<auth::Refusal> for End {
    fn from(refusal: auth::Refusal) -> Self {
        Self::Refused(refusal.into())
    }
}

fn settled(checked: Result<(), End>) -> Checked {
    match checked {
        Ok(()) => Ok(Ok(())),
        Err(End::Refused(refusal)) => Ok(Err(refusal)),
        Err(End::Fault(fault)) => Err(fault),
    }
}

/// A caller, and the state on which its request is checked.
struct Check<'a> {
    auth: &'a Auth,
    caller: Caller<'a>,
    view: &'a dyn View,
    writers: RefCell<&'a mut Writers>,
    /// Reads use the newest rules, because no other member repeats their checks.
    rules: Rules,
}

impl<'a> Check<'a> {
    fn new(
        auth: &'a Auth,
        caller: Caller<'a>,
        view: &'a dyn View,
        writers: &'a mut Writers,
    ) -> Self {
        Self {
            auth,
            caller,
            view,
            writers: RefCell::new(writers),
            rules: Rules::of(Level::NEWEST, None),
        }
    }

    fn command(&self, command: &Command) -> Result<(), End> {
        match Operation::of(command) {
            Operation::Put(request) => self.put(request),
            Operation::Txn(request) => self.txn(request),
            Operation::DeleteRange(request) => {
                self.keys(Access::Write, &request.key, &request.range_end)?;
                self.deleted(request)
            }
            Operation::Range(request) => self.keys(Access::Read, &request.key, &request.range_end),
            Operation::Revoke(request) => self.lease(Access::Write, LeaseId(request.id)),
            Operation::ChangeLimits(_) | Operation::ChangeUsers(_) => {
                Ok(self.auth.check_root(self.caller.user)?)
            }
            // The member that received the request has checked it, or the command is a member's.
            _ => Ok(()),
        }
    }

    fn txn(&self, request: &TxnRequest) -> Result<(), End> {
        for compare in &request.compare {
            self.keys(Access::Read, &compare.key, &compare.range_end)?;
        }
        // Both branches are checked, so that the answer does not depend on what the comparisons
        // find.
        self.ops(&request.success)?;
        if planted!(FailureBranchUnchecked) { Ok(()) } else { self.ops(&request.failure) }
    }

    fn ops(&self, ops: &[RequestOp]) -> Result<(), End> {
        ops.iter().try_for_each(|op| match &op.request {
            Some(Request::RequestRange(request)) => {
                self.keys(Access::Read, &request.key, &request.range_end)
            }
            Some(Request::RequestPut(request)) => self.put(request),
            Some(Request::RequestDeleteRange(request)) => {
                self.deleted(request)?;
                self.keys(Access::Write, &request.key, &request.range_end)
            }
            Some(Request::RequestTxn(request)) => self.txn(request),
            None => Ok(()),
        })
    }

    fn put(&self, request: &PutRequest) -> Result<(), End> {
        self.keys(Access::Write, &request.key, &[])?;
        self.attach(LeaseId(request.lease))?;
        if request.prev_kv { self.keys(Access::Read, &request.key, &[]) } else { Ok(()) }
    }

    /// Checks that the caller can write all keys of a lease that is to get another one. Otherwise
    /// the lease could be revoked only by a user that can write this key, too.
    fn attach(&self, id: LeaseId) -> Result<(), End> {
        if id == LeaseId::NONE {
            return Ok(());
        }
        let (user, revision) = (self.caller.user, self.auth.revision());
        let mut writers = self.writers.borrow_mut();
        let Writers(writers) = &mut **writers;
        let is_same = |writer: &Writer| writer.user == user && writer.revision == revision;
        if writers.get(&id).is_some_and(is_same) {
            return Ok(());
        }
        self.lease(Access::Write, id)?;
        if writers.len() >= WRITERS_MAX {
            writers.clear();
        }
        // The lease may now get keys that the former user cannot write.
        writers.insert(id, Writer { user: user.into(), revision });
        Ok(())
    }

    /// Checks that the caller can read the deleted keys, if it wants to have them.
    fn deleted(&self, request: &DeleteRangeRequest) -> Result<(), End> {
        if request.prev_kv {
            self.keys(Access::Read, &request.key, &request.range_end)
        } else {
            Ok(())
        }
    }

    fn lease(&self, access: Access, id: LeaseId) -> Result<(), End> {
        // This also ends the check if authentication is disabled.
        if id == LeaseId::NONE || self.auth.check_root(self.caller.user).is_ok() {
            return Ok(());
        }
        let mut checked = Ok(());
        each_lease_key(self.view, id, &[], &mut |key| {
            checked = self.keys(access, key, &[]);
            if checked.is_ok() { Step::Next } else { Step::Stop }
        })?;
        checked
    }

    fn keys(&self, access: Access, key: &[u8], range_end: &[u8]) -> Result<(), End> {
        let Self { auth, caller, .. } = *self;
        Ok(match self.rules {
            Rules::FromEmptyKey => auth.check_from_empty_key(caller, access, key, range_end),
            Rules::KeyOfReversedRange => auth.check(caller, access, key, range_end),
            Rules::Etcd(order) => auth.check_as_etcd(caller, access, (key, range_end), order),
        }?)
    }
}
