//! [`SledDatabase`], a wrapper that adds two things to `sled`: a sync that makes all data durable,
//! and a checksum over all records. This module also converts `sled` errors into [`Fault`], the
//! error type of the storage crates.

use std::collections::{BTreeMap, HashSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use home::{Fault, LockableFile, catch_damage, is_damage, sync_directory};
use parking_lot::Mutex;
use sled::{Batch, Config, Db, Error, Tree};

use crate::checksum::{self, RecordsChecksum};

/// The file that contains `sled`'s log. `sled` also locks it.
const LOG: &str = "db";
/// The directory for values that are too large for the log.
const BLOBS: &str = "blobs";
/// How long to wait for `sled`'s threads to close its files.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between checks of whether the files are closed.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// An open database.
///
/// # Invariants
///
/// - After this value has been dropped, the database can be opened again.
pub struct SledDatabase {
    /// `None` only during `drop`.
    database: Option<Db>,
    path: PathBuf,
    /// The names of the blob files that have already been synced. Blobs are immutable.
    synced_blobs: Mutex<HashSet<OsString>>,
    checksum: Mutex<RecordsChecksum>,
}

impl SledDatabase {
    /// Opens a database, or creates an empty one, and then verifies and syncs its content.
    /// `counter_key` is the key of a record that counts the batches.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Locked`] if the database is in use, [`Fault::Corrupt`] if it is damaged,
    /// and [`Fault::Io`] on an I/O error.
    pub fn open(path: &Path, cache_bytes: u64, counter_key: &'static [u8]) -> Result<Self, Fault> {
        let database = catch_damage(path, || {
            // Disable the periodic flush thread. Unsynced data may be lost anyway, and on a full
            // disk, a failed flush would stop a database that is only being read.
            let config = Config::default().path(path).cache_capacity(cache_bytes);
            let opened = config.flush_every_ms(None).open();
            opened.map_err(|error| fault("opening", path, &error))
        });
        // A failed open can leave `sled`'s lock held for a while.
        let database = database.inspect_err(|fault| {
            if !matches!(fault, Fault::Locked { .. }) {
                wait_until_closed(path);
            }
        })?;
        let synced_blobs = Mutex::default();
        let checksum = Mutex::new(RecordsChecksum::new(counter_key));
        let this = Self { database: Some(database), path: path.into(), synced_blobs, checksum };
        catch_damage(path, || this.verify())?;
        // The previous process may have exited before it synced. Also, `sled` has just replaced its
        // snapshot file without syncing the directory.
        this.sync()?;
        sync_directory(path)?;
        Ok(this)
    }

    /// Returns the database's directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the tree of records. Its methods may panic on damaged files: see [`catch_damage`].
    #[must_use]
    #[expect(clippy::missing_panics_doc, reason = "the database is open until `drop`")]
    pub fn tree(&self) -> &Tree {
        self.database.as_ref().expect("the database is open until `drop`")
    }

    /// Writes a batch atomically. A value of `None` deletes the key.
    ///
    /// # Errors
    ///
    /// Fails on a disk or data fault. It is then unknown what was written.
    pub fn apply(&self, changes: BTreeMap<Vec<u8>, Option<impl AsRef<[u8]>>>) -> Result<(), Fault> {
        let to_fault = |error| fault("writing", &self.path, &error);
        catch_damage(&self.path, || {
            let mut batch = Batch::default();
            let mut checksum = self.checksum.lock();
            for (key, value) in changes {
                let value = value.as_ref().map(AsRef::as_ref);
                checksum.update(&key, self.tree().get(&key).map_err(to_fault)?.as_deref(), value);
                match value {
                    Some(value) => batch.insert(key, value),
                    None => batch.remove(key),
                }
            }
            batch.insert(checksum::KEY, checksum.encode());
            self.tree().apply_batch(batch).map_err(to_fault)
        })
    }

    /// Makes all earlier writes durable. `sled`'s own flush only starts the writeback, and omits
    /// large values.
    ///
    /// # Errors
    ///
    /// Fails on a disk or data fault. It is then unknown which data is durable.
    pub fn sync(&self) -> Result<(), Fault> {
        catch_damage(&self.path, || {
            let flushed = self.tree().flush();
            flushed.map(drop).map_err(|error| fault("syncing", &self.path, &error))
        })?;
        self.sync_blobs()?;
        let log = self.path.join(LOG);
        let synced = File::open(&log).and_then(|file| file.sync_data());
        synced.map_err(|error| Fault::io("syncing", &log, &error))
    }

    /// Recomputes the checksum from all records, and compares it with the stored one.
    fn verify(&self) -> Result<(), Fault> {
        let mut checksum = self.checksum.lock();
        let mut stored = None;
        for record in self.tree() {
            let (key, value) = record.map_err(|error| fault("reading", &self.path, &error))?;
            if key == checksum::KEY {
                stored = Some(value);
            } else {
                checksum.update(&key, None, Some(&value));
            }
        }
        stored.map_or(Ok(()), |stored| checksum.check(&self.path, &stored))
    }

    /// Fsyncs the blob files that were created since the last call, and their directory.
    fn sync_blobs(&self) -> Result<(), Fault> {
        let blobs = self.path.join(BLOBS);
        let to_fault = |error: std::io::Error| Fault::io("syncing", &blobs, &error);
        let names = fs::read_dir(&blobs).map_err(to_fault)?;
        let names = names.map(|entry| entry.map(|entry| entry.file_name()));
        let names = names.collect::<Result<HashSet<_>, _>>().map_err(to_fault)?;
        // If a thread panicked while holding this lock, the set may lack names. That is safe: it
        // only causes extra syncs.
        let mut synced_blobs = self.synced_blobs.lock();
        for name in names.difference(&synced_blobs) {
            match File::open(blobs.join(name)) {
                Ok(blob) => blob.sync_all().map_err(to_fault)?,
                // `sled` has deleted the blob in the meantime.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => return Err(to_fault(error)),
            }
        }
        if *synced_blobs != names {
            sync_directory(&blobs)?;
        }
        *synced_blobs = names;
        Ok(())
    }
}

impl Drop for SledDatabase {
    /// Writes the remaining data, as `sled` does, and waits for its threads.
    fn drop(&mut self) {
        let database = self.database.take();
        // If this fails, the next open reports the damage.
        let _reported_later: Result<(), Fault> = catch_damage(&self.path, || {
            drop(database);
            Ok(())
        });
        wait_until_closed(&self.path);
    }
}

/// Waits until `sled`'s file lock is released. The file can still be open in `sled`'s threads, or
/// in a child process that has not called `exec` yet.
fn wait_until_closed(directory: &Path) {
    let started = Instant::now();
    while let Ok(log) = File::open(directory.join(LOG)).map(LockableFile::from) {
        if log.try_lock().is_ok() || started.elapsed() > CLOSE_TIMEOUT {
            return;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Converts a `sled` error. `operation` describes what failed, such as "reading", and `directory`
/// is the path of the database.
#[must_use]
pub fn fault(operation: &str, directory: &Path, error: &Error) -> Fault {
    match error {
        Error::Io(error) if is_damage(error) => Fault::corrupt(directory, error),
        Error::Io(error) if error.to_string().starts_with("could not acquire lock") => {
            Fault::Locked { directory: directory.display().to_string() }
        }
        Error::Io(error) => Fault::io(operation, directory, error),
        Error::Corruption { at: Some(at), .. } => {
            Fault::corrupt(directory, format!("the checksum at {at:?} is wrong"))
        }
        Error::Corruption { at: None, .. } => Fault::corrupt(directory, "it cannot be read"),
        other => Fault::corrupt(directory, other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_record_is_corruption_but_a_batch_from_an_older_release_is_not() {
        let temp_dir = tempfile::tempdir().unwrap();
        let open = || SledDatabase::open(temp_dir.path(), 1 << 20, b"count");
        let batch = |number| ["count", "record"].map(|key| (key.into(), Some([number]))).into();
        let store = open().unwrap();
        store.apply(batch(1)).unwrap();
        for key in ["count", "record"] {
            store.tree().insert(key, &[2]).unwrap();
        }
        drop(store);
        open().unwrap().apply(batch(3)).unwrap();
        open().unwrap().tree().insert("record", &[2]).unwrap();
        assert!(matches!(open(), Err(Fault::Corrupt { .. })));
    }
}
