//! Locks the Raft log and the engine of a stopped member, and copies their files for a conversion.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use home::{LockMode, LockableFile};

use crate::directory::io_error;
use crate::progress::ProgressFn;
use crate::{Error, Progress, Step};

/// The number of bytes copied between two progress reports.
const CHUNK_BYTES: u64 = 8 << 20;

/// A directory that file systems create at a mount point. Only root can read it, so it is skipped.
const LOST_AND_FOUND: &str = "lost+found";

/// The locked files of a Raft log and an engine. Each file has both kinds of lock that the log and
/// engine implementations use (see [`try_lock_both`]). This detects a running server, and stops
/// other servers from opening the directory.
pub(crate) struct LockedSource {
    /// The log directory, then the engine directory.
    roots: [PathBuf; 2],
    files: Vec<LockedFile>,
}

struct LockedFile {
    /// The index into `roots` of the directory that `path` is relative to.
    root: usize,
    path: PathBuf,
    file: LockableFile,
}

impl LockedSource {
    /// Locks all files under `roots`, or returns [`Error::InUse`]. A missing directory counts as
    /// empty.
    pub(crate) fn lock(roots: [PathBuf; 2]) -> Result<Self, Error> {
        let mut files = Vec::new();
        for (root, path) in list_files_oldest_first(&roots)? {
            let full_path = roots[root].join(&path);
            let file = File::open(&full_path)
                .map_err(|error| io_error_or_in_use("opening", &full_path, &error))?;
            let file = LockableFile::from(file);
            if !try_lock_both(&file).map_err(|error| io_error("locking", &full_path, &error))? {
                return Err(Error::InUse(full_path));
            }
            files.push(LockedFile { root, path, file });
        }
        files.sort_by(|a: &LockedFile, b| (a.root, &a.path).cmp(&(b.root, &b.path)));
        // A server may have run while the files were being locked one by one. That usually changes
        // the set of files, so list them again.
        let locked = files.iter().map(|locked| (locked.root, &locked.path));
        if !list_files(&roots)?.iter().map(|(root, path)| (*root, path)).eq(locked) {
            return Err(Error::InUse(roots[0].clone()));
        }
        Ok(Self { roots, files })
    }

    /// Returns the log directory.
    pub(crate) fn log(&self) -> &Path {
        &self.roots[0]
    }

    /// Copies the log directory to `targets[0]`, and the engine directory to `targets[1]` if there
    /// is a second target.
    pub(crate) fn copy(
        &self,
        targets: &[PathBuf],
        on_progress: ProgressFn<'_>,
    ) -> Result<(), Error> {
        for (root, target) in self.roots.iter().zip(targets).filter(|(root, _)| !is_missing(root)) {
            copy_directory_tree(root, target)
                .map_err(|error| io_error("making", target, &error))?;
        }
        let files = || self.files.iter().filter(|locked| locked.root < targets.len());
        let mut total = 0;
        for LockedFile { root, path, file } in files() {
            let length = file.metadata().map(|metadata| metadata.len());
            total += length
                .map_err(|error| io_error("measuring", &self.roots[*root].join(path), &error))?;
        }
        let mut done = 0;
        for LockedFile { root, path, file } in files() {
            let target = targets[*root].join(path);
            copy(file, &target, &mut |bytes| {
                done += bytes;
                on_progress(Progress { step: Step::Copy, done, total: Some(total) });
            })
            .map_err(|error| io_error("copying to", &target, &error))?;
        }
        Ok(())
    }
}

fn is_missing(directory: &Path) -> bool {
    matches!(directory.try_exists(), Ok(false))
}

/// Recreates a directory tree without its files. Engines also need their empty directories.
fn copy_directory_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && entry.file_name() != LOST_AND_FOUND {
            copy_directory_tree(&entry.path(), &to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

fn copy(mut file: &File, target: &Path, on_progress: &mut dyn FnMut(u64)) -> io::Result<()> {
    let mut into = File::create_new(target)?;
    file.seek(SeekFrom::Start(0))?;
    loop {
        let bytes = io::copy(&mut file.take(CHUNK_BYTES), &mut into)?;
        if bytes == 0 {
            return Ok(());
        }
        on_progress(bytes);
    }
}

/// Returns all files under the roots, sorted, as pairs of a root index and a relative path.
fn list_files(roots: &[PathBuf; 2]) -> Result<Vec<(usize, PathBuf)>, Error> {
    let mut files = Vec::new();
    for (root_index, root) in roots.iter().enumerate().filter(|(_, root)| !is_missing(root)) {
        let mut pending = vec![PathBuf::new()];
        while let Some(directory) = pending.pop() {
            let full_path = root.join(&directory);
            let read_error = |error: &io::Error| io_error_or_in_use("reading", &full_path, error);
            for entry in fs::read_dir(&full_path).map_err(|error| read_error(&error))? {
                let entry = entry.map_err(|error| read_error(&error))?;
                let path = directory.join(entry.file_name());
                let kind = entry.file_type().map_err(|error| read_error(&error))?;
                if entry.file_name() == LOST_AND_FOUND {
                    continue;
                }
                if kind.is_dir() {
                    pending.push(path);
                } else if kind.is_file() {
                    files.push((root_index, path));
                } else {
                    let full_path = root.join(path);
                    let text = format!("{} is neither a file nor a directory", full_path.display());
                    return Err(Error::DataDir(text));
                }
            }
        }
    }
    files.sort();
    Ok(files)
}

/// Returns all files under the roots, least recently modified first.
///
/// A server locks some files at startup, and those are older than the files that it creates later.
/// Locking in this order therefore detects a running server by an old file. It never locks a file
/// that the server has just created and is about to lock, which would make the server fail.
fn list_files_oldest_first(roots: &[PathBuf; 2]) -> Result<Vec<(usize, PathBuf)>, Error> {
    let mut by_age = Vec::new();
    for (root, path) in list_files(roots)? {
        let full_path = roots[root].join(&path);
        let modified = fs::metadata(&full_path).and_then(|metadata| metadata.modified());
        by_age.push((
            modified.map_err(|error| io_error_or_in_use("reading", &full_path, &error))?,
            root,
            path,
        ));
    }
    by_age.sort();
    Ok(by_age.into_iter().map(|(_, root, path)| (root, path)).collect())
}

/// Converts an I/O error. If a file has vanished since it was listed, a running server must have
/// removed it, so the result is [`Error::InUse`].
fn io_error_or_in_use(operation: &str, path: &Path, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => Error::InUse(path.to_owned()),
        _ => io_error(operation, path, error),
    }
}

/// Takes both kinds of shared lock: engines use `flock`, but etcd's WAL uses open file description
/// locks. Returns `false` if another process holds an exclusive lock.
fn try_lock_both(file: &LockableFile) -> io::Result<bool> {
    match file.try_lock_shared().and_then(|()| file.try_lock_ofd(LockMode::Shared)) {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::path::PathBuf;
    use std::time::{Duration, SystemTime};

    use tempfile::TempDir;

    use super::LockedSource;
    use crate::Error;

    /// Creates a log and an engine directory with locked files. `files` has their names and their
    /// ages in seconds.
    fn roots(temp_dir: &TempDir, files: &[(&str, u64)]) -> ([PathBuf; 2], Vec<File>) {
        let roots = ["log", "engine"].map(|name| temp_dir.path().join(name));
        for root in &roots {
            fs::create_dir(root).expect("the temporary directory is writable");
        }
        let create_locked = |(name, age): &(&str, u64)| {
            let file = File::create(temp_dir.path().join(name))
                .expect("the temporary directory is writable");
            let modified = SystemTime::now() - Duration::from_secs(*age);
            file.set_modified(modified).expect("the test owns the file");
            file.lock().expect("no other process has locked it");
            file
        };
        let locked = files.iter().map(create_locked).collect();
        (roots, locked)
    }

    /// A server creates a file and then locks it, and would fail if a conversion locked it in
    /// between.
    #[test]
    fn a_running_server_is_detected_by_its_oldest_file() {
        let temp_dir = TempDir::new().expect("the temporary directory is writable");
        let files = [("log/0.tmp", 0), ("log/0.wal", 60), ("engine/lock", 3600)];
        let (roots, locked) = roots(&temp_dir, &files);
        let error = LockedSource::lock(roots.clone()).err();
        assert_eq!(error, Some(Error::InUse(roots[1].join("lock"))));
        drop(locked);
        let source = LockedSource::lock(roots).expect("no process has locked a file");
        let paths: Vec<_> =
            source.files.iter().map(|locked| (locked.root, locked.path.as_path())).collect();
        let expected = [(0, "0.tmp"), (0, "0.wal"), (1, "lock")];
        assert_eq!(paths, expected.map(|(root, path)| (root, path.as_ref())));
    }
}
