//! The data directory: its layout, and the checks before a member uses it.
//!
//! ```text
//!   DIR/member/parts    the names of the parts that wrote the other entries
//!   DIR/member/wal      the raft log of the part `wal`; others use raft-NAME (see also --wal-dir)
//!   DIR/member/lsm      the engine of the part `lsm`; others use NAME
//!   DIR/member/witness  instead of a raft log, what a journal's member knows of its journal
//!   DIR/member/spool    snapshots that are being received
//!   DIR/member/repair   the files of a repair
//!   DIR/member/reserve  space that is freed when the disk is nearly full
//!   DIR/member/snap/db  a text that makes etcd refuse the directory
//!
//!   DIR/member/high-water-mark  an index that the raft log must reach
//!
//!   DIR/member/converting    a conversion from etcd that is in progress
//!   DIR/member/etcd-former   etcd's files after the conversion, which nothing reads
//!   DIR/member/leaving       a conversion for etcd that is in progress
//! ```

mod owner;
mod parts_file;

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use backend::Backend;
use home::HighWaterMark;
use lifecycle::DataDirContents;
use raftlog::Opened;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use units::Index;

use self::owner::check_owned_by_etcdd;
use self::parts_file::not_a_journal_member_error;
use crate::clean_stop::{self, STOPPED};
use crate::etcd::separate_dir;
use crate::{ChosenStores, Error, LogSite};

pub use self::owner::shell_word;
pub(crate) use self::owner::{COMMITTED, CONVERTING, DirOwner, LEAVING, write_placeholder};
pub use self::parts_file::StoreNames;
pub(crate) use self::parts_file::{FILE as NOTE, IN_JOURNAL};
pub(crate) use home::fsync_dir as sync_directory;

/// The files of `recovery_files.rs` in `member`.
pub(crate) const TIMELINE: &str = "timeline.json";
pub(crate) const FORCE_TOKEN: &str = "forced";
pub(crate) const FORCE_IDS: &str = "forced-ids";

/// The file of `times_file.rs` in `member`.
pub(crate) const TIMES: &str = "times";

/// Only the owner has access, as with etcd.
pub(crate) const DIR_MODE: u32 = 0o700;

/// The location of a member's data, from its flags.
#[derive(Clone, Copy, Debug)]
pub struct DataLocation<'a> {
    /// `--data-dir`
    pub root: &'a Path,
    /// `--wal-dir`, if the raft log is not in the data directory.
    pub wal_dir: Option<&'a Path>,
    /// `--unsafe-no-fsync`
    pub skips_syncs: bool,
}

/// The paths in a data directory.
#[derive(Debug)]
pub struct DataDir {
    /// The directory of the member's own files.
    pub member: PathBuf,
    /// The raft log's directory.
    pub log: PathBuf,
    /// The engine's directory.
    pub engine: PathBuf,
    /// The directory for received snapshots.
    pub spool: PathBuf,
    root: PathBuf,
    skips_syncs: bool,
}

impl DataDir {
    /// The paths that these parts use.
    #[must_use]
    pub fn at(location: &DataLocation<'_>, chosen: &ChosenStores) -> Self {
        let member = location.root.join("member");
        let default_log_dir = || member.join(log_dir_name(&chosen.names.log));
        let log = location.wal_dir.map_or_else(default_log_dir, Path::to_path_buf);
        let (engine, spool) = (member.join(&chosen.names.engine), member.join("spool"));
        Self {
            member,
            log,
            engine,
            spool,
            root: location.root.into(),
            skips_syncs: location.skips_syncs,
        }
    }

    /// Inspects the data directory without changing it.
    ///
    /// # Errors
    ///
    /// When other parts or etcd wrote the directory.
    pub fn inspect(&self, chosen: &ChosenStores) -> Result<DataDirContents, Error> {
        if chosen.names.log == IN_JOURNAL && DirOwner::of(&self.root)? == DirOwner::Etcd {
            return Err(not_a_journal_member_error(&self.root));
        }
        check_owned_by_etcdd(&self.root)?;
        chosen.names.check(&self.member)?;
        let has_log = chosen.log.is_there(&self.log_site()).map_err(Error::Raftlog)?;
        let default_log_dir = self.member.join(log_dir_name(&chosen.names.log));
        separate_dir::check_log(&self.member, &default_log_dir, &self.log)?;
        Ok(DataDirContents {
            has_engine: chosen.engine.is_there(&self.engine),
            has_log,
            note: self.most_severe_note()?,
        })
    }

    /// The disk space that the log takes.
    #[doc(hidden)]
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        home::disk_usage(&self.log)
    }

    /// The mark that shows whether the log is stale or missing.
    #[must_use]
    pub fn high_water_mark(&self) -> HighWaterMark {
        HighWaterMark::at(&self.member)
    }

    /// Where the log is, and how it is written.
    #[must_use]
    pub fn log_site(&self) -> LogSite<'_> {
        LogSite { directory: &self.log, skips_syncs: self.skips_syncs }
    }

    /// Creates the missing directories in which these parts store their data, and notes the names
    /// of the parts. A new directory also gets its [placeholder](Self::write_placeholder).
    ///
    /// # Errors
    ///
    /// When the file system reports an error, or when another process has noted other parts
    /// meanwhile.
    pub fn create(&self, chosen: &ChosenStores) -> Result<(), Error> {
        make(&self.root, "cannot access data directory")?;
        make(&self.member, "cannot access member directory")?;
        // An existing directory waits for the cluster's level, so that older versions can return.
        if StoreNames::read(&self.member)?.is_none() {
            // This folder comes first, because a lone placeholder counts as a failed restore.
            make(&self.spool, "cannot access the directory for snapshots")?;
            sync_ancestors(&self.spool)?;
            self.write_placeholder()?;
        }
        // The note comes before any data, because data without a note counts as that of `wal` and
        // `lsm`.
        chosen.names.write(&self.member)?;
        // The log creates its own directory, so only the one above it is made here.
        let Some(parent) = self.log.parent().filter(|parent| *parent != self.member) else {
            return Ok(());
        };
        make(parent, "cannot access the directory of the log")?;
        sync_ancestors(parent)
    }

    /// Writes the file `member/snap/db`, unless it exists. Afterwards etcd refuses the directory,
    /// and so do the versions of etcdd that do not know [`initial_state::Level::PLACEHOLDER`].
    ///
    /// # Errors
    ///
    /// When the file system reports an error, or when etcd has created its database meanwhile.
    pub fn write_placeholder(&self) -> Result<(), Error> {
        check_owned_by_etcdd(&self.root)?;
        write_placeholder(&self.member)
    }

    /// Notes that the log and the engine are closed, after the entry with this index.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn record_clean_stop(&self, applied: Index) -> Result<(), Error> {
        let written = clean_stop::write(&self.member, &self.log, applied);
        written.map_err(|error| io_error("cannot write", &self.member.join(STOPPED), &error))
    }

    /// Durably empties that note. This precedes the first write to the log.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn clear_clean_stop(&self) -> Result<(), Error> {
        let cleared = clean_stop::clear(&self.member);
        cleared.map_err(|error| io_error("cannot write", &self.member.join(STOPPED), &error))
    }

    /// Opens the log that continues this engine.
    ///
    /// # Errors
    ///
    /// When the log or the engine cannot be read, or is damaged.
    pub fn open_log(&self, chosen: &ChosenStores, engine: &dyn Backend) -> Result<Opened, Error> {
        let progress = clean_stop::engine_progress(&self.member, engine)?;
        chosen.log.open_for_engine(&self.log_site(), &progress).map_err(Error::Raftlog)
    }
}

/// The sentence that names the command for a damaged data directory.
#[must_use]
pub fn salvage_hint(data_dir: &Path, wal_dir: Option<&Path>) -> String {
    let wal_dir =
        wal_dir.map(|path| format!(" --wal-dir {}", shell_word(path))).unwrap_or_default();
    let flags = format!("--data-dir {}{wal_dir}", shell_word(data_dir));
    format!("to save the intact data, run etcdutl snapshot salvage {flags} salvaged.db")
}

/// The name of the log's directory. It contains the part's name, so that no part opens the log of
/// another one.
pub(crate) fn log_dir_name(part: &str) -> String {
    match part {
        "wal" => part.to_owned(),
        IN_JOURNAL => "witness".to_owned(),
        _ => format!("raft-{part}"),
    }
}

fn make(dir: &Path, failure: &str) -> Result<(), Error> {
    // The parent of a relative path may be empty. It means the current directory.
    if dir.as_os_str().is_empty() || dir.is_dir() {
        return Ok(());
    }
    DirBuilder::new()
        .recursive(true)
        .mode(DIR_MODE)
        .create(dir)
        .map_err(|error| io_error(&format!("{failure}: mkdir"), dir, &error))
}

/// Makes the names in a directory durable.
pub(crate) fn sync_dir(directory: &Path) -> Result<(), Error> {
    sync_directory(directory).map_err(|error| io_error("syncing", directory, &error))
}

/// Makes the name of a directory durable, and those of the directories above it.
pub(crate) fn sync_ancestors(directory: &Path) -> Result<(), Error> {
    home::sync_ancestors(directory)
        .map_err(|error| io_error("syncing the path of", directory, &error))
}

pub(crate) fn io_error(doing: &str, dir: &Path, error: &io::Error) -> Error {
    Error::DataDir(format!("{doing} {}: {}", dir.display(), go::os_error_message(error)))
}

/// Raises the limit of open files to the maximum that the system allows, as programs in Go do. If
/// that fails, the process keeps its limit. Only programs should call this function, because a
/// library must not change the limit.
pub fn raise_descriptors_max() {
    let limit = getrlimit(Resource::Nofile);
    _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

#[cfg(test)]
mod tests;
