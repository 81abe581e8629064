//! The commands that manage users, roles and permissions. Each returns the records to store, or an
//! [`AuthRefusal`], an error that is the same on every member. They validate in the same order as
//! etcd, because the order decides which error a caller gets.

use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;
use proto::authpb::permission::Type;
use proto::authpb::{self, Permission, UserAddOptions};
use units::injected_bug;

use crate::refusal::AuthRefusal;
use crate::store::{Auth, CachedUser, Change, PermissionDiff, ROOT};

/// etcd's sort of a role's permissions is stable only up to this many permissions.
const STABLE_SORT_LEN_MAX: usize = 12;

/// The records to store after a command, which are empty if nothing changed.
type ChangeResult = Result<Vec<Change>, AuthRefusal>;

impl Auth {
    /// Enables authentication.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no user `root` with the role `root`, because no caller could
    /// change anything afterwards.
    pub fn enable(&mut self) -> ChangeResult {
        if self.enabled {
            return Ok(Vec::new());
        }
        let root = self.users.get(ROOT).ok_or(AuthRefusal::RootUserMissing)?;
        if !root.has_role(ROOT) {
            return Err(AuthRefusal::RootRoleMissing);
        }
        self.enabled = true;
        Ok(alloc::vec![Change::Enabled(true)])
    }

    /// Disables authentication.
    pub fn disable(&mut self) -> Vec<Change> {
        if !self.enabled {
            return Vec::new();
        }
        self.enabled = false;
        self.commit(alloc::vec![Change::Enabled(false)])
    }

    /// Adds a user with the given password hash.
    ///
    /// # Errors
    ///
    /// Returns an error if the name is empty or in use, or if the user needs a password and `hash`
    /// is `None`.
    pub fn add_user(
        &mut self,
        name: &str,
        options: UserAddOptions,
        hash: Option<Bytes>,
    ) -> ChangeResult {
        if name.is_empty() {
            return Err(AuthRefusal::UserEmpty);
        }
        if self.users.contains_key(name) {
            return Err(AuthRefusal::UserExists);
        }
        let password =
            if options.no_password { Bytes::new() } else { hash.ok_or(AuthRefusal::NoPassword)? };
        let user = authpb::User {
            name: Bytes::copy_from_slice(name.as_bytes()),
            password,
            roles: Vec::new(),
            options: Some(options),
        };
        self.users.insert(name.into(), Arc::new(CachedUser::new(user.clone())));
        Ok(self.commit(alloc::vec![Change::User(name.to_string(), Some(user))]))
    }

    /// Deletes a user.
    ///
    /// # Errors
    ///
    /// Returns an error if the user does not exist, or is `root` while authentication is enabled.
    pub fn delete_user(&mut self, name: &str) -> ChangeResult {
        if self.enabled && name == ROOT {
            return Err(AuthRefusal::InvalidManagement);
        }
        self.users.remove(name).ok_or(AuthRefusal::UserNotFound)?;
        Ok(self.commit(alloc::vec![Change::User(name.to_string(), None)]))
    }

    /// Replaces a user's password hash. A user created with `no_password` stays without a password.
    ///
    /// # Errors
    ///
    /// Returns an error if the user does not exist, or needs a password and `hash` is `None`.
    pub fn change_password(&mut self, name: &str, hash: Option<Bytes>) -> ChangeResult {
        let mut user = self.clone_user(name)?;
        let no_password = user.options.unwrap_or_default().no_password;
        user.password =
            if no_password { Bytes::new() } else { hash.ok_or(AuthRefusal::NoPassword)? };
        let change = self.put_user(name, user, PermissionDiff::default());
        Ok(self.commit(alloc::vec![change]))
    }

    /// Grants a role to a user. If the user has the role, nothing changes.
    ///
    /// # Errors
    ///
    /// Returns an error if the user or the role does not exist. The role `root` need not exist.
    pub fn grant_role(&mut self, name: &str, role: &str) -> ChangeResult {
        let mut user = self.clone_user(name)?;
        if role != ROOT && !self.roles.contains_key(role) {
            return Err(AuthRefusal::RoleNotFound);
        }
        // The role list is stored sorted, because etcd binary-searches it.
        let Err(position) = user.roles.binary_search_by(|granted| granted.as_str().cmp(role))
        else {
            return Ok(Vec::new());
        };
        user.roles.insert(position, role.to_string());
        let role = self.roles.get(role).cloned().unwrap_or_default();
        let diff = PermissionDiff { added: &role.key_permission, ..PermissionDiff::default() };
        let change = self.put_user(name, user, diff);
        Ok(self.commit(alloc::vec![change]))
    }

    /// Revokes a role from a user.
    ///
    /// # Errors
    ///
    /// Returns an error if the user does not exist or lacks the role, or if this would revoke the
    /// role `root` from the user `root` while authentication is enabled.
    pub fn revoke_role(&mut self, name: &str, role: &str) -> ChangeResult {
        if self.enabled && name == ROOT && role == ROOT {
            return Err(AuthRefusal::InvalidManagement);
        }
        let mut user = self.clone_user(name)?;
        let count_before = user.roles.len();
        user.roles.retain(|granted| granted != role);
        if user.roles.len() == count_before {
            return Err(AuthRefusal::RoleNotGranted);
        }
        let role = self.roles.get(role).cloned().unwrap_or_default();
        let diff = PermissionDiff { removed: &role.key_permission, ..PermissionDiff::default() };
        let change = self.put_user(name, user, diff);
        Ok(self.commit(alloc::vec![change]))
    }

    /// Adds a role without permissions.
    ///
    /// # Errors
    ///
    /// Returns an error if the name is empty or in use.
    pub fn add_role(&mut self, name: &str) -> ChangeResult {
        if name.is_empty() {
            return Err(AuthRefusal::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(AuthRefusal::RoleExists);
        }
        let name_bytes = Bytes::copy_from_slice(name.as_bytes());
        let role = authpb::Role { name: name_bytes, key_permission: Vec::new() };
        let change = self.put_role(name, role);
        Ok(self.commit(alloc::vec![change]))
    }

    /// Deletes a role, and revokes it from all users.
    ///
    /// # Errors
    ///
    /// Returns an error if the role does not exist, or is `root` while authentication is enabled.
    pub fn delete_role(&mut self, name: &str) -> ChangeResult {
        if self.enabled && name == ROOT {
            return Err(AuthRefusal::InvalidManagement);
        }
        let role = self.roles.remove(name).ok_or(AuthRefusal::RoleNotFound)?;
        let diff = PermissionDiff { removed: &role.key_permission, ..PermissionDiff::default() };
        let mut changes = alloc::vec![Change::Role(name.to_string(), None)];
        for user_name in self.users_with_role(name) {
            let mut user = self.clone_user(&user_name)?;
            user.roles.retain(|role| role != name);
            changes.push(self.put_user(&user_name, user, diff));
        }
        Ok(self.commit(changes))
    }

    /// Grants a permission to a role, replacing the role's permission for the same range.
    ///
    /// # Errors
    ///
    /// Returns an error if the permission is missing or its range is empty, or if the role does not
    /// exist.
    pub fn grant_permission(&mut self, name: &str, permission: Option<Permission>) -> ChangeResult {
        let permission = permission.ok_or(AuthRefusal::PermissionMissing)?;
        if !has_valid_range(&permission) {
            return Err(AuthRefusal::InvalidManagement);
        }
        let mut role = self.clone_role(name)?;
        let permissions = &mut role.key_permission;
        let first = permissions.partition_point(|existing| existing.key < permission.key);
        let added = [permission.clone()];
        // As in etcd, only the first permission with this key is compared. A role may therefore
        // have the same range twice.
        let replaced = match permissions.get_mut(first) {
            Some(existing)
                if existing.key == permission.key && existing.range_end == permission.range_end =>
            {
                Some(mem::replace(existing, permission))
            }
            _ => {
                let after = permissions.partition_point(|existing| existing.key <= permission.key);
                permissions.insert(after, permission);
                None
            }
        };
        Ok(self.change_role(
            name,
            role,
            PermissionDiff { removed: replaced.as_slice(), added: &added },
        ))
    }

    /// Returns whether this grant could leave the role with different access in etcd than in etcdd.
    ///
    /// In etcd, a grant looks only at the role's first permission with the same key. It replaces
    /// that permission if the range matches, and adds a new one otherwise. In a large role, which
    /// permission comes first depends on the Go release that etcd was built with.
    ///
    /// The order affects the resulting access only if the grant would narrow an existing permission
    /// for the same range, for example from read-write to read.
    #[must_use]
    pub fn grant_depends_on_order(&self, name: &str, permission: &Permission) -> bool {
        let permissions = self.roles.get(name).map_or(&[][..], |role| &role.key_permission[..]);
        let same_key_permissions =
            || permissions.iter().filter(|existing| existing.key == permission.key);
        let is_narrowed = |existing: &Permission| {
            existing.range_end == permission.range_end && existing.perm_type != permission.perm_type
        };
        permissions.len() > STABLE_SORT_LEN_MAX
            && permission.perm_type != i32::from(Type::Readwrite)
            && same_key_permissions().count() > 1
            && same_key_permissions().any(is_narrowed)
    }

    /// Revokes a role's permission for exactly this range.
    ///
    /// # Errors
    ///
    /// Returns an error if the role does not exist or lacks the permission.
    pub fn revoke_permission(&mut self, name: &str, key: &[u8], range_end: &[u8]) -> ChangeResult {
        let mut role = self.clone_role(name)?;
        let is_revoked =
            |existing: &mut Permission| existing.key == key && existing.range_end == range_end;
        let removed: Vec<_> = role.key_permission.extract_if(.., is_revoked).collect();
        if removed.is_empty() {
            return Err(AuthRefusal::PermissionNotGranted);
        }
        Ok(self.change_role(
            name,
            role,
            PermissionDiff { removed: &removed, ..PermissionDiff::default() },
        ))
    }

    fn clone_user(&self, name: &str) -> Result<authpb::User, AuthRefusal> {
        let user = self.users.get(name).ok_or(AuthRefusal::UserNotFound)?;
        Ok(authpb::User::clone(&user.stored))
    }

    fn clone_role(&self, name: &str) -> Result<authpb::Role, AuthRefusal> {
        let role = self.roles.get(name).ok_or(AuthRefusal::RoleNotFound)?;
        Ok(authpb::Role::clone(role))
    }

    /// Returns the names of the users that have `role`.
    fn users_with_role(&self, role: &str) -> Vec<Arc<str>> {
        let users_with_role = self.users.iter().filter(|(_, user)| user.has_role(role));
        users_with_role.map(|(name, _)| name.clone()).collect()
    }

    /// Replaces a user's record, and applies `diff` to its cached permissions.
    fn put_user(&mut self, name: &str, stored: authpb::User, diff: PermissionDiff<'_>) -> Change {
        if let Some(user) = self.users.get_mut(name) {
            *user = Arc::new(user.with_changes(Arc::new(stored.clone()), diff));
        }
        Change::User(name.to_string(), Some(stored))
    }

    fn put_role(&mut self, name: &str, role: authpb::Role) -> Change {
        self.roles.insert(name.into(), Arc::new(role.clone()));
        Change::Role(name.to_string(), Some(role))
    }

    /// Replaces a role, and applies `diff` to the cached permissions of every user that has it.
    fn change_role(
        &mut self,
        name: &str,
        role: authpb::Role,
        diff: PermissionDiff<'_>,
    ) -> Vec<Change> {
        let change = self.put_role(name, role);
        for user in self.users.values_mut().filter(|user| user.has_role(name)) {
            if !injected_bug!(RevokedPermissionStays) {
                *user = Arc::new(user.with_changes(Arc::clone(&user.stored), diff));
            }
        }
        self.commit(alloc::vec![change])
    }

    /// Increments the auth revision, and appends it to the records to store.
    fn commit(&mut self, mut changes: Vec<Change>) -> Vec<Change> {
        self.revision += 1;
        changes.push(Change::Revision(self.revision));
        changes
    }
}

/// Returns whether the permission covers at least one key.
fn has_valid_range(Permission { key, range_end, .. }: &Permission) -> bool {
    let has_keys = matches!(&range_end[..], [] | [0]) || key < range_end;
    !key.is_empty() && has_keys
}
