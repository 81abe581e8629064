//! Executes a merge (an LSM compaction) that `plan.rs` has chosen, and tracks the disk space
//! available to merges. A merge is aborted with a [`Fault`], the engine's error type, if the engine
//! is closed or the disk fills up.
//!
//! The *spare* disk space is the free space minus a headroom that merges must leave for other
//! writers.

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

/// The headroom depends on the size of the engine's files. With at least this much free space, that
/// size barely matters, so it is not measured.
const AMPLE_FREE_BYTES: u64 = 1 << 30;
/// A merge checks the free disk space each time it has written this many bytes.
const SPACE_CHECK_BYTES: usize = 4 << 20;
/// A merge that ran out of disk space is retried once this much additional space is free. That is
/// about the size of one deleted file.
const RETRY_FREED_BYTES: u64 = 32 << 20;
/// A merge that ran out of disk space is also retried after this time, because there may be less to
/// merge by then. The delay is long because the merge may fail again.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// The settings and state that all merges of an engine share.
#[derive(Clone)]
pub(crate) struct MergeContext {
    pub(crate) stop: StopFlag,
    pub(crate) space: Arc<MergeSpace>,
    pub(crate) throttle: IoThrottle,
    /// The target size of an output file, in bytes.
    pub(crate) file_bytes: u64,
}

/// Set when the engine is being closed, to abort merges.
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

/// Decides whether there is enough disk space to start a merge, and backs off after a failure.
pub(crate) struct MergeSpace {
    spare_bytes: Box<SpareBytesFn>,
    /// The last merge that ran out of disk space.
    last_failure: Mutex<Option<MergeAttempt>>,
}

/// A merge attempt: the disk space available when it started, and when it started or failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MergeAttempt {
    pub(crate) spare_bytes: u64,
    at: Instant,
}

impl MergeSpace {
    /// Monitors the file system that contains `path`.
    pub(crate) fn for_path(path: PathBuf) -> Self {
        Self::new(Box::new(move || spare_bytes(&path)))
    }

    pub(crate) fn new(spare_bytes: Box<SpareBytesFn>) -> Self {
        Self { spare_bytes, last_failure: Mutex::default() }
    }

    /// Admits a merge if there is any spare disk space, ignoring the backoff. Use this for merges
    /// that a user has requested.
    pub(crate) fn try_start_without_backoff(&self) -> Option<MergeAttempt> {
        let attempt = MergeAttempt { spare_bytes: (self.spare_bytes)(), at: Instant::now() };
        (attempt.spare_bytes > 0).then_some(attempt)
    }

    /// Admits a background merge. Returns `None` if there is no spare disk space, or during the
    /// backoff after a failure.
    pub(crate) fn try_start(&self) -> Option<MergeAttempt> {
        let attempt = MergeAttempt { spare_bytes: (self.spare_bytes)(), at: Instant::now() };
        let mut last_failure = self.last_failure.lock();
        if let Some(failure) = *last_failure
            && attempt.spare_bytes < failure.spare_bytes.saturating_add(RETRY_FREED_BYTES)
            && attempt.at < failure.at + RETRY_AFTER
        {
            return None;
        }
        *last_failure = None;
        (attempt.spare_bytes > 0).then_some(attempt)
    }

    /// Records that a merge ran out of disk space, which starts the backoff.
    pub(crate) fn record_failure(&self, attempt: MergeAttempt) {
        let failure = MergeAttempt { at: Instant::now(), ..attempt };
        self.last_failure.lock().replace(failure);
    }
}

impl MergeContext {
    /// Merges the plan's input files into new files that hold the newest record of each key.
    pub(crate) fn run(
        &self,
        dir: &Arc<TreeDir>,
        plan: &MergePlan<SstFile>,
    ) -> Result<Vec<SstFile>, Fault> {
        let to_fault = |error| {
            fault::from_tree_error("merging", dir.content_dir.path(), &plan.inputs.concat(), &error)
        };
        let operation = || "merging files".to_string();
        let mut output = SstWriter::new(dir, self.file_bytes, &plan.split_keys);
        let mut pacer = JobPacer::new(JobKind::Merge, self.throttle.clone());
        let mut last_key = UserKey::default();
        let mut bytes_since_check = 0;
        let inputs = plan.inputs.iter().map(|input| input.iter().flat_map(scan_file));
        for record in Merger::new(inputs.collect()) {
            if self.stop.is_stopped() {
                return Err(Fault::Io { doing: operation(), error: "the engine is closed".into() });
            }
            let record = record.map_err(to_fault)?;
            let bytes = record.key.user_key.len() + record.value.len();
            pacer.account(bytes);
            output.syncs_often = pacer.syncs_often();
            // The newest version of a key comes first. Skip older ones: a view that needs them pins
            // the input files.
            if *record.key.user_key == *last_key {
                continue;
            }
            last_key = record.key.user_key.clone();
            // A tombstone can be dropped only when merging into run 0, the oldest sorted run,
            // because no older value remains for it to hide.
            if plan.target_run > 0 || !record.is_tombstone() {
                output.push(record)?;
                bytes_since_check += bytes;
            }
            if bytes_since_check >= SPACE_CHECK_BYTES {
                bytes_since_check = 0;
                if (self.space.spare_bytes)() == 0 {
                    return Err(Fault::Full { doing: operation() });
                }
            }
        }
        output.finish()
    }
}

/// Reads all records of a file, bypassing the block cache.
fn scan_file(file: &SstFile) -> Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>>> {
    match file.scan() {
        Ok(scanner) => Box::new(scanner),
        Err(error) => Box::new(std::iter::once(Err(error))),
    }
}

/// Returns how many bytes merges may write to the disk that contains the path.
fn spare_bytes(path: &std::path::Path) -> u64 {
    // If the free space is unknown, merges rely on the write error of a full disk.
    let Ok(disk) = rustix::fs::statvfs(path) else { return u64::MAX };
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    let free = bytes(disk.f_bavail);
    let data_bytes = if free < AMPLE_FREE_BYTES { home::disk_usage(path) } else { u64::MAX };
    let limits = home::SpaceLimits::new(bytes(disk.f_blocks), home::SpaceDemand::idle(data_bytes));
    free.saturating_sub(limits.merge_headroom)
}

#[cfg(test)]
mod tests;
