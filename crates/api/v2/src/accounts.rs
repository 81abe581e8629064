//! The `/v2/auth` endpoints: users, roles, and enabling authentication. Error messages match
//! etcd's.

mod records;

use std::collections::BTreeSet;

use axum::body::Body;
use axum::http::{Method as Verb, StatusCode};
use axum::response::Response;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use services::v2::{GUEST, Names, Patterns, Permissions, ROLES, ROOT, Role, USERS, User};
use tracing::info;

use self::records::{AuthRecords, VersionedRecord, enabled_path};
use crate::call::V2Call;
use crate::response::{HttpError, json_line, json_response};

/// A user with its roles expanded, as it appears in responses.
#[derive(Serialize)]
struct UserView {
    user: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    roles: Vec<Role>,
}

#[derive(Serialize)]
struct UserListView {
    users: Option<Vec<UserView>>,
}

#[derive(Serialize)]
struct RoleListView {
    roles: Vec<Role>,
}

/// Reports, enables or disables authentication.
pub(crate) async fn serve_enable(call: &V2Call) -> Result<Response, HttpError> {
    if call.verb == Verb::GET {
        let enabled = is_enabled(&AuthRecords::open(call).await?).await?;
        return Ok(json_response(StatusCode::OK, json_line(&json!({ "enabled": enabled }))));
    }
    let records = AuthRecords::open_as_root(call).await?;
    let should_enable = call.verb == Verb::PUT;
    let existing = records.get::<bool>(enabled_path()).await?;
    if existing.as_ref().is_some_and(|existing| existing.record) == should_enable {
        return Err(conflict(if should_enable { "already enabled" } else { "already disabled" }));
    }
    let no_root_error = || conflict("No root user available, please create one");
    // The `enabled` record is created together with the first user. If it is missing, there is no
    // root user either.
    let existing = existing.ok_or_else(no_root_error)?;
    if should_enable {
        records.get::<User>(User::path(ROOT)).await?.ok_or_else(no_root_error)?;
        if find_role(&records, GUEST).await?.is_none() {
            records.create(&Role::path(GUEST), &full_access_role(GUEST)).await?;
        }
    }
    records.replace(&enabled_path(), &existing, &should_enable).await?;
    info!("enabled" = should_enable, "changed the authentication of the v2 API");
    Ok(json_response(StatusCode::OK, Body::empty()))
}

/// Lists all users.
pub(crate) async fn users(call: &V2Call) -> Result<Response, HttpError> {
    let records = AuthRecords::open_as_root(call).await?;
    let mut users = Vec::new();
    for user in records.get_all::<User>(USERS).await? {
        // `completed` adds the root role to the root user, who always has it.
        let User { user, roles: names, .. } = user.completed();
        let mut roles = Vec::new();
        for name in names.unwrap_or_default() {
            roles.extend(find_role(&records, &name).await?);
        }
        users.push(UserView { user, roles });
    }
    let users = (!users.is_empty()).then_some(users);
    Ok(json_response(StatusCode::OK, json_line(&UserListView { users })))
}

/// Reads, creates, updates or deletes a user.
pub(crate) async fn user(call: &V2Call, name: &str) -> Result<Response, HttpError> {
    let records = AuthRecords::open_as_root(call).await?;
    if call.verb == Verb::PUT {
        let (status, user) = put_user(&records, name, parse_body(call)?).await?;
        info!("user-name" = name, "stored a user of the v2 API");
        return Ok(json_response(status, json_line(&User { password: String::new(), ..user })));
    }
    if call.verb == Verb::DELETE {
        if name == ROOT && is_enabled(&records).await? {
            let message = "Cannot delete root user while auth is enabled.";
            return Err(auth_error(StatusCode::FORBIDDEN, message));
        }
        if !records.delete(&User::path(name)).await? {
            return Err(auth_error(StatusCode::NOT_FOUND, &format!("User {name} does not exist")));
        }
        info!("user-name" = name, "deleted a user of the v2 API");
        return Ok(json_response(StatusCode::OK, Body::empty()));
    }
    let found = records.get::<User>(User::path(name)).await?;
    let User { user, roles: names, .. } =
        found.ok_or_else(|| not_found("User", name))?.record.completed();
    let mut roles = Vec::new();
    for name in names.unwrap_or_default() {
        roles.push(find_role(&records, &name).await?.ok_or_else(|| not_found("Role", &name))?);
    }
    Ok(json_response(StatusCode::OK, json_line(&UserView { user, roles })))
}

/// Lists all roles.
pub(crate) async fn roles(call: &V2Call) -> Result<Response, HttpError> {
    let mut roles = AuthRecords::open_as_root(call).await?.get_all::<Role>(ROLES).await?;
    roles.push(full_access_role(ROOT));
    roles.sort_by(|one, other| one.role.cmp(&other.role));
    Ok(json_response(StatusCode::OK, json_line(&RoleListView { roles })))
}

/// Reads, creates, updates or deletes a role.
pub(crate) async fn role(call: &V2Call, name: &str) -> Result<Response, HttpError> {
    let records = AuthRecords::open_as_root(call).await?;
    if call.verb == Verb::PUT {
        let (status, role) = put_role(&records, name, parse_body(call)?).await?;
        info!("role-name" = name, "stored a role of the v2 API");
        return Ok(json_response(status, json_line(&role)));
    }
    if call.verb == Verb::DELETE {
        check_mutable(name)?;
        if !records.delete(&Role::path(name)).await? {
            return Err(auth_error(StatusCode::NOT_FOUND, &format!("Role {name} doesn't exist.")));
        }
        info!("role-name" = name, "deleted a role of the v2 API");
        return Ok(json_response(StatusCode::OK, Body::empty()));
    }
    let role = find_role(&records, name).await?.ok_or_else(|| not_found("Role", name))?;
    Ok(json_response(StatusCode::OK, json_line(&role)))
}

/// Creates the user `name`, or updates it if it exists. Returns the HTTP status and the stored
/// user.
async fn put_user(
    records: &AuthRecords,
    name: &str,
    requested: User,
) -> Result<(StatusCode, User), HttpError> {
    if requested.user != name {
        return Err(HttpError::bad_request("User JSON name does not match the name in the URL"));
    }
    let changes_roles = !requested.grant.is_empty() || !requested.revoke.is_empty();
    if !is_empty(&requested.roles) {
        if changes_roles {
            return Err(HttpError::bad_request("User JSON contains both roles and grant/revoke"));
        }
        // etcd returns 200 rather than 201 when it creates a user with roles.
        return Ok((StatusCode::OK, create_user(records, requested).await?));
    }
    match records.get::<User>(User::path(name)).await? {
        Some(existing) => Ok((StatusCode::OK, update_user(records, &existing, requested).await?)),
        None if changes_roles => Err(not_found("User", name)),
        None => Ok((StatusCode::CREATED, create_user(records, requested).await?)),
    }
}

async fn create_user(records: &AuthRecords, requested: User) -> Result<User, HttpError> {
    let name = requested.user.clone();
    if requested.password.is_empty() {
        let message = format!("Cannot create user {name} with an empty password");
        return Err(auth_error(StatusCode::BAD_REQUEST, &message));
    }
    let password = records.session.hash(&requested.password).await?;
    let user = User { password, ..requested }.completed();
    if !records.create(&User::path(&name), &user).await? {
        return Err(conflict(&format!("User {name} already exists.")));
    }
    Ok(user)
}

async fn update_user(
    records: &AuthRecords,
    existing: &VersionedRecord<User>,
    requested: User,
) -> Result<User, HttpError> {
    let User { user: name, password, grant, revoke, .. } = requested;
    let current = existing.record.clone().completed();
    let roles = add_names(&current.roles, &grant).map_err(|AlreadyGranted(role)| {
        conflict(&format!("Granting duplicate role {role} for user {name}"))
    })?;
    let mut roles = BTreeSet::from_iter(roles);
    for role in &revoke {
        if !roles.remove(role) {
            return Err(conflict(&format!("Revoking ungranted role {role} for user {name}")));
        }
    }
    let password = if password.is_empty() {
        current.password.clone()
    } else {
        records.session.hash(&password).await?
    };
    let user = User { user: name, password, roles: Some(Vec::from_iter(roles)), ..User::default() };
    if user == current {
        let message = "User not updated. Use grant/revoke/password to update the user.";
        return Err(auth_error(StatusCode::BAD_REQUEST, message));
    }
    records.replace(&User::path(&user.user), existing, &user).await?;
    Ok(user)
}

/// Creates the role `name`, or updates it if `requested` grants or revokes permissions. Returns the
/// HTTP status and the stored role.
async fn put_role(
    records: &AuthRecords,
    name: &str,
    requested: Role,
) -> Result<(StatusCode, Role), HttpError> {
    if requested.role != name {
        return Err(HttpError::bad_request("Role JSON name does not match the name in the URL"));
    }
    let has_patterns = |permissions: &Permissions| {
        !is_empty(&permissions.kv.read) || !is_empty(&permissions.kv.write)
    };
    let is_update = requested.grant.iter().chain(&requested.revoke).any(has_patterns);
    if is_update && has_patterns(&requested.permissions) {
        return Err(HttpError::bad_request("Role JSON contains both permissions and grant/revoke"));
    }
    check_mutable(name)?;
    let path = Role::path(name);
    if !is_update {
        if !records.create(&path, &requested).await? {
            return Err(conflict(&format!("Role {name} already exists.")));
        }
        return Ok((StatusCode::CREATED, requested));
    }
    let existing =
        records.get::<Role>(path.clone()).await?.ok_or_else(|| not_found("Role", name))?;
    let kv = apply_grant_and_revoke(existing.record.permissions.kv.clone(), &requested)?;
    let role = Role { role: requested.role, permissions: Permissions { kv }, ..Role::default() };
    if role == existing.record {
        let message = "Role not updated. Use grant/revoke to update the role.";
        return Err(auth_error(StatusCode::BAD_REQUEST, message));
    }
    records.replace(&path, &existing, &role).await?;
    Ok((StatusCode::OK, role))
}

/// Applies the grants in `requested`, and then its revocations. Revoking a pattern that the role
/// does not have is not an error.
fn apply_grant_and_revoke(mut patterns: Patterns, requested: &Role) -> Result<Patterns, HttpError> {
    if let Some(Permissions { kv }) = &requested.grant {
        let grant = |current: &Names, added: &Names, kind: &str| {
            add_names(current, added.as_deref().unwrap_or_default()).map(Some).map_err(
                |AlreadyGranted(pattern)| {
                    conflict(&format!("Granting duplicate {kind} permission {pattern}"))
                },
            )
        };
        patterns.read = grant(&patterns.read, &kv.read, "read")?;
        patterns.write = grant(&patterns.write, &kv.write, "write")?;
    }
    if let Some(Permissions { kv }) = &requested.revoke {
        patterns.read = Some(remove_names(&patterns.read, &kv.read));
        patterns.write = Some(remove_names(&patterns.write, &kv.write));
    }
    Ok(patterns)
}

/// A role or a key pattern that is granted a second time.
struct AlreadyGranted(String);

/// Returns the sorted union of both lists, or the first duplicate name as the error.
fn add_names(current: &Names, added: &[String]) -> Result<Vec<String>, AlreadyGranted> {
    let mut names: BTreeSet<&String> = current.iter().flatten().collect();
    for name in added {
        if !names.insert(name) {
            return Err(AlreadyGranted(name.clone()));
        }
    }
    Ok(names.into_iter().cloned().collect())
}

/// Returns the sorted names in `current` that are not in `removed`.
fn remove_names(current: &Names, removed: &Names) -> Vec<String> {
    let current: BTreeSet<&String> = current.iter().flatten().collect();
    let removed: BTreeSet<&String> = removed.iter().flatten().collect();
    current.difference(&removed).copied().cloned().collect()
}

async fn is_enabled(records: &AuthRecords) -> Result<bool, HttpError> {
    Ok(records.get::<bool>(enabled_path()).await?.is_some_and(|found| found.record))
}

async fn find_role(records: &AuthRecords, name: &str) -> Result<Option<Role>, HttpError> {
    if name == ROOT {
        return Ok(Some(full_access_role(ROOT)));
    }
    // A user's role list is not validated. A name that is empty, is a dot segment or contains a
    // slash would resolve to a different node.
    if ["", ".", ".."].contains(&name) || name.contains('/') {
        return Ok(None);
    }
    Ok(records.get::<Role>(Role::path(name)).await?.map(|found| found.record))
}

/// Returns a role that can read and write all keys.
fn full_access_role(name: &str) -> Role {
    let all = Some(vec!["/*".to_owned()]);
    let permissions = Permissions { kv: Patterns { read: all.clone(), write: all } };
    Role { role: name.to_owned(), permissions, ..Role::default() }
}

/// Rejects changes to the built-in root role.
fn check_mutable(role: &str) -> Result<(), HttpError> {
    if role == ROOT {
        return Err(auth_error(StatusCode::FORBIDDEN, "Cannot modify role root: is root role."));
    }
    Ok(())
}

fn is_empty(names: &Names) -> bool {
    names.as_ref().is_none_or(Vec::is_empty)
}

fn parse_body<T: DeserializeOwned>(call: &V2Call) -> Result<T, HttpError> {
    let body = call.body().map_err(|error| HttpError::bad_request(error.to_string()))?;
    serde_json::from_slice(body)
        .map_err(|_| HttpError::bad_request("Invalid JSON in request body."))
}

fn not_found(kind: &str, name: &str) -> HttpError {
    auth_error(StatusCode::NOT_FOUND, &format!("{kind} {name} does not exist."))
}

fn conflict(message: &str) -> HttpError {
    auth_error(StatusCode::CONFLICT, message)
}

fn auth_error(status: StatusCode, message: &str) -> HttpError {
    HttpError::new(status, format!("auth: {message}"))
}
