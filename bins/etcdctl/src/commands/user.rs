//! The `user` commands, which add, change, list and delete users.

use super::revocation::with_report;
use crate::call::CommandCall;
use crate::commands::exact_name;
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::flags::{Flag, FlagType};
use crate::password;
use crate::print::Printable;

pub(crate) static ADD_FLAGS: [Flag; 3] = [
    INTERACTIVE,
    Flag::new("new-user-password", FlagType::String, "password of the new user"),
    Flag::new("no-password", FlagType::Bool, "the user can only log in with a client certificate"),
];

pub(crate) static GET_FLAGS: [Flag; 1] =
    [Flag::new("detail", FlagType::Bool, "print the permissions of the user's roles")];

pub(crate) static PASSWD_FLAGS: [Flag; 1] = [INTERACTIVE];

const INTERACTIVE: Flag = Flag::new(
    "interactive",
    FlagType::Bool,
    "ask for the password; if false, read one line of input",
)
.default("true");

pub(crate) fn add(call: &CommandCall) -> Result<(), CliFailure> {
    let argument = name(call, "add")?;
    let (name, password) = new_user(call, &argument)?;
    let response = call.request(call.client()?.user_add(name, password.as_deref()))?;
    call.show(Printable::Changed(response.header, format!("User {name} created").as_bytes()))
}

pub(crate) fn delete(call: &CommandCall) -> Result<(), CliFailure> {
    let name = name(call, "delete")?;
    let delete = || {
        let response = call.request(call.client()?.user_delete(&name))?;
        call.show(Printable::Changed(response.header, format!("User {name} deleted").as_bytes()))
    };
    // Also report the client certificates that the deletion revokes.
    with_report(call, delete, |before, ()| before.user_report(&name))
}

pub(crate) fn get(call: &CommandCall) -> Result<(), CliFailure> {
    let name = name(call, "get")?;
    let client = call.client()?;
    let response = call.request(client.user(&name))?;
    if !call.flags.bool("detail") {
        return call.show(Printable::User(&response, &name));
    }
    // As in etcd's `etcdctl`, these lines are the same in all formats.
    write_stdout(format!("User: {name}\n").as_bytes())?;
    for role in &response.roles {
        write_stdout(b"\n")?;
        let response = call.request(client.role(role))?;
        call.show(Printable::Role(&response, role))?;
    }
    Ok(())
}

pub(crate) fn list(call: &CommandCall) -> Result<(), CliFailure> {
    let [] = call.exact_arguments("user list command requires no arguments")?;
    let response = call.request(call.client()?.users())?;
    call.show(Printable::Users(&response))
}

pub(crate) fn passwd(call: &CommandCall) -> Result<(), CliFailure> {
    let name = name(call, "passwd")?;
    let password = new_password(call, &name)?;
    let response = call.request(call.client()?.user_change_password(&name, &password))?;
    call.show(Printable::Changed(response.header, b"Password updated"))
}

pub(crate) fn grant_role(call: &CommandCall) -> Result<(), CliFailure> {
    let [user, role] = call
        .exact_arguments("user grant command requires user name and role name as its argument")?;
    let user = exact_name(user)?;
    let role = exact_name(role)?;
    let response = call.request(call.client()?.user_grant_role(user, role))?;
    let line = format!("Role {role} is granted to user {user}");
    call.show(Printable::Changed(response.header, line.as_bytes()))
}

pub(crate) fn revoke_role(call: &CommandCall) -> Result<(), CliFailure> {
    let [user, role] =
        call.exact_arguments("user revoke-role requires user name and role name as its argument")?;
    let user = exact_name(user)?;
    let role = exact_name(role)?;
    let response = call.request(call.client()?.user_revoke_role(user, role))?;
    let line = format!("Role {role} is revoked from user {user}");
    call.show(Printable::Changed(response.header, line.as_bytes()))
}

/// Returns the user name, which must be the command's only argument.
fn name(call: &CommandCall, command: &str) -> Result<String, CliFailure> {
    let [name] = call
        .exact_arguments(&format!("user {command} command requires user name as its argument"))?;
    Ok(exact_name(name)?.to_owned())
}

/// Returns the name and password of a new user. The password is `None` if the user can only log in
/// with a certificate.
fn new_user<'a>(
    call: &CommandCall,
    argument: &'a str,
) -> Result<(&'a str, Option<String>), CliFailure> {
    if call.flags.bool("no-password") {
        return Ok((argument, None));
    }
    let password = call.flags.string("new-user-password");
    if !password.is_empty() {
        return Ok((argument, Some(password.to_owned())));
    }
    match argument.split_once(':') {
        Some(("", _)) => Err(CliFailure::bad_arguments("empty user name is not allowed")),
        Some((name, password)) => Ok((name, Some(password.to_owned()))),
        None => Ok((argument, Some(new_password(call, argument)?))),
    }
}

fn new_password(call: &CommandCall, user: &str) -> Result<String, CliFailure> {
    if call.flags.bool("interactive") {
        return password::prompt_new(user);
    }
    password::read_line().map_err(|error| CliFailure::new(ExitKind::Io, error.to_string()))
}
