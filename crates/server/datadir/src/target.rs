//! A data directory that is being created. Neither etcdd nor etcd opens it before it is finished,
//! also not after a crash.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use home::LockableFile;

use crate::Error;
use crate::directory::{
    DIR_MODE, StoreNames, io_error, sync_ancestors, sync_dir, write_placeholder,
};

/// The folder for temporary files. etcd does not know the note in an unfinished directory, but it
/// refuses a directory that has a folder of this name beside `member`.
const SCRATCH: &str = "proxy";
/// The name of that folder while it is removed from a finished directory for etcd.
const DISCARDED: &str = "proxy.tmp";

/// A new data directory.
pub(crate) struct TargetDir {
    root: PathBuf,
    pub(crate) member: PathBuf,
    /// A folder for temporary files.
    pub(crate) scratch: PathBuf,
    /// Whether the root existed before.
    existed: bool,
    /// Keeps a second process from taking the directory for an interrupted one.
    _lock: LockableFile,
}

impl TargetDir {
    /// Whether the directory is missing or empty, or has only what an interrupted attempt has left.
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

    /// Creates the directory, which must be outside the sources.
    pub(crate) fn create(root: &Path, sources: &[&Path]) -> Result<Self, Error> {
        let check_available = || {
            let occupied = || Error::DataDir(format!("{} is not empty", root.display()));
            Self::is_available(root)?.then_some(()).ok_or_else(occupied)
        };
        check_available()?;
        for source in sources.iter().filter(|source| source.exists()) {
            check_outside_source(root, source)?;
        }
        let existed = root.exists();
        create_dirs(root)?;
        let dir_lock = lock_dir(root)?;
        // Another process may have finished the directory before this one got the lock.
        check_available()?;
        let (member, scratch) = (root.join("member"), root.join(SCRATCH));
        let target = Self { root: root.to_owned(), member, scratch, existed, _lock: dir_lock };
        target.undo_on_error(|| {
            create_dirs(&target.member)?;
            sync_ancestors(&target.member)?;
            StoreNames::mark_unfinished(&target.member)?;
            target.clear()?;
            // etcd must refuse the directory before it has any data.
            create_dirs(&target.scratch).and_then(|()| sync_dir(root))
        })?;
        Ok(target)
    }

    /// Runs a step, and removes the new directory if it fails.
    pub(crate) fn undo_on_error<T>(
        &self,
        step: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        step().map_err(|error| with_cleanup_error(error, self.discard()))
    }

    /// Removes the new directory.
    pub(crate) fn discard(&self) -> Result<(), Error> {
        self.clear()?;
        remove_tree(if self.existed { &self.member } else { &self.root })
    }

    /// Marks the directory as finished and written by these parts.
    pub(crate) fn finish(&self, names: &StoreNames) -> Result<(), Error> {
        write_placeholder(&self.member)?;
        self.remove_durably(&self.scratch)?;
        names.mark_finished(&self.member)
    }

    /// Finishes a directory for etcd, which has no note.
    pub(crate) fn finish_for_etcd(&self) -> Result<(), Error> {
        // Removing the copies takes long, and a later attempt needs the note if it is interrupted.
        remove_subdirs(&self.scratch)?;
        // One rename takes away both the folder that stops etcd, and the note that lets a later
        // attempt remove the data.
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

    /// Removes all data durably. The note stays, so that a crash leaves a directory that is
    /// unfinished.
    fn clear(&self) -> Result<(), Error> {
        remove_subdirs(&self.member)?;
        sync_dir(&self.member)?;
        self.remove_durably(&self.scratch)
    }
}

/// The error of a step, together with the error of undoing the step, if there is one.
pub(crate) fn with_cleanup_error(error: Error, cleanup: Result<(), Error>) -> Error {
    match cleanup {
        Ok(()) => error,
        Err(also) => Error::DataDir(format!("{error}; then {also}")),
    }
}

/// Locks a directory against other conversions.
pub(crate) fn lock_dir(directory: &Path) -> Result<LockableFile, Error> {
    let file = File::open(directory).map_err(|error| io_error("opening", directory, &error))?;
    let file = LockableFile::from(file);
    // Other errors mean that the file system cannot lock directories, as on NFS.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        return Err(Error::InUse(directory.to_owned()));
    }
    Ok(file)
}

/// Creates a file that only its owner can read, or empties an existing one.
pub(crate) fn create_file(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Removes all folders in a directory, and leaves its files.
fn remove_subdirs(directory: &Path) -> Result<(), Error> {
    let failed = |error| io_error("reading", directory, &error);
    for entry in fs::read_dir(directory).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.is_dir() {
            remove_tree(&path)?;
        }
    }
    Ok(())
}

/// Removes a directory with its content, if it exists.
pub(crate) fn remove_tree(directory: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|error| io_error("removing", directory, &error)),
    }
}

/// Checks that the new directory is not inside the source, because creating it there would change
/// the source.
fn check_outside_source(root: &Path, source: &Path) -> Result<(), Error> {
    let canonical = |path: &Path| path.canonicalize();
    let source = canonical(source).map_err(|error| io_error("resolving", source, &error))?;
    let mut ancestor =
        std::path::absolute(root).map_err(|error| io_error("resolving", root, &error))?;
    // Only an existing path can be resolved, and the new directory may be missing.
    while !ancestor.exists() && ancestor.pop() {}
    let ancestor =
        canonical(&ancestor).map_err(|error| io_error("resolving", &ancestor, &error))?;
    if ancestor.starts_with(&source) {
        let (root, source) = (root.display(), source.display());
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

/// The directory that a path is in.
pub(crate) fn parent_dir(path: &Path) -> Option<&Path> {
    path.parent().map(
        |parent_dir| if parent_dir.as_os_str().is_empty() { Path::new(".") } else { parent_dir },
    )
}
