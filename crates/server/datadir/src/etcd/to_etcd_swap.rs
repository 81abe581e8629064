//! Replaces etcdd's files in a data directory with files converted for etcd. The swap can be
//! resumed after a crash at any step.
//!
//! `directory/owner.rs` describes the placeholder. The file `member/parts` lists the Raft log and
//! the engine that etcdd uses.
//!
//! ```text
//!   member/leaving/new         the new data directory, while it is being written
//!                  committed   the commit marker; contains the value of --wal-dir, if any
//! ```
//!
//! 1. The new files are written. The directory still belongs to etcdd, and a retry starts over.
//! 2. `committed` is created atomically. etcdd now refuses to start, and so does etcd, because
//!    `member/snap/db` is still etcdd's placeholder file. A retry resumes with the remaining steps.
//! 3. etcdd's files are deleted, and so are etcd's original files from an earlier conversion. The
//!    `parts` file is deleted last, because a retry deletes the log only while that file exists.
//! 4. The new log and the `.snap` file move into place.
//! 5. A single rename replaces the placeholder with the database. The directory now belongs to
//!    etcd.
//! 6. `leaving` is removed.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use super::from_etcd_swap::{archived_etcd_dirs, move_entries, sorted_entry_names};
use super::{DB, WAL, default_wal_dir, snap_dir};
use crate::clean_stop::CLEAN_STOP_FILE;
use crate::directory::{
    COMMIT_MARKER_FILE, FENCED_FILE, FORCE_IDS_FILE, FORCE_TOKEN_FILE, TIMELINE_FILE, TIMES_FILE,
    TO_ETCD_WORK_DIR, io_error, log_dir_name, sync_dir, write_placeholder,
};
use crate::target::{create_file, remove_tree};
use crate::{Error, StoreNames};

/// The entries that etcdd may create in `member`, other than the chosen log's and engine's
/// directories.
const ETCDD_ENTRIES: [&str; 11] = [
    home::HighWaterMark::FILE,
    FENCED_FILE,
    FORCE_IDS_FILE,
    FORCE_TOKEN_FILE,
    CLEAN_STOP_FILE,
    TIMELINE_FILE,
    TIMES_FILE,
    "lsm",
    "repair",
    "reserve",
    "spool",
];

/// The in-place swap of etcdd's files for etcd's, in one data directory.
pub(super) struct ToEtcdSwap<'a> {
    root: &'a Path,
    wal_dir: Option<&'a Path>,
    member: PathBuf,
    work_dir: PathBuf,
}

/// A step after the commit. Steps are idempotent until the directory belongs to etcd.
type SwapStep<'a> = fn(&ToEtcdSwap<'a>) -> Result<(), Error>;

impl<'a> ToEtcdSwap<'a> {
    pub(super) fn new(root: &'a Path, wal_dir: Option<&'a Path>) -> Self {
        let member = root.join("member");
        Self { root, wal_dir, work_dir: member.join(TO_ETCD_WORK_DIR), member }
    }

    /// Returns the path at which the caller must write the new data directory.
    pub(super) fn new_root(&self) -> PathBuf {
        self.work_dir.join("new")
    }

    /// Removes the working directory. Must not be called after the commit.
    pub(super) fn abort(&self) -> Result<(), Error> {
        remove_tree(&self.work_dir)
    }

    /// Writes the commit marker, after which etcdd refuses to start. The new files must be durable.
    pub(super) fn commit(&self) -> Result<(), Error> {
        // The later steps rely on the `parts` file and the placeholder, which directories from
        // older releases lack.
        if !StoreNames::file_exists(&self.member) {
            StoreNames::of(self.root)?.mark_finished(&self.member)?;
        }
        write_placeholder(&self.member)?;
        sync_dir(&self.member)?;
        let path = self.work_dir.join(COMMIT_MARKER_FILE);
        let wal_dir = self.absolute_wal_dir()?;
        let partial = path.with_added_extension("tmp");
        let write = |mut file: File| file.write_all(&wal_dir).and_then(|()| file.sync_all());
        let written =
            create_file(&partial).and_then(write).and_then(|()| fs::rename(&partial, &path));
        written.map_err(|error| io_error("writing", &path, &error))?;
        sync_dir(&self.work_dir)
    }

    /// Runs the remaining steps after the commit.
    pub(super) fn finish(&self) -> Result<(), Error> {
        self.check_wal_dir_flag()?;
        Self::steps().iter().try_for_each(|step| step(self))
    }

    /// Returns the steps after the commit, in order.
    pub(super) fn steps() -> [SwapStep<'a>; 6] {
        [
            Self::remove_old_files,
            Self::remove_parts_file,
            Self::install_log,
            Self::install_snap_file,
            Self::install_database,
            Self::clean_up,
        ]
    }

    /// Removes the working directory, if it exists, once the data directory belongs to etcd.
    pub(super) fn clean_up(&self) -> Result<(), Error> {
        if !self.work_dir.exists() {
            return Ok(());
        }
        self.chown_new_files()?;
        remove_tree(&self.work_dir)?;
        sync_dir(&self.member)
    }

    fn effective_wal_dir(&self) -> PathBuf {
        self.wal_dir.map_or_else(|| default_wal_dir(self.root), Path::to_owned)
    }

    /// Returns `--wal-dir` as the bytes of an absolute path, or no bytes if the flag is not set.
    fn absolute_wal_dir(&self) -> Result<Vec<u8>, Error> {
        let Some(wal_dir) = self.wal_dir else { return Ok(Vec::new()) };
        let path =
            std::path::absolute(wal_dir).map_err(|error| io_error("resolving", wal_dir, &error))?;
        Ok(path.components().collect::<PathBuf>().into_os_string().into_encoded_bytes())
    }

    /// Checks that `--wal-dir` has not changed since the commit. Otherwise an unrelated log could
    /// be deleted, or the new log could be split between two directories.
    fn check_wal_dir_flag(&self) -> Result<(), Error> {
        let path = self.work_dir.join(COMMIT_MARKER_FILE);
        let recorded = fs::read(&path).map_err(|error| io_error("reading", &path, &error))?;
        if recorded == self.absolute_wal_dir()? {
            return Ok(());
        }
        let remedy = if recorded.is_empty() {
            "without --wal-dir".to_owned()
        } else {
            format!("with --wal-dir={}", String::from_utf8_lossy(&recorded))
        };
        Err(Error::DataDir(format!(
            "the conversion of {} for etcd is not finished: run the command again {remedy}",
            self.root.display()
        )))
    }

    fn remove_old_files(&self) -> Result<(), Error> {
        if !StoreNames::file_exists(&self.member) {
            return Ok(());
        }
        self.check_new_database()?;
        let Some(stores) = StoreNames::read(&self.member)? else { return Ok(()) };
        let is_segment = |name: &OsString| {
            Path::new(name)
                .extension()
                .is_some_and(|extension| extension == "wal" || extension == "tmp")
        };
        // Keep the directories, because each may be a mount point or a symlink to another disk.
        // `member/wal` can hold a stale log from before the member was started with `--wal-dir`.
        remove_entries(&default_wal_dir(self.root), &is_segment)?;
        if let Some(wal_dir) = self.wal_dir {
            let is_non_wal_log_file = |name: &OsString| stores.log != WAL && name != "lost+found";
            remove_entries(wal_dir, &|name| is_segment(name) || is_non_wal_log_file(name))?;
        }
        remove_entries(&snap_dir(self.root), &|name| name != DB && name != "lost+found")?;
        archived_etcd_dirs(self.root)?.iter().try_for_each(|dir| remove_tree(dir))?;
        let log = self.member.join(log_dir_name(&stores.log));
        if stores.log != WAL && self.wal_dir.is_none() {
            remove_tree(&log)?;
        }
        remove_entries(&self.member, &|name| {
            name == stores.engine.as_str() || ETCDD_ENTRIES.iter().any(|own| name == own)
        })
    }

    fn remove_parts_file(&self) -> Result<(), Error> {
        if StoreNames::file_exists(&self.member) {
            StoreNames::remove_file(&self.member)
        } else {
            Ok(())
        }
    }

    fn install_log(&self) -> Result<(), Error> {
        move_entries(&default_wal_dir(&self.new_root()), &self.effective_wal_dir(), &|_| true)
    }

    fn install_snap_file(&self) -> Result<(), Error> {
        move_entries(&snap_dir(&self.new_root()), &snap_dir(self.root), &|name| name != DB)
    }

    fn install_database(&self) -> Result<(), Error> {
        self.check_new_database()?;
        move_entries(&snap_dir(&self.new_root()), &snap_dir(self.root), &|name| name == DB)
    }

    fn check_new_database(&self) -> Result<(), Error> {
        let path = snap_dir(&self.new_root()).join(DB);
        if path.exists() {
            return Ok(());
        }
        Err(Error::DataDir(format!(
            "the conversion of {} for etcd is not finished, and {} is missing: put it back, or \
             replace this member",
            self.root.display(),
            path.display()
        )))
    }

    /// When running as root, changes the owner of the new files to the owner of `member`.
    fn chown_new_files(&self) -> Result<(), Error> {
        let metadata = fs::metadata(&self.member);
        let metadata = metadata.map_err(|error| io_error("stat", &self.member, &error))?;
        if !rustix::process::geteuid().is_root() || metadata.uid() == 0 {
            return Ok(());
        }
        let is_etcd_file = |name: &OsString| {
            name == DB
                || Path::new(name)
                    .extension()
                    .is_some_and(|extension| extension == "wal" || extension == "snap")
        };
        for dir in [self.effective_wal_dir(), snap_dir(self.root)].iter().filter(|dir| dir.is_dir())
        {
            let files = sorted_entry_names(dir)?
                .into_iter()
                .filter(is_etcd_file)
                .map(|name| dir.join(name));
            for path in files.chain([dir.clone()]) {
                let changed = lchown(&path, Some(metadata.uid()), Some(metadata.gid()));
                changed.map_err(|error| io_error("changing the owner of", &path, &error))?;
            }
        }
        Ok(())
    }
}

/// Durably removes the entries that `should_remove` selects. The directory may be missing.
fn remove_entries(
    directory: &Path,
    should_remove: &dyn Fn(&OsString) -> bool,
) -> Result<(), Error> {
    if !directory.exists() {
        return Ok(());
    }
    for path in sorted_entry_names(directory)?
        .into_iter()
        .filter(should_remove)
        .map(|name| directory.join(name))
    {
        let removed =
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.map_err(|error| io_error("removing", &path, &error))?;
    }
    sync_dir(directory)
}
