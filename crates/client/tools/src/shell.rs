//! Words of commands that an operator pastes into a shell.

use std::env;

const ENDPOINTS: &str = "--endpoints=";

/// The flag that makes a command act on the cluster at these endpoints.
#[cfg(feature = "migrate")]
pub(crate) fn endpoints_flag(endpoints: &[String]) -> String {
    format!("{ENDPOINTS}{}", endpoints.join(","))
}

/// Adds flags to each `etcdctl` of a command, or of the commands between the backticks of a text. A
/// command keeps its own endpoints.
pub(crate) fn addressed(text: &str, flags: &[String]) -> String {
    addressed_in(text, flags, &|variable| env::var_os(variable).is_some())
}

/// An `etcdctl` command for a shell, with the flags that reach its cluster. It contains no control
/// characters.
#[cfg(feature = "inspect")]
pub fn command_line(flags: &[String], arguments: &[&[u8]]) -> String {
    let word = |bytes: &&[u8]| match str::from_utf8(bytes) {
        Ok(text) if bytes.iter().all(|byte| (b' '..=b'~').contains(byte)) => quoted(text),
        _ => format!("$'{}'", bytes.escape_ascii()),
    };
    addressed("etcdctl ", flags) + &arguments.iter().map(word).collect::<Vec<_>>().join(" ")
}

/// `etcdctl` refuses a flag beside its variable. So the variable with endpoints is removed, and
/// other variables stay in place of their flags.
fn addressed_in(text: &str, flags: &[String], is_set: &dyn Fn(&str) -> bool) -> String {
    let has_variable = |flag: &str| {
        let name = flag.trim_start_matches('-').split('=').next().unwrap_or_default();
        is_set(&format!("ETCDCTL_{}", name.to_uppercase().replace('-', "_")))
    };
    let address = |call: &str| {
        let Some(rest) = call.strip_prefix("etcdctl ").filter(|_| !flags.is_empty()) else {
            return call.to_owned();
        };
        let is_added = |flag: &&String| match flag.starts_with(ENDPOINTS) {
            true => !rest.contains(ENDPOINTS),
            false => !has_variable(flag),
        };
        let added: String = flags.iter().filter(is_added).map(|flag| quoted(flag) + " ").collect();
        let removal = if has_variable(ENDPOINTS) { "env -u ETCDCTL_ENDPOINTS " } else { "" };
        format!("{removal}etcdctl {added}{rest}")
    };
    // A quoted word, such as a key, ends the text that is searched.
    let (searched, rest) = text.split_at(text.find("$'").unwrap_or(text.len()));
    let calls = |part: &str| part.split(" && ").map(address).collect::<Vec<_>>().join(" && ");
    let lists = |part: &str| part.split(" ; ").map(calls).collect::<Vec<_>>().join(" ; ");
    searched.split('`').map(lists).collect::<Vec<_>>().join("`") + rest
}

/// The text as one word.
fn quoted(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "%+,-./:=@_".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', "'\\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::addressed_in;

    #[test]
    fn each_command_names_its_cluster_and_keys_stay_as_they_are() {
        let flags = ["--endpoints=a".to_owned(), "--user=b c".to_owned()];
        let text = "run `etcdctl x --endpoints=d && etcdctl y $'k && etcdctl z'`";
        assert_eq!(
            addressed_in(text, &flags, &|_| false),
            "run `etcdctl '--user=b c' x --endpoints=d && etcdctl --endpoints=a '--user=b c' y \
             $'k && etcdctl z'`"
        );
        let addressed = addressed_in("etcdctl x", &flags, &|_| true);
        assert_eq!(addressed, "env -u ETCDCTL_ENDPOINTS etcdctl --endpoints=a x");
    }
}
