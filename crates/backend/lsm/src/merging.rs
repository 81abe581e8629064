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
use crate::file::{SstFile, TreeDir};
use crate::pace::{IoThrottle, JobKind, JobPacer};
use crate::plan::MergePlan;
use crate::sst_writer::SstWriter;

/// With more free space, the engine's size is not measured, because it hardly matters.
const AMPLE_FREE_BYTES: u64 = 1 << 30;
/// The number of bytes that a merge writes between two checks of the disk space.
const SPACE_CHECK_BYTES: usize = 4 << 20;
/// A merge that lacked disk space is repeated once this much more is available. That is about the
/// size of a removed file.
const RETRY_FREED_BYTES: u64 = 32 << 20;
/// It is also repeated after this time, because there may be less to merge by then. The time is
/// long because the merge may fail again.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// What all merges of an engine share.
#[derive(Clone)]
pub(crate) struct MergeContext {
    pub(crate) stop: StopFlag,
    pub(crate) space: Arc<MergeSpace>,
    pub(crate) throttle: IoThrottle,
    /// The size at which a file ends, in bytes.
    pub(crate) file_bytes: u64,
}

/// Whether the engine is being closed.
#[derive(Clone, Default)]
pub(crate) struct StopFlag(Arc<AtomicBool>);

impl StopFlag {
    pub(crate) fn stop(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Returns how many bytes merges may write to the disk.
pub(crate) type SpareBytesFn = dyn Fn() -> u64 + Send + Sync;

/// The disk space that is available to merges.
pub(crate) struct MergeSpace {
    spare_bytes: Box<SpareBytesFn>,
    /// The newest merge that failed for lack of disk space.
    last_failure: Mutex<Option<MergeAttempt>>,
}

/// The start of a merge: its time, and the disk space that was available then.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MergeAttempt {
    pub(crate) spare_bytes: u64,
    at: Instant,
}

impl MergeSpace {
    /// The space on the disk that contains the path.
    pub(crate) fn for_path(path: PathBuf) -> Self {
        Self::new(Box::new(move || spare_bytes(&path)))
    }

    pub(crate) fn new(spare_bytes: Box<SpareBytesFn>) -> Self {
        Self { spare_bytes, last_failure: Mutex::default() }
    }

    /// Starts a merge that a user requested, if there is any disk space.
    pub(crate) fn try_start_now(&self) -> Option<MergeAttempt> {
        let attempt = MergeAttempt { spare_bytes: (self.spare_bytes)(), at: Instant::now() };
        (attempt.spare_bytes > 0).then_some(attempt)
    }

    /// Starts a merge, if there is disk space. Returns `None` shortly after a merge that ran out of
    /// it.
    pub(crate) fn try_start(&self) -> Option<MergeAttempt> {
        let attempt = MergeAttempt { spare_bytes: (self.spare_bytes)(), at: Instant::now() };
        let mut last_failure = self.last_failure.lock();
        if let Some(last) = *last_failure
            && attempt.spare_bytes < last.spare_bytes.saturating_add(RETRY_FREED_BYTES)
            && attempt.at < last.at + RETRY_AFTER
        {
            return None;
        }
        *last_failure = None;
        (attempt.spare_bytes > 0).then_some(attempt)
    }

    /// Records that a merge ran out of disk space.
    pub(crate) fn record_failure(&self, attempt: MergeAttempt) {
        let failure = MergeAttempt { at: Instant::now(), ..attempt };
        self.last_failure.lock().replace(failure);
    }
}

impl MergeContext {
    /// Writes the newest record of each key in the plan's files to new files.
    pub(crate) fn run(
        &self,
        dir: &Arc<TreeDir>,
        plan: &MergePlan<SstFile>,
    ) -> Result<Vec<SstFile>, Fault> {
        let unreadable = |error| {
            fault::from_tree_error("merging", dir.content_dir.path(), &plan.inputs.concat(), &error)
        };
        let operation = || "merging files".to_string();
        let mut output = SstWriter::new(dir, self.file_bytes, &plan.split_keys);
        let (mut pace, mut last_key, mut written) =
            (JobPacer::new(JobKind::Merge, self.throttle.clone()), UserKey::default(), 0);
        let inputs = plan.inputs.iter().map(|input| input.iter().flat_map(scan_file));
        for record in Merger::new(inputs.collect()) {
            if self.stop.is_stopped() {
                return Err(Fault::Io { doing: operation(), error: "the engine is closed".into() });
            }
            let record = record.map_err(unreadable)?;
            let bytes = record.key.user_key.len() + record.value.len();
            pace.account(bytes);
            output.syncs_often = pace.syncs_often();
            // The newest version of a key comes first. Views that need an older one hold its file.
            if *record.key.user_key == *last_key {
                continue;
            }
            last_key = record.key.user_key.clone();
            if plan.target_run > 0 || !record.is_tombstone() {
                output.push(record)?;
                written += bytes;
            }
            if written >= SPACE_CHECK_BYTES {
                written = 0;
                if (self.space.spare_bytes)() == 0 {
                    return Err(Fault::Full { doing: operation() });
                }
            }
        }
        output.finish()
    }
}

/// Reads a file without the cache.
fn scan_file(file: &SstFile) -> Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>>> {
    match file.scan() {
        Ok(scanner) => Box::new(scanner),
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
    let data_bytes = if free < AMPLE_FREE_BYTES { home::disk_usage(path) } else { u64::MAX };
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
