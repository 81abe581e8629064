//! Redacts passwords in a command line, before it is logged or served under `/debug`.

/// Flags whose values can contain a password.
pub const SECRET_FLAGS: [&str; 3] = ["discovery-password", "discovery-user", "journal"];

/// The placeholder for a redacted value.
pub const REDACTED: &str = "(hidden)";

/// Returns the arguments with all passwords redacted.
#[must_use]
pub fn redact_arguments(arguments: &[String]) -> Vec<String> {
    let is_secret =
        |flag: &str| flag.starts_with('-') && SECRET_FLAGS.contains(&flag.trim_start_matches('-'));
    let redacted = |(index, argument): (usize, &String)| match argument.split_once('=') {
        _ if index > 0 && is_secret(&arguments[index - 1]) => REDACTED.to_owned(),
        Some((flag, _)) if is_secret(flag) => format!("{flag}={REDACTED}"),
        _ => redact_url_credentials(argument),
    };
    arguments.iter().enumerate().map(redacted).collect()
}

/// Redacts everything after the scheme of a URL that may contain a password. This covers a URL that
/// is passed to the wrong flag or environment variable.
#[must_use]
pub fn redact_url_credentials(text: &str) -> String {
    match text.split_once("://") {
        Some((scheme, rest)) if rest.contains('@') || rest.contains("password=") => {
            format!("{scheme}://{REDACTED}")
        }
        _ => text.to_owned(),
    }
}

/// Returns this process's arguments, with passwords redacted.
#[must_use]
pub fn command_line() -> Vec<String> {
    let arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());
    redact_arguments(&arguments.collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::redact_arguments;

    #[test]
    fn passwords_are_redacted() {
        let line = "etcdd --discovery-user=a:b -discovery-password c=d --name e";
        let redacted =
            redact_arguments(&line.split(' ').map(str::to_owned).collect::<Vec<_>>()).join(" ");
        assert_eq!(
            redacted,
            "etcdd --discovery-user=(hidden) -discovery-password (hidden) --name e"
        );
    }

    #[test]
    fn the_journal_url_is_redacted() {
        let line = "--consensus journal --journal-cluster=a --journal b://c:d@e --name=b://c:d@e";
        let redacted = redact_arguments(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(
            redacted.join(" "),
            "--consensus journal --journal-cluster=a --journal (hidden) --name=b://(hidden)"
        );
    }
}
