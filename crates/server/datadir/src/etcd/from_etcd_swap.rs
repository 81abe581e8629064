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

use super::separate_dir::{self, ORIGIN};
use super::{DB, default_wal_dir, snap_dir};
use crate::directory::{
    CONVERTING, LEAVING, NOTE, io_error, log_dir_name, sync_dir, write_placeholder,
};
use crate::target::{create_dirs, create_file, parent_dir, remove_tree};
use crate::{Error, StoreNames};

/// The folder in `member` that has etcd's files after a conversion. If it exists already, a number
/// is appended.
const FORMER: &str = "etcd-former";

/// The exchange in one data directory.
pub(super) struct FromEtcdSwap<'a> {
    root: &'a Path,
    wal_dir: Option<&'a Path>,
    member: PathBuf,
    work_dir: PathBuf,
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
    Ok(sorted_entry_names(&member)?
        .into_iter()
        .filter(is_former)
        .map(|name| member.join(name))
        .collect())
}

/// Removes the [former files](former_files), and returns their folders. The member may run.
///
/// # Errors
///
/// The directory has no finished data of etcdd, or the disk fails.
pub fn remove_former_files(root: &Path) -> Result<Vec<PathBuf>, Error> {
    if let Some(separate) = separate_dir::find(root)? {
        return Err(Error::DataDir(format!(
            "the member's data is in {}: start etcdd with --data-dir={} first, to move it",
            separate.display(),
            root.display()
        )));
    }
    StoreNames::of(root)?;
    let dirs = former_files(root)?;
    dirs.iter().try_for_each(|dir| remove_tree(dir))?;
    Ok(dirs)
}

impl<'a> FromEtcdSwap<'a> {
    pub(super) fn new(root: &'a Path, wal_dir: Option<&'a Path>) -> Self {
        let member = root.join("member");
        Self { root, wal_dir, work_dir: member.join(CONVERTING), member }
    }

    /// Where the new data directory must be written.
    pub(super) fn new_root(&self) -> PathBuf {
        self.work_dir.join("new")
    }

    /// Begins with an empty folder. The exchange must not be committed.
    pub(super) fn begin(&self) -> Result<(), Error> {
        self.abort()?;
        // With the placeholder, the rest of a conversion for etcd would count as unfinished again.
        remove_tree(&self.member.join(LEAVING))?;
        create_dirs(&self.former_dir().join("snap"))?;
        let write_wal_dir =
            |path: &Path| self.write_marker("wal-dir", path.as_os_str().as_encoded_bytes());
        self.wal_dir.map_or(Ok(()), write_wal_dir)
    }

    /// Notes that the new files are in the [separate directory](separate_dir).
    pub(super) fn mark_separate(&self) -> Result<(), Error> {
        self.write_marker("separate", b"")
    }

    /// Removes everything that was written. The exchange must not be committed.
    pub(super) fn abort(&self) -> Result<(), Error> {
        remove_tree(&self.work_dir)
    }

    /// Keeps etcd's database under another name, and replaces it with the placeholder.
    pub(super) fn commit(&self) -> Result<(), Error> {
        let (db, archive) = (snap_dir(self.root).join(DB), self.former_dir().join("snap"));
        // The database keeps its name until it is replaced, because etcd would create a new one.
        if db.exists() && (db.is_symlink() || fs::hard_link(&db, archive.join(DB)).is_err()) {
            copy_file(&db, &archive.join(DB))?;
        }
        [&archive, &self.former_dir(), &self.work_dir, &self.member]
            .into_iter()
            .try_for_each(|at| sync_dir(at))?;
        write_placeholder(&self.member)
    }

    /// Does the steps after the commit that are not done yet.
    pub(super) fn finish(&self) -> Result<(), Error> {
        if !StoreNames::file_exists(&self.member) {
            self.check_wal_dir_flag()?;
        }
        if self.former_dir().exists() {
            self.archive_etcd_files()?;
        }
        if self.work_dir.join("separate").exists() {
            self.install_from_separate()?;
        } else {
            self.install_from(&self.new_root().join("member"))?;
        }
        remove_tree(&self.work_dir)?;
        sync_dir(&self.member)
    }

    fn former_dir(&self) -> PathBuf {
        self.work_dir.join("former")
    }

    fn write_marker(&self, name: &str, content: &[u8]) -> Result<(), Error> {
        let path = self.work_dir.join(name);
        let write = |mut file: File| file.write_all(content).and_then(|()| file.sync_all());
        create_file(&path).and_then(write).map_err(|error| io_error("writing", &path, &error))
    }

    /// Checks that the log does not end up in two places. A copy of it may have another path.
    fn check_wal_dir_flag(&self) -> Result<(), Error> {
        let path = self.work_dir.join("wal-dir");
        let remedy = match (fs::read(&path), self.wal_dir) {
            (Ok(recorded), Some(wal_dir_flag))
                if recorded == wal_dir_flag.as_os_str().as_encoded_bytes()
                    || !sorted_entry_names(wal_dir_flag)?.is_empty() =>
            {
                return Ok(());
            }
            (Ok(recorded), _) => format!("with --wal-dir={}", String::from_utf8_lossy(&recorded)),
            (Err(error), _) if error.kind() != io::ErrorKind::NotFound => {
                return Err(io_error("reading", &path, &error));
            }
            (Err(_), Some(_)) => "without --wal-dir".to_owned(),
            (Err(_), None) => return Ok(()),
        };
        let root = self.root.display();
        Err(Error::DataDir(format!("the conversion of {root} is not finished: start {remedy}")))
    }

    fn archive_etcd_files(&self) -> Result<(), Error> {
        let wal = self.wal_dir.map_or_else(|| default_wal_dir(self.root), Path::to_owned);
        for (from, name) in [(snap_dir(self.root), "snap"), (wal, "wal")] {
            // etcd has no folders there, but a mount point has `lost+found`.
            let is_etcd_file = |name: &OsString| name != DB && !from.join(name).is_dir();
            move_entries(&from, &self.former_dir().join(name), &is_etcd_file)?;
        }
        sync_dir(&self.former_dir())?;
        let mut to = self.member.join(FORMER);
        for number in (2_u64..).map(|number| format!("{FORMER}-{number}")) {
            if !to.exists() {
                break;
            }
            to.set_file_name(number);
        }
        move_entry(&self.former_dir(), &to)?;
        sync_dir(&self.member).and_then(|()| sync_dir(&self.work_dir))
    }

    /// Moves the new files from the folder `member` of another data directory to their places.
    fn install_from(&self, new: &Path) -> Result<(), Error> {
        if StoreNames::file_exists(&self.member) {
            return Ok(());
        }
        let Some(stores) = StoreNames::read(new)?.filter(|_| StoreNames::file_exists(new)) else {
            return Err(self.missing_data_error(&new.display().to_string()));
        };
        // An earlier member in this directory may have left its mark.
        home::HighWaterMark::at(&self.member).reset()?;
        let log = log_dir_name(&stores.log);
        let log_dir = self.wal_dir.map_or_else(|| self.member.join(&log), Path::to_owned);
        move_entries(&new.join(&log), &log_dir, &|_| true)?;
        let excluded = [&*log, NOTE, ORIGIN, "snap"];
        move_entries(new, &self.member, &|name| !excluded.iter().any(|other| name == other))?;
        move_entries(new, &self.member, &|name| name == NOTE)
    }

    fn install_from_separate(&self) -> Result<(), Error> {
        match separate_dir::locate(self.root)? {
            Some(separate) => {
                self.install_from(&separate.join("member"))?;
                remove_tree(&separate.join("member"))?;
                sync_dir(&separate)?;
                // The directory stays if it is a mount point, or if it has files of the operator.
                let _stays = fs::remove_dir(&separate);
            }
            None if StoreNames::file_exists(&self.member) => {}
            None => {
                return Err(self
                    .missing_data_error("its folder etcdd, or beside it with the suffix .etcdd"));
            }
        }
        // The version that wrote these files must be able to open them again. If `snap` is a mount
        // point, that version refuses the directory.
        let snap = snap_dir(self.root);
        match fs::rename(&snap, self.work_dir.join("snap")) {
            Err(error)
                if !matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::ResourceBusy
                ) =>
            {
                Err(io_error("removing", &snap, &error))
            }
            _ => sync_dir(&self.member),
        }
    }

    fn missing_data_error(&self, log_dir: &str) -> Error {
        Error::DataDir(format!(
            "the conversion of {} is not finished, and the converted data in {log_dir} is missing: \
             put it back, or replace this member",
            self.root.display()
        ))
    }
}

/// The names in a directory, in order. A missing directory has none.
pub(super) fn sorted_entry_names(directory: &Path) -> Result<Vec<OsString>, Error> {
    let listed = fs::read_dir(directory)
        .and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
    let mut sorted_entry_names: Vec<_> = match listed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(|error| io_error("reading", directory, &error))?,
    };
    sorted_entry_names.sort();
    Ok(sorted_entry_names)
}

/// Moves the chosen entries of a directory to another one, durably.
pub(super) fn move_entries(
    from: &Path,
    to: &Path,
    should_move: &dyn Fn(&OsString) -> bool,
) -> Result<(), Error> {
    if !from.exists() {
        return Ok(());
    }
    create_dirs(to)?;
    // The entries must not vanish with a folder whose own name is not durable.
    parent_dir(to).map_or(Ok(()), sync_dir)?;
    for name in sorted_entry_names(from)?.into_iter().filter(should_move) {
        move_entry(&from.join(&name), &to.join(&name))?;
    }
    sync_dir(to).and_then(|()| sync_dir(from))
}

/// Renames a file or a folder. On another file system, copies it and then removes its files.
fn move_entry(from: &Path, to: &Path) -> Result<(), Error> {
    use io::ErrorKind::{CrossesDevices, DirectoryNotEmpty, ResourceBusy};

    match fs::rename(from, to) {
        Err(error) if matches!(error.kind(), CrossesDevices | DirectoryNotEmpty | ResourceBusy) => {
            if from.is_dir() {
                return move_entries(from, to, &|_| true);
            }
            copy_file(from, to)?;
            fs::remove_file(from).map_err(|error| io_error("removing", from, &error))
        }
        renamed => renamed.map_err(|error| io_error("moving", from, &error)),
    }
}

/// Copies a file durably. The copy gets its name when it is complete.
fn copy_file(from: &Path, to: &Path) -> Result<(), Error> {
    let partial = to.with_added_extension("tmp");
    let copied = fs::copy(from, &partial)
        .and_then(|_| File::open(&partial)?.sync_all())
        .and_then(|()| fs::rename(&partial, to));
    copied.map_err(|error| io_error("copying to", to, &error))?;
    parent_dir(to).map_or(Ok(()), sync_dir)
}
