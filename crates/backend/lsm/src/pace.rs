//! Tells the member's scheduler how urgent flushes and merges are.
//!
//! A sync of the log waits for all data that the disk has accepted for other files. Work that has
//! time therefore syncs in small pieces. It has time as long as it stays well ahead of the writer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use scheduler::{Pacer, Priority, TimeSlicer};

/// Work has time while it has processed this many times the bytes that were written meanwhile.
const LEAD_FACTOR: u64 = 4;
/// The written bytes that do not count for that, so that work has time at its beginning.
const GRACE_BYTES: u64 = 256 << 10;

/// What the flushes and merges of an engine know about its writer and its member.
#[derive(Clone)]
pub(crate) struct IoThrottle {
    /// Without it, there are no requests to protect, and work never rests.
    pacer: Arc<OnceLock<Arc<dyn Pacer>>>,
    /// The least priority of all work. The engine decides this in `update_throttle`.
    min_priority: Arc<Mutex<Priority>>,
    /// The bytes of all batches so far.
    written: Arc<AtomicU64>,
}

impl Default for IoThrottle {
    fn default() -> Self {
        let priority = Arc::new(Mutex::new(Priority::Awaited));
        Self { pacer: Arc::default(), min_priority: priority, written: Arc::default() }
    }
}

impl IoThrottle {
    /// An engine serves one member, so only the first call has an effect.
    pub(crate) fn set_pacer(&self, pacer: Arc<dyn Pacer>) {
        self.pacer.get_or_init(|| pacer);
    }

    /// Whether the engine belongs to a running member.
    pub(crate) fn has_pacer(&self) -> bool {
        self.pacer.get().is_some()
    }

    pub(crate) fn set_priority(&self, priority: Priority) {
        *self.min_priority.lock() = priority;
    }

    /// Counts a batch of this size.
    pub(crate) fn record_write(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// A piece of work that writes files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobKind {
    /// A caller may wait for it, so it takes its time only if there are writes to disturb.
    Flush,
    Merge,
}

/// The pace of one piece of work.
pub(crate) struct JobPacer {
    progress: JobProgress,
    slicer: TimeSlicer,
    syncs_often: bool,
}

/// How far a piece of work is ahead of the writer.
struct JobProgress {
    kind: JobKind,
    throttle: IoThrottle,
    /// The bytes of all batches before the work began.
    written_before: u64,
    /// The size of the records so far.
    processed_bytes: u64,
}

impl JobPacer {
    /// Starts the first stretch.
    pub(crate) fn new(kind: JobKind, throttle: IoThrottle) -> Self {
        let written_before = throttle.written.load(Ordering::Relaxed);
        let progress = JobProgress { kind, throttle, written_before, processed_bytes: 0 };
        Self { progress, slicer: TimeSlicer::default(), syncs_often: false }
    }

    /// Counts a record of this size. Rests if the current stretch is over.
    pub(crate) fn account(&mut self, bytes: usize) {
        self.progress.processed_bytes += bytes as u64;
        let progress = &self.progress;
        if let Some(pacer) = progress.throttle.pacer.get()
            && let Some(slice) = self.slicer.account(&**pacer, bytes, || progress.priority())
        {
            self.syncs_often = !slice.rest.is_zero()
                && progress.written_since_start() > 0
                && progress.priority() == Priority::Background;
        }
    }

    /// Whether to sync in small pieces: the work has time, and there are writes to disturb.
    pub(crate) fn syncs_often(&self) -> bool {
        self.syncs_often
    }
}

impl JobProgress {
    fn written_since_start(&self) -> u64 {
        self.throttle.written.load(Ordering::Relaxed) - self.written_before
    }

    fn priority(&self) -> Priority {
        let written = self.written_since_start();
        let job_priority = if written > GRACE_BYTES + self.processed_bytes / LEAD_FACTOR {
            Priority::Urgent
        } else if written == 0 && self.kind == JobKind::Flush {
            Priority::Awaited
        } else {
            Priority::Background
        };
        job_priority.max(*self.throttle.min_priority.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_urgent_while_it_lags_behind_the_writer() {
        let throttle = IoThrottle::default();
        throttle.set_priority(Priority::Background);
        throttle.record_write(1 << 30);
        let mut pacer = JobPacer::new(JobKind::Flush, throttle.clone());
        assert_eq!(pacer.progress.priority(), Priority::Awaited, "there are no writes to disturb");
        throttle.record_write(100);
        assert_eq!(pacer.progress.priority(), Priority::Background);
        throttle.record_write(1 << 20);
        assert_eq!(pacer.progress.priority(), Priority::Urgent);
        pacer.account(4 << 20);
        assert_eq!(pacer.progress.priority(), Priority::Background);
        throttle.set_priority(Priority::Awaited);
        assert_eq!(pacer.progress.priority(), Priority::Awaited);
    }
}
