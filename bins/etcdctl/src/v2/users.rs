//! The v2 commands `user`, `role` and `auth`.

use v2client::{Access, Auth, Error, canonical_path};

use super::call::{V2CommandCall, parse_user, prompt_password};
use super::failure::{V2Failure, print};

const USER_REQUIRED: &str = "Please provide a username";
const ROLE_REQUIRED: &str = "Please provide a role name";
const NEW_PASSWORD: &str = "New password: ";

#[derive(Clone, Copy)]
enum AccessChange {
    Grant,
    Revoke,
}

pub(super) fn enable(call: &V2CommandCall) -> Result<(), V2Failure> {
    call.no_arguments()?;
    let client = call.client()?;
    send_request(call, Auth::new(&client).enable())?;
    print("Authentication Enabled\n")
}

pub(super) fn disable(call: &V2CommandCall) -> Result<(), V2Failure> {
    call.no_arguments()?;
    let client = call.client()?;
    send_request(call, Auth::new(&client).disable())?;
    print("Authentication Disabled\n")
}

pub(super) fn add_user(call: &V2CommandCall) -> Result<(), V2Failure> {
    let [user] = call.exact_arguments::<1>(USER_REQUIRED)?;
    let client = call.client()?;
    let (name, password) = parse_user(&user, NEW_PASSWORD)?;
    send_request(call, Auth::new(&client).set_password(&name, &password))?;
    print(format!("User {name} created\n"))
}

pub(super) fn show_user(call: &V2CommandCall) -> Result<(), V2Failure> {
    let [name] = call.exact_arguments::<1>(USER_REQUIRED)?;
    let client = call.client()?;
    let user = send_request(call, Auth::new(&client).user(&name))?;
    // etcd prints one additional space for each role.
    let spaces = " ".repeat(user.roles.len());
    print(format!("User: {}\nRoles: {spaces}{}\n", user.name, user.roles.join(" ")))
}

pub(super) fn list_users(call: &V2CommandCall) -> Result<(), V2Failure> {
    call.no_arguments()?;
    let client = call.client()?;
    let users = send_request(call, Auth::new(&client).users())?;
    users.into_iter().try_for_each(|user| print(user.name + "\n"))
}

pub(super) fn remove_user(call: &V2CommandCall) -> Result<(), V2Failure> {
    let [name] = call.exact_arguments::<1>(USER_REQUIRED)?;
    let client = call.client()?;
    send_request(call, Auth::new(&client).remove_user(&name))?;
    print(format!("User {name} removed\n"))
}

pub(super) fn change_password(call: &V2CommandCall) -> Result<(), V2Failure> {
    let [name] = call.exact_arguments::<1>(USER_REQUIRED)?;
    let client = call.client()?;
    // Without this check, a misspelled name would create a user.
    send_request(call, Auth::new(&client).user(&name))?;
    let password = prompt_password(NEW_PASSWORD)?;
    send_request(call, Auth::new(&client).set_password(&name, &password))?;
    print("Password updated\n")
}

pub(super) fn grant_roles(call: &V2CommandCall) -> Result<(), V2Failure> {
    change_roles(call, AccessChange::Grant)
}

pub(super) fn revoke_roles(call: &V2CommandCall) -> Result<(), V2Failure> {
    change_roles(call, AccessChange::Revoke)
}

pub(super) fn add_role(call: &V2CommandCall) -> Result<(), V2Failure> {
    let [name] = call.exact_arguments::<1>(ROLE_REQUIRED)?;
    let client = call.client()?;
    let auth = Auth::new(&client);
    // This read only improves the error message. The member also rejects the write if the role
    // exists.
    if call.block_on(auth.role(&name)).is_ok() {
        return Err(V2Failure::plain(format!("Role {name} already exists")));
    }
    send_request(call, auth.add_role(&name))?;
    print(format!("Role {name} created\n"))
}

pub(super) fn show_role(call: &V2CommandCall) -> Result<(), V2Failure> {
    let [name] = call.exact_arguments::<1>(ROLE_REQUIRED)?;
    let client = call.client()?;
    let role = send_request(call, Auth::new(&client).role(&name))?;
    print(format!("Role: {}\n", role.name))?;
    for (title, paths) in [("KV Read:\n", role.read), ("KV Write:\n", role.write)] {
        print(title)?;
        paths.iter().try_for_each(|path| print(format!("\t{path}\n")))?;
    }
    Ok(())
}

pub(super) fn list_roles(call: &V2CommandCall) -> Result<(), V2Failure> {
    call.no_arguments()?;
    let client = call.client()?;
    let roles = send_request(call, Auth::new(&client).roles())?;
    roles.into_iter().try_for_each(|role| print(role.name + "\n"))
}

pub(super) fn remove_role(call: &V2CommandCall) -> Result<(), V2Failure> {
    let [name] = call.exact_arguments::<1>(ROLE_REQUIRED)?;
    let client = call.client()?;
    send_request(call, Auth::new(&client).remove_role(&name))?;
    print(format!("Role {name} removed\n"))
}

pub(super) fn grant_path(call: &V2CommandCall) -> Result<(), V2Failure> {
    change_paths(call, AccessChange::Grant)
}

pub(super) fn revoke_path(call: &V2CommandCall) -> Result<(), V2Failure> {
    change_paths(call, AccessChange::Revoke)
}

fn change_roles(call: &V2CommandCall, change: AccessChange) -> Result<(), V2Failure> {
    let roles = call.flags.texts("roles");
    if roles.is_empty() {
        return Err(V2Failure::plain("No roles specified; please use `--roles`"));
    }
    let [name] = call.exact_arguments::<1>(USER_REQUIRED)?;
    let client = call.client()?;
    match change {
        AccessChange::Grant => send_request(call, Auth::new(&client).grant_roles(&name, &roles))?,
        AccessChange::Revoke => send_request(call, Auth::new(&client).revoke_roles(&name, &roles))?,
    }
    print(format!("User {name} updated\n"))
}

fn change_paths(call: &V2CommandCall, change: AccessChange) -> Result<(), V2Failure> {
    let path = call.flags.text("path");
    let path = path.ok_or_else(|| V2Failure::plain("No path specified; please use `--path`"))?;
    let canonical = String::from_utf8_lossy(&canonical_path(path.as_bytes())).into_owned();
    if canonical != path {
        return Err(V2Failure::plain(format!(
            "Not canonical path; please use `--path={canonical}`"
        )));
    }
    let access = match ["read", "write", "readwrite"].map(|flag| call.flags.is_on(flag)) {
        [true, false, false] => Access::Read,
        [false, true, false] => Access::Write,
        [false, false, true] => Access::ReadWrite,
        _ => {
            let message = "Please specify exactly one of --read, --write or --readwrite";
            return Err(V2Failure::plain(message));
        }
    };
    let [name] = call.exact_arguments::<1>(ROLE_REQUIRED)?;
    let client = call.client()?;
    let auth = Auth::new(&client);
    // As in etcd, read the role first, so that a missing role is reported.
    send_request(call, auth.role(&name))?;
    match change {
        AccessChange::Grant => send_request(call, auth.grant_path(&name, &path, access))?,
        AccessChange::Revoke => send_request(call, auth.revoke_path(&name, &path, access))?,
    };
    print(format!("Role {name} updated\n"))
}

/// Runs a request to completion, and converts its error.
fn send_request<T>(
    call: &V2CommandCall,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, V2Failure> {
    call.block_on(request).map_err(V2Failure::plain)
}
