//! Builds `etcdctl` command lines that an operator can paste into a shell.

use std::env;

const ENDPOINTS_FLAG: &str = "--endpoints=";

/// Returns the `--endpoints` flag for `endpoints`.
#[cfg(feature = "migrate")]
pub(crate) fn endpoints_flag(endpoints: &[String]) -> String {
    format!("{ENDPOINTS_FLAG}{}", endpoints.join(","))
}

/// Inserts `flags` into each `etcdctl` command in `text`, which is either a command line or prose
/// with commands in backticks. A command that already has `--endpoints` keeps its own.
pub(crate) fn with_flags(text: &str, flags: &[String]) -> String {
    with_flags_in_env(text, flags, &|name| env::var_os(name).is_some())
}

/// Returns a shell-quoted `etcdctl` command, with the `flags` that connect it to its cluster. The
/// result contains no control characters.
#[cfg(feature = "inspect")]
pub fn command_line(flags: &[String], arguments: &[&[u8]]) -> String {
    let quote_argument = |bytes: &&[u8]| match str::from_utf8(bytes) {
        Ok(text) if bytes.iter().all(|byte| (b' '..=b'~').contains(byte)) => quote(text),
        _ => format!("$'{}'", bytes.escape_ascii()),
    };
    with_flags("etcdctl ", flags)
        + &arguments.iter().map(quote_argument).collect::<Vec<_>>().join(" ")
}

/// Implements [`with_flags`]. `is_set` returns whether an environment variable is set.
///
/// `etcdctl` rejects a flag whose environment variable is also set. To avoid that, the generated
/// command unsets `ETCDCTL_ENDPOINTS`, and omits any other flag whose environment variable is set.
fn with_flags_in_env(text: &str, flags: &[String], is_set: &dyn Fn(&str) -> bool) -> String {
    let has_env_var = |flag: &str| {
        let name = flag.trim_start_matches('-').split('=').next().unwrap_or_default();
        is_set(&format!("ETCDCTL_{}", name.to_uppercase().replace('-', "_")))
    };
    let add_flags = |command: &str| {
        let Some(rest) = command.strip_prefix("etcdctl ").filter(|_| !flags.is_empty()) else {
            return command.to_owned();
        };
        let is_added = |flag: &&String| match flag.starts_with(ENDPOINTS_FLAG) {
            true => !rest.contains(ENDPOINTS_FLAG),
            false => !has_env_var(flag),
        };
        let added: String = flags.iter().filter(is_added).map(|flag| quote(flag) + " ").collect();
        let unset_prefix =
            if has_env_var(ENDPOINTS_FLAG) { "env -u ETCDCTL_ENDPOINTS " } else { "" };
        format!("{unset_prefix}etcdctl {added}{rest}")
    };
    // Stop at the first `$'...'` word, such as a key, so that its contents are never rewritten.
    let (searched, rest) = text.split_at(text.find("$'").unwrap_or(text.len()));
    let rewrite_and_chain =
        |text_span: &str| text_span.split(" && ").map(add_flags).collect::<Vec<_>>().join(" && ");
    let rewrite_sequence = |text_span: &str| {
        text_span.split(" ; ").map(rewrite_and_chain).collect::<Vec<_>>().join(" ; ")
    };
    searched.split('`').map(rewrite_sequence).collect::<Vec<_>>().join("`") + rest
}

/// Quotes `text` as a single shell word, if it needs quoting.
fn quote(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "%+,-./:=@_".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', "'\\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::with_flags_in_env;

    #[test]
    fn flags_are_added_to_each_command_but_not_inside_quoted_keys() {
        let flags = ["--endpoints=a".to_owned(), "--user=b c".to_owned()];
        let text = "run `etcdctl x --endpoints=d && etcdctl y $'k && etcdctl z'`";
        assert_eq!(
            with_flags_in_env(text, &flags, &|_| false),
            "run `etcdctl '--user=b c' x --endpoints=d && etcdctl --endpoints=a '--user=b c' y \
             $'k && etcdctl z'`"
        );
        let result = with_flags_in_env("etcdctl x", &flags, &|_| true);
        assert_eq!(result, "env -u ETCDCTL_ENDPOINTS etcdctl --endpoints=a x");
    }
}
