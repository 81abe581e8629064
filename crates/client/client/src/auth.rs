//! Client methods for etcd's `Auth` service: users, roles and permissions.

use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateResponse,
};

use crate::call::send;
use crate::client::Client;
use crate::error::Error;
use crate::keys::Keys;
use crate::tokens;

/// Whether a permission is for reading, writing or both.
pub use proto::authpb::permission::Type as Access;

impl Client {
    /// Enables authentication. The `root` user must exist and have the `root` role.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn auth_enable(&self) -> Result<AuthEnableResponse, Error> {
        let request = AuthEnableRequest {};
        self.call(request, send!(auth.auth_enable)).await
    }

    /// Disables authentication. Members then ignore tokens and permissions.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn auth_disable(&self) -> Result<AuthDisableResponse, Error> {
        let request = AuthDisableRequest {};
        self.call(request, send!(auth.auth_disable)).await
    }

    /// Returns whether authentication is enabled, and the current auth revision.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn auth_status(&self) -> Result<AuthStatusResponse, Error> {
        let request = AuthStatusRequest {};
        self.call(request, send!(auth.auth_status)).await
    }

    /// Exchanges a user name and password for an auth token. A client with
    /// [`Credentials::User`](crate::Credentials::User) does this automatically.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn authenticate(
        &self,
        name: &str,
        password: &str,
    ) -> Result<AuthenticateResponse, Error> {
        tokens::authenticate(&self.pool, self.deadline(), name, password).await
    }

    /// Authenticates with this client's credentials, unless it already has a token. The first call
    /// would otherwise do so. Use this to report a wrong password before starting any work.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Refused`] with [`Reason::AuthFailed`](crate::Reason::AuthFailed) if the
    /// user does not exist or the password is wrong. Also fails on a connection error or timeout.
    pub async fn log_in(&self) -> Result<(), Error> {
        self.tokens.get(self.deadline()).await.map(drop)
    }

    /// Lists the names of all users.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn users(&self) -> Result<AuthUserListResponse, Error> {
        let request = AuthUserListRequest {};
        self.call(request, send!(auth.user_list)).await
    }

    /// Returns the roles of a user.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn user(&self, name: &str) -> Result<AuthUserGetResponse, Error> {
        let request = AuthUserGetRequest { name: name.to_owned() };
        self.call(request, send!(auth.user_get)).await
    }

    /// Adds a user. A user without a password can authenticate only with a client certificate whose
    /// common name is the user name.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn user_add(
        &self,
        name: &str,
        password: Option<&str>,
    ) -> Result<AuthUserAddResponse, Error> {
        let request = AuthUserAddRequest {
            name: name.to_owned(),
            password: password.unwrap_or_default().to_owned(),
            options: Some(UserAddOptions { no_password: password.is_none() }),
            ..AuthUserAddRequest::default()
        };
        self.call(request, send!(auth.user_add)).await
    }

    /// Deletes a user.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn user_delete(&self, name: &str) -> Result<AuthUserDeleteResponse, Error> {
        let request = AuthUserDeleteRequest { name: name.to_owned() };
        self.call(request, send!(auth.user_delete)).await
    }

    /// Changes a user's password, which invalidates the user's tokens.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn user_change_password(
        &self,
        name: &str,
        password: &str,
    ) -> Result<AuthUserChangePasswordResponse, Error> {
        let name = name.to_owned();
        let password = password.to_owned();
        let request = AuthUserChangePasswordRequest {
            name,
            password,
            ..AuthUserChangePasswordRequest::default()
        };
        self.call(request, send!(auth.user_change_password)).await
    }

    /// Grants a role to a user.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn user_grant_role(
        &self,
        user: &str,
        role: &str,
    ) -> Result<AuthUserGrantRoleResponse, Error> {
        let request = AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
        self.call(request, send!(auth.user_grant_role)).await
    }

    /// Revokes a role from a user.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn user_revoke_role(
        &self,
        user: &str,
        role: &str,
    ) -> Result<AuthUserRevokeRoleResponse, Error> {
        let request = AuthUserRevokeRoleRequest { name: user.to_owned(), role: role.to_owned() };
        self.call(request, send!(auth.user_revoke_role)).await
    }

    /// Lists the names of all roles.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn roles(&self) -> Result<AuthRoleListResponse, Error> {
        let request = AuthRoleListRequest {};
        self.call(request, send!(auth.role_list)).await
    }

    /// Returns the permissions of a role.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn role(&self, name: &str) -> Result<AuthRoleGetResponse, Error> {
        let request = AuthRoleGetRequest { role: name.to_owned() };
        self.call(request, send!(auth.role_get)).await
    }

    /// Adds a role without permissions.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn role_add(&self, name: &str) -> Result<AuthRoleAddResponse, Error> {
        let request = AuthRoleAddRequest { name: name.to_owned() };
        self.call(request, send!(auth.role_add)).await
    }

    /// Deletes a role, and revokes it from all users.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn role_delete(&self, name: &str) -> Result<AuthRoleDeleteResponse, Error> {
        let request = AuthRoleDeleteRequest { role: name.to_owned() };
        self.call(request, send!(auth.role_delete)).await
    }

    /// Grants a role access to `keys`, replacing any permission for exactly the same key range.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn role_grant_permission(
        &self,
        role: &str,
        access: Access,
        keys: impl Into<Keys>,
    ) -> Result<AuthRoleGrantPermissionResponse, Error> {
        let Keys { key, range_end } = keys.into();
        let perm = Some(Permission { perm_type: access.into(), key, range_end });
        let request = AuthRoleGrantPermissionRequest { name: role.to_owned(), perm };
        self.call(request, send!(auth.role_grant_permission)).await
    }

    /// Revokes a role's permission for exactly this key range.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn role_revoke_permission(
        &self,
        role: &str,
        keys: impl Into<Keys>,
    ) -> Result<AuthRoleRevokePermissionResponse, Error> {
        let Keys { key, range_end } = keys.into();
        let request = AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
        self.call(request, send!(auth.role_revoke_permission)).await
    }
}
