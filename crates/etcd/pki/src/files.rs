//! Reads and writes small private files.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

use crate::error::Error;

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

/// Reads a password from a file, without the trailing newlines that editors add.
pub fn read_password(path: &Path) -> Result<String, Error> {
    match read(path)?.trim_end_matches(['\r', '\n']) {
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
            // A seccomp filter may kill the process on `fchown`, so avoid a needless call.
            let created = file.metadata()?;
            if (created.uid(), created.gid()) != (template.uid(), template.gid()) {
                fchown(&file, Some(template.uid()), Some(template.gid()))?;
            }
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
