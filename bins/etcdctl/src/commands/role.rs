//! The `role` commands, which add, change, list and delete roles.

use client::{Access, Keys, prefix_end};

use crate::call::CommandCall;
use crate::commands::{exact_name, text};
use crate::failure::CliFailure;
use crate::flags::{Flag, FlagType, ParsedArgs};
use crate::print::{self, Printable};

pub(crate) static PERMISSION_FLAGS: [Flag; 2] = [
    Flag::new("from-key", FlagType::Bool, "a permission for <key> and all keys after it"),
    Flag::new("prefix", FlagType::Bool, "a permission for all keys that start with <key>"),
];

pub(crate) fn add(call: &CommandCall) -> Result<(), CliFailure> {
    let name = name(call, "add")?;
    let response = call.request(call.client()?.role_add(&name))?;
    call.show(Printable::Changed(response.header, format!("Role {name} created").as_bytes()))
}

pub(crate) fn delete(call: &CommandCall) -> Result<(), CliFailure> {
    let name = name(call, "delete")?;
    let response = call.request(call.client()?.role_delete(&name))?;
    call.show(Printable::Changed(response.header, format!("Role {name} deleted").as_bytes()))
}

pub(crate) fn get(call: &CommandCall) -> Result<(), CliFailure> {
    let name = name(call, "get")?;
    let response = call.request(call.client()?.role(&name))?;
    call.show(Printable::Role(&response, &name))
}

pub(crate) fn list(call: &CommandCall) -> Result<(), CliFailure> {
    let [] = call.exact_arguments("role list command requires no arguments")?;
    let response = call.request(call.client()?.roles())?;
    call.show(Printable::Roles(&response))
}

pub(crate) fn grant_permission(call: &CommandCall) -> Result<(), CliFailure> {
    let [role, access, key, more @ ..] = call.arguments() else {
        return Err(CliFailure::bad_arguments(
            "role grant command requires role name, permission type, and key [endkey] as its \
             argument",
        ));
    };
    let role = exact_name(role)?;
    let access = text(access);
    let Some(access) = Access::from_str_name(&access.to_ascii_uppercase()) else {
        return Err(CliFailure::bad_arguments(format!("invalid permission type: {access}")));
    };
    let (key, end) = permission_range(&call.flags, key, more.first())?;
    let keys = Keys::range(key, end);
    let response = call.request(call.client()?.role_grant_permission(role, access, keys))?;
    call.show(Printable::Changed(response.header, format!("Role {role} updated").as_bytes()))
}

pub(crate) fn revoke_permission(call: &CommandCall) -> Result<(), CliFailure> {
    let [role, key_argument, more @ ..] = call.arguments() else {
        return Err(CliFailure::bad_arguments(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    };
    let role = exact_name(role)?;
    let (key, end) = permission_range(&call.flags, key_argument, more.first())?;
    let keys = Keys::range(key, end.clone());
    let response = call.request(call.client()?.role_revoke_permission(role, keys))?;
    let kind = if end.is_empty() { "key" } else { "range" };
    let line = [
        format!("Permission of {kind} ").as_bytes(),
        &print::format_range(key_argument, &end),
        format!(" is revoked from role {role}").as_bytes(),
    ]
    .concat();
    call.show(Printable::Changed(response.header, &line))
}

/// Returns the role name, which must be the command's only argument.
fn name(call: &CommandCall, command: &str) -> Result<String, CliFailure> {
    let [name] = call
        .exact_arguments(&format!("role {command} command requires role name as its argument"))?;
    Ok(exact_name(name)?.to_owned())
}

/// Returns the key and range end of a permission. The range end is empty for a single key.
fn permission_range(
    flags: &ParsedArgs,
    key: &[u8],
    end: Option<&Vec<u8>>,
) -> Result<(Vec<u8>, Vec<u8>), CliFailure> {
    let prefix = flags.bool("prefix");
    let from_key = flags.bool("from-key");
    // As in etcd's `etcdctl`, the range end is ignored if the key is empty.
    if let Some(end) = end.filter(|_| !key.is_empty()) {
        return match (prefix, from_key) {
            (true, _) => {
                Err(CliFailure::bad_arguments("unexpected endkey argument with --prefix flag"))
            }
            (_, true) => {
                Err(CliFailure::bad_arguments("unexpected endkey argument with --from-key flag"))
            }
            (false, false) => Ok((key.to_vec(), end.clone())),
        };
    }
    let end = match (prefix, from_key) {
        (true, true) => {
            let message = "--from-key and --prefix flags are mutually exclusive";
            return Err(CliFailure::bad_arguments(message));
        }
        (true, false) => prefix_end(key).to_vec(),
        (false, true) => b"\0".to_vec(),
        (false, false) => Vec::new(),
    };
    // Keys have at least one byte, so an empty key stands for the smallest one.
    let key = if key.is_empty() { b"\0".to_vec() } else { key.to_vec() };
    Ok((key, end))
}

#[cfg(test)]
mod tests {
    use super::{PERMISSION_FLAGS, permission_range};
    use crate::flags::ParsedArgs;

    fn parse(flags: &[&str], key: &str, end: Option<&str>) -> Result<(String, String), String> {
        let flags: Vec<Vec<u8>> = flags.iter().map(|flag| flag.as_bytes().to_vec()).collect();
        let flags = ParsedArgs::new(&PERMISSION_FLAGS).parse(&flags).expect("the flags are valid");
        let end = end.map(|end| end.as_bytes().to_vec());
        let text = |bytes| String::from_utf8(bytes).expect("the keys of this test are UTF-8");
        match permission_range(&flags, key.as_bytes(), end.as_ref()) {
            Ok((key, end)) => Ok((text(key), text(end))),
            Err(failure) => Err(failure.message.expect("the failure has a message")),
        }
    }

    fn keys(key: &str, end: &str) -> Result<(String, String), String> {
        Ok((key.to_owned(), end.to_owned()))
    }

    #[test]
    fn a_permission_covers_a_key_a_range_or_a_prefix() {
        assert_eq!(parse(&[], "a", None), keys("a", ""));
        assert_eq!(parse(&[], "a", Some("c")), keys("a", "c"));
        assert_eq!(parse(&["--prefix"], "a", None), keys("a", "b"));
        assert_eq!(parse(&["--from-key"], "a", None), keys("a", "\0"));
        assert_eq!(parse(&["--prefix"], "", None), keys("\0", "\0"));
        assert_eq!(parse(&["--from-key"], "", Some("c")), keys("\0", "\0"));
        assert_eq!(parse(&[], "", Some("c")), keys("\0", ""));
    }

    #[test]
    fn mutually_exclusive_flags_are_rejected() {
        let message = "--from-key and --prefix flags are mutually exclusive";
        assert_eq!(parse(&["--prefix", "--from-key"], "a", None), Err(message.to_owned()));
        assert_eq!(parse(&["--prefix", "--from-key"], "", Some("c")), Err(message.to_owned()));
        let message = "unexpected endkey argument with --prefix flag";
        assert_eq!(parse(&["--prefix", "--from-key"], "a", Some("c")), Err(message.to_owned()));
        let message = "unexpected endkey argument with --from-key flag";
        assert_eq!(parse(&["--from-key"], "a", Some("c")), Err(message.to_owned()));
    }
}
