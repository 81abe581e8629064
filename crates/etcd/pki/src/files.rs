//! Reads and writes small private files, and the environment files that systemd and shells load.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{ErrorKind, Write};
use std::mem;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

use crate::error::Error;

/// The characters that must be escaped within double quotes.
const ESCAPED_CHARS: [char; 4] = ['\\', '"', '$', '`'];

/// Environment variables or settings, as a map from name to value.
pub type Variables = BTreeMap<String, String>;

/// Durably creates a directory with mode 0700, unless it exists. Missing parents are created with
/// mode 0755, so that the directory stays accessible if its owner is later changed.
pub fn make_directory(path: &Path) -> Result<(), Error> {
    let parents = path.ancestors().skip(1);
    let missing = Vec::from_iter(
        parents.take_while(|ancestor| *ancestor != Path::new("") && !ancestor.exists()),
    );
    let make_traversable =
        |parent: &Path| fs::set_permissions(parent, Permissions::from_mode(0o755));
    (path.parent().map_or(Ok(()), fs::create_dir_all))
        .and_then(|()| missing.into_iter().try_for_each(make_traversable))
        .and_then(|()| DirBuilder::new().recursive(true).mode(0o700).create(path))
        .and_then(|()| home::sync_ancestors(path))
        .map_err(Error::file("create", path))
}

/// Reads a text file.
pub fn read(path: &Path) -> Result<String, Error> {
    go::read_input_to_string(path).map_err(Error::file("read", path))
}

/// Reads a file that may be missing or damaged. Returns an empty string for a missing file, and
/// replaces invalid UTF-8.
pub(crate) fn read_if_present(path: &Path) -> Result<String, Error> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        bytes => Ok(String::from_utf8_lossy(&bytes.map_err(Error::file("read", path))?).into()),
    }
}

/// Reads a password from a file, without the byte order mark and trailing newlines that editors
/// add.
pub fn read_password(path: &Path) -> Result<String, Error> {
    match read(path)?.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']) {
        "" => Err(Error(format!("{} has no password", path.display()))),
        password => Ok(password.to_owned()),
    }
}

/// Replaces a file atomically and durably. Only its owner can read the new file.
pub fn write(path: &Path, text: &str) -> Result<(), Error> {
    write_atomically(path, text, None)
}

/// Like [`write()`], but preserves an existing file's owner and mode, and follows symbolic links.
pub fn replace(path: &Path, text: &str) -> Result<(), Error> {
    let target = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    write_atomically(&target, text, target.metadata().ok().as_ref())
}

/// Writes a temporary file, and renames it to `path`. The file gets the owner and mode of
/// `template`, if there is one.
fn write_atomically(path: &Path, text: &str, template: Option<&Metadata>) -> Result<(), Error> {
    if path.metadata().is_ok_and(|old| !old.is_file()) {
        return Err(Error(format!("{} is not a regular file", path.display())));
    }
    let temporary = path.with_added_extension("part");
    remove(&temporary)?;
    let replace = || {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
        if let Some(template) = template {
            fchown(&file, Some(template.uid()), Some(template.gid()))?;
            file.set_permissions(template.permissions())?;
        }
        file.write_all(text.as_bytes()).and_then(|()| file.sync_all())?;
        fs::rename(&temporary, path)?;
        std::path::absolute(path)?.parent().map_or(Ok(()), home::fsync_dir)
    };
    replace().map_err(Error::file("write", path))
}

/// Removes a file if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(Error::file("remove", path)),
    }
}

/// Writes an environment file: `comment`, and then a `NAME="value"` line for each variable. If the
/// file exists, the comments that an operator has added are preserved, each above the variable that
/// followed it.
pub fn write_variables(path: &Path, comment: &str, variables: &Variables) -> Result<(), Error> {
    let mut text = format!("# {comment}\n");
    let (mut comments, mut pending_comments) = (BTreeMap::<&str, String>::new(), String::new());
    let existing = if path.exists() { read(path)? } else { String::new() };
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

/// Reads an environment file of `NAME=value` lines, with or without quotes and `export`.
pub fn read_variables(path: &Path) -> Result<Variables, Error> {
    let (variables, malformed) = read_valid_variables(path)?;
    malformed.into_iter().next().map_or(Ok(variables), Err)
}

/// Like [`read_variables`], but returns the valid variables along with an error for each malformed
/// line.
pub fn read_valid_variables(path: &Path) -> Result<(Variables, Vec<Error>), Error> {
    let (text, mut variables, mut malformed) = (read(path)?, Variables::new(), Vec::new());
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim)) {
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        let pair = line.trim_start_matches("export ").split_once('=');
        let pair =
            pair.and_then(|(name, value)| Some((name.trim().into(), unquote(value.trim())?)));
        let syntax_error =
            || Error(format!("{}:{number}: expected NAME=\"value\"", path.display()));
        malformed.extend(pair.is_none().then(syntax_error));
        variables.extend(pair);
    }
    Ok((variables, malformed))
}

fn unquote(value: &str) -> Option<String> {
    if let Some(rest) = value.strip_prefix('\'') {
        return rest.strip_suffix('\'').map(str::to_owned);
    }
    let Some(rest) = value.strip_prefix('"') else { return Some(value.to_owned()) };
    let (mut rest, mut text) = (rest.strip_suffix('"')?.chars().peekable(), String::new());
    while let Some(character) = rest.next() {
        text.push(
            rest.next_if(|next| character == '\\' && ESCAPED_CHARS.contains(next))
                .unwrap_or(character),
        );
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_round_trip_and_hand_edits_are_preserved() {
        let dir = tempfile::tempdir().unwrap();
        let (path, mut random) = (dir.path().join("conf"), fastrand::Rng::with_seed(1));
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
        write(&path, "A=1\nB=\"2").unwrap();
        assert!(read_variables(&path).unwrap_err().to_string().contains("conf:2"));
    }
}
