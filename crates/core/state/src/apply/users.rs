//! Applies the authentication commands: changes to users and roles, and logins.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use auth::{Auth, Change};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use proto::etcdserverpb::{AuthenticateResponse, InternalAuthenticateRequest};

use crate::Command;
use crate::apply::context::ApplyContext;
use crate::codec::users::UserChange;
use crate::level::Level;
use crate::outcome::Outcome;
use crate::records::registry;
use crate::records::users::{AuthCommandReport, TokenChange, store};
use crate::refusal::Refusal;

impl ApplyContext<'_> {
    /// Applies a command that changes users or roles, and reports the tokens that it invalidates.
    pub(crate) fn apply_user_change(
        &mut self,
        command: &Command,
        user_change: UserChange<'_>,
    ) -> Result<Outcome, Refusal> {
        let previous_roles = affected_user_roles(&self.auth, user_change);
        let auth = Arc::make_mut(&mut self.auth);
        let changes = apply_to_auth(auth, user_change);
        self.auth_reports.push(AuthCommandReport {
            command: command.clone(),
            previous_roles,
            roles: affected_user_roles(auth, user_change),
            changed: changes
                .as_ref()
                .map(|changes| !changes.is_empty())
                .map_err(|refusal| *refusal),
        });
        let changes = changes?;
        if changes.is_empty() {
            return Ok(Outcome::Done);
        }
        self.token_changes.extend(match user_change {
            UserChange::Disable => Some(TokenChange::AllEnded),
            UserChange::DeleteUser(user) => Some(TokenChange::UserEnded(user.name.clone())),
            UserChange::ChangePassword(user) => Some(TokenChange::UserEnded(user.name.clone())),
            _ => None,
        });
        let tables = self.batch.tables_mut();
        changes.into_iter().for_each(|record| store(tables, record));
        // From this command level on, deleting a user also revokes the client certificates that the
        // cluster has issued to that user.
        if let UserChange::DeleteUser(user) = user_change
            && self.level >= Level::SHARED_SETTINGS
        {
            registry::revoke_user_certificates(&mut self.registry, tables, |name| {
                name == user.name
            });
        }
        Ok(Outcome::Done)
    }

    /// Issues a token to a user. The member that received the request has already checked the
    /// password. The token contains the entry's index, so that another member can wait until it has
    /// applied that entry before it validates the token.
    ///
    /// etcd puts the index of the previous entry into the token, except that versions up to 3.5.2
    /// use the entry's own index. At the first command level, etcd may be a member of the cluster,
    /// so both tokens are issued. The user receives the one that a newer etcd accepts.
    pub(crate) fn log_in(
        &mut self,
        request: &InternalAuthenticateRequest,
    ) -> Result<AuthenticateResponse, Refusal> {
        self.auth.password(&request.name).map_err(|refusal| match refusal {
            auth::AuthRefusal::NoPassword => auth::AuthRefusal::LoginFailed,
            refusal => refusal,
        })?;
        let mut issue_token = |index: u64| {
            let token = format!("{}.{index}", request.simple_token);
            self.token_changes
                .push(TokenChange::Granted { user: request.name.clone(), token: token.clone() });
            token
        };
        let mut token = issue_token(self.position.index.0);
        if self.level == Level::FIRST {
            token = issue_token(self.position.index.0 - 1);
        }
        Ok(AuthenticateResponse { token, ..AuthenticateResponse::default() })
    }
}

/// Applies a change to the in-memory users and roles. Returns the records to persist.
pub(crate) fn apply_to_auth(
    auth: &mut Auth,
    user_change: UserChange<'_>,
) -> Result<Vec<Change>, auth::AuthRefusal> {
    match user_change {
        UserChange::AddRole(role) => auth.add_role(&role.name),
        UserChange::AddUser(user) => auth.add_user(
            &user.name,
            user.options.unwrap_or_default(),
            decode_hash(&user.hashed_password),
        ),
        UserChange::ChangePassword(user) => {
            auth.change_password(&user.name, decode_hash(&user.hashed_password))
        }
        UserChange::DeleteRole(request) => auth.delete_role(&request.role),
        UserChange::DeleteUser(user) => auth.delete_user(&user.name),
        UserChange::Disable => Ok(auth.disable()),
        UserChange::Enable => auth.enable(),
        UserChange::GrantPermission(role) => auth.grant_permission(&role.name, role.perm.clone()),
        UserChange::GrantRole(request) => auth.grant_role(&request.user, &request.role),
        UserChange::RevokePermission(request) => {
            auth.revoke_permission(&request.role, &request.key, &request.range_end)
        }
        UserChange::RevokeRole(request) => auth.revoke_role(&request.name, &request.role),
    }
}

/// Returns the roles of the user that is being changed or deleted, or none for any other change.
fn affected_user_roles(auth: &Auth, user_change: UserChange<'_>) -> Vec<String> {
    let user = match user_change {
        UserChange::ChangePassword(request) => &request.name,
        UserChange::DeleteUser(request) => &request.name,
        UserChange::GrantRole(request) => &request.user,
        UserChange::RevokeRole(request) => &request.name,
        _ => return Vec::new(),
    };
    // This cannot be denied, because every user may list its own roles.
    auth.roles_of(user, user).unwrap_or_default().to_vec()
}

/// Decodes a password hash. Members send it as base64, as in etcd.
fn decode_hash(text: &str) -> Option<Bytes> {
    STANDARD.decode(text).ok().map(Bytes::from)
}
