//! `role`: adds, changes, lists and deletes roles.

use client::{Access, Keys, prefix_end};

use crate::call::Call;
use crate::commands::{exact_name, text};
use crate::failure::Failure;
use crate::flags::{Flag, FlagType, Parsed};
use crate::print::{self, Answer};

pub(crate) static PERMISSION_FLAGS: [Flag; 2] = [
    Flag::new("from-key", FlagType::Bool, "a permission for <key> and all keys after it"),
    Flag::new("prefix", FlagType::Bool, "a permission for all keys that start with <key>"),
];

pub(crate) fn add(call: &Call) -> Result<(), Failure> {
    let name = name(call, "add")?;
    let response = call.answer(call.client()?.role_add(&name))?;
    call.show(Answer::Changed(response.header, format!("Role {name} created").as_bytes()))
}

pub(crate) fn delete(call: &Call) -> Result<(), Failure> {
    let name = name(call, "delete")?;
    let response = call.answer(call.client()?.role_delete(&name))?;
    call.show(Answer::Changed(response.header, format!("Role {name} deleted").as_bytes()))
}

pub(crate) fn get(call: &Call) -> Result<(), Failure> {
    let name = name(call, "get")?;
    let response = call.answer(call.client()?.role(&name))?;
    call.show(Answer::Role(&response, &name))
}

pub(crate) fn list(call: &Call) -> Result<(), Failure> {
    let [] = call.exactly("role list command requires no arguments")?;
    let response = call.answer(call.client()?.roles())?;
    call.show(Answer::Roles(&response))
}

pub(crate) fn grant_permission(call: &Call) -> Result<(), Failure> {
    let [role, access, key, more @ ..] = call.arguments() else {
        return Err(Failure::arguments(
            "role grant command requires role name, permission type, and key [endkey] as its \
             argument",
        ));
    };
    let (role, access) = (exact_name(role)?, text(access));
    let Some(access) = Access::from_str_name(&access.to_ascii_uppercase()) else {
        return Err(Failure::arguments(format!("invalid permission type: {access}")));
    };
    let (key, end) = interval(&call.flags, key, more.first())?;
    let keys = Keys::range(key, end);
    let response = call.answer(call.client()?.role_grant_permission(role, access, keys))?;
    call.show(Answer::Changed(response.header, format!("Role {role} updated").as_bytes()))
}

pub(crate) fn revoke_permission(call: &Call) -> Result<(), Failure> {
    let [role, given, more @ ..] = call.arguments() else {
        return Err(Failure::arguments(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    };
    let role = exact_name(role)?;
    let (key, end) = interval(&call.flags, given, more.first())?;
    let keys = Keys::range(key, end.clone());
    let response = call.answer(call.client()?.role_revoke_permission(role, keys))?;
    let what = if end.is_empty() { "key" } else { "range" };
    let line = [
        format!("Permission of {what} ").as_bytes(),
        &print::interval(given, &end),
        format!(" is revoked from role {role}").as_bytes(),
    ]
    .concat();
    call.show(Answer::Changed(response.header, &line))
}

/// The only argument of a command, which names a role.
fn name(call: &Call, command: &str) -> Result<String, Failure> {
    let [name] =
        call.exactly(&format!("role {command} command requires role name as its argument"))?;
    Ok(exact_name(name)?.to_owned())
}

/// The first key and the end of a permission's interval. A permission for one key has no end.
fn interval(
    flags: &Parsed,
    key: &[u8],
    end: Option<&Vec<u8>>,
) -> Result<(Vec<u8>, Vec<u8>), Failure> {
    let (prefix, from_key) = (flags.bool("prefix"), flags.bool("from-key"));
    // As in etcd's `etcdctl`, the end does not count if the key is empty.
    if let Some(end) = end.filter(|_| !key.is_empty()) {
        return match (prefix, from_key) {
            (true, _) => Err(Failure::arguments("unexpected endkey argument with --prefix flag")),
            (_, true) => Err(Failure::arguments("unexpected endkey argument with --from-key flag")),
            (false, false) => Ok((key.to_vec(), end.clone())),
        };
    }
    let end = match (prefix, from_key) {
        (true, true) => {
            let message = "--from-key and --prefix flags are mutually exclusive";
            return Err(Failure::arguments(message));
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
    use super::{PERMISSION_FLAGS, interval};
    use crate::flags::Parsed;

    fn of(flags: &[&str], key: &str, end: Option<&str>) -> Result<(String, String), String> {
        let flags: Vec<Vec<u8>> = flags.iter().map(|flag| flag.as_bytes().to_vec()).collect();
        let flags = Parsed::new(&PERMISSION_FLAGS).read(&flags).expect("the flags are valid");
        let end = end.map(|end| end.as_bytes().to_vec());
        let text = |bytes| String::from_utf8(bytes).expect("the keys of this test are UTF-8");
        match interval(&flags, key.as_bytes(), end.as_ref()) {
            Ok((key, end)) => Ok((text(key), text(end))),
            Err(failure) => Err(failure.message.expect("the failure has a message")),
        }
    }

    fn keys(key: &str, end: &str) -> Result<(String, String), String> {
        Ok((key.to_owned(), end.to_owned()))
    }

    #[test]
    fn a_permission_is_for_a_key_an_interval_or_a_prefix() {
        assert_eq!(of(&[], "a", None), keys("a", ""));
        assert_eq!(of(&[], "a", Some("c")), keys("a", "c"));
        assert_eq!(of(&["--prefix"], "a", None), keys("a", "b"));
        assert_eq!(of(&["--from-key"], "a", None), keys("a", "\0"));
        assert_eq!(of(&["--prefix"], "", None), keys("\0", "\0"));
        assert_eq!(of(&["--from-key"], "", Some("c")), keys("\0", "\0"));
        assert_eq!(of(&[], "", Some("c")), keys("\0", ""));
    }

    #[test]
    fn flags_that_exclude_each_other_are_refused() {
        let message = "--from-key and --prefix flags are mutually exclusive";
        assert_eq!(of(&["--prefix", "--from-key"], "a", None), Err(message.to_owned()));
        assert_eq!(of(&["--prefix", "--from-key"], "", Some("c")), Err(message.to_owned()));
        let message = "unexpected endkey argument with --prefix flag";
        assert_eq!(of(&["--prefix", "--from-key"], "a", Some("c")), Err(message.to_owned()));
        let message = "unexpected endkey argument with --from-key flag";
        assert_eq!(of(&["--from-key"], "a", Some("c")), Err(message.to_owned()));
    }
}
