//! A member's simulated disks: which data survives a crash, and which faults can be injected.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use backend::{Backend, MemBackend, MemDisk};
use lifecycle::{DataDirContents, RepairMarker};
use raftlog::{Identity, Opened};
use raftlog_wal::Wal;
use raftlog_wal::files::{DiskCallKind, Files, HiddenFailures, SimulatedDisk};

use crate::checks::Violation;
use crate::engine::{BitRot, Engine};
use crate::random::Random;
use crate::stop::{MemberStop, or_stop};
use crate::store::{Records, RecordsReader};
use crate::tally::Tally;

/// The log's directory.
const DIRECTORY: &str = "wal";

/// The number of bytes that a full disk still accepts, for the writes that are in flight when the
/// member detects that the disk is full.
const RESERVE_BYTES: u64 = 1 << 20;

/// The maximum length of the garbage that a crash leaves after the end of a log.
const GARBAGE_BYTES_MAX: u64 = 1_500;

/// The two disks of a member: one for its Raft log, and one for its storage engine.
///
/// They track all injected faults, because a member may stop only as the result of one. An I/O
/// error counts until the member restarts. Corruption counts as long as it is on the disk.
pub(crate) struct Disk {
    random: Random,
    log: LogDisk,
    engine: MemDisk,
    rot: BitRot,
    /// Whether the engine or a received snapshot is expected to return a fault before the member
    /// stops.
    expects_fault: bool,
    /// Whether the member found log corruption at startup. That startup may have truncated the log,
    /// so that the corruption cannot be found again.
    has_damaged_log: bool,
    full: bool,
    has_engine: bool,
    /// Whether the engine was lost, and the log was not.
    is_engine_lost: bool,
    /// Whether the data directory has a repair marker that marks the log as outdated.
    is_marked_outdated: bool,
}

/// A copy of a member's data directory.
pub(crate) struct DataDirCopy {
    log: Vec<(PathBuf, Vec<u8>)>,
    engine: Records,
}

/// The disk that holds a Raft log.
pub(crate) struct LogDisk {
    files: SimulatedDisk,
    segment_bytes: u64,
}

impl LogDisk {
    /// Opens the log, or creates it.
    pub(crate) fn open(&self, identity: Identity) -> Result<Opened, MemberStop> {
        let files = Arc::new(self.files.clone()) as Arc<dyn Files>;
        let directory = Path::new(DIRECTORY);
        or_stop(if or_stop(Wal::exists(&files, directory))? {
            Wal::open(files, directory, self.segment_bytes)
        } else {
            Wal::create(files, directory, identity, self.segment_bytes)
        })
    }

    /// The segments, oldest first.
    fn segments(&self) -> Vec<PathBuf> {
        let mut names = self.files.list(Path::new(DIRECTORY)).unwrap_or_default();
        names.retain(|name| name.ends_with(".wal"));
        names.sort_unstable();
        names.iter().map(|name| Path::new(DIRECTORY).join(name)).collect()
    }

    fn read_file(&self, path: &Path) -> Option<Vec<u8>> {
        let file = self.files.open(path).ok()?;
        let mut image = vec![0; usize::try_from(file.length().ok()?).ok()?];
        file.read_at(&mut image, 0).ok()?;
        Some(image)
    }

    fn bytes(&self) -> u64 {
        let directory = Path::new(DIRECTORY);
        let names = self.files.list(directory).unwrap_or_default();
        let length = |name: &String| self.files.open(&directory.join(name))?.length();
        names.iter().filter_map(|name| length(name).ok()).sum()
    }
}

impl Disk {
    /// Creates empty disks. `random` decides which unsynced data a crash discards.
    pub(crate) fn new(segment_bytes: u64, mut random: Random) -> Self {
        let log = LogDisk { files: SimulatedDisk::new(random.next()), segment_bytes };
        let engine = MemDisk::new();
        let rot = BitRot::default();
        Self {
            random,
            log,
            engine,
            rot,
            expects_fault: false,
            has_damaged_log: false,
            full: false,
            has_engine: false,
            is_engine_lost: false,
            is_marked_outdated: false,
        }
    }

    /// Opens the log, or creates it.
    pub(crate) fn open_log(&self, identity: Identity) -> Result<Opened, MemberStop> {
        self.log.open(identity)
    }

    /// The log's disk as it would be without damage; `None` if it is not damaged.
    pub(crate) fn undamaged_log(&self) -> Option<LogDisk> {
        let files = self.log.files.without_damage()?;
        Some(LogDisk { files, segment_bytes: self.log.segment_bytes })
    }

    pub(crate) fn open_engine(&self) -> Result<Engine, MemberStop> {
        Engine::open(&self.engine, self.rot.clone())
    }

    /// Returns whether the member must fetch a copy of the data from its peers before it can start.
    pub(crate) fn needs_repair(&self) -> bool {
        self.is_engine_lost || self.is_marked_outdated
    }

    /// Returns which files the member finds in its data directory at startup.
    pub(crate) fn contents(&self) -> Result<DataDirContents, MemberStop> {
        let files = Arc::new(self.log.files.clone()) as Arc<dyn Files>;
        let has_log = self.is_engine_lost || or_stop(Wal::exists(&files, Path::new(DIRECTORY)))?;
        let note = self.is_marked_outdated.then(|| (RepairMarker::Outdated, String::new()));
        Ok(DataDirContents { has_engine: self.has_engine, has_log, repair_marker: note })
    }

    pub(crate) fn create_engine(&mut self) {
        self.has_engine = true;
    }

    pub(crate) fn mark_outdated(&mut self) {
        self.is_marked_outdated = true;
    }

    /// Marks the engine as lost. The member must not be running.
    pub(crate) fn lose_engine(&mut self) {
        self.has_engine = false;
        self.is_engine_lost = true;
    }

    /// Removes the log and the engine. The member must not run.
    pub(crate) fn wipe(&mut self) {
        self.replace_log_disk();
        self.replace_engine(&Records::default());
        self.has_engine = false;
    }

    /// Replaces the engine with a new one that contains these records.
    pub(crate) fn replace_engine(&mut self, records: &Records) {
        self.engine = MemDisk::new();
        self.has_engine = true;
        self.is_engine_lost = false;
        self.is_marked_outdated = false;
        let engine = MemBackend::open(&self.engine).expect("a new disk is not in use");
        engine.replace(&mut RecordsReader::new(records)).expect("a new disk does not fail");
        if self.full {
            self.engine.fill();
        }
    }

    /// Copies the directory at one moment, like a snapshot of the file system. `engine` is the
    /// content of the running engine. Returns `None` if the disk fails.
    pub(crate) fn back_up(&self, engine: Records) -> Option<DataDirCopy> {
        let directory = Path::new(DIRECTORY);
        let paths = self.log.files.list(directory).ok()?.into_iter().map(|it| directory.join(it));
        let log = paths.map(|path| self.log.read_file(&path).map(|image| (path, image)));
        Some(DataDirCopy { log: log.collect::<Option<_>>()?, engine })
    }

    /// Replaces the directory with a copy. The member must not run.
    pub(crate) fn restore(&mut self, backup: &DataDirCopy) {
        self.replace_log_disk();
        let files = &self.log.files;
        let directory = Path::new(DIRECTORY);
        let write = || {
            files.create_dir(directory)?;
            for (path, image) in &backup.log {
                let file = files.create(path)?;
                file.write_at(image, 0)?;
                file.sync()?;
            }
            files.sync_dir(directory)?;
            files.sync_dir(Path::new(""))
        };
        write().expect("a new disk does not fail");
        self.replace_engine(&backup.engine);
    }

    fn replace_log_disk(&mut self) {
        self.log.files = SimulatedDisk::new(self.random.next());
    }

    /// Cuts the power to the log's disk. It ignores all further calls, except for a fragment of the
    /// next write. So a crashing member cannot save anything in its destructors.
    pub(crate) fn cut_power(&self) {
        self.log.files.power_off_now();
    }

    /// Simulates a power failure. A random selection of the unsynced data survives.
    pub(crate) fn crash(&mut self) {
        self.log.files.crash();
        self.engine.crash(self.random.below(self.engine.unsynced() + 1));
        self.expects_fault = false;
    }

    /// Simulates the death of the process. The data that it wrote is still there, and still
    /// unsynced.
    pub(crate) fn kill(&mut self) {
        self.log.files.kill();
        if self.expects_fault {
            // After a fault, the engine fails until it is opened again. This keeps its data and
            // clears the fault.
            self.engine.crash(self.engine.unsynced());
        }
        self.expects_fault = false;
    }

    /// Whether a fault of these disks is expected.
    pub(crate) fn may_fail(&self) -> bool {
        self.expects_fault || self.full || self.log.files.has_failed() || self.has_detected_damage()
    }

    /// Returns whether the disks have corruption that a member can have noticed. A member that a
    /// fault stops in that case is lost, because a restart does not remove the corruption.
    pub(crate) fn has_detected_damage(&self) -> bool {
        self.has_damaged_log || self.log.files.is_damaged() || self.rot.was_detected()
    }

    /// Whether there is damage, or a pending fault that will cause some, even if no read has found
    /// it.
    pub(crate) fn is_damaged(&self) -> bool {
        let log = self.log.files.is_damaged() || self.log.files.is_misdirect_pending();
        self.has_damaged_log || log || self.rot.is_present()
    }

    /// Removes the remaining corruption from the log. Call this after a startup has read the whole
    /// log and found all required entries, because the corruption is harmless then. Returns whether
    /// there was any.
    pub(crate) fn clear_log_damage(&mut self) -> bool {
        let was_damaged = self.log.files.is_damaged();
        self.log.files.forget_damage();
        was_damaged
    }

    /// Records that a startup failed because of log corruption.
    pub(crate) fn mark_log_damaged(&mut self) {
        self.has_damaged_log = true;
    }

    /// Removes the engine's damage. Call this after the whole engine was read without a fault,
    /// because the damaged records do not exist any more.
    pub(crate) fn clear_engine_damage(&mut self) {
        self.rot.clear();
    }

    pub(crate) fn is_full(&self) -> bool {
        self.full
    }

    /// Makes the next call of this kind fail.
    pub(crate) fn fail_next(&mut self, call: DiskCallKind) {
        self.log.files.fail_next(call);
    }

    /// Records that a received snapshot is damaged, so that a fault is expected when it is
    /// installed.
    pub(crate) fn expect_fault(&mut self) {
        self.expects_fault = true;
    }

    /// Makes the engine fail from now on.
    pub(crate) fn fail_engine(&mut self) {
        let doing = "writing".into();
        let error = "the disk failed".into();
        self.engine.fail(backend::Fault::Io { doing, error });
        self.expects_fault = true;
    }

    /// Cuts the power of the log's disk after this many calls.
    pub(crate) fn power_off_after(&mut self, calls: u64) {
        self.log.files.power_off_after(calls);
    }

    /// Leaves hardly any free space on the disks.
    pub(crate) fn fill(&mut self) {
        self.log.files.set_capacity(self.log.bytes() + RESERVE_BYTES);
        self.engine.fill();
        self.full = true;
    }

    /// Frees space on the disks.
    pub(crate) fn free_space(&mut self) {
        self.log.files.set_capacity(u64::MAX);
        self.engine.make_room();
        self.full = false;
    }

    /// Corrupts a byte of the log. It picks a complete segment, because corruption in the last one
    /// cannot always be distinguished from a crash. Returns whether there is a complete segment.
    pub(crate) fn corrupt_log(&mut self) -> bool {
        let mut segments = self.log.segments();
        segments.pop();
        if segments.is_empty() {
            return false;
        }
        let path = self.random.pick(&segments).clone();
        let length = self.log.read_file(&path).map_or(0, |image| image.len() as u64);
        length > 0 && {
            let at = self.random.in_range(0..=length - 1);
            self.rot(&path, at)
        }
    }

    /// Makes a fragment of the next log write land at the wrong offset.
    pub(crate) fn misdirect(&mut self) {
        self.log.files.misdirect_next();
    }

    /// Writes garbage after the end of the log, as a crash may leave it. Returns whether there was
    /// space for it.
    pub(crate) fn garble_tail(&mut self) -> bool {
        let Some(path) = self.log.segments().pop() else { return false };
        let Some(image) = self.log.read_file(&path) else { return false };
        // The garbage begins directly after the last frame, or at the next sector.
        let start = end_of_frames(&image).next_multiple_of(*self.random.pick(&[8, 512]));
        let length = self.random.in_range(1..=GARBAGE_BYTES_MAX);
        let mut garbled = false;
        for at in start as u64..(start as u64 + length).min(image.len() as u64) {
            garbled |= self.rot(&path, at);
        }
        garbled
    }

    fn rot(&mut self, path: &Path, at: u64) -> bool {
        let bits = u8::try_from(self.random.in_range(1..=255)).expect("the number is below 256");
        self.log.files.flip_bits(path, at, bits).is_ok()
    }

    /// Returns the violation for a disk that has failed although no fault was injected.
    pub(crate) fn unexpected_fault(reason: &str) -> Violation {
        Violation(format!("a disk failed although no fault was injected: {reason}"))
    }

    /// Adds the crash effects that the log's disk has counted, such as torn writes, to the tally.
    pub(crate) fn add_to_tally(&self, tally: &mut Tally) {
        let HiddenFailures {
            truncations_undone: cuts_undone,
            lengths_lost,
            names_lost,
            names_reordered,
            ..
        } = self.log.files.hidden_failures();
        let HiddenFailures { pages_dropped, writes_lost, writes_short, writes_torn, .. } =
            self.log.files.hidden_failures();
        for (what, times) in [
            ("disk: cut undone", cuts_undone),
            ("disk: length lost", lengths_lost),
            ("disk: name lost", names_lost),
            ("disk: names reordered", names_reordered),
            ("disk: pages dropped", pages_dropped),
            ("disk: short write", writes_short),
            ("disk: torn write", writes_torn),
            ("disk: write lost", writes_lost),
        ] {
            if times > 0 {
                tally.add(what, times);
            }
        }
    }

    /// Returns the number of writes that landed at the wrong offset.
    pub(crate) fn misdirected(&self) -> u64 {
        self.log.files.hidden_failures().misdirected
    }
}

/// The end of a segment's frames, according to their lengths. All synced data is before it.
/// Searching for the first zeros would be wrong, because a record may end with zeros.
fn end_of_frames(image: &[u8]) -> usize {
    /// If this bit of a frame's length is set, the top byte contains the length of the padding.
    const PADDED: u64 = 1 << 63;
    let mut end = 0;
    while let Some((field, _)) = image[end..].split_first_chunk() {
        let field = u64::from_le_bytes(*field);
        let padding = if field & PADDED == 0 { 0 } else { field >> 56 & 7 };
        let length = field & ((1 << 56) - 1);
        let frame = usize::try_from(8 + length + padding).unwrap_or(usize::MAX);
        if length == 0 || frame > image.len() - end {
            break;
        }
        end += frame;
    }
    end
}
