//! Creates the output directory of a conversion or a restore. Neither etcdd nor etcd opens it until
//! it is finished, even after a crash.
//!
//! Each server is kept out in its own way. For etcdd, the file `member/parts`, which normally lists
//! the directory's Raft log and engine, marks the directory as unfinished. etcd ignores that file,
//! but refuses a data directory that contains both `member` and `proxy`.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use home::LockableFile;

use crate::Error;
use crate::directory::{
    DIR_MODE, RECOVERY_FILES, StoreNames, io_error, sync_ancestors, sync_dir, write_placeholder,
};

/// The name of the scratch directory. It is `proxy` so that etcd refuses the unfinished directory.
const SCRATCH: &str = "proxy";
/// The name of the scratch directory while it is being deleted from a finished etcd directory.
const DISCARDED: &str = "proxy.tmp";

/// A data directory that is being created.
pub(crate) struct TargetDir {
    root: PathBuf,
    pub(crate) member: PathBuf,
    /// A directory for temporary files.
    pub(crate) scratch: PathBuf,
    /// Whether `root` already existed, in which case [`discard`](Self::discard) keeps it.
    root_existed: bool,
    /// A lock on `root`. It stops a second process from mistaking the directory for the leftover of
    /// an interrupted attempt.
    _lock: LockableFile,
}

impl TargetDir {
    /// Returns whether the directory is missing, is empty, or has only the leftovers of an
    /// interrupted attempt.
    pub(crate) fn is_available(root: &Path) -> Result<bool, Error> {
        let mut entries = match fs::read_dir(root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
            entries => entries.map_err(|error| io_error("reading", root, &error))?,
        };
        let scratch = root.join(SCRATCH);
        let is_interrupted = StoreNames::is_unfinished(&root.join("member"))
            || StoreNames::file_exists(&scratch) && StoreNames::is_unfinished(&scratch);
        let is_leftover =
            |entry: fs::DirEntry| ["member", SCRATCH].iter().any(|name| entry.file_name() == *name);
        Ok(entries.all(|entry| is_interrupted && entry.is_ok_and(is_leftover)))
    }

    /// Creates and locks the directory, and marks it as unfinished. It must be outside all
    /// `sources`.
    pub(crate) fn create(root: &Path, sources: &[&Path]) -> Result<Self, Error> {
        let check_available = || {
            let not_empty_error = || Error::DataDir(format!("{} is not empty", root.display()));
            Self::is_available(root)?.then_some(()).ok_or_else(not_empty_error)
        };
        check_available()?;
        for source in sources.iter().filter(|source| source.exists()) {
            check_outside_source(root, source)?;
        }
        let root_existed = root.exists();
        create_dirs(root)?;
        let dir_lock = lock_dir(root)?;
        // Another process may have finished the directory before this one got the lock.
        check_available()?;
        let member = root.join("member");
        let scratch = root.join(SCRATCH);
        let target = Self { root: root.to_owned(), member, scratch, root_existed, _lock: dir_lock };
        target.undo_on_error(|| {
            create_dirs(&target.member)?;
            sync_ancestors(&target.member)?;
            StoreNames::mark_unfinished(&target.member)?;
            target.clear()?;
            // Create `proxy` before any data is written, so that etcd refuses the directory.
            create_dirs(&target.scratch).and_then(|()| sync_dir(root))
        })?;
        Ok(target)
    }

    /// Runs `step`, and removes the new directory if the step fails.
    pub(crate) fn undo_on_error<T>(
        &self,
        step: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        step().map_err(|error| with_cleanup_error(error, self.discard()))
    }

    /// Removes the new directory.
    pub(crate) fn discard(&self) -> Result<(), Error> {
        self.clear()?;
        remove_tree(if self.root_existed { &self.member } else { &self.root })
    }

    /// Copies the fence and the record of forced starts from the `member` directory that this one
    /// replaces.
    pub(crate) fn copy_recovery_files(&self, member: &Path) -> Result<(), Error> {
        for name in RECOVERY_FILES.into_iter().filter(|name| member.join(name).exists()) {
            let copy = self.member.join(name);
            let copied = fs::copy(member.join(name), &copy);
            let synced = copied.and_then(|_| File::open(&copy)?.sync_all());
            synced.map_err(|error| io_error("writing", &copy, &error))?;
        }
        Ok(())
    }

    /// Marks the directory as finished, and records the components that wrote it.
    pub(crate) fn finish(&self, names: &StoreNames) -> Result<(), Error> {
        write_placeholder(&self.member)?;
        self.remove_durably(&self.scratch)?;
        names.mark_finished(&self.member)
    }

    /// Finishes a directory for etcd, which must have no `parts` file.
    pub(crate) fn finish_for_etcd(&self) -> Result<(), Error> {
        // Delete the large temporary copies first, while the `parts` file is still in place. The
        // deletion is slow, and if it is interrupted, a retry needs that file to recognize the
        // leftovers.
        remove_subdirs(&self.scratch)?;
        // Move the `parts` file into `proxy`. Renaming `proxy` then does two things atomically:
        // etcd accepts the directory, and a retry stops treating it as a leftover to delete.
        StoreNames::move_file(&self.member, &self.scratch)?;
        let discarded = self.root.join(DISCARDED);
        let renamed = fs::rename(&self.scratch, &discarded);
        renamed.map_err(|error| io_error("renaming", &self.scratch, &error))?;
        sync_dir(&self.root)?;
        self.remove_durably(&discarded)
    }

    fn remove_durably(&self, dir: &Path) -> Result<(), Error> {
        remove_tree(dir).and_then(|()| sync_dir(&self.root))
    }

    /// Durably removes all data. The `parts` file stays, so that the directory is still marked as
    /// unfinished after a crash.
    fn clear(&self) -> Result<(), Error> {
        remove_subdirs(&self.member)?;
        sync_dir(&self.member)?;
        self.remove_durably(&self.scratch)
    }
}

/// Combines the error of a step with the error from cleaning up after it, if there is one.
pub(crate) fn with_cleanup_error(error: Error, cleanup: Result<(), Error>) -> Error {
    match cleanup {
        Ok(()) => error,
        Err(cleanup_error) => Error::DataDir(format!("{error}; then {cleanup_error}")),
    }
}

/// Locks a directory against other conversions.
pub(crate) fn lock_dir(directory: &Path) -> Result<LockableFile, Error> {
    let file = File::open(directory).map_err(|error| io_error("opening", directory, &error))?;
    let file = LockableFile::from(file);
    // Any other error means that the file system cannot lock directories, as on NFS.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        return Err(Error::InUse(directory.to_owned()));
    }
    Ok(file)
}

/// Creates a file that only its owner can access, or truncates an existing one.
pub(crate) fn create_file(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Removes all subdirectories of a directory, and keeps its files.
fn remove_subdirs(directory: &Path) -> Result<(), Error> {
    let read_error = |error| io_error("reading", directory, &error);
    for entry in fs::read_dir(directory).map_err(read_error)? {
        let path = entry.map_err(read_error)?.path();
        if path.is_dir() {
            remove_tree(&path)?;
        }
    }
    Ok(())
}

/// Removes a directory and everything in it, if it exists.
pub(crate) fn remove_tree(directory: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|error| io_error("removing", directory, &error)),
    }
}

/// Checks that the new directory is not inside the source, which creating it would modify.
fn check_outside_source(root: &Path, source: &Path) -> Result<(), Error> {
    let canonical = |path: &Path| path.canonicalize();
    let source = canonical(source).map_err(|error| io_error("resolving", source, &error))?;
    let mut ancestor =
        std::path::absolute(root).map_err(|error| io_error("resolving", root, &error))?;
    // Only an existing path can be canonicalized, so use the nearest existing ancestor.
    while !ancestor.exists() && ancestor.pop() {}
    let ancestor =
        canonical(&ancestor).map_err(|error| io_error("resolving", &ancestor, &error))?;
    if ancestor.starts_with(&source) {
        let root = root.display();
        let source = source.display();
        return Err(Error::DataDir(format!(
            "{root} is inside the source {source}: choose an output directory outside it"
        )));
    }
    Ok(())
}

pub(crate) fn create_dirs(directory: &Path) -> Result<(), Error> {
    let created = DirBuilder::new().recursive(true).mode(DIR_MODE).create(directory);
    created.map_err(|error| io_error("creating", directory, &error))
}

/// Returns the directory that contains `path`, which is `.` for a bare file name.
pub(crate) fn parent_dir(path: &Path) -> Option<&Path> {
    path.parent().map(
        |parent_dir| if parent_dir.as_os_str().is_empty() { Path::new(".") } else { parent_dir },
    )
}
