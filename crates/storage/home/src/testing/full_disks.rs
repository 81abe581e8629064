//! Tests how a storage engine behaves on a file system that is actually full. The tests mount a
//! small tmpfs, which requires root.

use std::ffi::CStr;
use std::fs::{self, File};
use std::path::PathBuf;

use backend::{Backend, Batch, Fault, Table};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::OpenEngineFn;

const TABLE: Table = Table { id: 4, name: "full-disks" };
const MOUNT_OPTIONS: &CStr = c"size=48m";
/// The minimum disk space that a file takes.
const BLOCK_BYTES: usize = 4096;
/// A number of records that fills several memtables.
const STORED_RECORDS: u32 = 3000;
/// Amounts of free space in KiB, chosen so that the disk fills up at different stages of a copy.
const FREE_KIB: [u64; 5] = [0, 700, 1500, 5000, 16_000];

/// The maximum number of attempts to make a defragmentation fail on a full disk. An attempt can
/// succeed if a background flush or compaction happens to free some space, but that can only happen
/// a few times.
const ATTEMPTS_MAX: usize = 5;

/// A small in-memory file system.
pub struct TmpfsDisk(TempDir);

impl TmpfsDisk {
    /// Mounts the file system. Panics without root.
    #[must_use]
    pub fn mount() -> Self {
        let this = Self(tempfile::tempdir().expect("a temp directory is created"));
        let mounted = mount("tmpfs", this.0.path(), "tmpfs", MountFlags::empty(), MOUNT_OPTIONS);
        mounted.expect("mounting a disk needs root");
        this
    }

    /// Returns the directory for an engine.
    #[must_use]
    pub fn engine_dir(&self) -> PathBuf {
        self.0.path().join("engine")
    }

    /// Opens an engine on the disk.
    #[must_use]
    pub fn open(&self, open: OpenEngineFn<'_>) -> Box<dyn Backend> {
        open(&self.engine_dir()).expect("the engine opens")
    }

    fn filler_path(&self) -> PathBuf {
        self.0.path().join("filler")
    }

    /// Fills the disk completely.
    pub fn fill(&self) {
        use std::io::Write;
        let mut filler = File::create(self.filler_path()).expect("the filler file is created");
        while filler.write_all(&[1; BLOCK_BYTES]).is_ok() {}
    }

    /// Fills the disk, except for `free_bytes`.
    fn fill_except(&self, free_bytes: u64) {
        self.fill();
        let filler = File::options().write(true).open(self.filler_path()).expect("open filler");
        let bytes = filler.metadata().expect("the filler file exists").len();
        filler.set_len(bytes - free_bytes).expect("the filler file is truncated");
    }

    /// Frees the space that [`fill`](Self::fill) took.
    pub fn free_space(&self) {
        // Truncate first: a child process of another test may have inherited the descriptor, which
        // would keep the space allocated.
        File::create(self.filler_path()).expect("the filler file is truncated");
        fs::remove_file(self.filler_path()).expect("the filler file exists");
    }
}

impl Drop for TmpfsDisk {
    fn drop(&mut self) {
        // A file system that stays mounted does no harm.
        let _ = unmount(self.0.path(), UnmountFlags::DETACH);
    }
}

/// Writes one 1000-byte record for each number.
pub fn put(engine: &dyn Backend, numbers: std::ops::Range<u32>) {
    for number in numbers {
        let mut batch = Batch::new();
        batch.put(TABLE, number.to_be_bytes().to_vec(), vec![7; 1000]);
        engine.write(batch).expect("the write succeeds");
    }
}

/// Checks that the records with numbers below `count` exist.
pub fn assert_records_exist(engine: &dyn Backend, count: u32) {
    let view = engine.view();
    for number in 0..count {
        let found = view.get(TABLE, &number.to_be_bytes()).expect("the read succeeds");
        assert!(found.is_some(), "record {number} is missing");
    }
}

/// Tests that the engine accepts no more writes after one has run out of space, because the state
/// of its files is unknown.
pub fn a_write_to_a_full_disk_stops_the_engine(disk: &TmpfsDisk, open: OpenEngineFn<'_>) {
    let engine = disk.open(open);
    put(&*engine, 0..1000);
    engine.sync().expect("the disk has space");
    disk.fill();
    let fault = (1000..).find_map(|number| {
        let mut batch = Batch::new();
        batch.put(TABLE, u32::to_be_bytes(number).to_vec(), vec![7; 1000]);
        engine.write(batch).and_then(|()| engine.sync()).err()
    });
    let fault = fault.expect("the disk fills up");
    assert!(matches!(fault, Fault::Io { .. }), "{fault}");
    disk.free_space();
    assert!(engine.sync().is_err(), "the engine stays failed");
    drop(engine);
    assert_records_exist(&*disk.open(open), 1000);
}

/// Tests that a replacement that runs out of space leaves the old data unchanged.
pub fn a_replacement_on_a_full_disk_keeps_the_old_data(disk: &TmpfsDisk, open: OpenEngineFn<'_>) {
    let engine = disk.open(open);
    put(&*engine, 0..STORED_RECORDS);
    engine.sync().expect("the disk has space");
    for free_kib in FREE_KIB {
        disk.fill_except(free_kib << 10);
        let replaced = engine.replace(&mut IncompressibleRecords::new());
        assert!(matches!(replaced, Err(Fault::Full { .. })), "{replaced:?}");
        assert_records_exist(&*engine, STORED_RECORDS);
    }
    disk.free_space();
    engine.replace(&mut RecordSource { next: 0, count: 100 }).expect("the disk has space");
    assert_records_exist(&*engine, 100);
    assert_eq!(engine.view().get(TABLE, &200_u32.to_be_bytes()), Ok(None));
}

/// Tests that a defragmentation without space for the live records changes nothing, and that a
/// later one succeeds.
pub fn a_defragmentation_on_a_full_disk_changes_nothing(disk: &TmpfsDisk, open: OpenEngineFn<'_>) {
    let engine = disk.open(open);
    put(&*engine, 0..STORED_RECORDS + 1);
    engine.sync().expect("the disk has space");
    let fault = (0..ATTEMPTS_MAX).find_map(|_| {
        let mut batch = Batch::new();
        batch.delete(TABLE, STORED_RECORDS.to_be_bytes().to_vec());
        engine.write(batch).expect("the write succeeds");
        disk.fill();
        engine.defragment().inspect(|()| disk.free_space()).err()
    });
    assert!(matches!(fault, Some(Fault::Full { .. })), "{fault:?}");
    assert_records_exist(&*engine, STORED_RECORDS);
    disk.free_space();
    engine.defragment().expect("the disk has space");
    put(&*engine, STORED_RECORDS..STORED_RECORDS + 100);
    engine.sync().expect("the engine still accepts writes");
    drop(engine);
    assert_records_exist(&*disk.open(open), STORED_RECORDS + 100);
}

/// A source of 1000-byte records.
pub struct RecordSource {
    /// The number of the next record.
    pub next: u32,
    /// The number at which the source ends, exclusive.
    pub count: u32,
}

impl backend::Records for RecordSource {
    fn next(&mut self) -> Result<Option<(Table, bytes::Bytes, bytes::Bytes)>, Fault> {
        if self.next == self.count {
            return Ok(None);
        }
        let key = self.next.to_be_bytes().to_vec();
        self.next += 1;
        Ok(Some((TABLE, key.into(), vec![8; 1000].into())))
    }
}

/// An endless source of large, incompressible values. It is faster than a disk, so it triggers
/// backpressure in an engine that writes in the background.
struct IncompressibleRecords {
    next: u32,
    value: bytes::Bytes,
}

impl IncompressibleRecords {
    fn new() -> Self {
        let value = (0..32 << 10).flat_map(|seed| xxh3_64_with_seed(&[], seed).to_be_bytes());
        Self { next: 0, value: value.collect() }
    }
}

impl backend::Records for IncompressibleRecords {
    fn next(&mut self) -> Result<Option<(Table, bytes::Bytes, bytes::Bytes)>, Fault> {
        self.next += 1;
        Ok(Some((TABLE, self.next.to_be_bytes().to_vec().into(), self.value.clone())))
    }
}
