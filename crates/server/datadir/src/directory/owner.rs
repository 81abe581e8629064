//! Which program a data directory belongs to, and the file that tells etcd.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use bolt::placeholder::{ADVICE, TITLE};

use super::{PartNames, make, refused, sync};
use crate::Error;
use crate::target::create;

/// The folder in `member` that has the files of a conversion from etcd.
pub(crate) const CONVERTING: &str = "converting";

/// The folder in `member` that has the files of a conversion for etcd.
pub(crate) const LEAVING: &str = "leaving";

/// The file in [`LEAVING`] that commits that conversion.
pub(crate) const COMMITTED: &str = "committed";

/// The program whose data is in a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// The directory is etcdd's, or has no data.
    Etcdd,
    /// The directory is etcd's.
    Etcd,
    /// etcd's data is converted, but not all files are in their places.
    Converting,
    /// The data is converted for etcd, but not all files are in their places.
    Leaving,
    /// The directory is etcdd's, but a database of etcd was put into it.
    Both,
}

/// What the file `member/snap/db` is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Db {
    /// It is missing or empty.
    Missing,
    Placeholder,
    Other,
}

impl Owner {
    pub(crate) fn of(root: &Path) -> Result<Self, Error> {
        let member = root.join("member");
        if !member.is_dir() || PartNames::is_unfinished(&member) {
            return Ok(Self::Etcdd);
        }
        let has_our_data = PartNames::is_noted(&member) || member.join("lsm").exists();
        let is_etcds = || member.join("snap").exists() || has_only(&member, &["wal", CONVERTING]);
        // If root has begun the conversion, the member's user cannot look into that folder.
        let is_leaving = || member.join(LEAVING).join(COMMITTED).try_exists().unwrap_or(true);
        Ok(match Db::of(&member)? {
            Db::Other if has_our_data => Self::Both,
            Db::Other => Self::Etcd,
            Db::Missing | Db::Placeholder if is_leaving() => Self::Leaving,
            Db::Missing if !has_our_data && is_etcds() => Self::Etcd,
            Db::Missing | Db::Placeholder if member.join(CONVERTING).exists() => Self::Converting,
            Db::Missing | Db::Placeholder => Self::Etcdd,
        })
    }
}

impl Db {
    fn of(member: &Path) -> Result<Self, Error> {
        let (path, mut head) = (member.join("snap/db"), Vec::new());
        match File::open(&path).and_then(|db| db.take(TITLE.len() as u64).read_to_end(&mut head)) {
            Ok(0) => Ok(Self::Missing),
            Ok(_) if head == TITLE.as_bytes() => Ok(Self::Placeholder),
            Ok(_) => Ok(Self::Other),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::Missing),
            Err(error) => Err(refused("reading", &path, &error)),
        }
    }
}

/// Whether a directory has no other entries than these.
fn has_only(directory: &Path, names: &[&str]) -> bool {
    let is_named = |entry: fs::DirEntry| names.iter().any(|name| entry.file_name() == *name);
    fs::read_dir(directory).is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(is_named)))
}

/// Checks that the directory is etcdd's alone, or has no data.
pub(super) fn check_ours(root: &Path) -> Result<(), Error> {
    let member = root.join("member");
    // An unfinished directory can have both folders below, and its own error says more.
    let names = PartNames::read(&member)?;
    if member.exists() && root.join("proxy").exists() {
        return Err(Error::DataDir(
            "invalid datadir; both member and proxy directories exist".to_owned(),
        ));
    }
    let is_bare =
        member.is_dir() && has_only(&member, &["snap"]) && Db::of(&member)? == Db::Placeholder;
    let (shown, member) = (root.display(), member.display());
    Err(Error::DataDir(match Owner::of(root)? {
        // etcd's tools leave this when they are asked to restore the placeholder.
        Owner::Etcdd if is_bare => format!(
            "{member}/snap/db is a copy of etcdd's placeholder, and {shown} has no data: save the \
             original directory with etcdutl snapshot save --data-dir and restore that file, or \
             remove {member} for a new member"
        ),
        Owner::Etcdd => return Ok(()),
        Owner::Etcd => format!(
            "{shown} contains the data of a genuine etcd: a member of etcdd with this --data-dir \
             converts it, if its parts store data on disk"
        ),
        Owner::Converting => format!(
            "the conversion of {shown} is not finished: start etcdd with this --data-dir to \
             finish it"
        ),
        Owner::Leaving => format!(
            "the conversion of {shown} for etcd is not finished: run etcdutl convert --to etcd \
             --data-dir {} again",
            shell_word(root)
        ),
        Owner::Both => format!(
            "{shown} contains the data of etcdd, and a database of etcd in {member}/snap/db: if a \
             backup was copied over it, remove {member} and copy the backup again; if etcd has \
             run on that backup since, remove {member}/parts and {member}/{}; if the file is a \
             snapshot, restore it to an empty directory with etcdutl snapshot restore; if only \
             the file is unwanted, remove {member}/snap",
            names.map(|names| names.engine).unwrap_or_default()
        ),
    }))
}

/// A path as one word of a command that an operator pastes into a shell.
#[must_use]
pub fn shell_word(path: &Path) -> String {
    let text = path.to_string_lossy();
    // Only a zero byte cannot be quoted, and no path that exists has one.
    shlex::try_quote(&text).map_or_else(|_| text.to_string(), Cow::into_owned)
}

/// Makes `member/snap/db` the placeholder, atomically and durably. This replaces a database.
pub(crate) fn write_placeholder(member: &Path) -> Result<(), Error> {
    if Db::of(member)? == Db::Placeholder {
        return Ok(());
    }
    let snap = member.join("snap");
    // A folder `snap` without the file would look like etcd's, so a new one gets its name last.
    let folder = if snap.exists() { snap.clone() } else { member.join("snap.tmp") };
    make(&folder, "cannot access snapshot directory")?;
    // If a crash leaves this file, etcd removes it because of its name.
    let (making, path) = (folder.join("tmp.placeholder"), folder.join("db"));
    let written = create(&making).and_then(|mut file| {
        file.write_all([TITLE, ADVICE].concat().as_bytes())?;
        file.sync_all()?;
        fs::rename(&making, &path)
    });
    written.map_err(|error| refused("writing", &path, &error))?;
    sync(&folder)?;
    if folder != snap {
        fs::rename(&folder, &snap).map_err(|error| refused("renaming", &folder, &error))?;
    }
    sync(member)
}
