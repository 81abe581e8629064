//! The layout of a data directory, and the checks that run before a member uses one.
//!
//! A member that uses a journal has no Raft log in its data directory.
//!
//! ```text
//!   DIR/member/parts    the names of the Raft log and the engine that wrote the directory
//!   DIR/member/wal      the default Raft log; others use raft-NAME (see also --wal-dir)
//!   DIR/member/lsm      the default engine; others use their own NAME
//!   DIR/member/witness  the last known term and leader, if the member uses a journal
//!   DIR/member/spool    snapshots that are being received
//!   DIR/member/repair   marker files and engine copies for a repair
//!   DIR/member/reserve  a ballast file, deleted when the disk is nearly full
//!   DIR/member/snap/db  a placeholder text file that stops etcd from using the directory
//!
//!   DIR/member/high-water-mark  a committed index that the Raft log is known to contain
//!
//!   DIR/member/converting    a conversion from etcd that is in progress
//!   DIR/member/etcd-former   etcd's original files after that conversion; never read
//!   DIR/member/leaving       a conversion to etcd that is in progress
//! ```

mod lock;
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
use crate::clean_stop::{self, CLEAN_STOP_FILE};
use crate::etcd::separate_dir;
use crate::{ChosenStores, Error, LogSite};

pub use self::lock::DataDirLock;
pub use self::owner::shell_quote;
pub(crate) use self::owner::{
    COMMIT_MARKER_FILE, DirOwner, FROM_ETCD_WORK_DIR, TO_ETCD_WORK_DIR, write_placeholder,
};
pub use self::parts_file::StoreNames;
pub(crate) use self::parts_file::{FILE as PARTS_FILE, JOURNAL_LOG_NAME};
pub(crate) use home::fsync_dir as sync_directory;

/// The names of the files in `member` that [`RecoveryFiles`](crate::RecoveryFiles) manages.
pub(crate) const TIMELINE_FILE: &str = "timeline.json";
pub(crate) const FENCED_FILE: &str = "fenced";
pub(crate) const FORCE_TOKEN_FILE: &str = "forced";
pub(crate) const FORCE_IDS_FILE: &str = "forced-ids";
pub(crate) const RECOVERY_FILES: [&str; 4] =
    [TIMELINE_FILE, FENCED_FILE, FORCE_TOKEN_FILE, FORCE_IDS_FILE];

/// The name of the file in `member` that [`TimesFile`](crate::TimesFile) manages.
pub(crate) const TIMES_FILE: &str = "times";

/// The permissions of new directories: owner only, as in etcd.
pub(crate) const DIR_MODE: u32 = 0o700;

/// The location of a member's data, from its flags.
#[derive(Clone, Copy, Debug)]
pub struct DataLocation<'a> {
    /// `--data-dir`
    pub root: &'a Path,
    /// `--wal-dir`, if the Raft log is outside the data directory.
    pub wal_dir: Option<&'a Path>,
    /// `--unsafe-no-fsync`
    pub skips_syncs: bool,
}

/// A member's data directory, with the paths of its subdirectories.
#[derive(Debug)]
pub struct DataDir {
    /// The `member` subdirectory, which holds the member's files.
    pub member: PathBuf,
    /// The Raft log's directory.
    pub log: PathBuf,
    /// The engine's directory.
    pub engine: PathBuf,
    /// The directory that buffers snapshots received from the leader.
    pub spool: PathBuf,
    root: PathBuf,
    skips_syncs: bool,
}

impl DataDir {
    /// Computes the paths for the chosen components, without accessing the disk.
    #[must_use]
    pub fn at(location: &DataLocation<'_>, stores: &ChosenStores) -> Self {
        let member = location.root.join("member");
        let default_log_dir = || member.join(log_dir_name(&stores.names.log));
        let log = location.wal_dir.map_or_else(default_log_dir, Path::to_path_buf);
        let engine = member.join(&stores.names.engine);
        let spool = member.join("spool");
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
    /// Fails if the directory was written by etcd, or by different components.
    pub fn inspect(&self, stores: &ChosenStores) -> Result<DataDirContents, Error> {
        if stores.names.log == JOURNAL_LOG_NAME && DirOwner::of(&self.root)? == DirOwner::Etcd {
            return Err(not_a_journal_member_error(&self.root));
        }
        check_owned_by_etcdd(&self.root)?;
        stores.names.check(&self.member)?;
        let has_log = stores.log.is_there(&self.log_site()).map_err(Error::Raftlog)?;
        let default_log_dir = self.member.join(log_dir_name(&stores.names.log));
        separate_dir::check_log(&self.member, &default_log_dir, &self.log)?;
        Ok(DataDirContents {
            has_engine: stores.engine.is_there(&self.engine),
            has_log,
            repair_marker: self.most_severe_repair_marker()?,
        })
    }

    /// Rewrites a damaged `member/parts`, if the directory contains the chosen log and the chosen
    /// engine. Each component has its own directory, so they are the ones that wrote the data.
    /// Returns whether the file was rewritten.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn repair_parts_file(&self, stores: &ChosenStores) -> Result<bool, Error> {
        let is_repairable = stores.names.is_file_damaged(&self.member)
            && DirOwner::of(&self.root)? == DirOwner::Etcdd
            && stores.engine.is_there(&self.engine)
            && stores.log.is_there(&self.log_site()) == Ok(true);
        if is_repairable {
            stores.names.mark_finished(&self.member)?;
        }
        Ok(is_repairable)
    }

    /// Returns the high-water mark file, which is used to detect a stale or missing Raft log.
    #[must_use]
    pub fn high_water_mark(&self) -> HighWaterMark {
        HighWaterMark::at(&self.member)
    }

    /// Returns the Raft log's directory and fsync setting.
    #[must_use]
    pub fn log_site(&self) -> LogSite<'_> {
        LogSite { directory: &self.log, skips_syncs: self.skips_syncs }
    }

    /// Creates the missing directories for the chosen components, and records the components' names
    /// in `member/parts`. A new directory also gets a [placeholder](Self::write_placeholder).
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if another process has concurrently recorded different components.
    pub fn create(&self, stores: &ChosenStores) -> Result<(), Error> {
        ensure_dir(&self.root, "cannot access data directory")?;
        ensure_dir(&self.member, "cannot access member directory")?;
        // An existing directory gets its placeholder once the member has joined.
        if StoreNames::read(&self.member)?.is_none() {
            // Create `spool` first: a directory with only a placeholder counts as a failed restore.
            ensure_dir(&self.spool, "cannot access the directory for snapshots")?;
            sync_ancestors(&self.spool)?;
            self.write_placeholder()?;
        }
        // Write the `parts` file before any data. Without that file, a later start would assume
        // that the default components, `wal` and `lsm`, wrote the data.
        stores.names.write(&self.member)?;
        // The log creates its own directory, so only its parent is created here.
        let Some(parent) = self.log.parent().filter(|parent| *parent != self.member) else {
            return Ok(());
        };
        ensure_dir(parent, "cannot access the directory of the log")?;
        sync_ancestors(parent)
    }

    /// Writes the placeholder `member/snap/db`, unless it exists. From then on, etcd refuses to use
    /// the directory.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if etcd has created its database in the meantime.
    pub fn write_placeholder(&self) -> Result<(), Error> {
        check_owned_by_etcdd(&self.root)?;
        write_placeholder(&self.member)
    }

    /// Records that the log and the engine were closed cleanly, at this applied index.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn record_clean_stop(&self, applied: Index) -> Result<(), Error> {
        let written = clean_stop::write(&self.member, &self.log, applied);
        written
            .map_err(|error| io_error("cannot write", &self.member.join(CLEAN_STOP_FILE), &error))
    }

    /// Durably clears the clean shutdown record. Call this before the first write to the log.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn clear_clean_stop(&self) -> Result<(), Error> {
        let cleared = clean_stop::clear(&self.member);
        cleared
            .map_err(|error| io_error("cannot write", &self.member.join(CLEAN_STOP_FILE), &error))
    }

    /// Opens the Raft log that belongs to this engine.
    ///
    /// # Errors
    ///
    /// Fails if the log or the engine is unreadable or damaged.
    pub fn open_log(&self, stores: &ChosenStores, engine: &dyn Backend) -> Result<Opened, Error> {
        let progress = clean_stop::engine_progress(&self.member, engine)?;
        stores.log.open_for_engine(&self.log_site(), &progress).map_err(Error::Raftlog)
    }
}

/// Returns the advice, for an error message, on how to salvage a damaged data directory.
#[must_use]
pub fn salvage_hint(data_dir: &Path, wal_dir: Option<&Path>) -> String {
    let wal_dir =
        wal_dir.map(|path| format!(" --wal-dir {}", shell_quote(path))).unwrap_or_default();
    let flags = format!("--data-dir {}{wal_dir}", shell_quote(data_dir));
    format!("to save the intact data, run etcdutl snapshot salvage {flags} salvaged.db")
}

/// Returns the directory name for a Raft log implementation. Each implementation has its own
/// directory, so that it never opens another one's files.
pub(crate) fn log_dir_name(log_name: &str) -> String {
    match log_name {
        "wal" => log_name.to_owned(),
        JOURNAL_LOG_NAME => "witness".to_owned(),
        _ => format!("raft-{log_name}"),
    }
}

/// Creates `dir` and its parents, if they are missing. `error_prefix` starts the error message.
fn ensure_dir(dir: &Path, error_prefix: &str) -> Result<(), Error> {
    // The parent of a relative path can be empty, which means the current directory.
    if dir.as_os_str().is_empty() || dir.is_dir() {
        return Ok(());
    }
    DirBuilder::new()
        .recursive(true)
        .mode(DIR_MODE)
        .create(dir)
        .map_err(|error| io_error(&format!("{error_prefix}: mkdir"), dir, &error))
}

/// Fsyncs a directory, which makes its entries durable.
pub(crate) fn sync_dir(directory: &Path) -> Result<(), Error> {
    sync_directory(directory).map_err(|error| io_error("syncing", directory, &error))
}

/// Fsyncs the ancestors of a directory, which makes its whole path durable.
pub(crate) fn sync_ancestors(directory: &Path) -> Result<(), Error> {
    home::sync_ancestors(directory)
        .map_err(|error| io_error("syncing the path of", directory, &error))
}

/// Wraps an I/O error with the operation that failed and its path.
pub(crate) fn io_error(operation: &str, dir: &Path, error: &io::Error) -> Error {
    Error::DataDir(format!("{operation} {}: {}", dir.display(), go::os_error_message(error)))
}

/// Raises the soft limit on open files to the hard limit, as the Go runtime does. Errors are
/// ignored. The limit is process-wide, so only binaries should call this, not libraries.
pub fn raise_descriptors_max() {
    let limit = getrlimit(Resource::Nofile);
    _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

#[cfg(test)]
mod tests;
