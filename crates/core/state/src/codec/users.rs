//! The operations that change or read users and roles.

use alloc::string::String;

use proto::etcdserverpb as pb;

use crate::Command;

/// A change to users or roles. It requires the `root` role.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum UserChange<'a> {
    /// Adds a role.
    AddRole(&'a pb::AuthRoleAddRequest),
    /// Adds a user.
    AddUser(&'a pb::AuthUserAddRequest),
    /// Changes a user's password.
    ChangePassword(&'a pb::AuthUserChangePasswordRequest),
    /// Deletes a role.
    DeleteRole(&'a pb::AuthRoleDeleteRequest),
    /// Deletes a user.
    DeleteUser(&'a pb::AuthUserDeleteRequest),
    /// Disables authentication.
    Disable,
    /// Enables authentication.
    Enable,
    /// Grants a role access to keys.
    GrantPermission(&'a pb::AuthRoleGrantPermissionRequest),
    /// Grants a role to a user.
    GrantRole(&'a pb::AuthUserGrantRoleRequest),
    /// Revokes a role's access to keys.
    RevokePermission(&'a pb::AuthRoleRevokePermissionRequest),
    /// Revokes a role from a user.
    RevokeRole(&'a pb::AuthUserRevokeRoleRequest),
}

/// A read of users or roles. etcd sends these reads through the Raft log.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum UserQuery<'a> {
    /// The permissions of this role.
    Role(&'a str),
    /// The names of all roles.
    Roles,
    /// Whether authentication is enabled.
    Status,
    /// The roles of this user.
    User(&'a str),
    /// The names of all users.
    Users,
}

impl<'a> UserChange<'a> {
    pub(super) fn of(command: &'a Command) -> Option<Self> {
        (command.auth_enable.map(|_| Self::Enable))
            .or(command.auth_disable.map(|_| Self::Disable))
            .or(command.auth_user_add.as_ref().map(Self::AddUser))
            .or(command.auth_user_delete.as_ref().map(Self::DeleteUser))
            .or(command.auth_user_change_password.as_ref().map(Self::ChangePassword))
            .or(command.auth_user_grant_role.as_ref().map(Self::GrantRole))
            .or(command.auth_user_revoke_role.as_ref().map(Self::RevokeRole))
            .or(command.auth_role_add.as_ref().map(Self::AddRole))
            .or(command.auth_role_delete.as_ref().map(Self::DeleteRole))
            .or(command.auth_role_grant_permission.as_ref().map(Self::GrantPermission))
            .or(command.auth_role_revoke_permission.as_ref().map(Self::RevokePermission))
    }

    /// Returns the plaintext password and its hash, if the change sets a password. etcd ignores the
    /// password of a user that is added with `no_password`.
    #[must_use]
    pub fn password(self) -> Option<(&'a str, &'a str)> {
        match self {
            Self::AddUser(user) if !user.options.unwrap_or_default().no_password => {
                Some((&user.password, &user.hashed_password))
            }
            Self::ChangePassword(user) => Some((&user.password, &user.hashed_password)),
            _ => None,
        }
    }
}

impl<'a> UserQuery<'a> {
    pub(super) fn of(command: &'a Command) -> Option<Self> {
        (command.auth_status.map(|_| Self::Status))
            .or(command.auth_user_list.map(|_| Self::Users))
            .or(command.auth_role_list.map(|_| Self::Roles))
            .or(command.auth_user_get.as_ref().map(|request| Self::User(&request.name)))
            .or(command.auth_role_get.as_ref().map(|request| Self::Role(&request.role)))
    }
}

/// Replaces the plaintext [password](UserChange::password) of a command with `hash`.
pub(crate) fn set_hash(command: &mut Command, hash: String) {
    if let Some(user) = &mut command.auth_user_add {
        user.password = String::new();
        user.hashed_password = hash;
    } else if let Some(user) = &mut command.auth_user_change_password {
        user.password = String::new();
        user.hashed_password = hash;
    }
}
