//! A database file of etcd: opening it, copying it to an engine, and writing one.

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::iter;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use backend::{Backend, Fault};
use bolt::{BoltReader, BoltWriter};
use bytes::Bytes;
use state::database::{
    self, BucketRecords, DumpItem, KEY, LIMITS, META, MixedClusterState, REGISTRY, STORAGE_VERSION,
    TIMELINE, V2,
};
use state::{CommonVersion, Level, Published, Version};

use super::parallel::with_parallel_replace;
use crate::directory::io_error;
use crate::progress::{ProgressFn, RECORDS_PER_REPORT};
use crate::target::{TargetDir, create_file, remove_tree};
use crate::{ChosenStores, Error, Progress, Step, machine};

/// A release of etcd 3.
pub(super) const fn etcd_version(minor: u16) -> Version {
    Version { major: 3, minor, patch: 0 }
}

/// The newest storage version that can be read.
pub(super) const NEWEST_VERSION: Version = etcd_version(7);

/// The cache of the engine that sorts the keys of a file.
const SCRATCH_CACHE_BYTES: usize = 8 << 20;
/// The limit of its memtables, of which it usually needs a quarter. With smaller ones, it merges
/// its files again and again, which takes a tenth of the time of a restore.
const SCRATCH_MEMTABLES_BYTES: usize = 128 << 20;

/// Fills the second engine from a file. The first engine is for temporary data.
type LoadFn<'a> =
    &'a dyn Fn(&database::DatabaseFile<'_>, &dyn Backend, &dyn Backend) -> Result<(), Fault>;

/// Receives the buckets and the records of a state.
type ItemVisitor<'a> = &'a mut dyn FnMut(DumpItem<'_>) -> io::Result<()>;

/// An open database or snapshot file.
pub(crate) struct BoltDatabase {
    path: PathBuf,
    pub(crate) reader: BoltReader,
    /// The records that are read instead of the bucket of the v2 store. If they are present, the
    /// file is one of etcd, and the bucket of the limits is ignored.
    v2: Option<Vec<(Bytes, Bytes)>>,
    /// Another thread sets this to end the reading of keys with a fault.
    pub(super) is_cancelled: AtomicBool,
}

impl BoltDatabase {
    /// Opens a file, and checks that a known version of etcd could have written it.
    pub(crate) fn open(path: &Path) -> Result<Self, Error> {
        let database = Self::open_any_version(path)?;
        match database.version(META, STORAGE_VERSION)? {
            Some(version) if version > NEWEST_VERSION => Err(Error::DataDir(format!(
                "{}: version \"{version}\" is not supported; downgrade its cluster to {NEWEST_VERSION}",
                path.display()
            ))),
            _ => Ok(database),
        }
    }

    /// Opens a file without looking at its storage version.
    pub(super) fn open_any_version(path: &Path) -> Result<Self, Error> {
        fs::metadata(path).map_err(|error| io_error("stat", path, &error))?;
        let reader = BoltReader::open(path)?;
        let buckets = reader.buckets()?;
        for name in [KEY, META] {
            if !buckets.iter().any(|bucket| bucket == name) {
                return Err(Error::DataDir(format!(
                    "{} is not a database of etcd: it has no bucket \"{name}\"",
                    path.display()
                )));
            }
        }
        Ok(Self { path: path.to_owned(), reader, v2: None, is_cancelled: AtomicBool::new(false) })
    }

    /// The database of a member of etcd. If that was restored from a snapshot of etcdd, it may have
    /// buckets of etcdd, which etcd has never used.
    pub(super) fn ignoring_etcdd_buckets(self) -> Self {
        Self { v2: Some(Vec::new()), ..self }
    }

    /// A version that is stored as text. A level may follow it, if this program knows that.
    pub(super) fn version(&self, bucket: &str, key: &[u8]) -> Result<Option<Version>, Error> {
        let parse = |text: &[u8]| CommonVersion::read(str::from_utf8(text).ok()?);
        let common = self.file().read_value(bucket, key, parse)?;
        if let Some(common) = common.filter(|common| common.level > Level::NEWEST) {
            return Err(Error::DataDir(format!(
                "{} has the version {common}, which needs a newer version of etcdd",
                self.path.display()
            )));
        }
        Ok(common.map(|common| common.version))
    }

    /// The buckets, for the crate `state`.
    pub(crate) fn file(&self) -> database::DatabaseFile<'_> {
        self.file_with_callback(&|| {})
    }

    /// The same, with a function that is called for each version of a key.
    fn file_with_callback<'a>(&'a self, on_version: &'a dyn Fn()) -> database::DatabaseFile<'a> {
        let failed = |error: String| Fault::Io { doing: "reading the database".to_owned(), error };
        let fault = move |error: bolt::Error| failed(error.to_string());
        let bucket = move |name: &str| -> Result<BucketRecords<'a>, Fault> {
            if let Some(records) = self.v2.as_ref().filter(|_| name == V2) {
                return Ok(Box::new(records.iter().cloned().map(Ok::<_, Fault>)));
            }
            if self.v2.is_some() && [LIMITS, REGISTRY, TIMELINE].contains(&name) {
                return Ok(Box::new(iter::empty()));
            }
            let records = self.reader.records(name.as_bytes()).map_err(fault)?;
            let records = records.map(move |record| record.map_err(fault));
            Ok(if name == KEY {
                Box::new(records.map(move |record| {
                    if self.is_cancelled.load(Ordering::Relaxed) {
                        return Err(failed("it was abandoned".to_owned()));
                    }
                    on_version();
                    record
                }))
            } else {
                Box::new(records)
            })
        };
        database::DatabaseFile { name: self.path.display().to_string(), bucket: Box::new(bucket) }
    }

    /// Runs a step that reads all versions, and reports its progress. Returns their number.
    fn read_with_progress<T>(
        &self,
        (step, total): (Step, Option<u64>),
        on_progress: ProgressFn<'_>,
        read: impl FnOnce(&database::DatabaseFile<'_>) -> Result<T, Fault>,
    ) -> Result<u64, Error> {
        let (count, on_progress) = (Cell::new(0_u64), RefCell::new(on_progress));
        read(&self.file_with_callback(&|| {
            let done = count.replace(count.get() + 1);
            if done.is_multiple_of(RECORDS_PER_REPORT) {
                on_progress.borrow_mut()(Progress { step, done, total });
            }
        }))?;
        let done = count.get();
        on_progress.borrow_mut()(Progress { step, done, total: Some(done) });
        Ok(done)
    }

    /// Compares the file with a state, record by record. Returns the number of versions.
    pub(super) fn compare(
        &self,
        published: &Published,
        versions: Option<u64>,
        on_progress: ProgressFn<'_>,
    ) -> Result<u64, Error> {
        self.read_with_progress((Step::Check, versions), on_progress, |file| {
            database::compare(published, file)
        })
    }

    /// Creates the target's engine with the content of the file, and verifies it. The state has no
    /// members yet.
    pub(crate) fn load(
        &self,
        chosen: &ChosenStores,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<Arc<dyn Backend>, Error> {
        self.load_with(chosen, target, on_progress, &database::load)
    }

    /// Like [`load`](Self::load), for a member of an open cluster.
    pub(crate) fn load_mixed(
        &self,
        state: &MixedClusterState,
        chosen: &ChosenStores,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<Arc<dyn Backend>, Error> {
        self.load_with(chosen, target, on_progress, &|file, scratch, into| {
            database::stream_from_etcd(file, scratch, state, &mut |records| into.replace(records))
        })
    }

    fn load_with(
        &self,
        chosen: &ChosenStores,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
        fill: LoadFn<'_>,
    ) -> Result<Arc<dyn Backend>, Error> {
        let engine = target.member.join(&chosen.names.engine);
        let scratch = target.scratch.join("engine");
        let versions = self.read_with_progress((Step::Move, None), on_progress, |file| {
            // With a member's options, the files have their usual size and need fewer syncs.
            // Replacing the content uses neither the cache nor memtables.
            let into = with_parallel_replace(&chosen.names.engine, chosen.engine.open(&engine)?);
            let sorter = chosen.engine.open_within(
                &scratch,
                SCRATCH_CACHE_BYTES,
                SCRATCH_MEMTABLES_BYTES,
            )?;
            fill(file, &*sorter, &*into)?;
            // Limits are written after the keys, in an ordinary batch.
            into.sync()
        })?;
        remove_tree(&scratch)?;
        // The engine is opened again, because only this shows what is on the disk.
        let backend = chosen.engine.open_for_tools(&engine)?;
        // Leases, users and alarms are parsed here for the first time.
        let published = machine::published(&backend)
            .map_err(|error| Error::DataDir(format!("{}: {error}", self.path.display())))?;
        self.compare(&published, Some(versions), on_progress)?;
        Ok(backend)
    }
}

/// Writes a database file durably. `fill` wraps errors of its source with [`io::Error::other`].
pub(super) fn write(
    path: &Path,
    fill: impl FnOnce(&mut BoltWriter<BufWriter<&File>>) -> io::Result<()>,
) -> Result<(), Error> {
    match create_file(path).and_then(|file| bolt::write_file(&file, fill)) {
        Ok(_) => Ok(()),
        Err(error) => Err(io_error("writing", path, &error)),
    }
}

/// Writes a state as a database file, and compares the two. Returns the number of records.
pub(super) fn dump(
    path: &Path,
    published: &Published,
    on_progress: ProgressFn<'_>,
) -> Result<u64, Error> {
    let records = write_items(path, on_progress, |visit| database::dump(published, visit))?;
    BoltDatabase::open(path)?.compare(published, None, on_progress)?;
    Ok(records)
}

/// Like [`dump`], for an etcd that takes this member's place in an open cluster.
pub(super) fn dump_mixed(
    path: &Path,
    published: &Published,
    on_progress: ProgressFn<'_>,
) -> Result<u64, Error> {
    let records =
        write_items(path, on_progress, |visit| database::dump_for_etcd(published, visit))?;
    // etcd gets the v2 store in the `.snap` file.
    let written = BoltDatabase { v2: Some(v2_records(published)?), ..BoltDatabase::open(path)? };
    written.compare(published, None, on_progress)?;
    Ok(records)
}

/// The records that [`dump`] writes to the bucket of the v2 store.
fn v2_records(published: &Published) -> Result<Vec<(Bytes, Bytes)>, Fault> {
    let (mut records, mut bucket) = (Vec::new(), "");
    // The visitor ends the dump after that bucket, because the large ones follow.
    let _stopped_early = database::dump(published, &mut |item| {
        match item {
            DumpItem::BucketRecords(name) if name > V2 => return Err(()),
            DumpItem::BucketRecords(name) => bucket = name,
            DumpItem::Record(key, value) if bucket == V2 => {
                records.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            }
            DumpItem::Record(..) => {}
        }
        Ok(())
    })?;
    Ok(records)
}

/// Writes the items that `list` passes on. Returns the number of records.
fn write_items(
    path: &Path,
    on_progress: ProgressFn<'_>,
    list: impl FnOnce(ItemVisitor<'_>) -> Result<io::Result<()>, Fault>,
) -> Result<u64, Error> {
    let mut done = 0_u64;
    write(path, |writer| {
        let dumped = list(&mut |item: DumpItem<'_>| match item {
            DumpItem::BucketRecords(name) => writer.bucket(name.as_bytes()),
            DumpItem::Record(key, value) => {
                if done.is_multiple_of(RECORDS_PER_REPORT) {
                    on_progress(Progress { step: Step::Move, done, total: None });
                }
                done += 1;
                writer.put(key, value)
            }
        });
        dumped.map_err(io::Error::other)?
    })?;
    Ok(done)
}
