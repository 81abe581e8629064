//! Replaces etcd's files in a data directory with the converted ones. The swap can be resumed after
//! a crash at any step.
//!
//! ```text
//!   member/converting/new        the new data directory, while it is being written
//!                     former     collects etcd's original files
//!                     wal-dir    contains the value of --wal-dir, if that flag is set
//!                     separate   exists if the new files are in a separate directory that an
//!                                early release wrote, instead of in `new`
//! ```
//!
//! 1. The new files are written. The directory still belongs to etcd, and a retry starts over.
//! 2. A single rename replaces `member/snap/db` with a placeholder text file. This is the commit
//!    point: etcd now refuses to start, and etcdd resumes with the remaining steps when it starts.
//! 3. etcd's files move to `former`, which is then renamed to `member/etcd-former`.
//! 4. The new files move into place. The `parts` file, which lists the directory's Raft log and
//!    engine, moves last, so its presence shows that this step is complete.
//! 5. `converting` is removed.
//!
//! Files are moved one by one, because any directory may be a mount point or a symlink to another
//! disk.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::separate_dir::{self, FINGERPRINT_FILE};
use super::{DB, default_wal_dir, snap_dir};
use crate::directory::{
    FROM_ETCD_WORK_DIR, PARTS_FILE, TO_ETCD_WORK_DIR, io_error, log_dir_name, sync_dir,
    write_placeholder,
};
use crate::target::{create_dirs, create_file, parent_dir, remove_tree};
use crate::{Error, StoreNames};

/// The directory in `member` that keeps etcd's original files after a conversion. If the name is
/// taken, a number is appended.
const ARCHIVE_DIR: &str = "etcd-former";

/// The in-place swap of etcd's files for etcdd's, in one data directory.
pub(super) struct FromEtcdSwap<'a> {
    root: &'a Path,
    wal_dir: Option<&'a Path>,
    member: PathBuf,
    work_dir: PathBuf,
}

/// Returns the directories in which conversions have kept etcd's original files.
///
/// # Errors
///
/// Fails if the data directory cannot be read.
pub fn archived_etcd_dirs(root: &Path) -> Result<Vec<PathBuf>, Error> {
    let member = root.join("member");
    let is_archive = |name: &OsString| {
        let rest = name.to_str().and_then(|name| name.strip_prefix(ARCHIVE_DIR));
        rest.is_some_and(|rest| rest.bytes().all(|byte| byte == b'-' || byte.is_ascii_digit()))
    };
    Ok(sorted_entry_names(&member)?
        .into_iter()
        .filter(is_archive)
        .map(|name| member.join(name))
        .collect())
}

/// Deletes [etcd's original files](archived_etcd_dirs), and returns the directories that contained
/// them. The member may be running.
///
/// # Errors
///
/// Fails if the directory has no complete etcdd data, or on an I/O error.
pub fn remove_archived_etcd_dirs(root: &Path) -> Result<Vec<PathBuf>, Error> {
    if let Some(separate) = separate_dir::find(root)? {
        return Err(Error::DataDir(format!(
            "the member's data is in {}: start etcdd with --data-dir={} first, to move it",
            separate.display(),
            root.display()
        )));
    }
    StoreNames::of(root)?;
    let dirs = archived_etcd_dirs(root)?;
    dirs.iter().try_for_each(|dir| remove_tree(dir))?;
    Ok(dirs)
}

impl<'a> FromEtcdSwap<'a> {
    pub(super) fn new(root: &'a Path, wal_dir: Option<&'a Path>) -> Self {
        let member = root.join("member");
        Self { root, wal_dir, work_dir: member.join(FROM_ETCD_WORK_DIR), member }
    }

    /// Returns the path at which the caller must write the new data directory.
    pub(super) fn new_root(&self) -> PathBuf {
        self.work_dir.join("new")
    }

    /// Creates a fresh working directory. Must not be called after the commit.
    pub(super) fn begin(&self) -> Result<(), Error> {
        self.abort()?;
        // Remove the leftovers of an earlier conversion to etcd. Once the placeholder is written,
        // they would make that conversion look unfinished.
        remove_tree(&self.member.join(TO_ETCD_WORK_DIR))?;
        create_dirs(&self.pending_archive_dir().join("snap"))?;
        let write_wal_dir =
            |path: &Path| self.write_marker("wal-dir", path.as_os_str().as_encoded_bytes());
        self.wal_dir.map_or(Ok(()), write_wal_dir)
    }

    /// Records that the new files are in the [separate directory](separate_dir).
    pub(super) fn mark_separate(&self) -> Result<(), Error> {
        self.write_marker("separate", b"")
    }

    /// Removes the working directory. Must not be called after the commit.
    pub(super) fn abort(&self) -> Result<(), Error> {
        remove_tree(&self.work_dir)
    }

    /// Saves etcd's database in `former`, and replaces it with the placeholder.
    pub(super) fn commit(&self) -> Result<(), Error> {
        let db = snap_dir(self.root).join(DB);
        let archive = self.pending_archive_dir().join("snap");
        // Link or copy instead of moving: if `db` were ever missing, etcd would create a new one.
        if db.exists() && (db.is_symlink() || fs::hard_link(&db, archive.join(DB)).is_err()) {
            copy_file(&db, &archive.join(DB))?;
        }
        [&archive, &self.pending_archive_dir(), &self.work_dir, &self.member]
            .into_iter()
            .try_for_each(|dir| sync_dir(dir))?;
        write_placeholder(&self.member)
    }

    /// Runs the remaining steps after the commit.
    pub(super) fn finish(&self) -> Result<(), Error> {
        if !StoreNames::file_exists(&self.member) {
            self.check_wal_dir_flag()?;
        }
        if self.pending_archive_dir().exists() {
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

    fn pending_archive_dir(&self) -> PathBuf {
        self.work_dir.join("former")
    }

    fn write_marker(&self, name: &str, content: &[u8]) -> Result<(), Error> {
        let path = self.work_dir.join(name);
        let write = |mut file: File| file.write_all(content).and_then(|()| file.sync_all());
        create_file(&path).and_then(write).map_err(|error| io_error("writing", &path, &error))
    }

    /// Checks that `--wal-dir` has not changed since the swap started, so that the log is not split
    /// between two directories. A different directory is accepted if it contains files, because the
    /// log directory may have been copied there.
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

    /// Moves etcd's log and `.snap` files to `former`, and renames it to `member/etcd-former`.
    fn archive_etcd_files(&self) -> Result<(), Error> {
        let wal = self.wal_dir.map_or_else(|| default_wal_dir(self.root), Path::to_owned);
        for (from, name) in [(snap_dir(self.root), "snap"), (wal, "wal")] {
            // Skip subdirectories. etcd creates none here, but a mount point has `lost+found`.
            let is_etcd_file = |name: &OsString| name != DB && !from.join(name).is_dir();
            move_entries(&from, &self.pending_archive_dir().join(name), &is_etcd_file)?;
        }
        sync_dir(&self.pending_archive_dir())?;
        let mut to = self.member.join(ARCHIVE_DIR);
        for number in (2_u64..).map(|number| format!("{ARCHIVE_DIR}-{number}")) {
            if !to.exists() {
                break;
            }
            to.set_file_name(number);
        }
        move_entry(&self.pending_archive_dir(), &to)?;
        sync_dir(&self.member).and_then(|()| sync_dir(&self.work_dir))
    }

    /// Moves the new files into place from `new`, the `member` directory of another data directory.
    fn install_from(&self, new: &Path) -> Result<(), Error> {
        if StoreNames::file_exists(&self.member) {
            return Ok(());
        }
        let Some(stores) = StoreNames::read(new)?.filter(|_| StoreNames::file_exists(new)) else {
            return Err(self.missing_data_error(&new.display().to_string()));
        };
        // An earlier etcdd member in this directory may have left its high-water mark, which does
        // not apply to the new log.
        home::HighWaterMark::at(&self.member).reset()?;
        let log = log_dir_name(&stores.log);
        let log_dir = self.wal_dir.map_or_else(|| self.member.join(&log), Path::to_owned);
        move_entries(&new.join(&log), &log_dir, &|_| true)?;
        let excluded = [&*log, PARTS_FILE, FINGERPRINT_FILE, "snap"];
        move_entries(new, &self.member, &|name| !excluded.iter().any(|other| name == other))?;
        move_entries(new, &self.member, &|name| name == PARTS_FILE)
    }

    /// Moves the new files into place from the [separate directory](separate_dir), and removes it.
    fn install_from_separate(&self) -> Result<(), Error> {
        match separate_dir::locate(self.root)? {
            Some(separate) => {
                self.install_from(&separate.join("member"))?;
                remove_tree(&separate.join("member"))?;
                sync_dir(&separate)?;
                // This fails harmlessly for a mount point, or if the operator has put files there.
                let _ignored = fs::remove_dir(&separate);
            }
            None if StoreNames::file_exists(&self.member) => {}
            None => {
                return Err(self
                    .missing_data_error("its folder etcdd, or beside it with the suffix .etcdd"));
            }
        }
        sync_dir(&self.member)
    }

    fn missing_data_error(&self, log_dir: &str) -> Error {
        Error::DataDir(format!(
            "the conversion of {} is not finished, and the converted data in {log_dir} is missing: \
             put it back, or replace this member",
            self.root.display()
        ))
    }
}

/// Returns the sorted entry names of a directory, or an empty list if it does not exist.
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

/// Durably moves the entries that `should_move` selects from one directory to another.
pub(super) fn move_entries(
    from: &Path,
    to: &Path,
    should_move: &dyn Fn(&OsString) -> bool,
) -> Result<(), Error> {
    if !from.exists() {
        return Ok(());
    }
    create_dirs(to)?;
    // Make `to` itself durable first, or a crash could lose it together with the moved entries.
    parent_dir(to).map_or(Ok(()), sync_dir)?;
    for name in sorted_entry_names(from)?.into_iter().filter(should_move) {
        move_entry(&from.join(&name), &to.join(&name))?;
    }
    sync_dir(to).and_then(|()| sync_dir(from))
}

/// Renames a file or directory. If that is impossible, as across file systems, copies the files and
/// then deletes the originals.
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

/// Copies a file atomically and durably, through a temporary file.
fn copy_file(from: &Path, to: &Path) -> Result<(), Error> {
    let partial = to.with_added_extension("tmp");
    let copied = fs::copy(from, &partial)
        .and_then(|_| File::open(&partial)?.sync_all())
        .and_then(|()| fs::rename(&partial, to));
    copied.map_err(|error| io_error("copying to", to, &error))?;
    parent_dir(to).map_or(Ok(()), sync_dir)
}
