//! The auth store: users, roles and permission checks.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::{fmt, iter};

use bytes::Bytes;
use once_cell::race::OnceBox;
use proto::authpb::permission::Type;
use proto::authpb::{self, Permission};
use units::injected_bug;

use crate::ranges::RangeSet;
use crate::refusal::AuthRefusal;
use crate::reversed::{EtcdIntervalTree, TreeOrder};

/// The name of the administrator, and of the role that permits everything.
pub const ROOT: &str = "root";

/// The initial auth revision, as in etcd.
const FIRST_REVISION: u64 = 1;

/// The users and roles at one log index. Clones share the users and roles that have not changed.
#[derive(Clone)]
pub struct Auth {
    pub(crate) enabled: bool,
    pub(crate) revision: u64,
    pub(crate) users: BTreeMap<Arc<str>, Arc<CachedUser>>,
    pub(crate) roles: BTreeMap<Arc<str>, Arc<authpb::Role>>,
}

/// A user's stored record, with caches of the keys that its roles permit.
pub(crate) struct CachedUser {
    pub(crate) stored: Arc<authpb::User>,
    /// Whether the user has the role `root`. Cached because every check needs it, and a user may
    /// have many roles.
    is_root: bool,
    /// Computed on the first check, because most users may never make a request. After that it is
    /// updated incrementally, because recomputing it is slow for a user with many roles.
    permitted: OnceBox<PermittedKeys>,
    /// Like `permitted`, but treats a permission's empty key as the lowest key, as older etcdd
    /// releases do. See [`Auth::check_from_empty_key`].
    legacy_permitted: OnceBox<PermittedKeys>,
    /// etcd's interval trees, indexed by [`TreeOrder`] and [`Access`]. Each is built on the first
    /// check of a *reversed* range, whose end is before its key.
    trees: [[OnceBox<EtcdIntervalTree>; 2]; 2],
}

/// The permissions that a change removes from a user and adds to it.
#[derive(Clone, Copy, Default)]
pub(crate) struct PermissionDiff<'a> {
    pub(crate) removed: &'a [Permission],
    pub(crate) added: &'a [Permission],
}

/// The keys that a user can read, and those that it can write.
#[derive(Default)]
struct PermittedKeys {
    read: RangeSet,
    write: RangeSet,
}

/// The user for whom a request is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller<'a> {
    /// The user name; empty if the caller is not authenticated.
    pub user: &'a str,
    /// The auth revision at which the caller was authenticated; 0 if it is not authenticated.
    pub revision: u64,
}

/// The type of access that a request needs to its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reading keys.
    Read,
    /// Writing or deleting keys.
    Write,
}

/// A change to the persisted auth state, which the caller must store.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Whether authentication is enabled.
    Enabled(bool),
    /// The auth revision.
    Revision(u64),
    /// A role, with its new contents; `None` if it is deleted.
    Role(String, Option<authpb::Role>),
    /// A user, with its new contents; `None` if it is deleted.
    User(String, Option<authpb::User>),
}

/// Returns whether a permission has a non-empty key. etcd 3.4 can store permissions with an empty
/// key. They permit nothing, because etcd sorts a permission's empty key after all others.
fn has_non_empty_key(permission: &&Permission) -> bool {
    !permission.key.is_empty()
}

impl PermittedKeys {
    fn compute<'a>(permissions: impl Iterator<Item = &'a Permission> + Clone) -> Box<Self> {
        Box::new(Self::default().with_changes(iter::empty(), permissions))
    }

    fn covers(&self, access: Access, key: &[u8], range_end: &[u8]) -> bool {
        match access {
            Access::Read => self.read.covers(key, range_end),
            Access::Write => self.write.covers(key, range_end),
        }
    }

    fn with_changes<'a>(
        &self,
        removed: impl Iterator<Item = &'a Permission> + Clone,
        added: impl Iterator<Item = &'a Permission> + Clone,
    ) -> Self {
        let update = |ranges: &RangeSet, access: Type| {
            let accesses = [i32::from(access), i32::from(Type::Readwrite)];
            let permits = |permission: &&Permission| accesses.contains(&permission.perm_type);
            ranges.with_changes(removed.clone().filter(permits), added.clone().filter(permits))
        };
        Self { read: update(&self.read, Type::Read), write: update(&self.write, Type::Write) }
    }
}

impl CachedUser {
    pub(crate) fn new(stored: authpb::User) -> Self {
        Self::with_cache(Arc::new(stored), OnceBox::new())
    }

    /// Returns a copy of the user with a new record, and with `diff` applied to its cached
    /// permissions.
    pub(crate) fn with_changes(&self, stored: Arc<authpb::User>, diff: PermissionDiff<'_>) -> Self {
        let cached = self.permitted.get();
        let removed = diff.removed.iter().filter(has_non_empty_key);
        let added = diff.added.iter().filter(has_non_empty_key);
        let permitted = cached.map(|cached| cached.with_changes(removed, added));
        let permitted = permitted.map(Box::new).map_or_else(OnceBox::new, OnceBox::with_value);
        Self::with_cache(stored, permitted)
    }

    fn with_cache(stored: Arc<authpb::User>, permitted: OnceBox<PermittedKeys>) -> Self {
        let is_root = stored.roles.iter().any(|role| role == ROOT);
        Self {
            stored,
            is_root,
            permitted,
            legacy_permitted: OnceBox::new(),
            trees: Default::default(),
        }
    }

    pub(crate) fn has_role(&self, role: &str) -> bool {
        self.stored.roles.iter().any(|granted| granted == role)
    }
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            enabled: false,
            revision: FIRST_REVISION,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
        }
    }
}

impl Auth {
    /// Restores the state from stored records, in any order. Returns `None` if a name is not valid
    /// UTF-8.
    #[must_use]
    pub fn open(
        enabled: bool,
        revision: u64,
        users: Vec<authpb::User>,
        roles: Vec<authpb::Role>,
    ) -> Option<Self> {
        let parse_name = |parse_name: &Bytes| str::from_utf8(parse_name).ok().map(Arc::from);
        let cache_user = |cache_user| Arc::new(CachedUser::new(cache_user));
        let users =
            users.into_iter().map(|stored| Some((parse_name(&stored.name)?, cache_user(stored))));
        let roles = roles.into_iter().map(|role| Some((parse_name(&role.name)?, Arc::new(role))));
        let revision = revision.max(FIRST_REVISION);
        Some(Self {
            enabled,
            revision,
            users: users.collect::<Option<_>>()?,
            roles: roles.collect::<Option<_>>()?,
        })
    }

    /// Returns whether authentication is enabled. If not, every request is permitted.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Returns the auth revision, which increases with every change to users or roles.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Checks that a caller can access the keys from `key` up to `range_end`, both interpreted as
    /// in a request.
    ///
    /// # Errors
    ///
    /// Returns an error if the caller is unknown, was authenticated before the last change to users
    /// or roles, or lacks this access to any of the keys.
    pub fn check(
        &self,
        caller: Caller<'_>,
        access: Access,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), AuthRefusal> {
        if !self.enabled {
            return Ok(());
        }
        if caller.revision == 0 {
            return Err(AuthRefusal::UserEmpty);
        }
        if caller.revision < self.revision && !injected_bug!(OldLoginAccepted) {
            return Err(AuthRefusal::OldRevision);
        }
        let user = self.users.get(caller.user).ok_or(AuthRefusal::Denied)?;
        let compute = || PermittedKeys::compute(self.permissions(user).filter(has_non_empty_key));
        if user.is_root || user.permitted.get_or_init(compute).covers(access, key, range_end) {
            Ok(())
        } else {
            Err(AuthRefusal::Denied)
        }
    }

    /// Like [`check`](Self::check), but also reproduces etcd's result for a reversed range, whose
    /// `range_end` is before `key`. etcd denies some of these ranges even though the key is
    /// permitted. `order` selects the etcd version to match.
    ///
    /// # Errors
    ///
    /// Same as [`check`](Self::check).
    pub fn check_as_etcd(
        &self,
        caller: Caller<'_>,
        access: Access,
        (key, range_end): (&[u8], &[u8]),
        order: TreeOrder,
    ) -> Result<(), AuthRefusal> {
        self.check(caller, access, key, range_end)?;
        if !self.enabled || matches!(range_end, [] | [0]) || range_end >= key {
            return Ok(());
        }
        let Some(user) = self.users.get(caller.user).filter(|user| !user.is_root) else {
            return Ok(());
        };
        let tree = user.trees[order as usize][access as usize].get_or_init(|| {
            let access_type = if access == Access::Read { Type::Read } else { Type::Write };
            let types = [i32::from(access_type), i32::from(Type::Readwrite)];
            let permissions =
                self.permissions(user).filter(|permission| types.contains(&permission.perm_type));
            Box::new(EtcdIntervalTree::build(permissions, order))
        });
        if tree.permits(key, range_end) { Ok(()) } else { Err(AuthRefusal::Denied) }
    }

    /// Like [`check`](Self::check), but treats a permission with an empty key as starting at the
    /// lowest key. Older etcdd releases do this. While a cluster contains such a member, all
    /// members must use this check when they apply commands.
    ///
    /// # Errors
    ///
    /// Same as [`check`](Self::check).
    pub fn check_from_empty_key(
        &self,
        caller: Caller<'_>,
        access: Access,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), AuthRefusal> {
        let result = self.check(caller, access, key, range_end);
        if result != Err(AuthRefusal::Denied) || !self.has_empty_key(caller.user) {
            return result;
        }
        let user = self.users.get(caller.user).ok_or(AuthRefusal::Denied)?;
        let permitted =
            user.legacy_permitted.get_or_init(|| PermittedKeys::compute(self.permissions(user)));
        if permitted.covers(access, key, range_end) { Ok(()) } else { result }
    }

    /// Returns whether any of the user's roles has a permission with an empty key.
    #[must_use]
    pub fn has_empty_key(&self, user: &str) -> bool {
        let roles = self.users.get(user).into_iter().flat_map(|user| &user.stored.roles);
        // A role's permissions are sorted by key, so an empty key comes first.
        let mut first_permissions =
            roles.filter_map(|role| self.roles.get(&**role)?.key_permission.first());
        first_permissions.any(|first| !has_non_empty_key(&first))
    }

    /// Checks that a user has the role `root`. As in etcd, the auth revision at which the caller
    /// was authenticated does not matter.
    ///
    /// # Errors
    ///
    /// Returns an error if the user is unknown or lacks the role.
    pub fn check_root(&self, user: &str) -> Result<(), AuthRefusal> {
        if !self.enabled {
            return Ok(());
        }
        if user.is_empty() {
            return Err(AuthRefusal::UserEmpty);
        }
        let user = self.users.get(user).ok_or(AuthRefusal::UserNotFound)?;
        if user.is_root { Ok(()) } else { Err(AuthRefusal::Denied) }
    }

    /// Returns the password hash of a user that is logging in.
    ///
    /// # Errors
    ///
    /// Returns an error if authentication is disabled, or if the user does not exist or has no
    /// password.
    pub fn password(&self, user: &str) -> Result<&Bytes, AuthRefusal> {
        if !self.enabled {
            return Err(AuthRefusal::NotEnabled);
        }
        let user = self.users.get(user).ok_or(AuthRefusal::LoginFailed)?;
        let options = user.stored.options.unwrap_or_default();
        if options.no_password { Err(AuthRefusal::NoPassword) } else { Ok(&user.stored.password) }
    }

    /// Returns the names of all users, sorted.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(|name| &**name)
    }

    /// Returns the names of all roles, sorted.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.roles.keys().map(|name| &**name)
    }

    /// Returns a user's roles. `caller` must be that user or an administrator.
    ///
    /// # Errors
    ///
    /// Returns an error if the caller is not authorized, or if the user does not exist.
    pub fn roles_of(&self, user: &str, caller: &str) -> Result<&[String], AuthRefusal> {
        if user != caller {
            self.check_root(caller)?;
        }
        let user = self.users.get(user).ok_or(AuthRefusal::UserNotFound)?;
        Ok(&user.stored.roles)
    }

    /// Returns a role's permissions. `caller` must have that role or be an administrator.
    ///
    /// # Errors
    ///
    /// Returns an error if the caller is not authorized, or if the role does not exist.
    pub fn permissions_of(&self, role: &str, caller: &str) -> Result<Vec<Permission>, AuthRefusal> {
        if !self.users.get(caller).is_some_and(|user| user.has_role(role)) {
            self.check_root(caller)?;
        }
        let stored = self.roles.get(role).ok_or(AuthRefusal::RoleNotFound)?;
        // The role `root` permits everything, regardless of the permissions that it stores.
        if role == ROOT {
            let perm_type = Type::Readwrite.into();
            let range_end = Bytes::from_static(&[0]);
            return Ok(alloc::vec![Permission { perm_type, key: Bytes::new(), range_end }]);
        }
        Ok(stored.key_permission.clone())
    }

    /// Returns the permissions of all of a user's roles.
    fn permissions(&self, user: &CachedUser) -> impl Iterator<Item = &Permission> + Clone {
        // Deduplicate the roles. Revoking a role subtracts its permissions once, so they must not
        // be counted twice.
        let roles: BTreeSet<&str> = user.stored.roles.iter().map(String::as_str).collect();
        // A user's record may still list a deleted role, which permits nothing.
        let roles: Vec<_> = roles.iter().filter_map(|role| self.roles.get(*role)).collect();
        roles.into_iter().flat_map(|role| &role.key_permission)
    }
}

/// Omits the users, because they contain password hashes.
impl fmt::Debug for Auth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Auth")
            .field("enabled", &self.enabled)
            .field("revision", &self.revision)
            .finish_non_exhaustive()
    }
}
