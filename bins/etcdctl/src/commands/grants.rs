//! Checks and grants the permissions that `cert issue` gives to a certificate's user, from its
//! `--prefix`, `--role` and `--kubeadm` flags.

use client::{Access, Client, Error, Reason};
use proto::autopilotpb::CertIssueRequest;

use super::autopilot::call_rpc;
use crate::call::CommandCall;
use crate::failure::{CliFailure, ExitKind};

const ROOT: &str = "root";

/// Fails if the certificate would not get the permissions that the flags describe.
pub(super) fn check_grants(
    call: &CommandCall,
    request: &CertIssueRequest,
) -> Result<(), CliFailure> {
    let flags = &call.flags;
    let reject = |reason: &str| Err(CliFailure::bad_arguments(reason));
    let [prefixes, roles] = ["prefix", "role"].map(|name| flags.strings(name));
    if flags.is_set("prefix") && (prefixes.is_empty() || prefixes.iter().any(String::is_empty)) {
        return reject("an empty --prefix would allow all keys; use --role root");
    }
    if flags.is_set("role") && roles.is_empty() {
        return reject("--role is empty");
    }
    let is_limited = !prefixes.is_empty() || roles.iter().any(|role| role != ROOT);
    let grants_root = flags.bool("kubeadm") || roles.iter().any(|role| role == ROOT);
    if request.is_anonymous && (is_limited || grants_root) {
        return reject("a certificate with --no-common-name has no permissions");
    }
    if !is_limited || request.is_renewal {
        return Ok(());
    }
    if grants_root {
        return reject(
            "--kubeadm and --role root allow all keys; to confine the user, pass only --prefix or \
             other roles",
        );
    }
    let user_roles = call_rpc(call, async |client| {
        // Check that the roles exist before issuing anything.
        for role in roles {
            client.role(role).await?;
        }
        roles_of(&client, &request.user).await
    })?;
    if user_roles.iter().any(|role| role == ROOT) {
        let user = &request.user;
        return reject(&format!(
            "the user {user:?} has the root role, which allows all keys; choose another user"
        ));
    }
    Ok(())
}

/// Fails unless `user` has the permissions that the flags describe. A renewal grants nothing,
/// because a timer must not restore permissions that an operator has revoked.
pub(super) fn check_granted(call: &CommandCall, user: &str) -> Result<(), CliFailure> {
    let [prefixes, roles] = ["prefix", "role"].map(|name| call.flags.strings(name));
    if prefixes.is_empty() && roles.is_empty() {
        return Ok(());
    }
    let is_granted = call_rpc(call, async |client| {
        let user_roles = roles_of(&client, user).await?;
        let mut permissions = Vec::new();
        for role in user_roles.iter().filter(|role| *role != ROOT) {
            permissions.extend(client.role(role).await?.perm);
        }
        let has_prefix = |prefix: &String| permissions.iter().any(|it| grants_exactly(it, prefix));
        let has_root = |roles: &[String]| roles.iter().any(|role| role == ROOT);
        Ok(prefixes.iter().all(has_prefix)
            && roles.iter().all(|role| user_roles.contains(role))
            && has_root(roles) == has_root(&user_roles))
    })?;
    let message = format!(
        "the certificate is current, but --renew changes no permissions, and those of {user:?} \
         differ from --prefix and --role; omit these flags, or see `etcdctl user get {user}`"
    );
    is_granted.then_some(()).ok_or_else(|| CliFailure::new(ExitKind::Error, message))
}

/// Creates the user if necessary, and grants the roles and prefixes from the flags. Returns all of
/// the user's roles.
pub(super) async fn grant_roles(
    call: &CommandCall,
    client: &Client,
    user: &str,
) -> Result<Vec<String>, Error> {
    match client.user_add(user, None).await {
        Err(error) if error.reason() != Reason::UserAlreadyExists => return Err(error),
        _ => {}
    }
    let mut roles = call.flags.strings("role").to_vec();
    roles.extend(call.flags.bool("kubeadm").then(|| ROOT.to_owned()));
    let prefixes = call.flags.strings("prefix");
    if prefixes.len() > 1 {
        // The flag is split at commas. Show the result, because a single prefix that contains a
        // comma would grant more than the user intended.
        eprintln!("Granting each of these prefixes: {prefixes:?}");
    }
    for prefix in prefixes {
        roles.push(ensure_prefix_role(client, user, prefix).await?);
    }
    for role in roles {
        client.user_grant_role(user, &role).await?;
    }
    Ok(client.user(user).await?.roles)
}

/// Finds or creates a role for this user that grants read and write access to exactly `prefix`, and
/// returns its name. An existing role is never modified, because an operator may have edited it or
/// granted it to others.
///
/// The names tried are `prefix:<prefix>`, `prefix:<prefix>:<user>`, `prefix:<prefix>:<user>:2`, and
/// so on.
async fn ensure_prefix_role(client: &Client, user: &str, prefix: &str) -> Result<String, Error> {
    let user_roles = client.user(user).await?.roles;
    let mut role = format!("prefix:{prefix}");
    for attempt in 1_u64.. {
        match client.role_add(&role).await {
            Ok(_) => {
                let keys = client::Keys::prefix(prefix.to_owned());
                client.role_grant_permission(&role, Access::Readwrite, keys).await?;
                break;
            }
            Err(error) if error.reason() != Reason::RoleAlreadyExists => return Err(error),
            // The plain name `prefix:<prefix>` belongs to the first user who was granted the
            // prefix.
            Err(_) if attempt == 1 && !user_roles.contains(&role) => {}
            Err(_) => match &client.role(&role).await?.perm[..] {
                [permission] if grants_exactly(permission, prefix) => break,
                _ => {}
            },
        }
        let suffix = if attempt == 1 { String::new() } else { format!(":{attempt}") };
        role = format!("prefix:{prefix}:{user}{suffix}");
    }
    Ok(role)
}

fn grants_exactly(permission: &proto::authpb::Permission, prefix: &str) -> bool {
    permission.perm_type() == Access::Readwrite
        && permission.key == prefix
        && permission.range_end == client::prefix_end(prefix.as_bytes())
}

/// Returns the roles of a user that may not exist yet.
async fn roles_of(client: &Client, user: &str) -> Result<Vec<String>, Error> {
    match client.user(user).await {
        Err(error) if error.reason() == Reason::UserNotFound => Ok(Vec::new()),
        found => Ok(found?.roles),
    }
}
