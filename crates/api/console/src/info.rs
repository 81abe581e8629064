//! The console's `info` and `ping` API calls. They tell the UI what it is connected to, whether a
//! login is needed, and what the user may do.

use std::time::Duration;

use client::{Client, Code, Error, Get, Reason};
use proto::authpb::permission::Type;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::json::ConsoleError;
use crate::ranges::{KeyInterval, KeySet};
use crate::source::{RequestLogin, SourceKind};

/// The timeout for auth queries. They need a quorum, but the UI must also load without one.
const AUTH_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
pub(crate) struct InfoRequest {
    user: Option<String>,
}

/// A user's permissions. The UI uses them only to avoid calls that would fail. By default,
/// `readable` and `writable` contain all keys.
#[derive(Default)]
struct UserPermissions {
    auth_enabled: bool,
    needs_login: bool,
    is_root: bool,
    /// Whether these permissions are a guess, because the auth queries got no response.
    is_guess: bool,
    readable: KeySet,
    writable: KeySet,
}

pub(crate) async fn info(
    login: &RequestLogin,
    request: InfoRequest,
) -> Result<Value, ConsoleError> {
    let source = &login.source;
    let user = if login.token.is_some() { request.user } else { source.user.clone() };
    let (mode, permissions) = match source.kind {
        SourceKind::Member(..) => ("member", permissions(login, user.as_deref()).await?),
        SourceKind::Cluster(_) => ("cluster", permissions(login, user.as_deref()).await?),
        SourceKind::File => (
            "snapshot",
            UserPermissions { is_root: true, writable: no_keys(), ..UserPermissions::default() },
        ),
    };
    Ok(json!({
        "mode": mode,
        "source": source.name,
        "etcdctl_flags": source.etcdctl_flags,
        "auth_enabled": permissions.auth_enabled,
        "needs_login": permissions.needs_login,
        "user": user.filter(|_| permissions.auth_enabled && !permissions.needs_login),
        "is_root": permissions.is_root,
        "is_guess": permissions.is_guess,
        "readable": permissions.readable.to_json(),
        "writable": permissions.writable.to_json(),
    }))
}

/// Reports whether a login is needed. Unlike `info`, it appends nothing to etcd's Raft log, so the
/// UI can poll it.
pub(crate) async fn ping(login: &RequestLogin) -> Result<Value, ConsoleError> {
    Ok(json!({"needs_login": needs_login(login).await?}))
}

/// Returns whether the user must log in, because the token is missing or has expired. The UI polls
/// this every few seconds, so it avoids calls that the audit log would record as denied.
async fn needs_login(login: &RequestLogin) -> Result<bool, Error> {
    let client = login.client.with_timeout(Some(AUTH_QUERY_TIMEOUT));
    let is_anonymous = login.token.is_none() && login.source.user.is_none();
    if is_anonymous && matches!(login.source.kind, SourceKind::Member(..)) {
        if let Ok(status) = client.auth_status().await {
            return Ok(status.enabled);
        }
    } else if let Ok(status) = client.status().await {
        // Before 3.7, etcd serves `Status` without a login, so success proves nothing.
        if status.version.starts_with("3.7.") {
            return Ok(false);
        }
    }
    Ok(can_read_first_key(&login.client).await?.is_none())
}

/// Returns whether the user may read the lowest key, or `None` without a valid login. The read is
/// serializable, so any member can serve it without a quorum, even a learner.
async fn can_read_first_key(client: &Client) -> Result<Option<bool>, Error> {
    match client.get(Get::new("\0").serializable().count_only()).await {
        Ok(_) => Ok(Some(true)),
        Err(error) => match error.reason() {
            Reason::PermissionDenied => Ok(Some(false)),
            Reason::AuthOldRevision | Reason::InvalidAuthToken | Reason::UserEmpty => Ok(None),
            _ => Err(error),
        },
    }
}

async fn permissions(login: &RequestLogin, user: Option<&str>) -> Result<UserPermissions, Error> {
    let client = &login.client;
    if needs_login(login).await? {
        return Ok(UserPermissions {
            auth_enabled: true,
            needs_login: true,
            readable: no_keys(),
            writable: no_keys(),
            ..UserPermissions::default()
        });
    }
    match query_permissions(&client.with_timeout(Some(AUTH_QUERY_TIMEOUT)), user).await {
        // Guess the permissions from a read instead. A user who may read the lowest key is probably
        // root.
        Err(error) if is_auth_query_unavailable(&error) => {
            let reads_first_key = can_read_first_key(client).await? == Some(true);
            Ok(UserPermissions {
                auth_enabled: user.is_some() || !reads_first_key,
                is_root: reads_first_key,
                is_guess: true,
                ..UserPermissions::default()
            })
        }
        outcome => outcome,
    }
}

async fn query_permissions(client: &Client, user: Option<&str>) -> Result<UserPermissions, Error> {
    let auth_enabled = match client.auth_status().await {
        Ok(status) => status.enabled,
        // Some etcd releases allow this call only for root.
        Err(error) if error.reason() == Reason::PermissionDenied => true,
        // etcd 3.4 lacks `AuthStatus`, but has the calls below.
        Err(Error::Refused { code: Code::Unimplemented, .. }) if user.is_some() => true,
        Err(error) => return Err(error),
    };
    let root_permissions =
        UserPermissions { auth_enabled, is_root: true, ..UserPermissions::default() };
    if !auth_enabled {
        return Ok(root_permissions);
    }
    let Some(user) = user else {
        // A token does not reveal its user name, which is needed to look up roles. So only test
        // whether the user is root.
        return match client.roles().await {
            Ok(_) => Ok(root_permissions),
            Err(error) if error.reason() == Reason::PermissionDenied => {
                Ok(UserPermissions { is_root: false, ..root_permissions })
            }
            Err(error) => Err(error),
        };
    };
    let roles = client.user(user).await?.roles;
    if roles.iter().any(|role| role == "root") {
        return Ok(root_permissions);
    }
    let mut readable = Vec::new();
    let mut writable = Vec::new();
    for role in roles {
        for permission in client.role(&role).await?.perm {
            let kind = permission.perm_type;
            let range = KeyInterval::from_etcd_range(permission.key, permission.range_end);
            if kind != i32::from(Type::Write) {
                readable.push(range.clone());
            }
            if kind != i32::from(Type::Read) {
                writable.push(range);
            }
        }
    }
    Ok(UserPermissions {
        is_root: false,
        readable: readable.into(),
        writable: writable.into(),
        ..root_permissions
    })
}

fn no_keys() -> KeySet {
    Vec::new().into()
}

/// Returns whether an auth query failed because the cluster has no quorum, or because the member
/// does not serve such queries.
fn is_auth_query_unavailable(error: &Error) -> bool {
    match error {
        Error::Refused { code, reason, .. } => {
            matches!(code, Code::Unavailable | Code::Unimplemented)
                || *reason == Reason::NotSupportedForLearner
        }
        error => matches!(error, Error::Deadline { .. }),
    }
}
