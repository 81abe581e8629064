//! Detects whether a data directory belongs to etcd or to etcdd, and writes the placeholder.
//!
//! The placeholder is a text file at `member/snap/db`, where etcd expects its database. It stops
//! etcd from starting on an etcdd directory.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use bolt::placeholder::{ADVICE, TITLE};

use super::{StoreNames, ensure_dir, io_error, sync_dir};
use crate::Error;
use crate::target::create_file;

/// The working directory, inside `member`, of an in-place conversion from etcd.
pub(crate) const FROM_ETCD_WORK_DIR: &str = "converting";

/// The working directory, inside `member`, of an in-place conversion to etcd.
pub(crate) const TO_ETCD_WORK_DIR: &str = "leaving";

/// The file in [`TO_ETCD_WORK_DIR`] whose creation commits the conversion to etcd.
pub(crate) const COMMIT_MARKER_FILE: &str = "committed";

/// The server whose data a directory contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DirOwner {
    /// The directory belongs to etcdd, or has no data.
    Etcdd,
    /// The directory belongs to etcd.
    Etcd,
    /// A conversion from etcd is committed, but has not moved all files into place yet.
    ConvertingFromEtcd,
    /// A conversion to etcd is committed, but has not moved all files into place yet.
    ConvertingToEtcd,
    /// The directory belongs to etcdd, but an etcd database was copied into it.
    Both,
}

/// The kind of file at `member/snap/db`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DbFileKind {
    /// The file is missing or empty.
    Missing,
    Placeholder,
    Other,
}

impl DirOwner {
    /// Determines the owner of the data directory `root` from the files in it.
    pub(crate) fn of(root: &Path) -> Result<Self, Error> {
        let member = root.join("member");
        if !member.is_dir() || StoreNames::is_unfinished(&member) {
            return Ok(Self::Etcdd);
        }
        let has_etcdd_data = StoreNames::file_exists(&member) || member.join("lsm").exists();
        let looks_like_etcd =
            || member.join("snap").exists() || has_only(&member, &["wal", FROM_ETCD_WORK_DIR]);
        // If root started a conversion to etcd, the member's user cannot read its working
        // directory. To be safe, treat the conversion as committed on any error.
        let is_converting_to_etcd =
            || member.join(TO_ETCD_WORK_DIR).join(COMMIT_MARKER_FILE).try_exists().unwrap_or(true);
        Ok(match DbFileKind::of(&member)? {
            DbFileKind::Other if has_etcdd_data => Self::Both,
            DbFileKind::Other => Self::Etcd,
            DbFileKind::Missing | DbFileKind::Placeholder if is_converting_to_etcd() => {
                Self::ConvertingToEtcd
            }
            DbFileKind::Missing if !has_etcdd_data && looks_like_etcd() => Self::Etcd,
            DbFileKind::Missing | DbFileKind::Placeholder
                if member.join(FROM_ETCD_WORK_DIR).exists() =>
            {
                Self::ConvertingFromEtcd
            }
            DbFileKind::Missing | DbFileKind::Placeholder => Self::Etcdd,
        })
    }
}

impl DbFileKind {
    fn of(member: &Path) -> Result<Self, Error> {
        let path = member.join("snap/db");
        let mut head = Vec::new();
        match File::open(&path).and_then(|db| db.take(TITLE.len() as u64).read_to_end(&mut head)) {
            Ok(0) => Ok(Self::Missing),
            Ok(_) if head == TITLE.as_bytes() => Ok(Self::Placeholder),
            Ok(_) => Ok(Self::Other),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::Missing),
            Err(error) => Err(io_error("reading", &path, &error)),
        }
    }
}

/// Returns whether every entry of a directory is one of `names`.
fn has_only(directory: &Path, names: &[&str]) -> bool {
    let is_listed = |entry: fs::DirEntry| names.iter().any(|name| entry.file_name() == *name);
    fs::read_dir(directory).is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(is_listed)))
}

/// Checks that the directory belongs only to etcdd, or has no data.
pub(super) fn check_owned_by_etcdd(root: &Path) -> Result<(), Error> {
    let member = root.join("member");
    // Report an unfinished directory first. It can contain both `member` and `proxy`, and would
    // otherwise get the less helpful error below.
    let names = StoreNames::read(&member)?;
    if member.exists() && root.join("proxy").exists() {
        return Err(Error::DataDir(
            "invalid datadir; both member and proxy directories exist".to_owned(),
        ));
    }
    let has_only_placeholder = member.is_dir()
        && has_only(&member, &["snap"])
        && DbFileKind::of(&member)? == DbFileKind::Placeholder;
    let dir = root.display();
    let member = member.display();
    Err(Error::DataDir(match DirOwner::of(root)? {
        // etcd's restore tool leaves such a directory if its input is the placeholder.
        DirOwner::Etcdd if has_only_placeholder => format!(
            "{member}/snap/db is a copy of etcdd's placeholder, and {dir} has no data: save the \
             original directory with etcdutl snapshot save --data-dir and restore that file, or \
             remove {member} for a new member"
        ),
        DirOwner::Etcdd => return Ok(()),
        DirOwner::Etcd => format!(
            "{dir} contains the data of a genuine etcd: a member of etcdd with this --data-dir \
             converts it, if its parts store data on disk"
        ),
        DirOwner::ConvertingFromEtcd => format!(
            "the conversion of {dir} is not finished: start etcdd with this --data-dir to \
             finish it"
        ),
        DirOwner::ConvertingToEtcd => format!(
            "the conversion of {dir} for etcd is not finished: run etcdutl convert --to etcd \
             --data-dir {} again",
            shell_quote(root)
        ),
        DirOwner::Both => format!(
            "{dir} contains the data of etcdd, and a database of etcd in {member}/snap/db: if a \
             backup was copied over it, remove {member} and copy the backup again; if etcd has \
             run on that backup since, remove {member}/parts and {member}/{}; if the file is a \
             snapshot, restore it to an empty directory with etcdutl snapshot restore; if only \
             the file is unwanted, remove {member}/snap",
            names.map(|names| names.engine).unwrap_or_default()
        ),
    }))
}

/// Quotes a path for use in a shell command that an operator can copy and paste.
#[must_use]
pub fn shell_quote(path: &Path) -> String {
    let text = path.to_string_lossy();
    // Quoting fails only for a NUL byte, which no existing path contains.
    shlex::try_quote(&text).map_or_else(|_| text.to_string(), Cow::into_owned)
}

/// Atomically and durably writes the placeholder to `member/snap/db`, replacing any database there.
pub(crate) fn write_placeholder(member: &Path) -> Result<(), Error> {
    if DbFileKind::of(member)? == DbFileKind::Placeholder {
        return Ok(());
    }
    let snap = member.join("snap");
    // An empty `snap` directory would look like etcd's. So if it is missing, create it under a
    // temporary name, and rename it once it has the placeholder.
    let dir = if snap.exists() { snap.clone() } else { member.join("snap.tmp") };
    ensure_dir(&dir, "cannot access snapshot directory")?;
    // If a crash leaves this file behind, etcd deletes it because its name starts with `tmp`.
    let temporary = dir.join("tmp.placeholder");
    let path = dir.join("db");
    let written = create_file(&temporary).and_then(|mut file| {
        file.write_all([TITLE, ADVICE].concat().as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &path)
    });
    written.map_err(|error| io_error("writing", &path, &error))?;
    sync_dir(&dir)?;
    if dir != snap {
        fs::rename(&dir, &snap).map_err(|error| io_error("renaming", &dir, &error))?;
    }
    sync_dir(member)
}
