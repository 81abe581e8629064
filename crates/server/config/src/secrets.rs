//! Hides the passwords in a command line, for the log and for the pages below `/debug`.

/// Flags whose values can contain a password.
pub const SECRETS: [&str; 3] = ["discovery-password", "discovery-user", "journal"];

/// Replaces such a value.
pub const HIDDEN: &str = "(hidden)";

/// The arguments without such values.
#[must_use]
pub fn without_secrets(arguments: &[String]) -> Vec<String> {
    let is_secret =
        |flag: &str| flag.starts_with('-') && SECRETS.contains(&flag.trim_start_matches('-'));
    let shown = |(at, argument): (usize, &String)| match argument.split_once('=') {
        _ if at > 0 && is_secret(&arguments[at - 1]) => HIDDEN.to_owned(),
        Some((flag, _)) if is_secret(flag) => format!("{flag}={HIDDEN}"),
        _ => without_login(argument),
    };
    arguments.iter().enumerate().map(shown).collect()
}

/// The text without the rest of a URL that may contain a password. This covers a URL that is given
/// to the wrong flag or variable.
#[must_use]
pub fn without_login(text: &str) -> String {
    match text.split_once("://") {
        Some((scheme, rest)) if rest.contains('@') || rest.contains("password=") => {
            format!("{scheme}://{HIDDEN}")
        }
        _ => text.to_owned(),
    }
}

/// The arguments of this process, without such values.
#[must_use]
pub fn command_line() -> Vec<String> {
    let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    without_secrets(&words.collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::without_secrets;

    #[test]
    fn passwords_are_not_shown() {
        let line = "etcdd --discovery-user=a:b -discovery-password c=d --name e";
        let shown =
            without_secrets(&line.split(' ').map(str::to_owned).collect::<Vec<_>>()).join(" ");
        assert_eq!(shown, "etcdd --discovery-user=(hidden) -discovery-password (hidden) --name e");
    }

    #[test]
    fn the_url_of_a_journal_is_not_shown() {
        let line = "--consensus journal --journal-cluster=a --journal b://c:d@e --name=b://c:d@e";
        let shown = without_secrets(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(
            shown.join(" "),
            "--consensus journal --journal-cluster=a --journal (hidden) --name=b://(hidden)"
        );
    }
}
