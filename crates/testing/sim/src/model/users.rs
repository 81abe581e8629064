//! Authentication and authorization in the reference model: users, roles and permissions, following
//! etcd's rules. Permissions are checked key by key.

use std::collections::{BTreeMap, BTreeSet};

use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{AuthRoleGrantPermissionRequest, AuthenticateResponse};
use state::auth::{Auth, AuthRefusal, Caller, ROOT};
use state::{Command, Outcome};
use units::Index;

use super::in_range;

/// The users and roles after an entry.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AuthModel {
    /// Whether requests need permission.
    pub(crate) is_enabled: bool,
    /// The auth revision: the number of changes, plus 1.
    revision: u64,
    users: BTreeMap<String, User>,
    /// The permissions of each role, in the order in which they were granted.
    roles: BTreeMap<String, Vec<Permission>>,
}

#[derive(Clone, Debug, PartialEq)]
struct User {
    has_password: bool,
    roles: BTreeSet<String>,
}

impl Default for AuthModel {
    fn default() -> Self {
        let users = BTreeMap::new();
        let roles = BTreeMap::new();
        Self { is_enabled: false, revision: 1, users, roles }
    }
}

impl AuthModel {
    /// Executes a login, or a change of users or roles.
    pub(super) fn execute(
        &mut self,
        index: Index,
        command: &Command,
    ) -> Result<Outcome, AuthRefusal> {
        if let Some(request) = &command.authenticate {
            if !self.is_enabled {
                return Err(AuthRefusal::NotEnabled);
            }
            let known = self.users.get(&request.name).filter(|user| user.has_password);
            known.ok_or(AuthRefusal::LoginFailed)?;
            let token = format!("{}.{index}", request.simple_token);
            let response = AuthenticateResponse { token, ..AuthenticateResponse::default() };
            return Ok(Outcome::Authenticate(response));
        }
        self.check_root(command.header.as_ref().map_or("", |header| header.username.as_str()))?;
        let has_changed = self.apply_change(command)?;
        // As in etcd, enabling authentication is the only change that does not increment the
        // revision.
        self.revision += u64::from(has_changed && command.auth_enable.is_none());
        Ok(Outcome::Done)
    }

    /// Returns whether the command would change any user, role or permission.
    pub(crate) fn would_change(&self, command: &Command) -> bool {
        let mut after = self.clone();
        after.apply_change(command).is_ok() && after != *self
    }

    /// The permissions of a role.
    pub(crate) fn permissions(&self, role: &str) -> &[Permission] {
        self.roles.get(role).map_or(&[], Vec::as_slice)
    }

    /// Returns whether a member's auth store has the same users, roles, revision and enabled state.
    pub(crate) fn matches(&self, auth: &Auth) -> bool {
        (self.is_enabled, self.revision) == (auth.is_enabled(), auth.revision())
            && auth.users().eq(self.users.keys())
            && auth.roles().eq(self.roles.keys())
    }

    /// Whether the roles of a user permit this access to all keys of an interval.
    pub(crate) fn is_permitted(
        &self,
        user: &str,
        access: Type,
        (key, end): (&[u8], &[u8]),
    ) -> bool {
        let Some(user) = self.users.get(user) else { return false };
        let granted = user.roles.iter().flat_map(|role| self.permissions(role));
        let granted: Vec<&Permission> =
            granted.filter(|one| [access, Type::Readwrite].contains(&one.perm_type())).collect();
        let covers = |key: &[u8]| granted.iter().any(|one| in_range(key, &one.key, &one.range_end));
        // The first key without permission is the start of the interval, or it follows the last key
        // of a permission. So no other key needs a check.
        let mut others = granted.iter().filter_map(|one| first_after(one));
        user.roles.contains(ROOT)
            || covers(key) && others.all(|one| !in_range(&one, key, end) || covers(&one))
    }

    /// Checks an access to all keys of an interval.
    pub(super) fn check(
        &self,
        caller: Caller<'_>,
        access: Type,
        keys: (&[u8], &[u8]),
    ) -> Result<(), AuthRefusal> {
        match caller.revision {
            _ if !self.is_enabled => Ok(()),
            0 => Err(AuthRefusal::UserEmpty),
            revision if revision < self.revision => Err(AuthRefusal::OldRevision),
            _ if self.is_permitted(caller.user, access, keys) => Ok(()),
            _ => Err(AuthRefusal::Denied),
        }
    }

    /// Checks that a user has the `root` role.
    pub(super) fn check_root(&self, name: &str) -> Result<(), AuthRefusal> {
        match self.users.get(name) {
            _ if !self.is_enabled => Ok(()),
            _ if name.is_empty() => Err(AuthRefusal::UserEmpty),
            None => Err(AuthRefusal::UserNotFound),
            Some(user) if user.roles.contains(ROOT) => Ok(()),
            Some(_) => Err(AuthRefusal::Denied),
        }
    }

    /// Applies a change of users or roles. Returns whether there is something new to store.
    fn apply_change(&mut self, command: &Command) -> Result<bool, AuthRefusal> {
        if command.auth_enable.is_some() {
            let root = self.users.get(ROOT).ok_or(AuthRefusal::RootUserMissing)?;
            if !root.roles.contains(ROOT) {
                return Err(AuthRefusal::RootRoleMissing);
            }
            return Ok(!std::mem::replace(&mut self.is_enabled, true));
        }
        if command.auth_disable.is_some() {
            return Ok(std::mem::take(&mut self.is_enabled));
        }
        if let Some(request) = &command.auth_user_add {
            if request.name.is_empty() {
                return Err(AuthRefusal::UserEmpty);
            }
            if self.users.contains_key(&request.name) {
                return Err(AuthRefusal::UserExists);
            }
            let has_password = !request.options.unwrap_or_default().no_password;
            self.users.insert(request.name.clone(), User { has_password, roles: BTreeSet::new() });
        } else if let Some(request) = &command.auth_user_delete {
            if self.is_enabled && request.name == ROOT {
                return Err(AuthRefusal::InvalidManagement);
            }
            self.users.remove(&request.name).ok_or(AuthRefusal::UserNotFound)?;
        } else if let Some(request) = &command.auth_user_change_password {
            self.user_mut(&request.name)?;
        } else if let Some(request) = &command.auth_user_grant_role {
            let is_role = request.role == ROOT || self.roles.contains_key(&request.role);
            let user = self.user_mut(&request.user)?;
            return if is_role {
                Ok(user.roles.insert(request.role.clone()))
            } else {
                Err(AuthRefusal::RoleNotFound)
            };
        } else if let Some(request) = &command.auth_user_revoke_role {
            if self.is_enabled && (&request.name[..], &request.role[..]) == (ROOT, ROOT) {
                return Err(AuthRefusal::InvalidManagement);
            }
            if !self.user_mut(&request.name)?.roles.remove(&request.role) {
                return Err(AuthRefusal::RoleNotGranted);
            }
        } else {
            self.apply_role_change(command)?;
        }
        Ok(true)
    }

    fn apply_role_change(&mut self, command: &Command) -> Result<(), AuthRefusal> {
        if let Some(request) = &command.auth_role_add {
            if request.name.is_empty() {
                return Err(AuthRefusal::RoleEmpty);
            }
            if self.roles.contains_key(&request.name) {
                return Err(AuthRefusal::RoleExists);
            }
            self.roles.insert(request.name.clone(), Vec::new());
        } else if let Some(request) = &command.auth_role_delete {
            if self.is_enabled && request.role == ROOT {
                return Err(AuthRefusal::InvalidManagement);
            }
            self.roles.remove(&request.role).ok_or(AuthRefusal::RoleNotFound)?;
            for user in self.users.values_mut() {
                user.roles.remove(&request.role);
            }
        } else if let Some(request) = &command.auth_role_grant_permission {
            self.grant(request)?;
        } else if let Some(request) = &command.auth_role_revoke_permission {
            let permissions = self.roles.get_mut(&request.role).ok_or(AuthRefusal::RoleNotFound)?;
            let before = permissions.len();
            permissions
                .retain(|one| (&one.key, &one.range_end) != (&request.key, &request.range_end));
            if permissions.len() == before {
                return Err(AuthRefusal::PermissionNotGranted);
            }
        } else {
            unreachable!("clients and members send no other commands");
        }
        Ok(())
    }

    fn grant(&mut self, request: &AuthRoleGrantPermissionRequest) -> Result<(), AuthRefusal> {
        let new = request.perm.clone().ok_or(AuthRefusal::PermissionMissing)?;
        let is_empty = !in_range(&new.key, &new.key, &new.range_end);
        if new.key.is_empty() || is_empty {
            return Err(AuthRefusal::InvalidManagement);
        }
        let permissions = self.roles.get_mut(&request.name).ok_or(AuthRefusal::RoleNotFound)?;
        // etcd compares only the first permission that begins with this key.
        match permissions.iter_mut().find(|one| one.key == new.key) {
            Some(first) if first.range_end == new.range_end => first.perm_type = new.perm_type,
            _ => permissions.push(new),
        }
        Ok(())
    }

    fn user_mut(&mut self, name: &str) -> Result<&mut User, AuthRefusal> {
        self.users.get_mut(name).ok_or(AuthRefusal::UserNotFound)
    }
}

/// The first key after those of a permission; `None` if the permission has no end.
fn first_after(permission: &Permission) -> Option<Vec<u8>> {
    match &permission.range_end[..] {
        [] => Some([&permission.key[..], &[0]].concat()),
        [0] => None,
        end => Some(end.to_vec()),
    }
}
