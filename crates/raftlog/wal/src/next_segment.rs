//! Prepares the next segment in the background, while the second half of the current one is
//! written.
//!
//! The file is first allocated, and then filled with zeros in several steps. The first write to an
//! allocated block changes the file's metadata, so its sync has to wait for a commit of the file
//! system's journal. A sync of blocks that were written before takes about half as long.
//!
//! The log's writes pace the steps, so an idle log writes nothing, and the last step is done
//! shortly before the segment is needed. A step is skipped if the previous one still runs, or if
//! the writes are large.
//!
//! A task owns the segment while it runs, so zeros can never overwrite a record. A segment is never
//! reused, because a torn write is recognized by the zeros around it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};

use raftlog::Fault;
use units::injected_bug;

use crate::directory::{NO_WAIT, Wait, WalDirectory};
use crate::segment::{Segment, SegmentName};

/// The temporary file name of the next segment. etcd uses the same name, and both etcd and etcdd
/// ignore this file when they open a log.
pub(crate) const TEMP_SEGMENT_NAME: &str = "0.tmp";

/// The number of steps in which a segment is filled. A sync of the log may have to wait for one.
const ZEROING_STEPS: u64 = 16;

/// A step is due whenever the log has written this fraction of a step's size. With one half, the
/// last step would only start when the current segment is full.
const WRITTEN_PER_STEP_DIVISOR: u64 = 3;

/// Larger groups make no step due. They mean that the load is heavy, and writing their bytes twice
/// would cost the disk more than the commits of its journal.
const GROUP_BYTES_MAX: u64 = 32 << 10;

/// The next segment, which is either idle or owned by a background task.
pub(crate) struct NextSegment {
    directory: WalDirectory,
    idle: Option<Segment>,
    /// Returns the segment when the last task has succeeded.
    task: Receiver<Segment>,
    /// Whether the file has its disk space.
    is_allocated: Arc<AtomicBool>,
    /// The size of the small groups that the log has written since the last step.
    written_bytes: u64,
}

impl NextSegment {
    /// Starts to allocate a segment of this size.
    pub(crate) fn start(directory: &WalDirectory, bytes: u64) -> Self {
        let is_allocated = Arc::default();
        let task = run_task(directory, &is_allocated, move |directory| {
            let segment = create_temp_segment(directory, bytes, NO_WAIT).ok()?;
            (segment.allocated_bytes == bytes).then_some(segment)
        });
        Self { directory: directory.clone(), idle: None, task, is_allocated, written_bytes: 0 }
    }

    pub(crate) fn is_allocated(&self) -> bool {
        self.is_allocated.load(Ordering::Relaxed)
    }

    /// Records that the log has written a group of this size, and starts a step if one is due.
    /// Never waits.
    pub(crate) fn record_group(&mut self, bytes: u64) {
        if bytes > GROUP_BYTES_MAX {
            return;
        }
        self.written_bytes += bytes;
        if self.idle.is_none() {
            self.idle = self.task.try_recv().ok();
        }
        let step_bytes = |segment: &Segment| segment.allocated_bytes.div_ceil(ZEROING_STEPS);
        let is_due = |segment: &mut Segment| {
            segment.zeroed_bytes < segment.zeroable_bytes()
                && self.written_bytes >= step_bytes(segment) / WRITTEN_PER_STEP_DIVISOR
        };
        let Some(mut segment) = self.idle.take_if(is_due) else { return };
        self.written_bytes = 0;
        self.task = run_task(&self.directory, &self.is_allocated, move |_| {
            let from = segment.zeroed_bytes;
            segment.zeroed_bytes = segment.write_zeros(from, step_bytes(&segment), NO_WAIT).ok()?;
            if injected_bug!(OldBytesInSegment) {
                let bytes = usize::try_from(segment.zeroed_bytes - from).ok()?;
                segment.write(&vec![0xaa; bytes], from, NO_WAIT).ok()?;
            }
            segment.sync().ok()?;
            Some(segment)
        });
    }

    /// Waits for the running task, and returns the segment. Returns `None` if a task has failed.
    pub(crate) fn wait(self) -> Option<Segment> {
        self.idle.or_else(|| self.task.recv().ok())
    }
}

/// Runs a task that returns the segment. If it fails, the file is removed: the state of its blocks
/// is unknown. The log then creates a segment when it needs one, and reports any error.
fn run_task(
    directory: &WalDirectory,
    is_allocated: &Arc<AtomicBool>,
    task: impl FnOnce(&WalDirectory) -> Option<Segment> + Send + 'static,
) -> Receiver<Segment> {
    let (sender, receiver) = sync_channel(1);
    let own_directory = directory.clone();
    let is_allocated = Arc::clone(is_allocated);
    directory.files().run_in_background(Box::new(move || {
        let segment = task(&own_directory);
        is_allocated.store(segment.is_some(), Ordering::Relaxed);
        match segment {
            // If the log was dropped, the segment is not needed.
            Some(segment) => drop(sender.send(segment)),
            None => drop(own_directory.remove(TEMP_SEGMENT_NAME)),
        }
    }));
    receiver
}

/// Creates and preallocates an empty segment under a temporary name. If the file is never renamed,
/// the next `open` removes it.
pub(crate) fn create_temp_segment(
    directory: &WalDirectory,
    bytes: u64,
    wait: Wait<'_>,
) -> Result<Segment, Fault> {
    let file = directory.create(TEMP_SEGMENT_NAME, wait)?;
    let mut segment =
        Segment::new(SegmentName::FIRST, directory.path().join(TEMP_SEGMENT_NAME), file);
    segment.lock()?;
    segment.allocate(bytes)?;
    segment.sync()?;
    Ok(segment)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::files::{DiskCallKind, Files, SimulatedDisk};

    const SEGMENT_BYTES: u64 = 1 << 20;

    fn start() -> (SimulatedDisk, NextSegment) {
        let disk = SimulatedDisk::new(1);
        let directory = WalDirectory::new(Arc::new(disk.clone()), Path::new("/wal"));
        directory.create_dir().expect("creates the directory");
        (disk, NextSegment::start(&directory, SEGMENT_BYTES))
    }

    /// Returns how much of the next segment is zeroed after the log has written `total` bytes.
    fn zeroed_after(total: u64, group_bytes: u64) -> u64 {
        let (_, mut next) = start();
        (0..total / group_bytes).for_each(|_| next.record_group(group_bytes));
        next.wait().expect("no task has failed").zeroed_bytes
    }

    #[test]
    fn small_groups_fill_the_next_segment_before_it_is_needed() {
        for group_bytes in [300, 10_000] {
            assert_eq!(zeroed_after(0, group_bytes), 0);
            assert!((1..SEGMENT_BYTES).contains(&zeroed_after(SEGMENT_BYTES / 8, group_bytes)));
            assert_eq!(zeroed_after(SEGMENT_BYTES * 15 / 32, group_bytes), SEGMENT_BYTES);
        }
    }

    #[test]
    fn large_groups_write_no_zeros() {
        assert_eq!(zeroed_after(SEGMENT_BYTES, GROUP_BYTES_MAX + 1), 0);
    }

    #[test]
    fn a_segment_is_removed_if_its_zeros_cannot_be_written_or_synced() {
        for call in [DiskCallKind::Write, DiskCallKind::Sync] {
            let (disk, mut next) = start();
            assert!(next.is_allocated());
            disk.fail_next(call);
            (0..3).for_each(|_| next.record_group(GROUP_BYTES_MAX));
            assert!(!next.is_allocated() && next.wait().is_none());
            assert_eq!(disk.list(Path::new("/wal")).expect("lists the directory"), [""; 0]);
        }
    }
}
