//! Reads the PostgreSQL password from a fixed value, a password file or a `.pgpass` file.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use crate::url::PostgresHost;

pub(crate) enum PasswordSource {
    /// The password from the URL or from `PGPASSWORD`, if any.
    Fixed(Option<Vec<u8>>),
    /// A file that contains only the password.
    File(PathBuf),
    /// A file in the `.pgpass` format, and the database and user to look up in it.
    Pgpass(PathBuf, [String; 2]),
}

impl PasswordSource {
    /// Returns the current password for a host. Files are read on each call, so that the password
    /// can be rotated.
    pub(crate) fn read(&self, host: &PostgresHost) -> Result<Option<Vec<u8>>, UnreadablePassword> {
        match self {
            Self::Fixed(password) => Ok(password.clone()),
            Self::File(path) => {
                let mut password = go::read_input(path)
                    .map_err(|error| UnreadablePassword { path: path.clone(), error })?;
                while matches!(password.last(), Some(b'\r' | b'\n')) {
                    password.pop();
                }
                Ok(Some(password))
            }
            Self::Pgpass(path, [database, user]) => {
                // Like libpq, ignore a file that is missing, or that other users can access.
                let Ok(metadata) = fs::metadata(path) else { return Ok(None) };
                if metadata.permissions().mode() & 0o077 != 0 {
                    tracing::warn!(?path, "ignored a password file without mode 0600");
                    return Ok(None);
                }
                let text = go::read_input(path)
                    .map_err(|error| UnreadablePassword { path: path.clone(), error })?;
                let text = String::from_utf8_lossy(&text);
                let port = host.port.to_string();
                let host_names = [Some(&*host.name), host.socket_path().map(|_| "localhost")];
                let mut host_names = host_names.into_iter().flatten();
                Ok(host_names.find_map(|name| find_in_pgpass(&text, [name, &port, database, user])))
            }
        }
    }
}

/// A password file cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("the journal's password cannot be read from {}: {error}", .path.display())]
pub(crate) struct UnreadablePassword {
    path: PathBuf,
    error: std::io::Error,
}

/// Returns the password from the first matching `host:port:database:user:password` line.
fn find_in_pgpass(text: &str, lookup_key: [&str; 4]) -> Option<Vec<u8>> {
    text.lines().filter(|line| !line.starts_with('#')).find_map(|line| {
        let fields = split_fields(line);
        let matches = fields
            .iter()
            .zip(lookup_key)
            .all(|(field, lookup_key)| field == "*" || field == lookup_key);
        fields.into_iter().nth(lookup_key.len()).filter(|_| matches).map(String::into_bytes)
    })
}

/// Splits a line at its colons. A backslash escapes the next character.
fn split_fields(line: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => field.push(characters.next().unwrap_or(character)),
            _ => field.push(character),
        }
    }
    fields.push(field);
    fields
}

#[cfg(test)]
mod tests {
    use super::find_in_pgpass;

    #[test]
    fn the_first_matching_pgpass_line_supplies_the_password() {
        let text =
            "#*:*:*:*:no\r\none:1\r\none:2:*:*:no\r\n\\:\\:1:*:d:*:a\\:b\\\\\r\n*:*:*:u:last\r\n";
        assert_eq!(find_in_pgpass(text, ["::1", "1", "d", "u"]).unwrap(), b"a:b\\");
        assert_eq!(find_in_pgpass(text, ["one", "1", "d", "u"]).unwrap(), b"last");
        assert_eq!(find_in_pgpass(text, ["one", "1", "d", "v"]), None);
    }
}
