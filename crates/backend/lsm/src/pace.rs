//! Throttles the LSM engine's flushes and merges to protect request latency.
//!
//! These jobs run in time slices. After each slice, the member's scheduler (a [`Pacer`]) decides
//! how long the job pauses, based on the priority that this module computes. From lowest to
//! highest, the priorities are `Background`, `Awaited` (a caller is waiting for the job) and
//! `Urgent`. A job keeps a low priority as long as it stays well ahead of incoming writes.
//!
//! A Raft log fsync also waits for all data that the disk has accepted for other files. A
//! low-priority job therefore syncs its output in small increments.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use scheduler::{Pacer, Priority, TimeSlicer};

/// A job becomes urgent unless it processes this many bytes for each byte that is written to the
/// engine meanwhile.
const LEAD_FACTOR: u64 = 4;
/// The number of bytes of incoming writes that are exempt from [`LEAD_FACTOR`], so that a job does
/// not start out as urgent.
const GRACE_BYTES: u64 = 256 << 10;

/// The throttling state that the writer shares with all flushes and merges of an engine.
#[derive(Clone)]
pub(crate) struct IoThrottle {
    /// The member's scheduler. Without one, there are no requests to protect, and jobs never pause.
    pacer: Arc<OnceLock<Arc<dyn Pacer>>>,
    /// The minimum priority of all jobs. The engine sets it in `update_throttle`.
    min_priority: Arc<Mutex<Priority>>,
    /// The total size of all batches written so far.
    written_bytes: Arc<AtomicU64>,
}

impl Default for IoThrottle {
    fn default() -> Self {
        let priority = Arc::new(Mutex::new(Priority::Awaited));
        Self { pacer: Arc::default(), min_priority: priority, written_bytes: Arc::default() }
    }
}

impl IoThrottle {
    /// Sets the scheduler. An engine serves one member, so only the first call has an effect.
    pub(crate) fn set_pacer(&self, pacer: Arc<dyn Pacer>) {
        self.pacer.get_or_init(|| pacer);
    }

    /// Returns whether the engine belongs to a running member.
    pub(crate) fn has_pacer(&self) -> bool {
        self.pacer.get().is_some()
    }

    pub(crate) fn set_min_priority(&self, priority: Priority) {
        *self.min_priority.lock() = priority;
    }

    /// Records that a batch of this size was written.
    pub(crate) fn record_write(&self, bytes: usize) {
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// The kind of a background job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobKind {
    /// A memtable flush. A `sync` may be waiting for it, so it runs at background priority only if
    /// there are concurrent writes to protect.
    Flush,
    /// A merge of SST files.
    Merge,
}

/// Throttles one flush or merge.
pub(crate) struct JobPacer {
    progress: JobProgress,
    slicer: TimeSlicer,
    syncs_often: bool,
}

/// Tracks how far a job is ahead of incoming writes.
struct JobProgress {
    kind: JobKind,
    throttle: IoThrottle,
    /// The value of `IoThrottle::written_bytes` when the job started.
    written_bytes_at_start: u64,
    /// The total size of the records that the job has processed.
    processed_bytes: u64,
}

impl JobPacer {
    /// Starts throttling a new job.
    pub(crate) fn new(kind: JobKind, throttle: IoThrottle) -> Self {
        let written_bytes_at_start = throttle.written_bytes.load(Ordering::Relaxed);
        let progress = JobProgress { kind, throttle, written_bytes_at_start, processed_bytes: 0 };
        Self { progress, slicer: TimeSlicer::default(), syncs_often: false }
    }

    /// Accounts for a record of this size. Pauses if the current time slice is used up.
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

    /// Returns whether the job should sync in small increments: it has background priority, and
    /// there are concurrent writes to protect.
    pub(crate) fn syncs_often(&self) -> bool {
        self.syncs_often
    }
}

impl JobProgress {
    fn written_since_start(&self) -> u64 {
        self.throttle.written_bytes.load(Ordering::Relaxed) - self.written_bytes_at_start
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
    use std::time::Duration;

    use scheduler::Turn;
    use units::Time;

    use super::*;

    /// Asks every job for this pause.
    struct FixedPacer(Duration);

    impl Pacer for FixedPacer {
        fn now(&self) -> Time {
            Time::ZERO
        }

        fn turn(&self, _: Priority, _: Duration) -> Turn {
            let mut turn = Turn::FREE;
            turn.rest = self.0;
            turn
        }

        fn rest(&self, _: Duration) {}
    }

    #[test]
    fn a_job_syncs_often_only_while_it_yields_to_concurrent_writes() {
        const JOB_BYTES: usize = 1 << 20;
        // A job may lag by 256 KiB, plus a quarter of what it has processed.
        for (pause_ms, written_bytes, syncs_often) in [
            (1, 1, true),
            (0, 1, false),
            (1, 0, false),
            (1, 512 << 10, true),
            (1, (512 << 10) + 1, false),
        ] {
            let throttle = IoThrottle::default();
            assert!(!throttle.has_pacer());
            throttle.set_pacer(Arc::new(FixedPacer(Duration::from_millis(pause_ms))));
            throttle.set_min_priority(Priority::Background);
            let mut pacer = JobPacer::new(JobKind::Merge, throttle.clone());
            throttle.record_write(written_bytes);
            pacer.account(JOB_BYTES);
            assert_eq!((throttle.has_pacer(), pacer.syncs_often()), (true, syncs_often));
        }
    }

    #[test]
    fn a_job_is_urgent_while_it_lags_behind_the_writer() {
        let throttle = IoThrottle::default();
        throttle.set_min_priority(Priority::Background);
        throttle.record_write(1 << 30);
        let mut pacer = JobPacer::new(JobKind::Flush, throttle.clone());
        assert_eq!(
            pacer.progress.priority(),
            Priority::Awaited,
            "a flush without concurrent writes must be `Awaited`"
        );
        throttle.record_write(100);
        assert_eq!(pacer.progress.priority(), Priority::Background);
        throttle.record_write(1 << 20);
        assert_eq!(pacer.progress.priority(), Priority::Urgent);
        pacer.account(4 << 20);
        assert_eq!(pacer.progress.priority(), Priority::Background);
        throttle.set_min_priority(Priority::Awaited);
        assert_eq!(pacer.progress.priority(), Priority::Awaited);
    }
}
