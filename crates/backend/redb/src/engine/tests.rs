//! Crash tests for the `redb` engine, on a simulated disk that loses unsynced writes when its power
//! fails.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use backend::{Direction, Projection, Step, Table};
use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};
use std::ops::Bound;
use tempfile::TempDir;

use super::*;
use crate::pages::{OpenMode, RawFile};

const SMALL: Options = Options { cache_bytes: 64 << 10 };
/// The unit that the disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// An in-memory disk that tracks unsynced writes. Clones refer to the same disk.
#[derive(Clone, Debug, Default)]
struct SimulatedDisk(Arc<Mutex<DiskState>>);

#[derive(Debug, Default)]
struct DiskState {
    files: BTreeMap<PathBuf, SimulatedFile>,
    /// The number of power failures so far.
    power_failures: u64,
    /// The number of I/O calls until the next power failure, if one is scheduled.
    calls_left: Option<u64>,
    random: Rng,
}

#[derive(Debug, Default)]
struct SimulatedFile {
    durable: Vec<u8>,
    current: Vec<u8>,
    unsynced: Vec<FileOp>,
    in_use: bool,
}

#[derive(Clone, Debug)]
enum FileOp {
    Length(usize),
    Write(usize, Vec<u8>),
}

#[derive(Debug)]
struct FileHandle {
    disk: SimulatedDisk,
    path: PathBuf,
    power_failures: u64,
}

impl SimulatedDisk {
    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock()
    }

    fn fail_after(&self, calls: u64) {
        self.state().calls_left = Some(calls);
    }

    /// Simulates a power failure and a restart.
    fn crash(&self) {
        let mut state = self.state();
        let DiskState { files, random, .. } = &mut *state;
        for file in files.values_mut() {
            file.crash(random);
        }
        state.power_failures += 1;
        state.calls_left = None;
    }
}

impl SimulatedFile {
    /// Persists all unsynced operations, none of them, or a random subset of the sector writes and
    /// resizes.
    fn crash(&mut self, random: &mut Rng) {
        let all = random.u8(..4) == 0;
        let none = !all && random.u8(..4) == 0;
        for op in std::mem::take(&mut self.unsynced) {
            match op {
                _ if none => {}
                FileOp::Length(length) if all || random.bool() => {
                    self.durable.resize(length, 0);
                }
                FileOp::Length(_) => {}
                FileOp::Write(offset, data) => {
                    let end = (offset + data.len()).min(self.durable.len());
                    for at in (offset..end).step_by(SECTOR_BYTES) {
                        let sector = at..end.min(at + SECTOR_BYTES);
                        if all || random.bool() {
                            let data = &data[sector.start - offset..sector.end - offset];
                            self.durable[sector].copy_from_slice(data);
                        }
                    }
                }
            }
        }
        self.current.clone_from(&self.durable);
        self.in_use = false;
    }

    fn apply(&mut self, op: FileOp) -> io::Result<()> {
        match &op {
            FileOp::Length(length) => self.current.resize(*length, 0),
            FileOp::Write(offset, data) => {
                let target = self.current.get_mut(*offset..offset + data.len());
                target.ok_or(ErrorKind::InvalidInput)?.copy_from_slice(data);
            }
        }
        self.unsynced.push(op);
        Ok(())
    }
}

impl FileOpener for SimulatedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn RawFile>> {
        let mut state = self.state();
        let power_failures = state.power_failures;
        if matches!(mode, OpenMode::Create) {
            state.files.insert(path.into(), SimulatedFile::default());
        }
        let file = state.files.get_mut(path).ok_or(ErrorKind::NotFound)?;
        if std::mem::replace(&mut file.in_use, true) {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(FileHandle { disk: self.clone(), path: path.into(), power_failures }))
    }
}

impl FileHandle {
    fn with_file<T>(
        &self,
        operation: impl FnOnce(&mut SimulatedFile) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.disk.state();
        if state.power_failures != self.power_failures || state.calls_left == Some(0) {
            return Err(io::Error::other("there is no power"));
        }
        state.calls_left = state.calls_left.map(|left| left - 1);
        operation(state.files.get_mut(&self.path).ok_or(ErrorKind::NotFound)?)
    }
}

impl Drop for FileHandle {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.power_failures == self.power_failures
            && let Some(file) = state.files.get_mut(&self.path)
        {
            file.in_use = false;
        }
    }
}

impl RawFile for FileHandle {
    fn len(&self) -> io::Result<u64> {
        self.with_file(|file| Ok(file.current.len() as u64))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let at = usize::try_from(offset).expect("it is small");
        self.with_file(|file| {
            let found = file.current.get(at..at + out.len()).ok_or(ErrorKind::UnexpectedEof)?;
            out.copy_from_slice(found);
            Ok(())
        })
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let at = usize::try_from(offset).expect("it is small");
        self.with_file(|file| file.apply(FileOp::Write(at, data.to_vec())))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let length = usize::try_from(len).expect("it is small");
        self.with_file(|file| file.apply(FileOp::Length(length)))
    }

    fn sync(&self) -> io::Result<()> {
        self.with_file(|file| {
            file.durable.clone_from(&file.current);
            file.unsynced.clear();
            Ok(())
        })
    }
}

struct PowerCutSubject {
    disk: SimulatedDisk,
    temp_dir: TempDir,
}

impl PowerCutSubject {
    /// Creates a subject with a different random seed on each call.
    fn new() -> Self {
        thread_local!(static SEED: Cell<u64> = const { Cell::new(0) });
        Self::with_seed(SEED.replace(SEED.get() + 1))
    }

    fn with_seed(seed: u64) -> Self {
        let temp_dir = tempfile::tempdir().expect("there is room for a directory");
        let disk = SimulatedDisk::default();
        disk.state().random.seed(seed);
        Self { disk, temp_dir }
    }

    fn open(&self) -> Result<RedbBackend, Fault> {
        RedbBackend::open_on(
            Box::new(self.disk.clone()),
            &self.temp_dir.path().join("engine"),
            SMALL,
        )
    }
}

impl backend::suite::Subject for PowerCutSubject {
    fn open(&self) -> Result<Box<dyn Backend>, Fault> {
        Ok(Box::new(self.open()?))
    }

    fn crash(&self, engine: Box<dyn Backend>) {
        self.disk.crash();
        drop(engine);
    }
}

// The conformance tests that involve crashes. The others run only on real files.
backend::suite!(PowerCutSubject::new();
    a_clean_stop_loses_nothing
    a_crash_leaves_a_prefix
    a_failed_replacement_changes_nothing
    a_replacement_is_durable
    a_sync_runs_beside_writes
    big_values_are_kept
    random_histories_match_a_model
    views_are_whole_batches
);

const COUNT: Table = Table { id: 1, name: "count" };
const HISTORY: Table = Table { id: 2, name: "traces" };

fn numbered_batch(number: u32) -> Batch {
    let mut batch = Batch::new();
    batch.put(COUNT, "count", number.to_be_bytes().to_vec());
    batch.put(HISTORY, number.to_be_bytes().to_vec(), vec![number.to_be_bytes()[3]; 700]);
    batch
}

/// Writes until the power fails. Returns the numbers of the last synced batch and the last
/// attempted one.
fn write_until_power_fails(engine: &RedbBackend) -> (u32, u32) {
    let mut synced = 0;
    let mut number = 0_u32;
    loop {
        number += 1;
        if engine.write(numbered_batch(number)).is_err() {
            return (synced, number);
        }
        if number.is_multiple_of(7) {
            if engine.sync().is_err() {
                return (synced, number);
            }
            synced = number;
        }
    }
}

/// Returns the number of batches. Panics unless they are complete and form a prefix.
fn count(engine: &RedbBackend) -> u32 {
    let view = engine.view();
    let found = view.get(COUNT, b"count").expect("it is readable");
    let count = found.map_or(0, |bytes| u32::from_be_bytes((*bytes).try_into().expect("four")));
    let mut seen = 0_u32;
    let all = (Bound::Unbounded, Bound::Unbounded);
    view.scan(HISTORY, all, Direction::Ascending, Projection::Records, &mut |key, value| {
        seen += 1;
        assert_eq!(key, seen.to_be_bytes());
        assert!(value == [seen.to_be_bytes()[3]; 700]);
        Step::Next
    })
    .expect("it is readable");
    assert_eq!(seen, count, "batches are complete");
    count
}

#[test]
fn a_power_failure_at_any_io_call_loses_no_synced_batch() {
    for calls in 0..400 {
        let subject = PowerCutSubject::with_seed(calls);
        subject.disk.fail_after(calls);
        let opened = subject.open();
        let (synced, written) = opened.as_ref().map_or((0, 0), write_until_power_fails);
        subject.disk.crash();
        drop(opened);
        // Cut the power again, because recovery from the first failure may be interrupted too.
        subject.disk.fail_after(calls % 23);
        drop(subject.open());
        subject.disk.crash();
        let engine = subject.open().expect("the engine opens after power failures");
        let survivors = count(&engine);
        assert!(
            (synced..=written).contains(&survivors),
            "{survivors} of {written}, {synced} were synced"
        );
        engine.write(numbered_batch(survivors + 1)).expect("the engine accepts writes");
        engine.sync().expect("the engine syncs");
        subject.disk.crash();
        drop(engine);
        assert_eq!(count(&subject.open().expect("it opens again")), survivors + 1, "after {calls}");
    }
}
