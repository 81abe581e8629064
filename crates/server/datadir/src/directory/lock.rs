//! Detects whether another process still uses a data directory.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use home::{LockMode, LockableFile};

use super::DataDir;

/// Marks a data directory as in use until it is dropped. A stopping member still writes files after
/// it has closed its log and its engine, so their locks end too early.
#[derive(Debug)]
pub struct DataDirLock {
    _spool: LockableFile,
}

impl DataDir {
    /// Locks the directory of a member that has started. Returns `None` if the file system cannot
    /// lock a directory, which leaves the locks of the log and the engine.
    #[must_use]
    pub fn lock(&self) -> Option<DataDirLock> {
        let spool = LockableFile::from(File::open(&self.spool).ok()?);
        spool.try_lock().ok()?;
        Some(DataDirLock { _spool: spool })
    }

    /// Returns a path that a member of etcdd or etcd, or one of their tools, has locked. Other
    /// errors are left to the steps that open the files.
    #[must_use]
    pub fn locked_path(&self) -> Option<PathBuf> {
        let entries = fs::read_dir(&self.log).into_iter().flatten().flatten();
        let segments = entries
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|extension| extension == "wal"));
        let engine = self.engine.join("lock");
        let log = self.log.join("lock");
        let paths = [self.spool.clone(), engine, log, self.member.join("snap/db")];
        paths.into_iter().chain(segments.max()).find(|path| is_locked(path))
    }
}

/// Tries both kinds of lock: engines use `flock`, but the WAL uses open file description locks.
fn is_locked(path: &Path) -> bool {
    let is_file = path.is_file();
    File::options().read(true).write(is_file).open(path).map(LockableFile::from).is_ok_and(|file| {
        let is_taken = |result| matches!(result, Err(TryLockError::WouldBlock));
        // On NFS, the two kinds conflict with each other, so release the first one.
        is_taken(file.try_lock())
            || is_file && file.unlock().is_ok() && is_taken(file.try_lock_ofd(LockMode::Exclusive))
    })
}
