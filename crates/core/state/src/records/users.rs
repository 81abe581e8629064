//! Stores users and roles, and defines the reports of changes to them and to auth tokens.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use auth::{Auth, Change};
use backend::{Fault, View};
use mvcc::Overlay;
use prost::Message;
use proto::authpb;

use crate::Command;
use crate::tables::{AUTH, AUTH_REVISION, AUTH_ROLES, AUTH_USERS, damaged, for_each_record};

const ENABLED: &[u8] = b"authEnabled";

/// A change to the set of valid auth tokens. Members keep these tokens only in memory.
#[derive(Clone, PartialEq, Eq)]
pub enum TokenChange {
    /// All tokens are invalidated.
    AllEnded,
    /// A user has logged in, and was issued a token.
    Granted {
        /// The user.
        user: String,
        /// The token.
        token: String,
    },
    /// All tokens of this user are invalidated.
    UserEnded(String),
}

/// Omits the token, which is a secret.
impl fmt::Debug for TokenChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AllEnded => f.write_str("AllEnded"),
            Self::Granted { user, .. } => write!(f, "Granted({user:?})"),
            Self::UserEnded(user) => write!(f, "UserEnded({user:?})"),
        }
    }
}

/// A report of an applied command that changes users or roles, for logging.
#[derive(Clone, Debug, PartialEq)]
pub struct AuthCommandReport {
    /// The command.
    pub command: Command,
    /// The user's roles before the command, if the command changes or deletes a user.
    pub previous_roles: Vec<String>,
    /// That user's roles after the command.
    pub roles: Vec<String>,
    /// Whether the command changed anything, or why it was refused.
    pub changed: Result<bool, auth::AuthRefusal>,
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
    let mut users = Vec::new();
    let mut roles = Vec::new();
    for_each_record(view, AUTH_USERS, &mut |_, value| {
        let user = authpb::User::decode(value);
        users.push(user.map_err(|_| damaged(AUTH_USERS, "a user is malformed"))?);
        Ok(())
    })?;
    for_each_record(view, AUTH_ROLES, &mut |_, value| {
        let role = authpb::Role::decode(value);
        roles.push(role.map_err(|_| damaged(AUTH_ROLES, "a role is malformed"))?);
        Ok(())
    })?;
    let auth = Auth::open(enabled, revision, users, roles);
    let problem = "a name is not UTF-8; if etcd has stored it, delete that user or role with etcd";
    auth.ok_or_else(|| damaged(AUTH_USERS, problem))
}

/// Writes one changed auth record: the enabled flag, the revision, a role or a user.
pub(crate) fn store(tables: &mut Overlay, change: Change) {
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
