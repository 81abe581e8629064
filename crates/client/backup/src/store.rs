//! The storage for backups, which is a directory or a prefix in an object storage bucket. Files
//! appear in it atomically.
//!
//! Each backup has a JSON manifest and a data file, which can be encrypted (`encryption.rs`).

use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use rustix::fs::{Mode, OFlags};

use crate::bucket::{Bucket, BucketOptions, ListedObject};
use crate::database::{self, BoltInput};
use crate::encryption::{Identities, Recipients};
use crate::error::{Error, ReadFailure};
use crate::manifest::Manifest;
use crate::names::{PREFIX, split_number};
use crate::pending::{PendingFile, sync_parent};
use crate::{flat, snapshot_file};

/// The size limit for a manifest. One from an earlier release contains an etcd key, encoded with up
/// to four characters per byte. This limit fits a key of 10 MiB, the largest request size that etcd
/// recommends.
pub(crate) const MANIFEST_BYTES_MAX: usize = 48 << 20;

/// The delays between attempts to reserve a restore. In total, they give another host enough time
/// to fsync its reservation.
const RESERVE_RETRY_DELAYS: [Duration; 20] = [Duration::from_millis(250); 20];

/// An unfinished file that has not changed for this long is removed even if it is locked, because
/// NFS can keep the lock of a dead host.
const ABANDONED_AFTER: Duration = Duration::from_hours(6);

/// The name prefix of unfinished files.
const UNFINISHED_PREFIX: &str = "backup-next";

/// A place where backups are stored: a directory, or a prefix in a bucket.
pub struct BackupStore {
    location: StoreLocation,
    pub(crate) recipients: Recipients,
    identities: Identities,
    scratch_dir: Option<PathBuf>,
}

enum StoreLocation {
    Directory(PathBuf),
    Bucket(Bucket),
    Snapshot(PathBuf),
}

impl BackupStore {
    /// Creates a store in a directory. The first backup creates the directory, but not its parents.
    pub fn directory(path: PathBuf) -> Self {
        Self::new(StoreLocation::Directory(path))
    }

    /// Creates a read-only store whose only backup is a snapshot file.
    pub fn snapshot(path: PathBuf) -> Self {
        Self::new(StoreLocation::Snapshot(path))
    }

    /// Creates a store at `bucket` or `bucket/prefix`. The bucket must exist. The scheme is `s3`,
    /// or `gs` and `az` with the `gcs` and `azure` features.
    pub fn in_bucket(scheme: &str, location: &str, options: &BucketOptions) -> Result<Self, Error> {
        Ok(Self::new(StoreLocation::Bucket(Bucket::new(scheme, location, options)?)))
    }

    /// Sets the public keys to which new backups are encrypted.
    #[must_use]
    pub fn with_recipients(self, recipients: Recipients) -> Self {
        Self { recipients, ..self }
    }

    /// Sets the private keys with which encrypted backups are read.
    #[must_use]
    pub fn with_identities(self, identities: Identities) -> Self {
        Self { identities, ..self }
    }

    /// Sets the directory for temporary files, instead of the system's. Each backup is completed
    /// there first, so that a hung store does not stall the member's snapshot or watch stream.
    #[must_use]
    pub fn with_scratch(self, directory: PathBuf) -> Self {
        Self { scratch_dir: Some(directory), ..self }
    }

    /// Decrypts the cluster's CA certificates and keys from a backup's manifest. Returns an empty
    /// string if the backup has none. Fails without the right private key.
    pub fn decrypt_cas(&self, backup: &Manifest) -> Result<String, Error> {
        let Some(encryption) = &backup.encryption else { return Ok(String::new()) };
        self.identities
            .decrypt_text(&encryption.authorities)
            .map_err(|error| decrypt_error(backup, &error))
    }

    /// Reserves the restore of this backup for `owner`, by creating a reservation file in the
    /// store. Returns `None` on success. If another owner has reserved the backup first, returns
    /// that owner and the location of its reservation.
    pub async fn reserve_restore(
        &self,
        backup: &Manifest,
        owner: &str,
    ) -> Result<Option<(String, String)>, Error> {
        let name = reservation_name(backup);
        let mut delays = RESERVE_RETRY_DELAYS.into_iter();
        let mut create_error = None;
        loop {
            match (self.read(&name).await, delays.next()) {
                (Ok(existing), _) if existing == owner.as_bytes() => return Ok(None),
                (Ok(existing), _) => {
                    return Ok(Some((existing.escape_ascii().to_string(), self.describe(&name))));
                }
                (Err(error), None) => return Err(create_error.unwrap_or(error)),
                (Err(_), Some(delay)) => {
                    create_error = self.create(&name, owner.into()).await.err();
                    tokio::time::sleep(delay).await;
                }
            }
        }
    }

    /// Checks that files can be written. No other caller may use the same `id` at the same time.
    pub async fn check_writable(&self, id: &str) -> Result<(), Error> {
        let name = format!("write-test-{id}");
        self.create(&name, Vec::new()).await?;
        // In a bucket, ignore a failed deletion, because backup credentials do not need permission
        // to delete.
        self.delete(&name).await.or_else(|error| self.bucket().map(drop).ok_or(error))
    }

    /// Removes the unfinished files of dead processes. The current time is taken from the
    /// modification time of the newly created `staged` file, because a file server's clock may
    /// differ from the local one.
    pub(crate) async fn remove_abandoned(&self, staged: &PendingFile) -> Result<(), Error> {
        let StoreLocation::Directory(path) = &self.location else { return Ok(()) };
        let now = modification_time(staged.path()).map_err(Error::file("read", staged.path()))?;
        for ListedObject { name, .. } in self.list(PREFIX).await? {
            // Release 0.1.4 uses the name `backup-NUMBER.json.part` for an unfinished manifest.
            let is_unfinished = name.starts_with(UNFINISHED_PREFIX) && name.ends_with(".part")
                || split_number(&name).is_some_and(|(_, suffix)| suffix == ".json.part");
            if is_unfinished && is_abandoned(&path.join(&name), now) {
                self.delete(&name).await?;
            }
        }
        Ok(())
    }

    fn new(location: StoreLocation) -> Self {
        let (recipients, identities) = Default::default();
        Self { location, recipients, identities, scratch_dir: None }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        !self.recipients.encoded_keys.is_empty()
    }

    fn create_temporary(&self) -> Result<PendingFile, Error> {
        PendingFile::create_in(&self.scratch_dir.clone().unwrap_or_else(std::env::temp_dir))
    }

    /// Creates a *draft*: a temporary file for the unencrypted data of the next backup. Returns
    /// `None` if the data can be written directly to the [staging file](Self::create_staging_file).
    pub(crate) fn create_draft(&self) -> Result<Option<PendingFile>, Error> {
        let needs_draft =
            self.is_encrypted() || self.scratch_dir.is_some() && self.bucket().is_none();
        needs_draft.then(|| self.create_temporary()).transpose()
    }

    pub(crate) fn bucket(&self) -> Option<&Bucket> {
        if let StoreLocation::Bucket(bucket) = &self.location { Some(bucket) } else { None }
    }

    /// Returns the absolute path or the URL of the store.
    pub(crate) fn location(&self) -> String {
        match &self.location {
            StoreLocation::Directory(path) if let Ok(path) = path.canonicalize() => {
                path.display().to_string()
            }
            _ => self.describe(""),
        }
    }

    /// Returns the quoted path or URL of a file, for messages.
    pub(crate) fn describe(&self, name: &str) -> String {
        match &self.location {
            StoreLocation::Directory(path) => format!("{:?}", path.join(name)),
            StoreLocation::Bucket(bucket) => bucket.describe(name),
            StoreLocation::Snapshot(path) => format!("{path:?}"),
        }
    }

    /// Lists the files and directories whose paths start with `prefix`, without descending into
    /// the directories.
    pub(crate) async fn list(&self, prefix: &str) -> Result<Vec<ListedObject>, Error> {
        match &self.location {
            StoreLocation::Directory(path) => list_directory(path, prefix),
            StoreLocation::Bucket(bucket) => bucket.list(prefix).await,
            StoreLocation::Snapshot(_) => {
                let names = [flat::manifest_path(1), snapshot_file::DATA_FILE_NAME.to_owned()];
                Ok(names.map(|name| ListedObject { name, bytes: None }).into())
            }
        }
    }

    pub(crate) async fn exists(&self, name: &str) -> Result<bool, Error> {
        match &self.location {
            StoreLocation::Directory(path) => {
                fs::exists(path.join(name)).map_err(Error::file("find", &path.join(name)))
            }
            StoreLocation::Bucket(bucket) => bucket.exists(name).await,
            StoreLocation::Snapshot(_) => Ok(name == flat::manifest_path(1)),
        }
    }

    /// Reads a small file, such as a manifest.
    pub(crate) async fn read(&self, name: &str) -> Result<Bytes, Error> {
        match &self.location {
            StoreLocation::Directory(path) => {
                let path = path.join(name);
                let mut bytes = Vec::new();
                File::open(&path)
                    .and_then(|file| file.take(MANIFEST_BYTES_MAX as u64).read_to_end(&mut bytes))
                    .map_err(Error::file("read", &path))?;
                Ok(bytes.into())
            }
            StoreLocation::Bucket(bucket) => bucket.get(name).await,
            StoreLocation::Snapshot(path) => Ok(snapshot_file::manifest(path)?.encode().into()),
        }
    }

    /// Writes a small file. Fails if it exists, except on a server without conditional writes.
    pub(crate) async fn create(&self, name: &str, bytes: Vec<u8>) -> Result<(), Error> {
        match &self.location {
            StoreLocation::Directory(path) => {
                let file = create_pending(path)?;
                file.append(&bytes)?;
                file.persist_new(&path.join(name))
            }
            StoreLocation::Bucket(bucket) => bucket.create(name, bytes.into()).await,
            StoreLocation::Snapshot(path) => Err(read_only_error(path)),
        }
    }

    /// Writes a file whose content is always the same, unless it exists.
    pub(crate) async fn create_marker(&self, name: &str, content: &str) -> Result<(), Error> {
        match self.create(name, content.into()).await {
            Err(error) if !self.exists(name).await.is_ok_and(|exists| exists) => Err(error),
            _ => Ok(()),
        }
    }

    /// Creates the *staging file*: a local file for the final data of the next backup, to pass to
    /// [`put_data_file`](Self::put_data_file).
    pub(crate) fn create_staging_file(&self) -> Result<PendingFile, Error> {
        let StoreLocation::Directory(path) = &self.location else { return self.create_temporary() };
        if !path.is_dir() {
            let created = DirBuilder::new().mode(0o700).create(path);
            created.map_err(Error::file("create the directory", path))?;
        }
        // Fsync the directory's ancestors even if it already existed, because a killed attempt or
        // the operator may have just created it.
        home::sync_ancestors(path).map_err(Error::file("fsync the path of", path))?;
        create_pending(path)
    }

    /// Stores a staging file as the data file of `backup`.
    pub(crate) async fn put_data_file(
        &self,
        backup: &Manifest,
        data: PendingFile,
    ) -> Result<(), Error> {
        match &self.location {
            StoreLocation::Directory(path) => {
                let file = path.join(&backup.file);
                let chain = file.parent().expect("the file is in the target");
                if !chain.is_dir() {
                    let created = DirBuilder::new().mode(0o700).create(chain);
                    created.map_err(Error::file("create the directory", chain))?;
                    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                    let opened = rustix::fs::open(chain, flags, Mode::empty());
                    let opened = opened.map_err(|it| Error::file("open", chain)(it.into()))?;
                    inherit_owner(&opened.into(), path);
                    sync_parent(chain)?;
                }
                data.persist_new(&file)
            }
            StoreLocation::Bucket(bucket) => bucket.upload(&backup.file, &data, backup.bytes).await,
            StoreLocation::Snapshot(path) => Err(read_only_error(path)),
        }
    }

    /// Opens the data file of a backup, after verifying and decrypting it. If that needs a
    /// temporary copy, the copy is unlinked on return, but stays open in the reader.
    pub(crate) async fn open(&self, backup: &Manifest) -> Result<BoltInput, Error> {
        let (path, _copy) = self.fetch_verified(backup).await?;
        let name = self.describe(&backup.file);
        if backup.encryption.is_none() {
            return BoltInput::open(&path, name);
        }
        let plaintext = self.create_temporary()?;
        self.identities
            .decrypt(&path, &plaintext)
            .await
            .map_err(|error| decrypt_error(backup, &error))?;
        BoltInput::open(plaintext.path(), name)
    }

    /// Verifies a backup's data file against its manifest. Returns the file's local path, and the
    /// temporary copy if it had to be downloaded.
    pub(crate) async fn fetch_verified(
        &self,
        backup: &Manifest,
    ) -> Result<(PathBuf, Option<PendingFile>), ReadFailure> {
        let (path, copy) = match &self.location {
            StoreLocation::Directory(path) => (path.join(&backup.file), None),
            StoreLocation::Snapshot(path) => (path.clone(), None),
            StoreLocation::Bucket(bucket) => {
                let copy = self.create_temporary()?;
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
            Some(_) => database::length_and_sha256(&path).await?.1 == backup.sha256,
            None => database::has_digest(&path, &backup.sha256).await?,
        };
        if !is_intact {
            return damaged("its SHA-256 differs from the one in its manifest".to_owned());
        }
        Ok((path, copy))
    }

    /// Deletes a file if it exists. Each deletion is durable on return, so a power failure cannot
    /// reorder deletions.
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
            StoreLocation::Snapshot(path) => Err(read_only_error(path)),
        }
    }

    /// Deletes a directory if it exists and is empty. In a bucket, it ends with its last object.
    pub(crate) fn delete_directory(&self, name: &str) -> Result<(), Error> {
        let StoreLocation::Directory(path) = &self.location else { return Ok(()) };
        match fs::remove_dir(path.join(name)) {
            Err(it) if matches!(it.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) => {
                Ok(())
            }
            removed => removed.map_err(Error::file("remove", &path.join(name))),
        }
    }
}

/// Lists a local target like [`BackupStore::list`].
fn list_directory(target: &Path, prefix: &str) -> Result<Vec<ListedObject>, Error> {
    let (directory, name_prefix) = prefix.split_at(prefix.rfind('/').map_or(0, |it| it + 1));
    let path = if directory.is_empty() { target.to_owned() } else { target.join(directory) };
    let entries = match fs::read_dir(&path).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        // A prune may have deleted the chain since the target was listed.
        Err(error) if error.kind() == ErrorKind::NotFound && !directory.is_empty() => Vec::new(),
        entries => entries.map_err(Error::file("list", &path))?,
    };
    let to_listed = |entry: DirEntry| {
        let name = entry.file_name().into_string().ok().filter(|it| it.starts_with(name_prefix))?;
        let bytes = fs::metadata(entry.path()).ok().map(|metadata| metadata.len());
        Some(ListedObject { name: format!("{directory}{name}"), bytes })
    };
    Ok(entries.into_iter().filter_map(to_listed).collect())
}

/// Returns the name of the file that [`BackupStore::reserve_restore`] writes.
fn reservation_name(backup: &Manifest) -> String {
    format!("restore-{}-{:.12}", backup.number, backup.sha256)
}

/// Returns the error for an attempt to write to a store that is a plain snapshot file.
fn read_only_error(snapshot: &Path) -> Error {
    Error::new(format!("{snapshot:?} is a snapshot file, and no backup target"))
}

fn modification_time(path: &Path) -> io::Result<SystemTime> {
    path.metadata()?.modified()
}

/// Returns whether an unfinished file is very old, or is not locked by any process. An empty file
/// may be about to be locked.
fn is_abandoned(unfinished: &Path, now: SystemTime) -> bool {
    let age = modification_time(unfinished).ok().and_then(|time| now.duration_since(time).ok());
    age > Some(ABANDONED_AFTER)
        || unfinished.metadata().is_ok_and(|metadata| metadata.len() > 0)
            && File::options().write(true).open(unfinished).is_ok_and(|it| it.try_lock().is_ok())
}

/// Creates an unfinished file with a unique name, so that no other process can hold its lock.
fn create_pending(directory: &Path) -> Result<PendingFile, Error> {
    let name = format!("{UNFINISHED_PREFIX}-{:016x}", fastrand::u64(..));
    let file = PendingFile::for_target(&directory.join(name))?;
    inherit_owner(file.file(), directory);
    Ok(file)
}

/// If root has created `file`, transfers it to the owner of the target, who must be able to use it
/// during the next backup.
fn inherit_owner(file: &File, target: &Path) {
    if let (Ok(created), Ok(parent)) = (file.metadata(), target.metadata())
        && created.uid() == 0
        && parent.uid() != 0
    {
        // Ignore errors. Some file systems have no owners, and the backup is valid regardless.
        drop(fchown(file, Some(parent.uid()), None));
    }
}

fn decrypt_error(backup: &Manifest, error: &io::Error) -> Error {
    if error.raw_os_error().is_some() {
        return Error::io(error, format!("could not copy backup {}: {error}", backup.number));
    }
    // Abbreviate the keys, because a post-quantum key has 2,000 characters.
    let recipients: Vec<_> = backup.recipients().iter().map(|key| format!("{key:.62}")).collect();
    Error::new(format!(
        "backup {} is encrypted to {}: {error}",
        backup.number,
        recipients.join(", ")
    ))
}
