//! The place where backups are kept: named files that appear completely or not at all.

use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;

use crate::bucket::{Bucket, BucketOptions, ListedObject};
use crate::database::{self, BoltInput};
use crate::encryption::{Identities, Recipients};
use crate::error::{Error, ReadFailure};
use crate::manifest::Manifest;
use crate::names::{manifest_name, split_number};
use crate::pending::{PendingFile, sync_parent};
use crate::snapshot_file;

/// A manifest contains one key, with up to four characters for each byte. This limit allows the
/// largest requests that etcd recommends, 10 MiB.
pub(crate) const MANIFEST_BYTES_MAX: usize = 48 << 20;

/// The pauses between attempts to reserve a restore. Another machine syncs its file in their sum.
const RESERVE_RETRY_DELAYS: [Duration; 20] = [Duration::from_millis(250); 20];

/// An unfinished file that has not changed for this long is removed even if it is locked. NFS can
/// keep the lock of a dead machine.
const ABANDONED_AFTER: Duration = Duration::from_hours(6);

/// The name of each unfinished file begins with this text.
const UNFINISHED_PREFIX: &str = "backup-next";

/// A directory, or a prefix in a bucket.
pub struct BackupStore {
    location: StoreLocation,
    pub(crate) recipients: Recipients,
    identities: Identities,
    scratch: Option<PathBuf>,
}

enum StoreLocation {
    Directory(PathBuf),
    Bucket(Bucket),
    Snapshot(PathBuf),
}

impl BackupStore {
    /// A store in a directory. The first backup creates the directory, but not its parents.
    pub fn directory(path: PathBuf) -> Self {
        Self::new(StoreLocation::Directory(path))
    }

    /// A store whose only backup is a snapshot file. It can only be read.
    pub fn snapshot(path: PathBuf) -> Self {
        Self::new(StoreLocation::Snapshot(path))
    }

    /// A store at `bucket` or `bucket/prefix`. The bucket must exist. The scheme is `s3`, or `gs`
    /// and `az` with the features `gcs` and `azure`.
    pub fn in_bucket(scheme: &str, location: &str, options: &BucketOptions) -> Result<Self, Error> {
        Ok(Self::new(StoreLocation::Bucket(Bucket::new(scheme, location, options)?)))
    }

    /// The same store, whose new backups are encrypted.
    #[must_use]
    pub fn with_recipients(self, recipients: Recipients) -> Self {
        Self { recipients, ..self }
    }

    /// The same store, whose encrypted backups can be read.
    #[must_use]
    pub fn with_identities(self, identities: Identities) -> Self {
        Self { identities, ..self }
    }

    /// The same store, with its temporary files in this directory instead of the system's. Each
    /// backup is completed there first, so a store that hangs holds up no stream of the member.
    #[must_use]
    pub fn with_scratch(self, directory: PathBuf) -> Self {
        Self { scratch: Some(directory), ..self }
    }

    /// What an encrypted backup has of the cluster's authorities; empty if it has nothing. This
    /// fails without the right private key.
    pub fn decrypt_cas(&self, backup: &Manifest) -> Result<String, Error> {
        let Some(encryption) = &backup.encryption else { return Ok(String::new()) };
        self.identities
            .unseal(&encryption.authorities)
            .map_err(|error| decrypt_error(backup, &error))
    }

    /// Records that `owner` restores a cluster that follows this backup. If another one was first,
    /// returns that owner and the address of its record.
    pub async fn reserve_restore(
        &self,
        backup: &Manifest,
        owner: &str,
    ) -> Result<Option<(String, String)>, Error> {
        let name = reservation_name(backup);
        let (mut delays, mut failure) = (RESERVE_RETRY_DELAYS.into_iter(), None);
        loop {
            match (self.read(&name).await, delays.next()) {
                (Ok(existing), _) if existing == owner.as_bytes() => return Ok(None),
                (Ok(existing), _) => {
                    return Ok(Some((existing.escape_ascii().to_string(), self.describe(&name))));
                }
                (Err(error), None) => return Err(failure.unwrap_or(error)),
                (Err(_), Some(delay)) => {
                    failure = self.create(&name, owner.into()).await.err();
                    tokio::time::sleep(delay).await;
                }
            }
        }
    }

    /// Checks that files can be written. No other caller may use the same `id` at the same time.
    pub async fn check_writable(&self, id: &str) -> Result<(), Error> {
        let name = format!("write-test-{id}");
        self.create(&name, Vec::new()).await?;
        // A bucket's credentials need no permission to delete.
        self.delete(&name).await.or_else(|error| self.bucket().map(drop).ok_or(error))
    }

    /// The numbers of the backups that one of these peer URLs has
    /// [reserved](Self::reserve_restore).
    pub(crate) async fn reservations_of(&self, urls: &[String]) -> Result<Vec<u64>, Error> {
        let mut numbers = Vec::new();
        for ListedObject { name, .. } in self.list("restore-").await? {
            let Some((number, digest)) = name.trim_start_matches("restore-").split_once('-') else {
                continue;
            };
            if let (Ok(number), 12) = (number.parse::<u64>(), digest.len()) {
                let owner = self.read(&name).await?;
                numbers.extend(urls.iter().any(|url| url.as_bytes() == owner).then_some(number));
            }
        }
        Ok(numbers)
    }

    /// Removes the unfinished files of processes that have died. The new `staged` file shows the
    /// time of the file server, whose clock may differ from this one.
    pub(crate) async fn remove_abandoned(&self, staged: &PendingFile) -> Result<(), Error> {
        let StoreLocation::Directory(path) = &self.location else { return Ok(()) };
        let now = modified(staged.path()).map_err(Error::file("read", staged.path()))?;
        for ListedObject { name, .. } in self.list("backup-").await? {
            // Release 0.1.4 names an unfinished manifest after its number.
            let is_unfinished = name.starts_with(UNFINISHED_PREFIX) && name.ends_with(".part")
                || split_number(&name).is_some_and(|(_, end)| end == ".json.part");
            if is_unfinished && is_abandoned(&path.join(&name), now) {
                self.delete(&name).await?;
            }
        }
        Ok(())
    }

    fn new(location: StoreLocation) -> Self {
        let (recipients, identities) = Default::default();
        Self { location, recipients, identities, scratch: None }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        !self.recipients.names.is_empty()
    }

    fn temporary(&self) -> Result<PendingFile, Error> {
        PendingFile::create_in(&self.scratch.clone().unwrap_or_else(std::env::temp_dir))
    }

    /// A file for the plain data of the next backup, unless that goes straight to the staged file.
    pub(crate) fn draft(&self) -> Result<Option<PendingFile>, Error> {
        let needs_draft = self.is_encrypted() || self.scratch.is_some() && self.bucket().is_none();
        needs_draft.then(|| self.temporary()).transpose()
    }

    pub(crate) fn bucket(&self) -> Option<&Bucket> {
        if let StoreLocation::Bucket(bucket) = &self.location { Some(bucket) } else { None }
    }

    /// The quoted address of a file, for messages.
    pub(crate) fn describe(&self, name: &str) -> String {
        match &self.location {
            StoreLocation::Directory(path) => format!("{:?}", path.join(name)),
            StoreLocation::Bucket(bucket) => bucket.describe(name),
            StoreLocation::Snapshot(path) => format!("{path:?}"),
        }
    }

    /// Lists the files whose names start with a prefix. Those of a directory have no times.
    pub(crate) async fn list(&self, prefix: &str) -> Result<Vec<ListedObject>, Error> {
        let listed = |entry: DirEntry| ListedObject {
            name: entry.file_name().display().to_string(),
            written_s: 0,
            bytes: fs::metadata(entry.path()).ok().map(|metadata| metadata.len()),
        };
        let mut files: Vec<ListedObject> = match &self.location {
            StoreLocation::Directory(path) => fs::read_dir(path)
                .and_then(|entries| entries.map(|entry| entry.map(listed)).collect())
                .map_err(Error::file("list", path))?,
            StoreLocation::Bucket(bucket) => bucket.list(prefix).await?,
            StoreLocation::Snapshot(_) => [manifest_name(1), snapshot_file::DATA_NAME.to_owned()]
                .map(|name| ListedObject { name, written_s: 0, bytes: None })
                .into(),
        };
        files.retain(|file| file.name.starts_with(prefix));
        Ok(files)
    }

    /// Reads a manifest.
    pub(crate) async fn read(&self, name: &str) -> Result<Bytes, Error> {
        match &self.location {
            StoreLocation::Directory(path) => {
                let (path, mut bytes) = (path.join(name), Vec::new());
                File::open(&path)
                    .and_then(|file| file.take(MANIFEST_BYTES_MAX as u64).read_to_end(&mut bytes))
                    .map_err(Error::file("read", &path))?;
                Ok(bytes.into())
            }
            StoreLocation::Bucket(bucket) => bucket.get(name).await,
            StoreLocation::Snapshot(path) => Ok(snapshot_file::manifest(path)?.encode().into()),
        }
    }

    /// Writes a small file. Fails if it exists, except on a server without conditions.
    pub(crate) async fn create(&self, name: &str, bytes: Vec<u8>) -> Result<(), Error> {
        match &self.location {
            StoreLocation::Directory(path) => {
                let file = create_pending(path)?;
                file.append(&bytes)?;
                file.publish(&path.join(name))
            }
            StoreLocation::Bucket(bucket) => bucket.create(name, bytes.into()).await,
            StoreLocation::Snapshot(path) => Err(read_only(path)),
        }
    }

    /// Creates a local file for the data of the next backup.
    pub(crate) fn stage(&self) -> Result<PendingFile, Error> {
        let StoreLocation::Directory(path) = &self.location else { return self.temporary() };
        if !path.is_dir() {
            let created = DirBuilder::new().mode(0o700).create(path);
            created.map_err(Error::file("create the directory", path))?;
        }
        // An attempt that was killed, or the operator, may just have created the directory.
        home::sync_ancestors(path).map_err(Error::file("fsync the path of", path))?;
        create_pending(path)
    }

    /// Stores a file from [`stage`](Self::stage) as the data of a backup.
    pub(crate) async fn put(&self, backup: &Manifest, data: PendingFile) -> Result<(), Error> {
        match &self.location {
            StoreLocation::Directory(path) => data.publish(&path.join(&backup.file)),
            StoreLocation::Bucket(bucket) => bucket.upload(&backup.file, &data, backup.bytes).await,
            StoreLocation::Snapshot(path) => Err(read_only(path)),
        }
    }

    /// Opens the data of a backup. The reader keeps a copy open after its name has been removed.
    pub(crate) async fn open(&self, backup: &Manifest) -> Result<BoltInput, Error> {
        // A wrong key shows before the download.
        self.decrypt_cas(backup)?;
        let ((path, _copy), name) = (self.fetch(backup).await?, self.describe(&backup.file));
        if backup.encryption.is_none() {
            return BoltInput::open(&path, name);
        }
        let plaintext = self.temporary()?;
        self.identities
            .decrypt(&path, &plaintext)
            .await
            .map_err(|error| decrypt_error(backup, &error))?;
        BoltInput::open(plaintext.path(), name)
    }

    /// Compares the data of a backup with the manifest. Returns its path, and the copy if that is
    /// one.
    pub(crate) async fn fetch(
        &self,
        backup: &Manifest,
    ) -> Result<(PathBuf, Option<PendingFile>), ReadFailure> {
        let (path, copy) = match &self.location {
            StoreLocation::Directory(path) => (path.join(&backup.file), None),
            StoreLocation::Snapshot(path) => (path.clone(), None),
            StoreLocation::Bucket(bucket) => {
                let copy = self.temporary()?;
                bucket.download(&backup.file, &copy, backup.bytes).await?;
                (copy.path().to_owned(), Some(copy))
            }
        };
        let name = self.describe(&backup.file);
        let damaged =
            |reason| Err(ReadFailure::Damaged(Error::new(format!("{name} is damaged: {reason}"))));
        let length = path.metadata().map_err(Error::file("read", &path))?.len();
        if length != backup.bytes {
            return damaged(format!("it has {length} bytes instead of {}", backup.bytes));
        }
        let is_intact = match backup.encryption {
            Some(_) => database::file_digest(&path).await?.1 == backup.sha256,
            None => database::has_digest(&path, &backup.sha256).await?,
        };
        if !is_intact {
            return damaged("its SHA-256 differs from the one in its manifest".to_owned());
        }
        Ok((path, copy))
    }

    /// Deletes a file if it exists. A power failure keeps the order of deletions.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), Error> {
        match &self.location {
            StoreLocation::Directory(path) => match fs::remove_file(path.join(name)) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => {
                    removed.map_err(Error::file("remove", &path.join(name)))?;
                    sync_parent(&path.join(name))
                }
            },
            StoreLocation::Bucket(bucket) => bucket.delete(name).await,
            StoreLocation::Snapshot(path) => Err(read_only(path)),
        }
    }
}

/// The name of the record of [`BackupStore::reserve_restore`].
fn reservation_name(backup: &Manifest) -> String {
    format!("restore-{}-{:.12}", backup.number, backup.sha256)
}

fn read_only(snapshot: &Path) -> Error {
    Error::new(format!("{snapshot:?} is a snapshot file, and no backup target"))
}

fn modified(path: &Path) -> std::io::Result<SystemTime> {
    path.metadata()?.modified()
}

fn is_abandoned(unfinished: &Path, now: SystemTime) -> bool {
    let age = modified(unfinished).ok().and_then(|time| now.duration_since(time).ok());
    age > Some(ABANDONED_AFTER)
        || File::options().write(true).open(unfinished).is_ok_and(|file| file.try_lock().is_ok())
}

/// Creates a file with a name of its own, so that no other process can block it with a lock. A file
/// of root goes to the owner of the directory, whose next backup must read it.
fn create_pending(directory: &Path) -> Result<PendingFile, Error> {
    let name = format!("{UNFINISHED_PREFIX}-{:016x}", fastrand::u64(..));
    let file = PendingFile::for_target(&directory.join(name))?;
    if let (Ok(created), Ok(parent)) = (file.file().metadata(), directory.metadata())
        && created.uid() == 0
    {
        // Some file systems have no owners, and the backup is sound without one.
        drop(fchown(file.file(), Some(parent.uid()), None));
    }
    Ok(file)
}

fn decrypt_error(backup: &Manifest, error: &std::io::Error) -> Error {
    if error.raw_os_error().is_some() {
        return Error::io(error, format!("could not copy backup {}: {error}", backup.number));
    }
    // A key that resists quantum computers has 2,000 characters.
    let recipients: Vec<_> = backup.recipients().iter().map(|key| format!("{key:.62}")).collect();
    Error::new(format!(
        "backup {} is encrypted to {}: {error}",
        backup.number,
        recipients.join(", ")
    ))
}
