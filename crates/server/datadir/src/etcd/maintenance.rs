//! Offline maintenance of a stopped etcdd or etcd member's data directory: `etcdutl defrag` and
//! `etcdutl migrate`.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use backend::Fault;
use bytes::Bytes;
use home::LockableFile;
use state::Version;
use state::database::{META, STORAGE_VERSION, TERM};

use super::database::{self, BoltDatabase, NEWEST_VERSION, etcd_version};
use super::{DB, is_used_by_etcd, snap_dir};
use crate::convert::StoppedMember;
use crate::directory::{io_error, sync_directory};
use crate::{Error, Parts};

/// Defragments a data directory, which returns the space of compacted history to the file system.
///
/// # Errors
///
/// Returns [`Error::InUse`] if a server is using the directory. Also fails if the directory is
/// empty or damaged, or on an I/O error. The data is unchanged after an error.
pub fn defragment(parts: &Parts, root: &Path) -> Result<(), Error> {
    if is_used_by_etcd(root)? {
        return rewrite(root, |_| {});
    }
    let StoppedMember { stores: chosen, engine, .. } = StoppedMember::find(parts, root, None)?;
    // Opening a missing engine would create an empty one, and hide the data loss.
    fs::metadata(&engine).map_err(|error| io_error("stat", &engine, &error))?;
    match chosen.engine.open_for_tools(&engine) {
        Err(Fault::Locked { .. }) => Err(Error::InUse(engine)),
        backend => Ok(backend?.defragment()?),
    }
}

/// A storage version change, which lets an older etcd open a directory that a newer one wrote.
#[derive(Clone, Debug)]
pub struct StorageMigration {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The major and minor version of the etcd that will open the directory.
    pub target: (u16, u16),
    /// Whether to set the version even if that etcd may not understand the data (`--force`).
    pub is_forced: bool,
}

/// The result of a [`StorageMigration`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MigrationOutcome {
    /// The directory already had the target version.
    Unchanged,
    /// The version was changed.
    Updated,
    /// The version was changed despite this error, because of `--force`.
    Forced(Error),
}

impl StorageMigration {
    /// Changes the storage version. An etcdd directory always has the newest version, and cannot be
    /// changed to an older one.
    ///
    /// # Errors
    ///
    /// Same as [`defragment`]. Also fails if the data cannot be migrated to the target version.
    pub fn run(&self, parts: &Parts) -> Result<MigrationOutcome, Error> {
        let root = &self.data_dir;
        let target = Version { major: self.target.0, minor: self.target.1, patch: 0 };
        if !is_used_by_etcd(root)? {
            let root = StoppedMember::find(parts, root, None)?.root;
            check_supported(target)?;
            return (target == NEWEST_VERSION).then_some(MigrationOutcome::Unchanged).ok_or_else(
                || {
                    Error::DataDir(format!(
                        "{} is a directory of etcdd, which has no older storage version: etcdutl \
                     convert --to etcd writes one for every etcd from 3.4 on",
                        root.display()
                    ))
                },
            );
        }
        let current = storage_version(root)?;
        if current == target {
            return Ok(MigrationOutcome::Unchanged);
        }
        // The log needs no check, because etcd 3.5 understands all entries that 3.6 and 3.7 write.
        let outcome = match check_supported(current.max(target)) {
            Ok(()) => MigrationOutcome::Updated,
            Err(error) if self.is_forced => MigrationOutcome::Forced(error),
            Err(error) => return Err(error),
        };
        rewrite(root, |meta| {
            meta.remove(STORAGE_VERSION);
            if target >= etcd_version(6) {
                meta.insert(STORAGE_VERSION.into(), target.to_string().into());
            }
        })?;
        Ok(outcome)
    }
}

/// Reads the storage version of etcd's database. etcd 3.5 stores none, and is recognized by the
/// `term` key that older versions lack.
fn storage_version(root: &Path) -> Result<Version, Error> {
    let (database, _lock) = open_exclusive(root)?;
    match database.version(META, STORAGE_VERSION)? {
        Some(version) => Ok(version),
        None if database.reader.get(META.as_bytes(), TERM)?.is_some() => Ok(etcd_version(5)),
        None => Err(Error::DataDir("missing term information".to_owned())),
    }
}

fn check_supported(version: Version) -> Result<(), Error> {
    if version <= NEWEST_VERSION {
        return Ok(());
    }
    let text = format!("cannot create migration plan: version \"{version}\" is not supported");
    Err(Error::DataDir(text))
}

/// Opens etcd's database with the same exclusive lock that etcd takes.
fn open_exclusive(root: &Path) -> Result<(BoltDatabase, LockableFile), Error> {
    let path = snap_dir(root).join(DB);
    let lock = File::open(&path).map_err(|error| io_error("opening", &path, &error))?;
    let lock = LockableFile::from(lock);
    match lock.try_lock() {
        Ok(()) => Ok((BoltDatabase::open_any_version(&path)?, lock)),
        Err(TryLockError::WouldBlock) => Err(Error::InUse(path)),
        Err(TryLockError::Error(error)) => Err(io_error("locking", &path, &error)),
    }
}

/// Atomically replaces etcd's database with a copy that has no free pages. `change` edits the
/// `meta` bucket.
fn rewrite(root: &Path, change: impl FnOnce(&mut BTreeMap<Bytes, Bytes>)) -> Result<(), Error> {
    let (BoltDatabase { reader, .. }, lock) = open_exclusive(root)?;
    let dir = snap_dir(root);
    let mut meta = reader.records(META.as_bytes())?.collect::<Result<_, _>>()?;
    change(&mut meta);
    // If a crash leaves the copy behind, etcd deletes it because its name starts with `tmp`.
    let copy = dir.join("tmp.db");
    let written = database::write(&copy, |writer| {
        for bucket in reader.buckets().map_err(io::Error::other)? {
            writer.bucket(&bucket)?;
            if bucket == META {
                meta.iter().try_for_each(|(key, value)| writer.put(key, value))?;
                continue;
            }
            for record in reader.records(&bucket).map_err(io::Error::other)? {
                let (key, value) = record.map_err(io::Error::other)?;
                writer.put(&key, &value)?;
            }
        }
        Ok(())
    });
    let replace = || {
        // Preserve the file's owner, in case this runs as root.
        let owner = lock.metadata()?;
        if owner.uid() != fs::metadata(&copy)?.uid() {
            chown(&copy, Some(owner.uid()), Some(owner.gid()))?;
        }
        fs::rename(&copy, dir.join(DB))?;
        sync_directory(&dir)
    };
    let result =
        written.and_then(|()| replace().map_err(|error| io_error("renaming", &copy, &error)));
    if copy.exists() {
        return result
            .and(fs::remove_file(&copy).map_err(|error| io_error("removing", &copy, &error)));
    }
    result
}
