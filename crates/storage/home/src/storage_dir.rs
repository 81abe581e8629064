//! [`StorageDir`], the directory in which a storage engine or a Raft log keeps its files.
//!
//! It contains a lock file, the content directories and the marker file. The marker records the
//! owning component, the format version, and the number of the current content directory.

use std::fs::{self, File, TryLockError};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

use crate::directories::{ContentDir, sync_ancestors, sync_directory};
use crate::fault::Fault;
use crate::lock::LockableFile;

const LOCK_FILE: &str = "lock";

/// Identifies the component that owns a storage directory, and the file names that it uses there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StorageDirKind {
    /// The name of the owning component, as written in the marker's first line.
    pub owner: &'static str,
    /// The format version that this build writes and reads.
    pub format: u64,
    /// The name of the marker file.
    pub marker: &'static str,
    /// The prefix of the content directories, which are named `PREFIX-NUMBER`. The marker stores
    /// the current number in a line `PREFIX NUMBER`.
    pub content: &'static str,
}

/// The directory of a storage engine or a Raft log. It is locked until this value is dropped.
///
/// # Invariants
///
/// - The marker is created before any content directory. So a directory that has data but no marker
///   is damaged, or was not created by this type.
/// - The marker is replaced by a rename, and only ever points to a complete, durable content
///   directory. The number 0 means that there is no content directory yet.
#[derive(Debug)]
pub struct StorageDir {
    kind: StorageDirKind,
    path: PathBuf,
    /// The number of the current content directory, or 0 if there is none.
    current: u64,
    /// The number that [`create_candidate`](Self::create_candidate) last returned.
    last_candidate: u64,
    _lock: LockableFile,
}

impl StorageDir {
    /// Returns whether `path` is a storage directory of this kind with a current content directory.
    /// Modifies nothing.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Foreign`] if the directory does not belong to this component,
    /// [`Fault::Corrupt`] if its marker is damaged, and [`Fault::Io`] on an I/O error.
    pub fn has_content(path: &Path, kind: StorageDirKind) -> Result<bool, Fault> {
        let exists = path.try_exists().map_err(|error| Fault::io("looking for", path, &error))?;
        Ok(exists && kind.read_marker(path)?.is_some_and(|content| content > 0))
    }

    /// Opens and locks the directory, and creates it if necessary. A directory that does not belong
    /// to this component is not modified.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Foreign`] if the directory does not belong to this component,
    /// [`Fault::Locked`] if it is in use, [`Fault::Corrupt`] if its marker is damaged, and
    /// [`Fault::Full`] or [`Fault::Io`] on a disk error.
    pub fn open(path: &Path, kind: StorageDirKind) -> Result<Self, Fault> {
        fs::create_dir_all(path).map_err(|error| Fault::io("creating", path, &error))?;
        // Check the owner before anything is changed. The marker is read again under the lock,
        // because another process may be creating it.
        kind.read_marker(path)?;
        let lock_path = path.join(LOCK_FILE);
        let lock = File::options().create(true).truncate(false).write(true).open(&lock_path);
        let lock =
            LockableFile::from(lock.map_err(|error| Fault::io("opening", &lock_path, &error))?);
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Fault::Locked { directory: path.display().to_string() },
            TryLockError::Error(error) => Fault::io("locking", &lock_path, &error),
        })?;
        let current_number = kind.read_marker(path)?;
        let storage_dir = Self {
            kind,
            path: path.into(),
            current: current_number.unwrap_or(0),
            last_candidate: 0,
            _lock: lock,
        };
        if current_number.is_none() {
            // Sync the path first, so that the existence of a marker implies a durable path.
            sync_ancestors(path).map_err(|error| Fault::io("syncing the path of", path, &error))?;
            storage_dir.write_marker(0)?;
        } else {
            // The previous process may have exited before its marker was durable. Without this
            // sync, a power failure could revert the marker to the previous content directory.
            sync_directory(path)?;
        }
        storage_dir.remove_leftovers()?;
        Ok(storage_dir)
    }

    /// Returns the current content directory, if there is one.
    #[must_use]
    pub fn current(&self) -> Option<ContentDir> {
        (self.current > 0).then(|| ContentDir::new(self.content_path(self.current)))
    }

    /// Creates the next content directory, which is empty.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Full`] or [`Fault::Io`] on a disk error.
    pub fn create_next(&self) -> Result<ContentDir, Fault> {
        self.create_content_dir(self.current + 1)
    }

    /// Like [`create_next`](Self::create_next), for a component that may prepare several content
    /// directories at once. Also returns the number to pass to [`advance_to`](Self::advance_to).
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Full`] or [`Fault::Io`] on a disk error.
    pub fn create_candidate(&mut self) -> Result<(u64, ContentDir), Fault> {
        self.last_candidate = self.last_candidate.max(self.current) + 1;
        Ok((self.last_candidate, self.create_content_dir(self.last_candidate)?))
    }

    fn create_content_dir(&self, number: u64) -> Result<ContentDir, Fault> {
        let path = self.content_path(number);
        // An earlier attempt may have left its directory, because `ContentDir` ignores a failed
        // removal.
        if path.exists() {
            fs::remove_dir_all(&path).map_err(|error| Fault::io("removing", &path, &error))?;
        }
        fs::create_dir(&path).map_err(|error| Fault::io("creating", &path, &error))?;
        Ok(ContentDir::new(path))
    }

    /// Makes the next content directory the current one. Its files must already be synced, but
    /// their directory entries need not be.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Full`] or [`Fault::Io`]. It is then unknown which directory is current.
    pub fn advance(&mut self) -> Result<(), Fault> {
        self.advance_to(self.current + 1)
    }

    /// Like [`advance`](Self::advance), for a directory from
    /// [`create_candidate`](Self::create_candidate).
    ///
    /// # Errors
    ///
    /// Same as [`advance`](Self::advance).
    pub fn advance_to(&mut self, number: u64) -> Result<(), Fault> {
        // The directory entries must be durable before the marker refers to them.
        sync_directory(&self.content_path(number))?;
        sync_directory(&self.path)?;
        self.write_marker(number)?;
        self.current = number;
        Ok(())
    }

    fn content_path(&self, number: u64) -> PathBuf {
        self.path.join(format!("{}-{number}", self.kind.content))
    }

    fn write_marker(&self, content_number: u64) -> Result<(), Fault> {
        let temporary_path = self.path.join(self.kind.temporary_marker());
        let path = self.path.join(self.kind.marker);
        // Without a sync before the rename, a power failure could leave an empty marker.
        let written = File::create(&temporary_path).and_then(|mut file| {
            file.write_all(self.kind.marker_text(content_number).as_bytes())?;
            file.sync_all()
        });
        written.map_err(|error| Fault::io("writing", &temporary_path, &error))?;
        fs::rename(&temporary_path, &path)
            .map_err(|error| Fault::io("renaming", &temporary_path, &error))?;
        sync_directory(&self.path)
    }

    /// Removes all content directories except the current one. They are incomplete or obsolete.
    fn remove_leftovers(&self) -> Result<(), Fault> {
        let prefix = format!("{}-", self.kind.content);
        let current_path = self.content_path(self.current);
        for name in entry_names(&self.path)? {
            let path = self.path.join(&name);
            if name.starts_with(&prefix) && path != current_path {
                fs::remove_dir_all(&path).map_err(|error| Fault::io("removing", &path, &error))?;
            }
        }
        Ok(())
    }
}

impl StorageDirKind {
    /// Returns the marker's temporary name while it is being written.
    fn temporary_marker(&self) -> String {
        format!("{}.next", self.marker)
    }

    /// Returns the marker's first line, which identifies the owning component.
    fn magic(&self) -> String {
        format!("etcdd {}\n", self.owner)
    }

    /// Returns the text of a marker that points to the content directory with this number.
    fn marker_text(&self, content_number: u64) -> String {
        let Self { format, content: name, .. } = self;
        with_checksum(&format!("{}format {format}\n{name} {content_number}\n", self.magic()))
    }

    /// Returns whether the directory has a content directory, and nothing that this component would
    /// not create.
    fn has_only_own_files(&self, directory: &Path) -> Result<bool, Fault> {
        let mut names = entry_names(directory)?;
        let prefix = format!("{}-", self.content);
        names.retain(|name| ![LOCK_FILE, self.marker, &self.temporary_marker()].contains(&&**name));
        Ok(!names.is_empty() && names.iter().all(|name| name.starts_with(&prefix)))
    }

    /// Returns the number of the current content directory, or `None` if there is no marker and the
    /// directory contains no unrelated files.
    fn read_marker(&self, directory: &Path) -> Result<Option<u64>, Fault> {
        let foreign = |problem: String| Fault::Foreign {
            directory: directory.display().to_string(),
            what: problem,
        };
        let path = directory.join(self.marker);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // Look for the marker again, because another process may have just created both it
                // and the content.
                if self.has_only_own_files(directory)? && !path.exists() {
                    return Err(Fault::corrupt(&path, "it is missing"));
                }
                // A crash during the first open can leave the lock file and the temporary marker
                // behind.
                let mut entry_names = entry_names(directory)?.into_iter();
                let unrelated_file =
                    entry_names.find(|name| name != LOCK_FILE && *name != self.temporary_marker());
                return unrelated_file
                    .map_or(Ok(None), |name| Err(foreign(format!("it contains {name}"))));
            }
            Err(error) => return Err(Fault::io("reading", &path, &error)),
        };
        let text = &*String::from_utf8_lossy(&bytes);
        let body = text.rfind("sum ").map_or(text, |at| &text[..at]);
        let is_intact = text == with_checksum(body);
        // Damage can also hit the line that names the owner.
        if !text.starts_with(&self.magic()) && (is_intact || !self.has_only_own_files(directory)?) {
            return Err(foreign(format!("{} has another owner", path.display())));
        }
        if !is_intact {
            return Err(Fault::corrupt(&path, "its checksum is wrong"));
        }
        let number = |name: &str| {
            let line = body.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            line.and_then(|line| line.parse::<u64>().ok())
        };
        match (number("format"), number(self.content)) {
            (Some(format), Some(content)) if format == self.format => Ok(Some(content)),
            (format, _) => {
                let supported = self.format;
                let found = format.map_or_else(|| "unknown".to_string(), |found| found.to_string());
                Err(foreign(format!("its format is {found}, but this build uses {supported}")))
            }
        }
    }
}

/// Appends the checksum to the text of a marker.
fn with_checksum(body: &str) -> String {
    format!("{body}sum {:016x}\n", xxh3_64(body.as_bytes()))
}

fn entry_names(directory: &Path) -> Result<Vec<String>, Fault> {
    let to_fault = |error| Fault::io("reading", directory, &error);
    let entries = fs::read_dir(directory).map_err(to_fault)?;
    entries
        .map(|entry| entry.map(|entry| entry.file_name().to_string_lossy().into_owned()))
        .collect::<Result<_, _>>()
        .map_err(to_fault)
}

#[cfg(test)]
mod tests;
