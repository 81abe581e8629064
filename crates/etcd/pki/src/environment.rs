//! Reads and writes the environment files that systemd and shells load.
//!
//! The syntax is that of systemd's `EnvironmentFile`, as `systemd.exec(5)` describes it. A line
//! that systemd would skip, or that means something else than its author thinks, is an error.

use std::collections::BTreeMap;
use std::mem;
use std::path::Path;

use crate::error::Error;
use crate::files::{read_if_present, write};

/// The characters that must be escaped within double quotes.
const ESCAPED_CHARS: [char; 4] = ['\\', '"', '$', '`'];

const BLANKS: [char; 2] = [' ', '\t'];
const LINE_ENDS: [char; 2] = ['\n', '\r'];
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Environment variables or settings, as a map from name to value.
pub type Variables = BTreeMap<String, String>;

/// Writes an environment file: `comment`, and then a `NAME="value"` line for each variable. If the
/// file exists, the comments that an operator has added are preserved, each above the variable that
/// followed it.
pub fn write_variables(path: &Path, comment: &str, variables: &Variables) -> Result<(), Error> {
    let mut text = format!("# {comment}\n");
    let mut comments = BTreeMap::<&str, String>::new();
    let mut pending_comments = String::new();
    let existing = read_if_present(path)?;
    for line in existing.lines().map(str::trim).filter(|line| *line != text.trim()) {
        if line.starts_with(['#', ';']) {
            pending_comments += &format!("{line}\n");
        } else if let Some((name, _)) = line.trim_start_matches("export ").split_once('=')
            && variables.contains_key(name.trim())
        {
            *comments.entry(name.trim()).or_default() += &mem::take(&mut pending_comments);
        }
    }
    for (name, value) in variables {
        text += comments.get(name.as_str()).map_or("", String::as_str);
        if name.contains(char::is_control) || value.contains(char::is_control) {
            return Err(Error(format!("{name:?} must not contain control characters")));
        }
        let value = ESCAPED_CHARS.iter().fold(value.clone(), |escaped, character| {
            escaped.replace(*character, &format!("\\{character}"))
        });
        text += &format!("{name}=\"{value}\"\n");
    }
    write(path, &(text + &pending_comments))
}

/// Reads an environment file for a shell, in which `export` may precede a name.
pub fn read_variables(path: &Path) -> Result<Variables, Error> {
    parse(path, |name| {
        let name = name.trim_start_matches(BYTE_ORDER_MARK);
        Ok(name.trim_start_matches("export ").trim_start().to_owned())
    })
}

/// Reads an environment file for systemd. `suggest` returns the correct spelling of a misspelled
/// name.
pub fn read_systemd_variables(
    path: &Path,
    suggest: impl Fn(&str) -> Option<String>,
) -> Result<Variables, Error> {
    parse(path, |name| {
        let is_valid = name.starts_with(|first: char| !first.is_ascii_digit())
            && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
        if name.starts_with(BYTE_ORDER_MARK) {
            Err(LineError::ByteOrderMark)
        } else if name.split_whitespace().next() == Some("export") {
            Err(LineError::Export)
        } else if let Some(intended) = suggest(name) {
            Err(LineError::Misspelled { name: name.to_owned(), intended })
        } else if is_valid {
            Ok(name.to_owned())
        } else {
            Err(LineError::NoAssignment)
        }
    })
}

/// What is wrong with a line. No message quotes a value or a malformed line, because either may be
/// a secret.
#[derive(Debug, thiserror::Error)]
enum LineError {
    #[error("systemd skips this line; save the file without a byte order mark")]
    ByteOrderMark,
    #[error("systemd may skip the next line; remove the final backslash")]
    ContinuedComment,
    #[error("systemd skips this line; remove `export`")]
    Export,
    #[error("{name} has no effect; write {intended}=VALUE")]
    Misspelled { name: String, intended: String },
    #[error("expected NAME=\"value\"")]
    NoAssignment,
    #[error("systemd adds this comment to the value; give it a line of its own")]
    TrailingComment,
    #[error("the closing quote is missing")]
    UnclosedQuote,
}

/// Parses a file. `check_name` turns the text before a `=` into a name, or says what is wrong.
fn parse(
    path: &Path,
    check_name: impl Fn(&str) -> Result<String, LineError>,
) -> Result<Variables, Error> {
    // A comment may have any encoding.
    let bytes = go::read_input(path).map_err(Error::file("read", path))?;
    let text = String::from_utf8_lossy(&bytes);
    let mut variables = Variables::new();
    let mut rest = text.trim_ascii_start();
    while !rest.is_empty() {
        let number = text[..text.len() - rest.len()].matches('\n').count() + 1;
        let error = |reason: LineError| Error(format!("{}:{number}: {reason}", path.display()));
        let (line, later_lines) = rest.split_once(LINE_ENDS).unwrap_or((rest, ""));
        let content = line.trim_start_matches(BYTE_ORDER_MARK);
        if content.is_empty() || is_comment(content) {
            // Before version 254, systemd continues such a comment on the next line.
            let next_line = later_lines.lines().next().unwrap_or_default().trim();
            if line.ends_with('\\') && !next_line.is_empty() && !is_comment(next_line) {
                return Err(error(LineError::ContinuedComment));
            }
            rest = later_lines;
        } else {
            let (name, _) = line.split_once('=').ok_or_else(|| error(LineError::NoAssignment))?;
            rest = &rest[name.len() + 1..];
            let name = check_name(name.trim_end_matches(BLANKS)).map_err(error)?;
            variables.insert(name, take_value(&mut rest).map_err(error)?);
        }
        rest = rest.trim_ascii_start();
    }
    Ok(variables)
}

fn is_comment(line: &str) -> bool {
    line.starts_with(['#', ';'])
}

/// Removes a value from the start of `text`. A value consists of any number of quoted parts, and
/// then an unquoted part that extends to the end of the line.
fn take_value(text: &mut &str) -> Result<String, LineError> {
    let mut value = String::new();
    while let Some(quote @ ('"' | '\'')) = text.trim_start_matches(BLANKS).chars().next() {
        let mut characters = text.trim_start_matches(BLANKS)[1..].chars();
        loop {
            match characters.next().ok_or(LineError::UnclosedQuote)? {
                character if character == quote => break,
                '\\' if quote == '"' => match characters.next().ok_or(LineError::UnclosedQuote)? {
                    '\n' => {}
                    escaped if ESCAPED_CHARS.contains(&escaped) => value.push(escaped),
                    other => value.extend(['\\', other]),
                },
                character => value.push(character),
            }
        }
        *text = characters.as_str();
    }
    let mut characters = text.trim_start_matches(BLANKS).chars();
    let mut follows_blank = text.starts_with(BLANKS);
    let mut trimmed_len = value.len();
    while let Some(character) = characters.next().filter(|next| !LINE_ENDS.contains(next)) {
        match character {
            '#' if follows_blank => return Err(LineError::TrailingComment),
            '\\' => value.extend(characters.next().filter(|next| !LINE_ENDS.contains(next))),
            _ => value.push(character),
        }
        follows_blank = BLANKS.contains(&character);
        if !follows_blank {
            trimmed_len = value.len();
        }
    }
    *text = characters.as_str();
    value.truncate(trimmed_len);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::read;

    fn as_systemd(text: &str) -> Result<Vec<String>, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("conf");
        write(&path, text).unwrap();
        let variables = read_systemd_variables(&path, |name| (name == "a").then(|| "A".into()));
        variables.map(|it| it.into_values().collect()).map_err(|error| error.to_string())
    }

    #[test]
    fn values_are_those_that_systemd_reads() {
        for (text, expected) in [
            ("\u{feff}# comment\r\n\tA = one two \r\n\r\n", "one two"),
            ("A=1\rA=2", "2"),
            ("A=one,\\\ntwo\n", "one,two"),
            ("A=\"one,\\\ntwo\nthree\"\n", "one,two\nthree"),
            (r#"A=c:\dir\\$HOME"x"#, r#"c:dir\$HOME"x"#),
            (r#"A="c:\dir\\\$" '\ #' b#c"#, r"c:\dir\$\ #b#c"),
            ("#A=one,\\\n#two\nA=", ""),
        ] {
            assert_eq!(as_systemd(text), Ok(vec![expected.to_owned()]), "{text:?}");
        }
    }

    #[test]
    fn a_line_that_systemd_skips_or_misreads_is_named() {
        for (text, expected) in [
            ("B='1\n2'\r\nexport A=1", "conf:3: systemd skips this line; remove `export`"),
            ("\u{feff}A=1", "conf:1: systemd skips this line; save the file without"),
            ("\na=1", "conf:2: a has no effect; write A=VALUE"),
            ("A: 1\nB=2", "conf:1: expected NAME"),
            ("A-B=1", "conf:1: expected NAME"),
            ("A=1\nB=\"2\n", "conf:2: the closing quote"),
            ("A=\"1\" # one", "conf:1: systemd adds this comment"),
            ("A=1\t# one", "conf:1: systemd adds this comment"),
            ("# c:\\\nA=1", "conf:1: systemd may skip the next line"),
        ] {
            let error = as_systemd(text).unwrap_err();
            assert!(error.contains(expected), "{text:?}: {error}");
        }
    }

    #[test]
    fn variables_round_trip_and_hand_edits_are_preserved() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("conf");
        let mut random = fastrand::Rng::with_seed(1);
        let mut value = || {
            (0..6).filter_map(|_| random.choice(b"\\\"$`' #=a")).map(|byte| *byte as char).collect()
        };
        let variables: Variables = (0..500).map(|number| (format!("V{number}"), value())).collect();
        write_variables(&path, "a=b", &variables).unwrap();
        assert_eq!(read_variables(&path).unwrap(), variables);
        write(&path, "\u{feff}A = 1\r\n\r\n\texport B='2'\r\n").unwrap();
        assert_eq!(Vec::from_iter(read_variables(&path).unwrap().into_values()), ["1", "2"]);
        write(&path, "# head\n# about B\r\nexport B=1\nA=1\n; last").unwrap();
        let edited = ["A", "B"].map(|name| (name.to_owned(), "2".to_owned())).into();
        write_variables(&path, "head", &edited).unwrap();
        assert_eq!(read(&path).unwrap(), "# head\nA=\"2\"\n# about B\nB=\"2\"\n; last\n");
        std::fs::write(&path, b"# ge\xe4ndert\nA=1\n").unwrap();
        assert_eq!(read_systemd_variables(&path, |_| None).unwrap()["A"], "1");
        write(&path, "A=1\nB=\"2").unwrap();
        assert!(read_variables(&path).unwrap_err().to_string().contains("conf:2"));
    }
}
