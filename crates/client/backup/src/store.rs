//! The place where backups are kept: named files that appear completely or not at all.

use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use bytes::Bytes;

use crate::bucket::{Bucket, BucketOptions, Listed};
use crate::database::{self, Input};
use crate::error::Error;
use crate::manifest::Manifest;
use crate::pending::{PendingFile, sync_parent};

/// A manifest contains one key, with up to four characters for each byte. This limit allows the
/// largest requests that etcd recommends, 10 MiB.
pub(crate) const MANIFEST_BYTES_MAX: usize = 48 << 20;

/// A directory, or a prefix in a bucket.
pub struct Store(StoreLocation);

enum StoreLocation {
    Directory(PathBuf),
    Bucket(Bucket),
}

impl Store {
    /// A store in a directory. The first backup creates the directory, but not its parents.
    pub fn directory(path: PathBuf) -> Self {
        Self(StoreLocation::Directory(path))
    }

    /// A store at `bucket` or `bucket/prefix`. The bucket must exist. The scheme is `s3`, or `gs`
    /// and `az` with the features `gcs` and `azure`.
    pub fn in_bucket(scheme: &str, location: &str, options: &BucketOptions) -> Result<Self, Error> {
        Ok(Self(StoreLocation::Bucket(Bucket::new(scheme, location, options)?)))
    }

    pub(crate) fn bucket(&self) -> Option<&Bucket> {
        if let StoreLocation::Bucket(bucket) = &self.0 { Some(bucket) } else { None }
    }

    /// The quoted address of a file, for messages.
    pub(crate) fn describe(&self, name: &str) -> String {
        match &self.0 {
            StoreLocation::Directory(path) => format!("{:?}", path.join(name)),
            StoreLocation::Bucket(bucket) => bucket.describe(name),
        }
    }

    /// Lists the files. Those of a directory have no times.
    pub(crate) async fn list(&self) -> Result<Vec<Listed>, Error> {
        let listed = |entry: DirEntry| Listed {
            name: entry.file_name().display().to_string(),
            written_s: 0,
        };
        match &self.0 {
            StoreLocation::Directory(path) => fs::read_dir(path)
                .and_then(|entries| entries.map(|entry| entry.map(listed)).collect())
                .map_err(Error::file("list", path)),
            StoreLocation::Bucket(bucket) => bucket.list().await,
        }
    }

    /// Reads a manifest.
    pub(crate) async fn read(&self, name: &str) -> Result<Bytes, Error> {
        match &self.0 {
            StoreLocation::Directory(path) => {
                let (path, mut bytes) = (path.join(name), Vec::new());
                File::open(&path)
                    .and_then(|file| file.take(MANIFEST_BYTES_MAX as u64).read_to_end(&mut bytes))
                    .map_err(Error::file("read", &path))?;
                Ok(bytes.into())
            }
            StoreLocation::Bucket(bucket) => bucket.get(name).await,
        }
    }

    /// Writes a small file. Fails if it exists, except on a server without conditions.
    pub(crate) async fn create(&self, name: &str, bytes: Vec<u8>) -> Result<(), Error> {
        match &self.0 {
            StoreLocation::Directory(path) => {
                let file = PendingFile::beside(&path.join(name))?;
                file.append(&bytes)?;
                file.publish(&path.join(name))
            }
            StoreLocation::Bucket(bucket) => bucket.create(name, bytes.into()).await,
        }
    }

    /// Creates a local file for the data of the next backup.
    pub(crate) fn stage(&self) -> Result<PendingFile, Error> {
        let StoreLocation::Directory(path) = &self.0 else { return PendingFile::temporary() };
        if !path.is_dir() {
            let created = DirBuilder::new().mode(0o700).create(path);
            created.map_err(Error::file("create the directory", path))?;
        }
        // An attempt that was killed, or the operator, may just have created the directory.
        home::sync_ancestors(path).map_err(Error::file("fsync the path of", path))?;
        PendingFile::beside(&path.join("backup-next"))
    }

    /// Stores a file from [`stage`](Self::stage) as the data of a backup.
    pub(crate) async fn put(&self, backup: &Manifest, data: PendingFile) -> Result<(), Error> {
        match &self.0 {
            StoreLocation::Directory(path) => data.publish(&path.join(&backup.file)),
            StoreLocation::Bucket(bucket) => bucket.upload(&backup.file, &data, backup.bytes).await,
        }
    }

    /// Opens the data of a backup, and compares it with the manifest.
    pub(crate) async fn open(&self, backup: &Manifest) -> Result<Input, Error> {
        // The reader keeps the copy open after its name has been removed.
        let copy;
        let path = match &self.0 {
            StoreLocation::Directory(path) => path.join(&backup.file),
            StoreLocation::Bucket(bucket) => {
                copy = PendingFile::temporary()?;
                bucket.download(&backup.file, &copy, backup.bytes).await?;
                copy.path().to_owned()
            }
        };
        let name = self.describe(&backup.file);
        let damaged = |why| Err(Error(format!("{name} is damaged: {why}")));
        let length = path.metadata().map_err(Error::file("read", &path))?.len();
        if length != backup.bytes {
            return damaged(format!("it has {length} bytes instead of {}", backup.bytes));
        }
        if !database::has_digest(&path, &backup.sha256).await? {
            return damaged("its SHA-256 differs from the one in its manifest".to_owned());
        }
        Input::open(&path, name)
    }

    /// Deletes a file if it exists. A power failure keeps the order of deletions.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), Error> {
        match &self.0 {
            StoreLocation::Directory(path) => match fs::remove_file(path.join(name)) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => {
                    removed.map_err(Error::file("remove", &path.join(name)))?;
                    sync_parent(&path.join(name))
                }
            },
            StoreLocation::Bucket(bucket) => bucket.delete(name).await,
        }
    }
}
