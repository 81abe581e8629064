//! Enables authentication on a benchmark cluster, and obtains auth tokens for workloads.

use std::time::Duration;

use integration::User;
use prost::Message;
use proto::authpb::{Permission, permission::Type};
use proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest, AuthenticateResponse,
};

use crate::pool::Pool;
use crate::request::PREFIX;
use crate::watch::{WATCHED_PREFIX, prefix_end};
use crate::wire::{AuthToken, BenchError, framed};

pub(crate) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
const ENABLE: &str = "/etcdserverpb.Auth/AuthEnable";
const GRANT_PERMISSION: &str = "/etcdserverpb.Auth/RoleGrantPermission";
const GRANT_ROLE: &str = "/etcdserverpb.Auth/UserGrantRole";
const ROLE_ADD: &str = "/etcdserverpb.Auth/RoleAdd";
const USER_ADD: &str = "/etcdserverpb.Auth/UserAdd";

/// The root user. A server does not check key permissions for its requests.
const ROOT: User = User("root");

/// The user that runs the workloads. Its only role has the same name.
pub(crate) const CLIENT: User = User("client");

/// The request timeout. It allows for password hashing, which is slow on purpose.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Adds the users to a new cluster, and enables authentication. Returns the root user.
pub(crate) fn enable(pool: &mut Pool) -> Result<User, BenchError> {
    let role = CLIENT.0.to_owned();
    call(pool, ROLE_ADD, &AuthRoleAddRequest { name: role.clone() })?;
    for prefix in [PREFIX, WATCHED_PREFIX] {
        let key = prefix.into();
        let range_end = prefix_end(prefix).into();
        let perm = Some(Permission { perm_type: Type::Readwrite.into(), key, range_end });
        call(pool, GRANT_PERMISSION, &AuthRoleGrantPermissionRequest { name: role.clone(), perm })?;
    }
    for User(name) in [ROOT, CLIENT] {
        let name = || name.to_owned();
        let user = name();
        let password = name();
        let add = AuthUserAddRequest { name: user, password, ..AuthUserAddRequest::default() };
        call(pool, USER_ADD, &add)?;
        // Each user gets the role of the same name. The `root` role need not be created first.
        call(pool, GRANT_ROLE, &AuthUserGrantRoleRequest { user: name(), role: name() })?;
    }
    call(pool, ENABLE, &AuthEnableRequest {})?;
    Ok(ROOT)
}

/// Logs in as [`CLIENT`], and attaches its auth token to all further requests on the pool. A
/// connection that is reopened loses the token.
pub(crate) fn log_in(pool: &mut Pool) -> Result<(), BenchError> {
    let token = token(pool, CLIENT)?;
    for n in 0..pool.connections() {
        pool.streams(n).set_token(AuthToken(token.clone()));
    }
    Ok(())
}

/// Authenticates a user, and returns the auth token.
pub(crate) fn token(pool: &mut Pool, user: User) -> Result<String, BenchError> {
    let response = call(pool, AUTHENTICATE, &authenticate_request(user))?;
    let response = AuthenticateResponse::decode(&response[..]);
    Ok(response.map_err(|error| BenchError(format!("{AUTHENTICATE}: {error}")))?.token)
}

/// Builds the request that authenticates a user. Each user's password is the same as its name.
pub(crate) fn authenticate_request(User(name): User) -> AuthenticateRequest {
    AuthenticateRequest { name: name.to_owned(), password: name.to_owned() }
}

fn call(
    pool: &mut Pool,
    path: &'static str,
    message: &impl Message,
) -> Result<Vec<u8>, BenchError> {
    pool.call(path, &framed(message), REQUEST_TIMEOUT)
}
