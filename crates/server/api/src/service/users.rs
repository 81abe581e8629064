//! The `etcdserverpb.Auth` service: users, roles and logins.
//!
//! During a migration, a cluster can contain etcd members, and etcd releases differ in how they
//! check permissions. Such a cluster rejects the auth changes that could make its members diverge.

use std::mem;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use identity::Password;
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
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse,
};
use proto::{ApplyRule, Reason};
use services::Caller;
use state::auth::{self, Auth};
use state::{Command, Outcome};
use tonic::Status;
use tracing::{info, warn};

use crate::error;
use crate::shared::ApiContext;
use crate::shared::identify;

/// The placeholder that is reported as the server binary of a member that does not respond. Other
/// members report a name such as `etcdd` or `etcd 3.5.33`.
const UNREACHABLE: &str = "unreachable";

/// Handles the RPCs of the `Auth` service.
pub(crate) struct AuthService {
    pub(crate) shared: ApiContext,
}

/// Defines the handlers whose request is proposed unchanged, and whose response has only a header.
macro_rules! commands {
    ($($handler:ident($request:ident) -> $response:ident, $field:ident;)*) => {
        impl AuthService {
            $(pub(crate) async fn $handler(
                &self,
                caller: &Caller,
                request: $request,
            ) -> Result<$response, Status> {
                let command = Command { $field: Some(request), ..Command::default() };
                self.propose_auth_change(caller, command).await?;
                Ok($response { header: Some(self.shared.header()) })
            })*
        }
    };
}

commands! {
    auth_disable(AuthDisableRequest) -> AuthDisableResponse, auth_disable;
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse, auth_user_grant_role;
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse,
        auth_user_revoke_role;
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse, auth_role_add;
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse, auth_role_delete;
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse,
        auth_role_revoke_permission;
}

impl AuthService {
    /// Enables authentication. Fails if the cluster may contain an old etcd member, which would
    /// apply transactions that this member denies.
    pub(crate) async fn auth_enable(
        &self,
        caller: &Caller,
        request: AuthEnableRequest,
    ) -> Result<AuthEnableResponse, Status> {
        if !self.shared.policy().has_uniform_auth {
            self.check_member_versions().await?;
        }
        self.propose_auth_change(
            caller,
            Command { auth_enable: Some(request), ..Command::default() },
        )
        .await?;
        Ok(AuthEnableResponse { header: Some(self.shared.header()) })
    }

    pub(crate) async fn auth_status(
        &self,
        caller: &Caller,
        _: AuthStatusRequest,
    ) -> Result<AuthStatusResponse, Status> {
        // No permission is needed, but as in etcd, an invalid token is an error.
        self.shared.identify(caller).await?;
        self.shared.linearize().await?;
        let published = self.shared.keyspace.published();
        Ok(AuthStatusResponse {
            header: Some(self.shared.header()),
            enabled: published.auth.is_enabled(),
            auth_revision: published.auth.revision(),
        })
    }

    /// Checks a user's password, and returns a token.
    pub(crate) async fn authenticate(
        &self,
        caller: &Caller,
        request: AuthenticateRequest,
    ) -> Result<AuthenticateResponse, Status> {
        // The password may have just been changed through another member.
        self.shared.linearize().await?;
        let AuthenticateRequest { name, password } = request;
        let password = Password::new(password);
        loop {
            let revision = self.shared.keyspace.published().auth.revision();
            if let Err(status) = self.shared.check_password(caller, &name, &password).await {
                if self.shared.keyspace.published().auth.is_enabled() {
                    // etcd logs this error with the prefix `auth:`, not with the one that clients
                    // see.
                    let error = status.message().replace("etcdserver: ", "auth: ");
                    warn!("user" = name, "error" = error, "invalid authentication was requested");
                }
                return Err(status);
            }
            let token = self.shared.create_token(caller, &name, revision).await?;
            if self.shared.keyspace.published().auth.revision() == revision {
                return Ok(AuthenticateResponse { header: Some(self.shared.header()), token });
            }
            info!("revision when password checked became stale; retrying");
        }
    }

    /// Adds a user. The password is hashed here, so that it never enters the Raft log.
    pub(crate) async fn user_add(
        &self,
        caller: &Caller,
        mut request: AuthUserAddRequest,
    ) -> Result<AuthUserAddResponse, Status> {
        if !request.options.unwrap_or_default().no_password {
            request.hashed_password = self.hash_password(caller, &mut request.password).await?;
        }
        request.password.clear();
        let auth_user_add = Some(request);
        self.propose_auth_change(caller, Command { auth_user_add, ..Command::default() }).await?;
        Ok(AuthUserAddResponse { header: Some(self.shared.header()) })
    }

    pub(crate) async fn user_delete(
        &self,
        caller: &Caller,
        request: AuthUserDeleteRequest,
    ) -> Result<AuthUserDeleteResponse, Status> {
        let name = request.name.clone();
        let command = Command { auth_user_delete: Some(request), ..Command::default() };
        let deleted = self.propose_auth_change(caller, command).await;
        // If etcdd issues the cluster's certificates, the user may have certificates that are not
        // in the cluster's list of issued ones. Revoke those too. Do so even if the user is already
        // deleted, because an earlier attempt may have failed between the deletion and the
        // revocation.
        if deleted
            .as_ref()
            .err()
            .is_none_or(|status| Reason::of(status.message()) == Reason::UserNotFound)
        {
            self.shared
                .handle
                .cluster()
                .revoke_unlisted(&name)
                .await
                .map_err(error::from_host_error)?;
        }
        deleted?;
        Ok(AuthUserDeleteResponse { header: Some(self.shared.header()) })
    }

    pub(crate) async fn user_change_password(
        &self,
        caller: &Caller,
        mut request: AuthUserChangePasswordRequest,
    ) -> Result<AuthUserChangePasswordResponse, Status> {
        if !request.password.is_empty() {
            request.hashed_password = self.hash_password(caller, &mut request.password).await?;
        }
        let auth_user_change_password = Some(request);
        self.propose_auth_change(
            caller,
            Command { auth_user_change_password, ..Command::default() },
        )
        .await?;
        Ok(AuthUserChangePasswordResponse { header: Some(self.shared.header()) })
    }

    pub(crate) async fn user_get(
        &self,
        caller: &Caller,
        request: AuthUserGetRequest,
    ) -> Result<AuthUserGetResponse, Status> {
        let query = |auth: &Auth, user: &str| Ok(auth.roles_of(&request.name, user)?.to_vec());
        let roles = self.query_auth(caller, query).await?;
        Ok(AuthUserGetResponse { header: Some(self.shared.header()), roles })
    }

    pub(crate) async fn user_list(
        &self,
        caller: &Caller,
        _: AuthUserListRequest,
    ) -> Result<AuthUserListResponse, Status> {
        let query = |auth: &Auth, user: &str| {
            auth.check_root(user)?;
            Ok(auth.users().map(str::to_owned).collect())
        };
        let users = self.query_auth(caller, query).await?;
        Ok(AuthUserListResponse { header: Some(self.shared.header()), users })
    }

    /// Grants a permission to a role. Fails if an etcd member of the cluster might derive different
    /// access from the role's permissions than this member would.
    pub(crate) async fn role_grant_permission(
        &self,
        caller: &Caller,
        request: AuthRoleGrantPermissionRequest,
    ) -> Result<AuthRoleGrantPermissionResponse, Status> {
        if !self.shared.policy().has_uniform_auth
            && let Some(permission) = &request.perm
        {
            // The error below reveals information about the role, so only root receives it. For any
            // other caller, the command is proposed, and the state machine denies it.
            let query = |auth: &Auth, user: &str| {
                Ok(auth.check_root(user).is_ok()
                    && auth.grant_depends_on_order(&request.name, permission))
            };
            if self.query_auth(caller, query).await? {
                return Err(error::ambiguous_grant());
            }
        }
        let auth_role_grant_permission = Some(request);
        self.propose_auth_change(
            caller,
            Command { auth_role_grant_permission, ..Command::default() },
        )
        .await?;
        Ok(AuthRoleGrantPermissionResponse { header: Some(self.shared.header()) })
    }

    pub(crate) async fn role_get(
        &self,
        caller: &Caller,
        request: AuthRoleGetRequest,
    ) -> Result<AuthRoleGetResponse, Status> {
        let query = |auth: &Auth, user: &str| auth.permissions_of(&request.role, user);
        let perm = self.query_auth(caller, query).await?;
        Ok(AuthRoleGetResponse { header: Some(self.shared.header()), perm })
    }

    pub(crate) async fn role_list(
        &self,
        caller: &Caller,
        _: AuthRoleListRequest,
    ) -> Result<AuthRoleListResponse, Status> {
        let query = |auth: &Auth, user: &str| {
            auth.check_root(user)?;
            Ok(auth.roles().map(str::to_owned).collect())
        };
        let roles = self.query_auth(caller, query).await?;
        Ok(AuthRoleListResponse { header: Some(self.shared.header()), roles })
    }

    /// Checks that no member runs, or might run, an etcd release that is too old for authentication
    /// to be enabled.
    async fn check_member_versions(&self) -> Result<(), Status> {
        // A member may have just been added through another member.
        self.shared.linearize().await?;
        if self.shared.keyspace.peek(|state| state.auth.is_enabled()) {
            return Ok(());
        }
        let binaries = self.shared.handle.cluster().server_names().await;
        let rule = ApplyRule::PermissionsInTransactions;
        // Look for a member whose etcd release lacks some of the permission checks in transactions.
        if let Some((member, release)) = self.shared.handle.cluster().find_etcd_without(rule) {
            return Err(error::outdated_etcd(member, release, rule));
        }
        match binaries.into_iter().find(|(_, binary)| binary == UNREACHABLE) {
            Some((member, _)) => Err(error::unknown_member_version(member)),
            None => Ok(()),
        }
    }

    /// Proposes a command that changes users or roles. The state machine checks the caller's
    /// permission, and returns the command's result as a [`Outcome`].
    async fn propose_auth_change(&self, caller: &Caller, command: Command) -> Result<(), Status> {
        // In a cluster with its own CA, require a root certificate while authentication is
        // disabled. Otherwise any client could make itself root.
        if self.shared.has_own_ca && !self.shared.keyspace.published().auth.is_enabled() {
            self.shared.require_verified_root(caller).await?;
        }
        let header = self.shared.identify(caller).await?.header();
        match self.shared.propose_fairly(caller, Command { header, ..command }).await? {
            Outcome::Done => Ok(()),
            outcome => panic!(
                "a change of users or roles must result in `Done`, but resulted in {outcome:?}"
            ),
        }
    }

    /// Runs a linearizable query on the users and roles. `query` receives the caller's user name.
    async fn query_auth<T>(
        &self,
        caller: &Caller,
        query: impl FnOnce(&Auth, &str) -> Result<T, auth::AuthRefusal>,
    ) -> Result<T, Status> {
        let identity = self.shared.identify(caller).await?;
        self.shared.linearize().await?;
        let result = query(&self.shared.keyspace.published().auth, identity.user());
        result.map_err(|refusal| error::from_refusal(refusal.into()))
    }

    /// Hashes a password, and clears the plaintext. Returns the hash in base64, the form in which
    /// members exchange it, as in etcd.
    async fn hash_password(
        &self,
        caller: &Caller,
        password: &mut String,
    ) -> Result<String, Status> {
        let password = Password::new(mem::take(password));
        let _permit = self.shared.login_permit(caller).await?;
        let hash = self
            .shared
            .logins
            .passwords
            .hash(&password)
            .await
            .map_err(identify::credential_error)?;
        Ok(STANDARD.encode(hash))
    }
}
