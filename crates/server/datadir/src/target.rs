//! A data directory that is being created. Neither etcdd nor etcd opens it before it is finished,
//! also not after a crash.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use home::Lockable;

use crate::Error;
use crate::directory::{MODE, PartNames, refused, sync, sync_path, write_placeholder};

/// The folder for temporary files. etcd does not know the note in an unfinished directory, but it
/// refuses a directory that has a folder of this name beside `member`.
const SCRATCH: &str = "proxy";
/// The name of that folder while it is removed from a finished directory for etcd.
const DISCARDED: &str = "proxy.tmp";

/// A new data directory.
pub(crate) struct Target {
    root: PathBuf,
    pub(crate) member: PathBuf,
    /// A folder for temporary files.
    pub(crate) scratch: PathBuf,
    /// Whether the root existed before.
    existed: bool,
    /// Keeps a second process from taking the directory for an interrupted one.
    _lock: Lockable,
}

impl Target {
    /// Whether the directory is missing or empty, or has only what an interrupted attempt has left.
    pub(crate) fn is_free(root: &Path) -> Result<bool, Error> {
        let mut entries = match fs::read_dir(root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
            entries => entries.map_err(|error| refused("reading", root, &error))?,
        };
        let scratch = root.join(SCRATCH);
        let is_interrupted = PartNames::is_unfinished(&root.join("member"))
            || PartNames::is_noted(&scratch) && PartNames::is_unfinished(&scratch);
        let is_ours =
            |entry: fs::DirEntry| ["member", SCRATCH].iter().any(|name| entry.file_name() == *name);
        Ok(entries.all(|entry| is_interrupted && entry.is_ok_and(is_ours)))
    }

    /// Creates the directory, which must be outside the sources.
    pub(crate) fn begin(root: &Path, sources: &[&Path]) -> Result<Self, Error> {
        let check_free = || {
            let occupied = || Error::DataDir(format!("{} is not empty", root.display()));
            Self::is_free(root)?.then_some(()).ok_or_else(occupied)
        };
        check_free()?;
        for source in sources.iter().filter(|source| source.exists()) {
            check_apart(root, source)?;
        }
        let existed = root.exists();
        make(root)?;
        let lock = lock(root)?;
        // Another process may have finished the directory before this one got the lock.
        check_free()?;
        let (member, scratch) = (root.join("member"), root.join(SCRATCH));
        let target = Self { root: root.to_owned(), member, scratch, existed, _lock: lock };
        target.undo_on_error(|| {
            make(&target.member)?;
            sync_path(&target.member)?;
            PartNames::begin(&target.member)?;
            target.clear()?;
            // etcd must refuse the directory before it has any data.
            make(&target.scratch).and_then(|()| sync(root))
        })?;
        Ok(target)
    }

    /// Runs a step, and removes the new directory if it fails.
    pub(crate) fn undo_on_error<T>(
        &self,
        step: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        step().map_err(|error| undone(error, self.discard()))
    }

    /// Removes the new directory.
    pub(crate) fn discard(&self) -> Result<(), Error> {
        self.clear()?;
        remove(if self.existed { &self.member } else { &self.root })
    }

    /// Marks the directory as finished and written by these parts.
    pub(crate) fn finish(&self, names: &PartNames) -> Result<(), Error> {
        write_placeholder(&self.member)?;
        self.remove_durably(&self.scratch)?;
        names.finish(&self.member)
    }

    /// Finishes a directory for etcd, which has no note.
    pub(crate) fn finish_for_etcd(&self) -> Result<(), Error> {
        // Removing the copies takes long, and a later attempt needs the note if it is interrupted.
        remove_folders(&self.scratch)?;
        // One rename takes away both the folder that stops etcd, and the note that lets a later
        // attempt remove the data.
        PartNames::move_to(&self.member, &self.scratch)?;
        let discarded = self.root.join(DISCARDED);
        let renamed = fs::rename(&self.scratch, &discarded);
        renamed.map_err(|error| refused("renaming", &self.scratch, &error))?;
        sync(&self.root)?;
        self.remove_durably(&discarded)
    }

    fn remove_durably(&self, folder: &Path) -> Result<(), Error> {
        remove(folder).and_then(|()| sync(&self.root))
    }

    /// Removes all data durably. The note stays, so that a crash leaves a directory that is
    /// unfinished.
    fn clear(&self) -> Result<(), Error> {
        remove_folders(&self.member)?;
        sync(&self.member)?;
        self.remove_durably(&self.scratch)
    }
}

/// The error of a step, together with the error of undoing the step, if there is one.
pub(crate) fn undone(error: Error, undoing: Result<(), Error>) -> Error {
    match undoing {
        Ok(()) => error,
        Err(also) => Error::DataDir(format!("{error}; then {also}")),
    }
}

/// Locks a directory against other conversions.
pub(crate) fn lock(directory: &Path) -> Result<Lockable, Error> {
    let lock = File::open(directory).map_err(|error| refused("opening", directory, &error))?;
    let lock = Lockable::from(lock);
    // Other errors mean that the file system cannot lock directories, as on NFS.
    if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
        return Err(Error::InUse(directory.to_owned()));
    }
    Ok(lock)
}

/// Creates a file that only its owner can read, or empties an existing one.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Removes all folders in a directory, and leaves its files.
fn remove_folders(directory: &Path) -> Result<(), Error> {
    let failed = |error| refused("reading", directory, &error);
    for entry in fs::read_dir(directory).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.is_dir() {
            remove(&path)?;
        }
    }
    Ok(())
}

/// Removes a directory with its content, if it exists.
pub(crate) fn remove(directory: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|error| refused("removing", directory, &error)),
    }
}

/// Checks that the new directory is not inside the source, because creating it there would change
/// the source.
fn check_apart(root: &Path, source: &Path) -> Result<(), Error> {
    let real = |path: &Path| path.canonicalize();
    let source = real(source).map_err(|error| refused("resolving", source, &error))?;
    let mut above =
        std::path::absolute(root).map_err(|error| refused("resolving", root, &error))?;
    // Only an existing path can be resolved, and the new directory may be missing.
    while !above.exists() && above.pop() {}
    let above = real(&above).map_err(|error| refused("resolving", &above, &error))?;
    if above.starts_with(&source) {
        let (root, source) = (root.display(), source.display());
        return Err(Error::DataDir(format!(
            "{root} is inside the source {source}: choose an output directory outside it"
        )));
    }
    Ok(())
}

pub(crate) fn make(directory: &Path) -> Result<(), Error> {
    let made = DirBuilder::new().recursive(true).mode(MODE).create(directory);
    made.map_err(|error| refused("creating", directory, &error))
}

/// The directory that a path is in.
pub(crate) fn parent(path: &Path) -> Option<&Path> {
    path.parent().map(|parent| if parent.as_os_str().is_empty() { Path::new(".") } else { parent })
}
