//! Commands about users and roles, and the tokens of users.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use auth::{Auth, Change};
use backend::{Fault, View};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use mvcc::Overlay;
use prost::Message;
use proto::authpb;
use proto::etcdserverpb::{AuthenticateResponse, InternalAuthenticateRequest};

use crate::Command;
use crate::command::Work;
use crate::level::Level;
use crate::outcome::{Outcome, Refusal};
use crate::tables::{AUTH, AUTH_REVISION, AUTH_ROLES, AUTH_USERS, damaged, each};

const ENABLED: &[u8] = b"authEnabled";

/// A change of the tokens with which users can prove who they are. Members keep these tokens in
/// memory only.
#[derive(Clone, PartialEq, Eq)]
pub enum TokenChange {
    /// No token is valid any more.
    AllEnded,
    /// The user has logged in and has this token.
    Granted {
        /// The user.
        user: String,
        /// The token.
        token: String,
    },
    /// The tokens of this user are not valid any more.
    UserEnded(String),
}

/// Shows no token.
impl fmt::Debug for TokenChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AllEnded => f.write_str("AllEnded"),
            Self::Granted { user, .. } => write!(f, "Granted({user:?})"),
            Self::UserEnded(user) => write!(f, "UserEnded({user:?})"),
        }
    }
}

/// A command about users and roles that was applied, for log lines.
#[derive(Clone, Debug, PartialEq)]
pub struct AuthCommandReport {
    /// The command.
    pub command: Command,
    /// The roles that the user had before, if the command changes or deletes a user.
    pub former_roles: Vec<String>,
    /// The roles that this user has after the command.
    pub roles: Vec<String>,
    /// Whether the command has changed anything, or why it was refused.
    pub changed: Result<bool, auth::Refusal>,
}

/// Reads the users and roles.
pub(crate) fn open(view: &dyn View) -> Result<Auth, Fault> {
    let enabled = view.get(AUTH, ENABLED)?.is_some_and(|value| value[..] == [1]);
    let revision = match view.get(AUTH, AUTH_REVISION)? {
        Some(value) => {
            let bytes =
                value[..].try_into().map_err(|_| damaged(AUTH, "the revision is malformed"));
            u64::from_be_bytes(bytes?)
        }
        None => 0,
    };
    let (mut users, mut roles) = (Vec::new(), Vec::new());
    each(view, AUTH_USERS, &mut |_, value| {
        let user = authpb::User::decode(value);
        users.push(user.map_err(|_| damaged(AUTH_USERS, "a user is malformed"))?);
        Ok(())
    })?;
    each(view, AUTH_ROLES, &mut |_, value| {
        let role = authpb::Role::decode(value);
        roles.push(role.map_err(|_| damaged(AUTH_ROLES, "a role is malformed"))?);
        Ok(())
    })?;
    let auth = Auth::open(enabled, revision, users, roles);
    let what = "a name is not UTF-8; if etcd has stored it, delete that user or role with etcd";
    auth.ok_or_else(|| damaged(AUTH_USERS, what))
}

fn store(tables: &mut Overlay, change: Change) {
    let mut record = |table, name: String, record: Option<Vec<u8>>| match record {
        Some(record) => tables.put(table, name.into_bytes(), record),
        None => tables.delete(table, name.into_bytes()),
    };
    match change {
        Change::Enabled(enabled) => tables.put(AUTH, ENABLED, alloc::vec![u8::from(enabled)]),
        Change::Revision(revision) => {
            tables.put(AUTH, AUTH_REVISION, revision.to_be_bytes().to_vec())
        }
        Change::Role(name, role) => record(AUTH_ROLES, name, role.map(|role| role.encode_to_vec())),
        Change::User(name, user) => record(AUTH_USERS, name, user.map(|user| user.encode_to_vec())),
    }
}

impl Work<'_> {
    /// Runs a command [about users](crate::kinds::is_about_users).
    pub(crate) fn manage(&mut self, command: &Command) -> Result<Outcome, Refusal> {
        if let Some(request) = &command.authenticate {
            return self.log_in(request).map(Outcome::Authenticate);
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
            return Ok(Outcome::Done);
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
        Ok(Outcome::Done)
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
