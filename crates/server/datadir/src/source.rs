//! Locks the source of a conversion, and copies it.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use home::{Access, Lockable};

use crate::directory::refused;
use crate::progress::Tell;
use crate::{Error, Progress, Step};

/// Bytes between two reports of progress.
const CHUNK_BYTES: u64 = 8 << 20;

/// The folder in a mount point that only the administrator can read.
const LOST_AND_FOUND: &str = "lost+found";

/// The locked files of a raft log and an engine. Each file has every kind of lock that the parts
/// use. This detects a server that has the directory open, and keeps others from opening it.
pub(crate) struct Source {
    /// The log's directory, and the engine's.
    roots: [PathBuf; 2],
    files: Vec<Held>,
}

struct Held {
    /// The index of the root that contains the file. `path` is relative to this root.
    root: usize,
    path: PathBuf,
    file: Lockable,
}

impl Source {
    /// Locks all files, or returns [`Error::InUse`]. A missing directory has none.
    pub(crate) fn hold(roots: [PathBuf; 2]) -> Result<Self, Error> {
        let mut files = Vec::new();
        for (root, path) in oldest_first(&roots)? {
            let whole = roots[root].join(&path);
            let file = File::open(&whole).map_err(|error| failed("opening", &whole, &error))?;
            let file = Lockable::from(file);
            if !lock(&file).map_err(|error| refused("locking", &whole, &error))? {
                return Err(Error::InUse(whole));
            }
            files.push(Held { root, path, file });
        }
        files.sort_by(|a: &Held, b| (a.root, &a.path).cmp(&(b.root, &b.path)));
        // A server may have run while the files were locked one by one. Then the set of files has
        // usually changed.
        let held = files.iter().map(|held| (held.root, &held.path));
        if !names(&roots)?.iter().map(|(root, path)| (*root, path)).eq(held) {
            return Err(Error::InUse(roots[0].clone()));
        }
        Ok(Self { roots, files })
    }

    /// The log's directory.
    pub(crate) fn log(&self) -> &Path {
        &self.roots[0]
    }

    /// Copies the log's directory, and the engine's if there is a second target.
    pub(crate) fn copy(&self, targets: &[PathBuf], tell: Tell<'_>) -> Result<(), Error> {
        for (root, target) in self.roots.iter().zip(targets).filter(|(root, _)| !is_missing(root)) {
            copy_folders(root, target).map_err(|error| refused("making", target, &error))?;
        }
        let files = || self.files.iter().filter(|held| held.root < targets.len());
        let mut total = 0;
        for Held { root, path, file } in files() {
            let length = file.metadata().map(|about| about.len());
            total += length
                .map_err(|error| refused("measuring", &self.roots[*root].join(path), &error))?;
        }
        let mut done = 0;
        for Held { root, path, file } in files() {
            let target = targets[*root].join(path);
            copy(file, &target, &mut |bytes| {
                done += bytes;
                tell(Progress { step: Step::Copy, done, total: Some(total) });
            })
            .map_err(|error| refused("copying to", &target, &error))?;
        }
        Ok(())
    }
}

fn is_missing(directory: &Path) -> bool {
    matches!(directory.try_exists(), Ok(false))
}

/// Creates the folders of a directory in a new one. An engine needs its empty folders, too.
fn copy_folders(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && entry.file_name() != LOST_AND_FOUND {
            copy_folders(&entry.path(), &to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

fn copy(mut file: &File, target: &Path, tell: &mut dyn FnMut(u64)) -> io::Result<()> {
    let mut into = File::create_new(target)?;
    file.seek(SeekFrom::Start(0))?;
    loop {
        let bytes = io::copy(&mut file.take(CHUNK_BYTES), &mut into)?;
        if bytes == 0 {
            return Ok(());
        }
        tell(bytes);
    }
}

/// All files below the roots, sorted by path.
fn names(roots: &[PathBuf; 2]) -> Result<Vec<(usize, PathBuf)>, Error> {
    let mut names = Vec::new();
    for (nth, root) in roots.iter().enumerate().filter(|(_, root)| !is_missing(root)) {
        let mut below = vec![PathBuf::new()];
        while let Some(directory) = below.pop() {
            let whole = root.join(&directory);
            let failed = |error: &io::Error| failed("reading", &whole, error);
            for entry in fs::read_dir(&whole).map_err(|error| failed(&error))? {
                let entry = entry.map_err(|error| failed(&error))?;
                let path = directory.join(entry.file_name());
                let kind = entry.file_type().map_err(|error| failed(&error))?;
                if entry.file_name() == LOST_AND_FOUND {
                    continue;
                }
                if kind.is_dir() {
                    below.push(path);
                } else if kind.is_file() {
                    names.push((nth, path));
                } else {
                    let what = root.join(path);
                    let text = format!("{} is neither a file nor a directory", what.display());
                    return Err(Error::DataDir(text));
                }
            }
        }
    }
    names.sort();
    Ok(names)
}

/// All files below the roots, the oldest change first. A server locks some files when it starts,
/// and these are older than the files that it creates later. The conversion therefore finds a
/// running server by its old files. It never locks a file that the server has just created and is
/// about to lock, because this would make the server fail.
fn oldest_first(roots: &[PathBuf; 2]) -> Result<Vec<(usize, PathBuf)>, Error> {
    let mut aged = Vec::new();
    for (root, path) in names(roots)? {
        let whole = roots[root].join(&path);
        let written = fs::metadata(&whole).and_then(|about| about.modified());
        aged.push((written.map_err(|error| failed("reading", &whole, &error))?, root, path));
    }
    aged.sort();
    Ok(aged.into_iter().map(|(_, root, path)| (root, path)).collect())
}

/// The error for a failed operation. A file that has vanished since it was listed was removed by a
/// running server.
fn failed(doing: &str, path: &Path, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => Error::InUse(path.to_owned()),
        _ => refused(doing, path, error),
    }
}

/// Takes both kinds of shared locks, because engines use `flock`, but logs in etcd's format lock
/// the file description. Returns `false` if another process holds an exclusive lock.
fn lock(file: &Lockable) -> io::Result<bool> {
    match file.try_lock_shared().and_then(|()| file.try_lock_description(Access::Shared)) {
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

    use super::Source;
    use crate::Error;

    /// Creates the directories of a log and an engine, with locked files of these ages in seconds.
    fn roots(folder: &TempDir, files: &[(&str, u64)]) -> ([PathBuf; 2], Vec<File>) {
        let roots = ["log", "engine"].map(|name| folder.path().join(name));
        for root in &roots {
            fs::create_dir(root).expect("there is room");
        }
        let hold = |(name, age): &(&str, u64)| {
            let file = File::create(folder.path().join(name)).expect("there is room");
            let written = SystemTime::now() - Duration::from_secs(*age);
            file.set_modified(written).expect("it is ours");
            file.lock().expect("no other process has locked it");
            file
        };
        let held = files.iter().map(hold).collect();
        (roots, held)
    }

    /// A server creates a file and then locks it. It would fail if a conversion locked the file
    /// first.
    #[test]
    fn a_running_server_is_found_by_its_oldest_file() {
        let folder = TempDir::new().expect("there is room");
        let files = [("log/0.tmp", 0), ("log/0.wal", 60), ("engine/lock", 3600)];
        let (roots, held) = roots(&folder, &files);
        let refused = Source::hold(roots.clone()).err();
        assert_eq!(refused, Some(Error::InUse(roots[1].join("lock"))));
        drop(held);
        let source = Source::hold(roots).expect("no process has locked a file");
        let names: Vec<_> =
            source.files.iter().map(|held| (held.root, held.path.as_path())).collect();
        let whole = [(0, "0.tmp"), (0, "0.wal"), (1, "lock")];
        assert_eq!(names, whole.map(|(root, path)| (root, path.as_ref())));
    }
}
