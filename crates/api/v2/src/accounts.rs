//! `/v2/auth`: users, roles, and whether they are checked. The texts of errors are etcd's.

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

use self::records::{Records, Stored, enabled_path};
use crate::answer::{Problem, line, with_json};
use crate::call::Call;

/// A user with the records of its roles.
#[derive(Serialize)]
struct ShownUser {
    user: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    roles: Vec<Role>,
}

#[derive(Serialize)]
struct ShownUsers {
    users: Option<Vec<ShownUser>>,
}

#[derive(Serialize)]
struct ShownRoles {
    roles: Vec<Role>,
}

/// Shows, enables or disables authentication.
pub(crate) async fn enable(call: &Call) -> Result<Response, Problem> {
    if call.verb == Verb::GET {
        let enabled = is_enabled(&Records::open(call).await?).await?;
        return Ok(with_json(StatusCode::OK, line(&json!({ "enabled": enabled }))));
    }
    let (records, enables) = (Records::of_root(call).await?, call.verb == Verb::PUT);
    let former = records.get::<bool>(enabled_path()).await?;
    if former.as_ref().is_some_and(|former| former.record) == enables {
        return Err(conflict(if enables { "already enabled" } else { "already disabled" }));
    }
    let no_root = || conflict("No root user available, please create one");
    // The first user creates the record.
    let former = former.ok_or_else(no_root)?;
    if enables {
        records.get::<User>(User::path(ROOT)).await?.ok_or_else(no_root)?;
        if find_role(&records, GUEST).await?.is_none() {
            records.create(&Role::path(GUEST), &unlimited(GUEST)).await?;
        }
    }
    records.replace(&enabled_path(), &former, &enables).await?;
    info!("enabled" = enables, "changed the authentication of the v2 API");
    Ok(with_json(StatusCode::OK, Body::empty()))
}

/// Lists all users.
pub(crate) async fn users(call: &Call) -> Result<Response, Problem> {
    let records = Records::of_root(call).await?;
    let mut users = Vec::new();
    for user in records.all::<User>(USERS).await? {
        let (User { user, roles: names, .. }, mut roles) = (user.completed(), Vec::new());
        for name in names.unwrap_or_default() {
            roles.extend(find_role(&records, &name).await?);
        }
        users.push(ShownUser { user, roles });
    }
    let users = (!users.is_empty()).then_some(users);
    Ok(with_json(StatusCode::OK, line(&ShownUsers { users })))
}

/// Shows, creates, changes or deletes a user.
pub(crate) async fn user(call: &Call, name: &str) -> Result<Response, Problem> {
    let records = Records::of_root(call).await?;
    if call.verb == Verb::PUT {
        let (status, user) = put_user(&records, name, body(call)?).await?;
        info!("user-name" = name, "stored a user of the v2 API");
        return Ok(with_json(status, line(&User { password: String::new(), ..user })));
    }
    if call.verb == Verb::DELETE {
        if name == ROOT && is_enabled(&records).await? {
            let message = "Cannot delete root user while auth is enabled.";
            return Err(problem(StatusCode::FORBIDDEN, message));
        }
        if !records.delete(&User::path(name)).await? {
            return Err(problem(StatusCode::NOT_FOUND, &format!("User {name} does not exist")));
        }
        info!("user-name" = name, "deleted a user of the v2 API");
        return Ok(with_json(StatusCode::OK, Body::empty()));
    }
    let found = records.get::<User>(User::path(name)).await?;
    let User { user, roles: names, .. } =
        found.ok_or_else(|| missing("User", name))?.record.completed();
    let mut roles = Vec::new();
    for name in names.unwrap_or_default() {
        roles.push(find_role(&records, &name).await?.ok_or_else(|| missing("Role", &name))?);
    }
    Ok(with_json(StatusCode::OK, line(&ShownUser { user, roles })))
}

/// Lists all roles.
pub(crate) async fn roles(call: &Call) -> Result<Response, Problem> {
    let mut roles = Records::of_root(call).await?.all::<Role>(ROLES).await?;
    roles.push(unlimited(ROOT));
    roles.sort_by(|one, other| one.role.cmp(&other.role));
    Ok(with_json(StatusCode::OK, line(&ShownRoles { roles })))
}

/// Shows, creates, changes or deletes a role.
pub(crate) async fn role(call: &Call, name: &str) -> Result<Response, Problem> {
    let records = Records::of_root(call).await?;
    if call.verb == Verb::PUT {
        let (status, role) = put_role(&records, name, body(call)?).await?;
        info!("role-name" = name, "stored a role of the v2 API");
        return Ok(with_json(status, line(&role)));
    }
    if call.verb == Verb::DELETE {
        check_changeable(name)?;
        if !records.delete(&Role::path(name)).await? {
            return Err(problem(StatusCode::NOT_FOUND, &format!("Role {name} doesn't exist.")));
        }
        info!("role-name" = name, "deleted a role of the v2 API");
        return Ok(with_json(StatusCode::OK, Body::empty()));
    }
    let role = find_role(&records, name).await?.ok_or_else(|| missing("Role", name))?;
    Ok(with_json(StatusCode::OK, line(&role)))
}

async fn put_user(
    records: &Records,
    name: &str,
    asked: User,
) -> Result<(StatusCode, User), Problem> {
    if asked.user != name {
        return Err(Problem::bad_request("User JSON name does not match the name in the URL"));
    }
    let changes_roles = !asked.grant.is_empty() || !asked.revoke.is_empty();
    if !is_empty(&asked.roles) {
        if changes_roles {
            return Err(Problem::bad_request("User JSON contains both roles and grant/revoke"));
        }
        // etcd does not report this creation in the status.
        return Ok((StatusCode::OK, create_user(records, asked).await?));
    }
    match records.get::<User>(User::path(name)).await? {
        Some(former) => Ok((StatusCode::OK, update_user(records, &former, asked).await?)),
        None if changes_roles => Err(missing("User", name)),
        None => Ok((StatusCode::CREATED, create_user(records, asked).await?)),
    }
}

async fn create_user(records: &Records, asked: User) -> Result<User, Problem> {
    let name = asked.user.clone();
    if asked.password.is_empty() {
        let message = format!("Cannot create user {name} with an empty password");
        return Err(problem(StatusCode::BAD_REQUEST, &message));
    }
    let password = records.session.hash(&asked.password).await?;
    let user = User { password, ..asked }.completed();
    if !records.create(&User::path(&name), &user).await? {
        return Err(conflict(&format!("User {name} already exists.")));
    }
    Ok(user)
}

async fn update_user(
    records: &Records,
    former: &Stored<User>,
    asked: User,
) -> Result<User, Problem> {
    let User { user: name, password, grant, revoke, .. } = asked;
    let before = former.record.clone().completed();
    let roles = granted(&before.roles, &grant).map_err(|AlreadyGranted(role)| {
        conflict(&format!("Granting duplicate role {role} for user {name}"))
    })?;
    let mut roles = BTreeSet::from_iter(roles);
    for role in &revoke {
        if !roles.remove(role) {
            return Err(conflict(&format!("Revoking ungranted role {role} for user {name}")));
        }
    }
    let password = if password.is_empty() {
        before.password.clone()
    } else {
        records.session.hash(&password).await?
    };
    let user = User { user: name, password, roles: Some(Vec::from_iter(roles)), ..User::default() };
    if user == before {
        let message = "User not updated. Use grant/revoke/password to update the user.";
        return Err(problem(StatusCode::BAD_REQUEST, message));
    }
    records.replace(&User::path(&user.user), former, &user).await?;
    Ok(user)
}

async fn put_role(
    records: &Records,
    name: &str,
    asked: Role,
) -> Result<(StatusCode, Role), Problem> {
    if asked.role != name {
        return Err(Problem::bad_request("Role JSON name does not match the name in the URL"));
    }
    let has_patterns =
        |given: &Permissions| !is_empty(&given.kv.read) || !is_empty(&given.kv.write);
    let is_change = asked.grant.iter().chain(&asked.revoke).any(has_patterns);
    if is_change && has_patterns(&asked.permissions) {
        return Err(Problem::bad_request("Role JSON contains both permissions and grant/revoke"));
    }
    check_changeable(name)?;
    let path = Role::path(name);
    if !is_change {
        if !records.create(&path, &asked).await? {
            return Err(conflict(&format!("Role {name} already exists.")));
        }
        return Ok((StatusCode::CREATED, asked));
    }
    let former = records.get::<Role>(path.clone()).await?.ok_or_else(|| missing("Role", name))?;
    let kv = changed_patterns(former.record.permissions.kv.clone(), &asked)?;
    let role = Role { role: asked.role, permissions: Permissions { kv }, ..Role::default() };
    if role == former.record {
        let message = "Role not updated. Use grant/revoke to update the role.";
        return Err(problem(StatusCode::BAD_REQUEST, message));
    }
    records.replace(&path, &former, &role).await?;
    Ok((StatusCode::OK, role))
}

/// Grants first, and revokes then. Revoking a pattern that the role does not have is no error.
fn changed_patterns(mut patterns: Patterns, asked: &Role) -> Result<Patterns, Problem> {
    if let Some(Permissions { kv }) = &asked.grant {
        let grant = |known: &Names, added: &Names, kind: &str| {
            granted(known, added.as_deref().unwrap_or_default()).map(Some).map_err(
                |AlreadyGranted(pattern)| {
                    conflict(&format!("Granting duplicate {kind} permission {pattern}"))
                },
            )
        };
        patterns.read = grant(&patterns.read, &kv.read, "read")?;
        patterns.write = grant(&patterns.write, &kv.write, "write")?;
    }
    if let Some(Permissions { kv }) = &asked.revoke {
        patterns.read = Some(revoked(&patterns.read, &kv.read));
        patterns.write = Some(revoked(&patterns.write, &kv.write));
    }
    Ok(patterns)
}

/// A role or a key pattern that is granted a second time.
struct AlreadyGranted(String);

/// The sorted names of both lists. The error is a name that is added twice.
fn granted(known: &Names, added: &[String]) -> Result<Vec<String>, AlreadyGranted> {
    let mut names: BTreeSet<&String> = known.iter().flatten().collect();
    for name in added {
        if !names.insert(name) {
            return Err(AlreadyGranted(name.clone()));
        }
    }
    Ok(names.into_iter().cloned().collect())
}

/// The sorted names that remain.
fn revoked(known: &Names, removed: &Names) -> Vec<String> {
    let known: BTreeSet<&String> = known.iter().flatten().collect();
    let removed: BTreeSet<&String> = removed.iter().flatten().collect();
    known.difference(&removed).copied().cloned().collect()
}

async fn is_enabled(records: &Records) -> Result<bool, Problem> {
    Ok(records.get::<bool>(enabled_path()).await?.is_some_and(|found| found.record))
}

async fn find_role(records: &Records, name: &str) -> Result<Option<Role>, Problem> {
    if name == ROOT {
        return Ok(Some(unlimited(ROOT)));
    }
    // A user's list can have any text. One with a slash or with dots names another node.
    if ["", ".", ".."].contains(&name) || name.contains('/') {
        return Ok(None);
    }
    Ok(records.get::<Role>(Role::path(name)).await?.map(|found| found.record))
}

/// A role for all keys.
fn unlimited(name: &str) -> Role {
    let all = Some(vec!["/*".to_owned()]);
    let permissions = Permissions { kv: Patterns { read: all.clone(), write: all } };
    Role { role: name.to_owned(), permissions, ..Role::default() }
}

fn check_changeable(role: &str) -> Result<(), Problem> {
    if role == ROOT {
        return Err(problem(StatusCode::FORBIDDEN, "Cannot modify role root: is root role."));
    }
    Ok(())
}

fn is_empty(names: &Names) -> bool {
    names.as_ref().is_none_or(Vec::is_empty)
}

fn body<T: DeserializeOwned>(call: &Call) -> Result<T, Problem> {
    let body = call.body().map_err(|error| Problem::bad_request(error.to_string()))?;
    serde_json::from_slice(body).map_err(|_| Problem::bad_request("Invalid JSON in request body."))
}

fn missing(kind: &str, name: &str) -> Problem {
    problem(StatusCode::NOT_FOUND, &format!("{kind} {name} does not exist."))
}

fn conflict(message: &str) -> Problem {
    problem(StatusCode::CONFLICT, message)
}

fn problem(status: StatusCode, message: &str) -> Problem {
    Problem::new(status, format!("auth: {message}"))
}
