//! Reads and writes etcd's bbolt database files. A file can be loaded into a storage engine, and a
//! member's state can be dumped to a file. Both directions verify the result record by record.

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
use recovery::safe_revision::{self, SafeRevision};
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

/// Returns the version `3.minor.0`.
pub(super) const fn etcd_version(minor: u16) -> Version {
    Version { major: 3, minor, patch: 0 }
}

/// The newest storage version that can be read.
pub(super) const NEWEST_VERSION: Version = etcd_version(7);

/// The cache size of the temporary engine that sorts a file's keys.
const SCRATCH_CACHE_BYTES: usize = 8 << 20;
/// The limit on that engine's total memtable size. Usually only a quarter of the limit is used.
/// Smaller memtables cause repeated merges, which take a tenth of the restore time.
const SCRATCH_MEMTABLES_BYTES: usize = 128 << 20;

/// A function that loads a file. Its arguments are the file, a temporary engine, and the
/// destination.
type LoadFn<'a> =
    &'a dyn Fn(&database::DatabaseFile<'_>, &dyn Backend, &dyn Backend) -> Result<(), Fault>;

/// A callback that receives each bucket and each record of a state.
type ItemVisitor<'a> = &'a mut dyn FnMut(DumpItem<'_>) -> io::Result<()>;

/// An open database or snapshot file.
pub(crate) struct BoltDatabase {
    path: PathBuf,
    pub(crate) reader: BoltReader,
    /// Records that replace the file's v2 store bucket. `Some` also means that the file is treated
    /// as written by etcd, so the other etcdd-specific buckets ([`LIMITS`], [`REGISTRY`] and
    /// [`TIMELINE`]) read as empty.
    v2_override: Option<Vec<(Bytes, Bytes)>>,
    /// Set by another thread to cancel a load. Reading the next key then returns a fault.
    pub(super) is_cancelled: AtomicBool,
}

impl BoltDatabase {
    /// Opens a file, and checks that its storage version is supported.
    pub(crate) fn open(path: &Path) -> Result<Self, Error> {
        let database = Self::open_any_version(path)?;
        match database.version(META, STORAGE_VERSION)? {
            Some(version) if version > NEWEST_VERSION => Err(Error::DataDir(format!(
                "{}: version \"{version}\" is not supported; downgrade its cluster to \
                 {NEWEST_VERSION}",
                path.display()
            ))),
            _ => Ok(database),
        }
    }

    /// Opens a file without checking its storage version.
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
        Ok(Self {
            path: path.to_owned(),
            reader,
            v2_override: None,
            is_cancelled: AtomicBool::new(false),
        })
    }

    /// Hides the buckets that only etcdd uses. An etcd member that was restored from an etcdd
    /// snapshot can still have them in its database, but has never kept them up to date.
    pub(super) fn ignoring_etcdd_buckets(self) -> Self {
        Self { v2_override: Some(Vec::new()), ..self }
    }

    /// Reads a version that is stored as text. The text may end with a [`Level`], which identifies
    /// the etcdd features that the data needs. Fails if this release does not support that level.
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

    /// Returns the buckets in the form that the `state` crate reads.
    pub(crate) fn file(&self) -> database::DatabaseFile<'_> {
        self.file_with_callback(&|| {})
    }

    /// Like [`file`](Self::file), but calls `on_version` for each key version that is read.
    fn file_with_callback<'a>(&'a self, on_version: &'a dyn Fn()) -> database::DatabaseFile<'a> {
        let read_fault =
            |error: String| Fault::Io { doing: "reading the database".to_owned(), error };
        let fault = move |error: bolt::Error| read_fault(error.to_string());
        let bucket = move |name: &str| -> Result<BucketRecords<'a>, Fault> {
            if let Some(records) = self.v2_override.as_ref().filter(|_| name == V2) {
                return Ok(Box::new(records.iter().cloned().map(Ok::<_, Fault>)));
            }
            if self.v2_override.is_some() && [LIMITS, REGISTRY, TIMELINE].contains(&name) {
                return Ok(Box::new(iter::empty()));
            }
            let records = self.reader.records(name.as_bytes()).map_err(fault)?;
            let records = records.map(move |record| record.map_err(fault));
            Ok(if name == KEY {
                Box::new(records.map(move |record| {
                    if self.is_cancelled.load(Ordering::Relaxed) {
                        return Err(read_fault("it was abandoned".to_owned()));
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

    /// Runs `read`, which must read all key versions, and reports its progress. Returns the number
    /// of versions.
    fn read_with_progress<T>(
        &self,
        (step, total): (Step, Option<u64>),
        on_progress: ProgressFn<'_>,
        read: impl FnOnce(&database::DatabaseFile<'_>) -> Result<T, Fault>,
    ) -> Result<u64, Error> {
        let count = Cell::new(0_u64);
        let on_progress = RefCell::new(on_progress);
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

    /// Compares the file with a state, record by record. Returns the number of key versions.
    pub(super) fn compare(
        &self,
        published: &Published,
        on_progress: ProgressFn<'_>,
    ) -> Result<u64, Error> {
        self.read_with_progress((Step::Check, None), on_progress, |file| {
            database::compare(published, file)
        })
    }

    /// Creates the target's engine, loads the file into it, and verifies the result. The loaded
    /// state has no members yet.
    pub(crate) fn load(
        &self,
        stores: &ChosenStores,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<Arc<dyn Backend>, Error> {
        self.load_with(stores, target, on_progress, &database::load, database::compare)
    }

    /// Like [`load`](Self::load), for a member of a mixed cluster of etcd and etcdd.
    pub(crate) fn load_mixed(
        &self,
        state: &MixedClusterState,
        stores: &ChosenStores,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<Arc<dyn Backend>, Error> {
        let fill: LoadFn<'_> = &|file, scratch, into| {
            database::stream_from_etcd(file, scratch, state, &mut |records| into.replace(records))
        };
        self.load_with(stores, target, on_progress, fill, database::compare_mixed)
    }

    fn load_with(
        &self,
        stores: &ChosenStores,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
        fill: LoadFn<'_>,
        compare: fn(&Published, &database::DatabaseFile<'_>) -> Result<u64, Fault>,
    ) -> Result<Arc<dyn Backend>, Error> {
        let engine = target.member.join(&stores.names.engine);
        let scratch = target.scratch.join("engine");
        let versions = self.read_with_progress((Step::Move, None), on_progress, |file| {
            // Use `open` rather than `open_for_tools`, so that the engine's files have their normal
            // size and need fewer syncs. `replace` uses neither the cache nor memtables, so this
            // costs no memory.
            let into = with_parallel_replace(&stores.names.engine, stores.engine.open(&engine)?);
            let sorter = stores.engine.open_within(
                &scratch,
                SCRATCH_CACHE_BYTES,
                SCRATCH_MEMTABLES_BYTES,
            )?;
            fill(file, &*sorter, &*into)?;
            // `replace` is durable, but quotas and rate limits are written after it in an ordinary
            // batch, which needs a sync.
            into.sync()
        })?;
        remove_tree(&scratch)?;
        // Reopen the engine, to verify what has actually reached the disk.
        let backend = stores.engine.open_for_tools(&engine)?;
        // This is the first time that leases, users and alarms are parsed, so an error means that
        // the input file is invalid. Include its path.
        let published = machine::published(&backend)
            .map_err(|error| Error::DataDir(format!("{}: {error}", self.path.display())))?;
        self.read_with_progress((Step::Check, Some(versions)), on_progress, |file| {
            compare(&published, file)
        })?;
        Ok(backend)
    }
}

/// Writes and syncs a database file. `fill` must wrap its own read errors in `io::Error::other`.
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
    mut safe_revision: Option<SafeRevision>,
    on_progress: ProgressFn<'_>,
) -> Result<u64, Error> {
    let records = write_items(path, on_progress, |visit| {
        database::dump(published, &mut |item| {
            // The buckets of a file are sorted by name.
            if matches!(item, DumpItem::BucketStart(name) if name > safe_revision::BUCKET)
                && let Some((key, value)) = safe_revision.take().map(SafeRevision::to_record)
            {
                visit(DumpItem::BucketStart(safe_revision::BUCKET))?;
                visit(DumpItem::Record(&key, &value))?;
            }
            visit(item)
        })
    })?;
    BoltDatabase::open(path)?.compare(published, on_progress)?;
    Ok(records)
}

/// Like [`dump`], but writes the database on which etcd will take over from this etcdd member in a
/// mixed cluster.
pub(super) fn dump_mixed(
    path: &Path,
    published: &Published,
    on_progress: ProgressFn<'_>,
) -> Result<u64, Error> {
    let records =
        write_items(path, on_progress, |visit| database::dump_for_etcd(published, visit))?;
    // etcd reads the v2 store from the `.snap` file, so the database lacks it. Supply it for the
    // comparison.
    let written =
        BoltDatabase { v2_override: Some(v2_records(published)?), ..BoltDatabase::open(path)? };
    written.compare(published, on_progress)?;
    Ok(records)
}

/// Returns the records that [`dump`] writes to the v2 store bucket.
fn v2_records(published: &Published) -> Result<Vec<(Bytes, Bytes)>, Fault> {
    let mut records = Vec::new();
    let mut bucket = "";
    // Stop the dump after the v2 bucket, because the large buckets follow it.
    let _stopped_early = database::dump(published, &mut |item| {
        match item {
            DumpItem::BucketStart(name) if name > V2 => return Err(()),
            DumpItem::BucketStart(name) => bucket = name,
            DumpItem::Record(key, value) if bucket == V2 => {
                records.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            }
            DumpItem::Record(..) => {}
        }
        Ok(())
    })?;
    Ok(records)
}

/// Writes a database file from the items that `produce_items` passes to its visitor. Returns the
/// number of records.
fn write_items(
    path: &Path,
    on_progress: ProgressFn<'_>,
    produce_items: impl FnOnce(ItemVisitor<'_>) -> Result<io::Result<()>, Fault>,
) -> Result<u64, Error> {
    let mut done = 0_u64;
    let mut engine_fault = None;
    let written = write(path, |writer| {
        let dumped = produce_items(&mut |item: DumpItem<'_>| match item {
            DumpItem::BucketStart(name) => writer.bucket(name.as_bytes()),
            DumpItem::Record(key, value) => {
                if done.is_multiple_of(RECORDS_PER_REPORT) {
                    on_progress(Progress { step: Step::Move, done, total: None });
                }
                done += 1;
                writer.put(key, value)
            }
        });
        dumped.map_err(|fault| io::Error::other(engine_fault.insert(fault).clone()))?
    });
    // A damaged engine is not a failure of the output file, and a salvage must tell them apart.
    engine_fault.map_or(written, |fault| Err(fault.into()))?;
    Ok(done)
}
