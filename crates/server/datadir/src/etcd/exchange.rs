//! Puts converted files into the places of etcd's, so that a crash at any step can be continued.
//!
//! ```text
//!   member/converting/new        the new data directory, while it is written
//!                     former     collects etcd's files
//!                     wal-dir    exists if the member has --wal-dir, and contains its value
//!                     separate   exists if the new files are in a separate directory instead
//! ```
//!
//! 1. The new files are written. The directory is still etcd's, and the next attempt begins again.
//! 2. One rename replaces `member/snap/db` with the placeholder. This commits the exchange: etcd
//!    refuses the directory, and the next start of etcdd continues with the following steps.
//! 3. etcd's files move to `former`, which then becomes `member/etcd-former`.
//! 4. The new files move to their places, the note of the parts last.
//! 5. `converting` is removed.
//!
//! Files move one by one, because each folder may be a mount point or a link to another disk.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::separate::{self, ORIGIN};
use super::{DB, snap_folder, wal_folder};
use crate::directory::{CONVERTING, LEAVING, NOTE, log_folder, refused, sync, write_placeholder};
use crate::target::{create, make, parent, remove};
use crate::{Error, PartNames};

/// The folder in `member` that has etcd's files after a conversion. If it exists already, a number
/// is appended.
const FORMER: &str = "etcd-former";

/// The exchange in one data directory.
pub(super) struct Exchange<'a> {
    root: &'a Path,
    wal_dir: Option<&'a Path>,
    member: PathBuf,
    folder: PathBuf,
}

/// The folders in a data directory that have the files of etcd from before a conversion.
///
/// # Errors
///
/// The directory cannot be read.
pub fn former_files(root: &Path) -> Result<Vec<PathBuf>, Error> {
    let member = root.join("member");
    let is_former = |name: &OsString| {
        let rest = name.to_str().and_then(|name| name.strip_prefix(FORMER));
        rest.is_some_and(|rest| rest.bytes().all(|byte| byte == b'-' || byte.is_ascii_digit()))
    };
    Ok(names(&member)?.into_iter().filter(is_former).map(|name| member.join(name)).collect())
}

/// Removes the [former files](former_files), and returns their folders. The member may run.
///
/// # Errors
///
/// The directory has no finished data of etcdd, or the disk fails.
pub fn remove_former_files(root: &Path) -> Result<Vec<PathBuf>, Error> {
    if let Some(separate) = separate::find(root)? {
        return Err(Error::DataDir(format!(
            "the member's data is in {}: start etcdd with --data-dir={} first, to move it",
            separate.display(),
            root.display()
        )));
    }
    PartNames::of(root)?;
    let folders = former_files(root)?;
    folders.iter().try_for_each(|folder| remove(folder))?;
    Ok(folders)
}

impl<'a> Exchange<'a> {
    pub(super) fn new(root: &'a Path, wal_dir: Option<&'a Path>) -> Self {
        let member = root.join("member");
        Self { root, wal_dir, folder: member.join(CONVERTING), member }
    }

    /// Where the new data directory must be written.
    pub(super) fn new_root(&self) -> PathBuf {
        self.folder.join("new")
    }

    /// Begins with an empty folder. The exchange must not be committed.
    pub(super) fn begin(&self) -> Result<(), Error> {
        self.abandon()?;
        // With the placeholder, the rest of a conversion for etcd would count as unfinished again.
        remove(&self.member.join(LEAVING))?;
        make(&self.former().join("snap"))?;
        let note = |path: &Path| self.note("wal-dir", path.as_os_str().as_encoded_bytes());
        self.wal_dir.map_or(Ok(()), note)
    }

    /// Notes that the new files are in the [separate directory](separate).
    pub(super) fn note_separate(&self) -> Result<(), Error> {
        self.note("separate", b"")
    }

    /// Removes everything that was written. The exchange must not be committed.
    pub(super) fn abandon(&self) -> Result<(), Error> {
        remove(&self.folder)
    }

    /// Keeps etcd's database under another name, and replaces it with the placeholder.
    pub(super) fn commit(&self) -> Result<(), Error> {
        let (db, kept) = (snap_folder(self.root).join(DB), self.former().join("snap"));
        // The database keeps its name until it is replaced, because etcd would create a new one.
        if db.exists() && (db.is_symlink() || fs::hard_link(&db, kept.join(DB)).is_err()) {
            copy(&db, &kept.join(DB))?;
        }
        [&kept, &self.former(), &self.folder, &self.member]
            .into_iter()
            .try_for_each(|at| sync(at))?;
        write_placeholder(&self.member)
    }

    /// Does the steps after the commit that are not done yet.
    pub(super) fn finish(&self) -> Result<(), Error> {
        if !PartNames::is_noted(&self.member) {
            self.check_flags()?;
        }
        if self.former().exists() {
            self.put_former_aside()?;
        }
        if self.folder.join("separate").exists() {
            self.take_separate()?;
        } else {
            self.take(&self.new_root().join("member"))?;
        }
        remove(&self.folder)?;
        sync(&self.member)
    }

    fn former(&self) -> PathBuf {
        self.folder.join("former")
    }

    fn note(&self, name: &str, content: &[u8]) -> Result<(), Error> {
        let path = self.folder.join(name);
        let write = |mut file: File| file.write_all(content).and_then(|()| file.sync_all());
        create(&path).and_then(write).map_err(|error| refused("writing", &path, &error))
    }

    /// Checks that the log does not end up in two places. A copy of it may have another path.
    fn check_flags(&self) -> Result<(), Error> {
        let path = self.folder.join("wal-dir");
        let remedy = match (fs::read(&path), self.wal_dir) {
            (Ok(noted), Some(given))
                if noted == given.as_os_str().as_encoded_bytes() || !names(given)?.is_empty() =>
            {
                return Ok(());
            }
            (Ok(noted), _) => format!("with --wal-dir={}", String::from_utf8_lossy(&noted)),
            (Err(error), _) if error.kind() != io::ErrorKind::NotFound => {
                return Err(refused("reading", &path, &error));
            }
            (Err(_), Some(_)) => "without --wal-dir".to_owned(),
            (Err(_), None) => return Ok(()),
        };
        let root = self.root.display();
        Err(Error::DataDir(format!("the conversion of {root} is not finished: start {remedy}")))
    }

    fn put_former_aside(&self) -> Result<(), Error> {
        let wal = self.wal_dir.map_or_else(|| wal_folder(self.root), Path::to_owned);
        for (from, name) in [(snap_folder(self.root), "snap"), (wal, "wal")] {
            // etcd has no folders there, but a mount point has `lost+found`.
            let is_etcds = |name: &OsString| name != DB && !from.join(name).is_dir();
            move_entries(&from, &self.former().join(name), &is_etcds)?;
        }
        sync(&self.former())?;
        let mut to = self.member.join(FORMER);
        for number in (2_u64..).map(|number| format!("{FORMER}-{number}")) {
            if !to.exists() {
                break;
            }
            to.set_file_name(number);
        }
        move_entry(&self.former(), &to)?;
        sync(&self.member).and_then(|()| sync(&self.folder))
    }

    /// Moves the new files from the folder `member` of another data directory to their places.
    fn take(&self, new: &Path) -> Result<(), Error> {
        if PartNames::is_noted(&self.member) {
            return Ok(());
        }
        let Some(parts) = PartNames::read(new)?.filter(|_| PartNames::is_noted(new)) else {
            return Err(self.lost(&new.display().to_string()));
        };
        // An earlier member in this directory may have left its mark.
        home::HighWaterMark::at(&self.member).reset()?;
        let log = log_folder(&parts.log);
        let place = self.wal_dir.map_or_else(|| self.member.join(&log), Path::to_owned);
        move_entries(&new.join(&log), &place, &|_| true)?;
        let stays = [&*log, NOTE, ORIGIN, "snap"];
        move_entries(new, &self.member, &|name| !stays.iter().any(|other| name == other))?;
        move_entries(new, &self.member, &|name| name == NOTE)
    }

    fn take_separate(&self) -> Result<(), Error> {
        match separate::locate(self.root)? {
            Some(separate) => {
                self.take(&separate.join("member"))?;
                remove(&separate.join("member"))?;
                sync(&separate)?;
                // The directory stays if it is a mount point, or if it has files of the operator.
                let _stays = fs::remove_dir(&separate);
            }
            None if PartNames::is_noted(&self.member) => {}
            None => return Err(self.lost("its folder etcdd, or beside it with the suffix .etcdd")),
        }
        // The version that wrote these files must be able to open them again. If `snap` is a mount
        // point, that version refuses the directory.
        let snap = snap_folder(self.root);
        match fs::rename(&snap, self.folder.join("snap")) {
            Err(error)
                if !matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::ResourceBusy
                ) =>
            {
                Err(refused("removing", &snap, &error))
            }
            _ => sync(&self.member),
        }
    }

    fn lost(&self, place: &str) -> Error {
        Error::DataDir(format!(
            "the conversion of {} is not finished, and the converted data in {place} is missing: \
             put it back, or replace this member",
            self.root.display()
        ))
    }
}

/// The names in a directory, in order. A missing directory has none.
pub(super) fn names(directory: &Path) -> Result<Vec<OsString>, Error> {
    let listed = fs::read_dir(directory)
        .and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
    let mut names: Vec<_> = match listed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(|error| refused("reading", directory, &error))?,
    };
    names.sort();
    Ok(names)
}

/// Moves the chosen entries of a directory to another one, durably.
pub(super) fn move_entries(
    from: &Path,
    to: &Path,
    chosen: &dyn Fn(&OsString) -> bool,
) -> Result<(), Error> {
    if !from.exists() {
        return Ok(());
    }
    make(to)?;
    // The entries must not vanish with a folder whose own name is not durable.
    parent(to).map_or(Ok(()), sync)?;
    for name in names(from)?.into_iter().filter(chosen) {
        move_entry(&from.join(&name), &to.join(&name))?;
    }
    sync(to).and_then(|()| sync(from))
}

/// Renames a file or a folder. On another file system, copies it and then removes its files.
fn move_entry(from: &Path, to: &Path) -> Result<(), Error> {
    use io::ErrorKind::{CrossesDevices, DirectoryNotEmpty, ResourceBusy};

    match fs::rename(from, to) {
        Err(error) if matches!(error.kind(), CrossesDevices | DirectoryNotEmpty | ResourceBusy) => {
            if from.is_dir() {
                return move_entries(from, to, &|_| true);
            }
            copy(from, to)?;
            fs::remove_file(from).map_err(|error| refused("removing", from, &error))
        }
        renamed => renamed.map_err(|error| refused("moving", from, &error)),
    }
}

/// Copies a file durably. The copy gets its name when it is complete.
fn copy(from: &Path, to: &Path) -> Result<(), Error> {
    let partial = to.with_added_extension("tmp");
    let copied = fs::copy(from, &partial)
        .and_then(|_| File::open(&partial)?.sync_all())
        .and_then(|()| fs::rename(&partial, to));
    copied.map_err(|error| refused("copying to", to, &error))?;
    parent(to).map_or(Ok(()), sync)
}
