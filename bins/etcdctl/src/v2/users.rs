//! The commands `user`, `role` and `auth`.

use v2client::{Access, Auth, Error, canonical_path};

use super::call::{Call, ask_password, with_password};
use super::failure::{Failure, print};

const USER_REQUIRED: &str = "Please provide a username";
const ROLE_REQUIRED: &str = "Please provide a role name";
const NEW_PASSWORD: &str = "New password: ";

#[derive(Clone, Copy)]
enum Change {
    Grant,
    Revoke,
}

pub(super) fn enable(call: &Call) -> Result<(), Failure> {
    call.no_arguments()?;
    let client = call.client()?;
    finish(call, Auth::new(&client).enable())?;
    print("Authentication Enabled\n")
}

pub(super) fn disable(call: &Call) -> Result<(), Failure> {
    call.no_arguments()?;
    let client = call.client()?;
    finish(call, Auth::new(&client).disable())?;
    print("Authentication Disabled\n")
}

pub(super) fn add_user(call: &Call) -> Result<(), Failure> {
    let [user] = call.exactly::<1>(USER_REQUIRED)?;
    let client = call.client()?;
    let (name, password) = with_password(&user, NEW_PASSWORD)?;
    finish(call, Auth::new(&client).set_password(&name, &password))?;
    print(format!("User {name} created\n"))
}

pub(super) fn show_user(call: &Call) -> Result<(), Failure> {
    let [name] = call.exactly::<1>(USER_REQUIRED)?;
    let client = call.client()?;
    let user = finish(call, Auth::new(&client).user(&name))?;
    // etcd prints one additional space for each role.
    let spaces = " ".repeat(user.roles.len());
    print(format!("User: {}\nRoles: {spaces}{}\n", user.name, user.roles.join(" ")))
}

pub(super) fn list_users(call: &Call) -> Result<(), Failure> {
    call.no_arguments()?;
    let client = call.client()?;
    let users = finish(call, Auth::new(&client).users())?;
    users.into_iter().try_for_each(|user| print(user.name + "\n"))
}

pub(super) fn remove_user(call: &Call) -> Result<(), Failure> {
    let [name] = call.exactly::<1>(USER_REQUIRED)?;
    let client = call.client()?;
    finish(call, Auth::new(&client).remove_user(&name))?;
    print(format!("User {name} removed\n"))
}

pub(super) fn change_password(call: &Call) -> Result<(), Failure> {
    let [name] = call.exactly::<1>(USER_REQUIRED)?;
    let client = call.client()?;
    // Without this check, a misspelled name would create a user.
    finish(call, Auth::new(&client).user(&name))?;
    let password = ask_password(NEW_PASSWORD)?;
    finish(call, Auth::new(&client).set_password(&name, &password))?;
    print("Password updated\n")
}

pub(super) fn grant_roles(call: &Call) -> Result<(), Failure> {
    change_roles(call, Change::Grant)
}

pub(super) fn revoke_roles(call: &Call) -> Result<(), Failure> {
    change_roles(call, Change::Revoke)
}

pub(super) fn add_role(call: &Call) -> Result<(), Failure> {
    let [name] = call.exactly::<1>(ROLE_REQUIRED)?;
    let client = call.client()?;
    let auth = Auth::new(&client);
    // This read only chooses the message. A member also rejects the write if the role exists.
    if call.wait(auth.role(&name)).is_ok() {
        return Err(Failure::plain(format!("Role {name} already exists")));
    }
    finish(call, auth.add_role(&name))?;
    print(format!("Role {name} created\n"))
}

pub(super) fn show_role(call: &Call) -> Result<(), Failure> {
    let [name] = call.exactly::<1>(ROLE_REQUIRED)?;
    let client = call.client()?;
    let role = finish(call, Auth::new(&client).role(&name))?;
    print(format!("Role: {}\n", role.name))?;
    for (title, paths) in [("KV Read:\n", role.read), ("KV Write:\n", role.write)] {
        print(title)?;
        paths.iter().try_for_each(|path| print(format!("\t{path}\n")))?;
    }
    Ok(())
}

pub(super) fn list_roles(call: &Call) -> Result<(), Failure> {
    call.no_arguments()?;
    let client = call.client()?;
    let roles = finish(call, Auth::new(&client).roles())?;
    roles.into_iter().try_for_each(|role| print(role.name + "\n"))
}

pub(super) fn remove_role(call: &Call) -> Result<(), Failure> {
    let [name] = call.exactly::<1>(ROLE_REQUIRED)?;
    let client = call.client()?;
    finish(call, Auth::new(&client).remove_role(&name))?;
    print(format!("Role {name} removed\n"))
}

pub(super) fn grant_path(call: &Call) -> Result<(), Failure> {
    change_paths(call, Change::Grant)
}

pub(super) fn revoke_path(call: &Call) -> Result<(), Failure> {
    change_paths(call, Change::Revoke)
}

fn change_roles(call: &Call, change: Change) -> Result<(), Failure> {
    let roles = call.flags.texts("roles");
    if roles.is_empty() {
        return Err(Failure::plain("No roles specified; please use `--roles`"));
    }
    let [name] = call.exactly::<1>(USER_REQUIRED)?;
    let client = call.client()?;
    match change {
        Change::Grant => finish(call, Auth::new(&client).grant_roles(&name, &roles))?,
        Change::Revoke => finish(call, Auth::new(&client).revoke_roles(&name, &roles))?,
    }
    print(format!("User {name} updated\n"))
}

fn change_paths(call: &Call, change: Change) -> Result<(), Failure> {
    let path = call.flags.text("path");
    let path = path.ok_or_else(|| Failure::plain("No path specified; please use `--path`"))?;
    let canonical = String::from_utf8_lossy(&canonical_path(path.as_bytes())).into_owned();
    if canonical != path {
        return Err(Failure::plain(format!("Not canonical path; please use `--path={canonical}`")));
    }
    let access = match ["read", "write", "readwrite"].map(|flag| call.flags.is_on(flag)) {
        [true, false, false] => Access::Read,
        [false, true, false] => Access::Write,
        [false, false, true] => Access::ReadWrite,
        _ => {
            let message = "Please specify exactly one of --read, --write or --readwrite";
            return Err(Failure::plain(message));
        }
    };
    let [name] = call.exactly::<1>(ROLE_REQUIRED)?;
    let client = call.client()?;
    let auth = Auth::new(&client);
    // As in etcd, this read reports a missing role.
    finish(call, auth.role(&name))?;
    match change {
        Change::Grant => finish(call, auth.grant_path(&name, &path, access))?,
        Change::Revoke => finish(call, auth.revoke_path(&name, &path, access))?,
    };
    print(format!("Role {name} updated\n"))
}

/// Waits for the answer to a request.
fn finish<T>(call: &Call, request: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
    call.wait(request).map_err(Failure::plain)
}
