//! Merges files. A merge ends early if the engine is closed or the disk fills up.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use backend::Fault;
use lsm_tree::merge::Merger;
use lsm_tree::{InternalValue, UserKey};
use parking_lot::Mutex;

use crate::fault;
use crate::file::{File, Folder};
use crate::output::Output;
use crate::pace::{Job, Pace, Throttle};
use crate::plan::Plan;

/// With more free space, the engine's size is not measured, because it hardly matters.
const AMPLE_BYTES: u64 = 1 << 30;
/// The number of bytes that a merge writes between two checks of the disk space.
const LOOK_BYTES: usize = 4 << 20;
/// A merge that lacked disk space is repeated once this much more is available. That is about the
/// size of a removed file.
const MORE_BYTES: u64 = 32 << 20;
/// It is also repeated after this time, because there may be less to merge by then. The time is
/// long because the merge may fail again.
const REST: Duration = Duration::from_secs(30);

/// What all merges of an engine share.
#[derive(Clone)]
pub(crate) struct Merging {
    pub(crate) stop: Stop,
    pub(crate) room: Arc<MergeSpace>,
    pub(crate) throttle: Throttle,
    /// The size at which a file ends, in bytes.
    pub(crate) file_bytes: u64,
}

/// Whether the engine is being closed.
#[derive(Clone, Default)]
pub(crate) struct Stop(Arc<AtomicBool>);

impl Stop {
    pub(crate) fn stop(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Returns how many bytes merges may write to the disk.
pub(crate) type Spare = dyn Fn() -> u64 + Send + Sync;

/// The disk space that is available to merges.
pub(crate) struct MergeSpace {
    spare: Box<Spare>,
    /// The newest merge that failed for lack of disk space.
    vain: Mutex<Option<Begin>>,
}

/// The start of a merge: its time, and the disk space that was available then.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Begin {
    pub(crate) spare: u64,
    at: Instant,
}

impl MergeSpace {
    /// The space on the disk that contains the path.
    pub(crate) fn on_disk_of(path: PathBuf) -> Self {
        Self::new(Box::new(move || spare(&path)))
    }

    pub(crate) fn new(spare: Box<Spare>) -> Self {
        Self { spare, vain: Mutex::default() }
    }

    /// Starts a merge that a user requested, if there is any disk space.
    pub(crate) fn look(&self) -> Option<Begin> {
        let begin = Begin { spare: (self.spare)(), at: Instant::now() };
        (begin.spare > 0).then_some(begin)
    }

    /// Starts a merge, if there is disk space. Returns `None` shortly after a merge that ran out of
    /// it.
    pub(crate) fn begin(&self) -> Option<Begin> {
        let begin = Begin { spare: (self.spare)(), at: Instant::now() };
        let mut vain = self.vain.lock();
        if let Some(last) = *vain
            && begin.spare < last.spare.saturating_add(MORE_BYTES)
            && begin.at < last.at + REST
        {
            return None;
        }
        *vain = None;
        (begin.spare > 0).then_some(begin)
    }

    /// Records that a merge ran out of disk space.
    pub(crate) fn ran_out(&self, begin: Begin) {
        let end = Begin { at: Instant::now(), ..begin };
        self.vain.lock().replace(end);
    }
}

impl Merging {
    /// Writes the newest record of each key in the plan's files to new files.
    pub(crate) fn run(&self, folder: &Arc<Folder>, plan: &Plan<File>) -> Result<Vec<File>, Fault> {
        let unreadable =
            |error| fault::of_files("merging", folder.place.path(), &plan.parts.concat(), &error);
        let doing = || "merging files".to_string();
        let mut output = Output::new(folder, self.file_bytes, &plan.cuts);
        let (mut pace, mut last, mut written) =
            (Pace::new(Job::Merge, self.throttle.clone()), UserKey::default(), 0);
        let parts = plan.parts.iter().map(|part| part.iter().flat_map(records));
        for record in Merger::new(parts.collect()) {
            if self.stop.is_stopped() {
                return Err(Fault::Io { doing: doing(), error: "the engine is closed".into() });
            }
            let record = record.map_err(unreadable)?;
            let bytes = record.key.user_key.len() + record.value.len();
            pace.worked(bytes);
            output.has_time = pace.spares_disk();
            // The newest version of a key comes first. Views that need an older one hold its file.
            if *record.key.user_key == *last {
                continue;
            }
            last = record.key.user_key.clone();
            if plan.lowest > 0 || !record.is_tombstone() {
                output.push(record)?;
                written += bytes;
            }
            if written >= LOOK_BYTES {
                written = 0;
                if (self.room.spare)() == 0 {
                    return Err(Fault::Full { doing: doing() });
                }
            }
        }
        output.finish()
    }
}

/// Reads a file without the cache.
fn records(file: &File) -> Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>>> {
    match file.scan() {
        Ok(records) => Box::new(records),
        Err(error) => Box::new(std::iter::once(Err(error))),
    }
}

/// Returns how many bytes merges may write to the disk that contains the path.
#[cfg(unix)]
fn spare_bytes(path: &std::path::Path) -> u64 {
    // If the free space is unknown, merges rely on the write error of a full disk.
    let Ok(disk) = rustix::fs::statvfs(path) else { return u64::MAX };
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    let free = bytes(disk.f_bavail);
    let data_bytes = if free < AMPLE_BYTES { home::disk_usage(path) } else { u64::MAX };
    let limits = home::SpaceLimits::new(bytes(disk.f_blocks), home::SpaceDemand::idle(data_bytes));
    free.saturating_sub(limits.merge_headroom)
}

/// The free space is unknown here, so merges rely on the write error of a full disk.
#[cfg(not(unix))]
fn spare_bytes(_: &std::path::Path) -> u64 {
    u64::MAX
}

#[cfg(test)]
mod tests;
