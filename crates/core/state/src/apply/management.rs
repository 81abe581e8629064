//! Commands about users and roles, and the tokens of users.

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
use crate::apply::work::Work;
use crate::level::Level;
use crate::records::users::{AuthCommandReport, TokenChange, store};
use crate::refusal::Refusal;
use crate::verdict::Verdict;

impl Work<'_> {
    /// Runs a command [about users](crate::codec::kinds::is_about_users).
    pub(crate) fn manage(&mut self, command: &Command) -> Result<Verdict, Refusal> {
        if let Some(request) = &command.authenticate {
            return self.log_in(request).map(Verdict::Authenticate);
        }
        let former_roles = roles(&self.auth, command);
        let auth = Arc::make_mut(&mut self.auth);
        let changes = change(auth, command);
        self.managed.push(AuthCommandReport {
            command: command.clone(),
            former_roles,
            roles: roles(auth, command),
            changed: changes
                .as_ref()
                .map(|changes| !changes.is_empty())
                .map_err(|refusal| *refusal),
        });
        let changes = changes?;
        if changes.is_empty() {
            return Ok(Verdict::Done);
        }
        if command.auth_disable.is_some() {
            self.tokens.push(TokenChange::AllEnded);
        } else if let Some(request) = &command.auth_user_delete {
            self.tokens.push(TokenChange::UserEnded(request.name.clone()));
        } else if let Some(request) = &command.auth_user_change_password {
            self.tokens.push(TokenChange::UserEnded(request.name.clone()));
        }
        let tables = self.group.tables_mut();
        changes.into_iter().for_each(|change| store(tables, change));
        Ok(Verdict::Done)
    }

    /// Gives a user a token. The member that received the request has checked the password. The
    /// token contains the index of the entry, so that another member can wait until it knows the
    /// token.
    ///
    /// etcd uses the index of the entry before, or that of the entry up to version 3.5.2. So both
    /// tokens are valid at the first level, and the user gets the one that a newer etcd knows.
    fn log_in(
        &mut self,
        request: &InternalAuthenticateRequest,
    ) -> Result<AuthenticateResponse, Refusal> {
        self.auth.password(&request.name).map_err(|refusal| match refusal {
            auth::Refusal::NoPassword => auth::Refusal::LoginFailed,
            refusal => refusal,
        })?;
        let mut grant = |index: u64| {
            let token = format!("{}.{index}", request.simple_token);
            self.tokens
                .push(TokenChange::Granted { user: request.name.clone(), token: token.clone() });
            token
        };
        let mut token = grant(self.position.index.0);
        if self.level == Level::FIRST {
            token = grant(self.position.index.0 - 1);
        }
        Ok(AuthenticateResponse { token, ..AuthenticateResponse::default() })
    }
}

/// Changes users or roles. Returns the records to store.
pub(crate) fn change(auth: &mut Auth, command: &Command) -> Result<Vec<Change>, auth::Refusal> {
    if command.auth_enable.is_some() {
        auth.enable()
    } else if command.auth_disable.is_some() {
        Ok(auth.disable())
    } else if let Some(request) = &command.auth_user_add {
        let options = request.options.unwrap_or_default();
        auth.add_user(&request.name, options, hash(&request.hashed_password))
    } else if let Some(request) = &command.auth_user_delete {
        auth.delete_user(&request.name)
    } else if let Some(request) = &command.auth_user_change_password {
        auth.change_password(&request.name, hash(&request.hashed_password))
    } else if let Some(request) = &command.auth_user_grant_role {
        auth.grant_role(&request.user, &request.role)
    } else if let Some(request) = &command.auth_user_revoke_role {
        auth.revoke_role(&request.name, &request.role)
    } else if let Some(request) = &command.auth_role_add {
        auth.add_role(&request.name)
    } else if let Some(request) = &command.auth_role_delete {
        auth.delete_role(&request.role)
    } else if let Some(request) = &command.auth_role_grant_permission {
        auth.grant_permission(&request.name, request.perm.clone())
    } else if let Some(request) = &command.auth_role_revoke_permission {
        auth.revoke_permission(&request.role, &request.key, &request.range_end)
    } else {
        unreachable!("the caller has checked that the command is about users")
    }
}

/// The roles of the user that the command changes or deletes.
fn roles(auth: &Auth, command: &Command) -> Vec<String> {
    let user = if let Some(request) = &command.auth_user_delete {
        &request.name
    } else if let Some(request) = &command.auth_user_change_password {
        &request.name
    } else if let Some(request) = &command.auth_user_grant_role {
        &request.user
    } else if let Some(request) = &command.auth_user_revoke_role {
        &request.name
    } else {
        return Vec::new();
    };
    // Each user can see its own roles.
    auth.roles_of(user, user).unwrap_or_default().to_vec()
}

/// Decodes the hash of a password. Members send it as base64, as in etcd.
fn hash(text: &str) -> Option<Bytes> {
    STANDARD.decode(text).ok().map(Bytes::from)
}
