//! The errors of authentication, permission checks and user management.

/// Why a request is refused. Every member refuses it for the same reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum AuthRefusal {
    /// The user has no permission for these keys or for this call.
    #[error("the user has no permission")]
    Denied,
    /// The change would lock the administrators out, or the range of a permission is invalid.
    #[error("the change of users or roles is invalid")]
    InvalidManagement,
    /// The user does not exist, or its password is wrong.
    #[error("the user does not exist, or the password is wrong")]
    LoginFailed,
    /// Authentication is not enabled.
    #[error("authentication is not enabled")]
    NotEnabled,
    /// The user was created without a password.
    #[error("the user has no password")]
    NoPassword,
    /// The auth revision has changed since the caller was authenticated.
    #[error("users or roles have changed since the permission was checked")]
    OldRevision,
    /// The request contains no permission.
    #[error("the request contains no permission")]
    PermissionMissing,
    /// The role does not have the permission.
    #[error("the role does not have the permission")]
    PermissionNotGranted,
    /// The role name is empty.
    #[error("the name of the role is empty")]
    RoleEmpty,
    /// The role already exists.
    #[error("the role already exists")]
    RoleExists,
    /// There is no such role.
    #[error("there is no such role")]
    RoleNotFound,
    /// The user does not have the role.
    #[error("the user does not have the role")]
    RoleNotGranted,
    /// The user `root` lacks the role `root`.
    #[error("the user root lacks the role root")]
    RootRoleMissing,
    /// There is no user `root`.
    #[error("there is no user root")]
    RootUserMissing,
    /// The user name is empty, or the caller is not authenticated.
    #[error("the name of the user is empty")]
    UserEmpty,
    /// The user already exists.
    #[error("the user already exists")]
    UserExists,
    /// There is no such user.
    #[error("there is no such user")]
    UserNotFound,
}
