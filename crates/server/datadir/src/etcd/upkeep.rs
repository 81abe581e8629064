//! Defragmenting and migrating the data directory of a stopped member, of etcdd or of etcd.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use backend::Fault;
use bytes::Bytes;
use home::Lockable;
use state::Version;
use state::database::{META, STORAGE_VERSION, TERM};

use super::database::{self, Database, NEWEST, release};
use super::{DB, is_used_by_etcd, snap_folder};
use crate::convert::Stopped;
use crate::directory::{refused, sync_directory};
use crate::{Error, Parts};

/// Returns the space of compacted history to the file system.
///
/// # Errors
///
/// [`Error::InUse`] if a server uses the directory. Otherwise it has no data or is damaged, or the
/// disk fails. Its content is unchanged then.
pub fn defragment(parts: &Parts, root: &Path) -> Result<(), Error> {
    if is_used_by_etcd(root)? {
        return rewrite(root, |_| {});
    }
    let Stopped { chosen, engine, .. } = Stopped::find(parts, root, None)?;
    // Opening would create a missing engine, and hide its loss.
    fs::metadata(&engine).map_err(|error| refused("stat", &engine, &error))?;
    match chosen.engine.open_for_tools(&engine) {
        Err(Fault::Locked { .. }) => Err(Error::InUse(engine)),
        backend => Ok(backend?.defragment()?),
    }
}

/// A change of the storage version, which lets an older etcd open a directory of a newer one.
#[derive(Clone, Debug)]
pub struct Migration {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The major and the minor version of the etcd that is to open it.
    pub target: (u16, u16),
    /// Whether the version is also set if that etcd may not understand the data.
    pub forces: bool,
}

/// The result of a [`Migration`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Migrated {
    /// The directory already had the version.
    Unchanged,
    /// The directory has the new version.
    Updated,
    /// The version was set in spite of this error.
    Forced(Error),
}

impl Migration {
    /// Changes the version. A directory of etcdd always has the newest one.
    ///
    /// # Errors
    ///
    /// As [`defragment`], or the data does not suit the version.
    pub fn run(&self, parts: &Parts) -> Result<Migrated, Error> {
        let root = &self.data_dir;
        let target = Version { major: self.target.0, minor: self.target.1, patch: 0 };
        if !is_used_by_etcd(root)? {
            let root = Stopped::find(parts, root, None)?.root;
            check_known(target)?;
            return (target == NEWEST).then_some(Migrated::Unchanged).ok_or_else(|| {
                Error::DataDir(format!(
                    "{} is a directory of etcdd, which has no older storage version: etcdutl \
                     convert --to etcd writes one for every etcd from 3.4 on",
                    root.display()
                ))
            });
        }
        let current = storage_version(root)?;
        if current == target {
            return Ok(Migrated::Unchanged);
        }
        // The log needs no check, because etcd 3.5 knows all entries that 3.6 and 3.7 write.
        let migrated = match check_known(current.max(target)) {
            Ok(()) => Migrated::Updated,
            Err(error) if self.forces => Migrated::Forced(error),
            Err(error) => return Err(error),
        };
        rewrite(root, |meta| {
            meta.remove(STORAGE_VERSION);
            if target >= release(6) {
                meta.insert(STORAGE_VERSION.into(), target.to_string().into());
            }
        })?;
        Ok(migrated)
    }
}

fn storage_version(root: &Path) -> Result<Version, Error> {
    let (database, _lock) = open_alone(root)?;
    match database.version(META, STORAGE_VERSION)? {
        Some(version) => Ok(version),
        None if database.reader.get(META.as_bytes(), TERM)?.is_some() => Ok(release(5)),
        None => Err(Error::DataDir("missing term information".to_owned())),
    }
}

fn check_known(version: Version) -> Result<(), Error> {
    if version <= NEWEST {
        return Ok(());
    }
    let text = format!("cannot create migration plan: version \"{version}\" is not supported");
    Err(Error::DataDir(text))
}

/// Opens etcd's database with the lock that etcd takes.
fn open_alone(root: &Path) -> Result<(Database, Lockable), Error> {
    let path = snap_folder(root).join(DB);
    let lock = File::open(&path).map_err(|error| refused("opening", &path, &error))?;
    let lock = Lockable::from(lock);
    match lock.try_lock() {
        Ok(()) => Ok((Database::of_any_version(&path)?, lock)),
        Err(TryLockError::WouldBlock) => Err(Error::InUse(path)),
        Err(TryLockError::Error(error)) => Err(refused("locking", &path, &error)),
    }
}

/// Replaces etcd's database atomically by a copy without free pages. `change` edits its bucket
/// `meta`.
fn rewrite(root: &Path, change: impl FnOnce(&mut BTreeMap<Bytes, Bytes>)) -> Result<(), Error> {
    let (Database { reader, .. }, lock) = open_alone(root)?;
    let folder = snap_folder(root);
    let mut meta = reader.records(META.as_bytes())?.collect::<Result<_, _>>()?;
    change(&mut meta);
    // If a crash leaves the copy, etcd removes it because of its name.
    let copy = folder.join("tmp.db");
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
        // The user of etcd must still own the file if an administrator runs this.
        let owner = lock.metadata()?;
        if owner.uid() != fs::metadata(&copy)?.uid() {
            chown(&copy, Some(owner.uid()), Some(owner.gid()))?;
        }
        fs::rename(&copy, folder.join(DB))?;
        sync_directory(&folder)
    };
    let done = written.and_then(|()| replace().map_err(|error| refused("renaming", &copy, &error)));
    if copy.exists() {
        return done
            .and(fs::remove_file(&copy).map_err(|error| refused("removing", &copy, &error)));
    }
    done
}
