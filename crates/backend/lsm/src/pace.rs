//! Tells the member's scheduler how urgent flushes and merges are.
//!
//! A sync of the log waits for all data that the disk has accepted for other files. Work that has
//! time therefore syncs in small pieces. It has time as long as it stays well ahead of the writer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use scheduler::{Pacer, Priority, TimeSlicer};

/// Work has time while it has processed this many times the bytes that were written meanwhile.
const LEAD_TIMES: u64 = 4;
/// The written bytes that do not count for that, so that work has time at its beginning.
const LEAD_BYTES: u64 = 256 << 10;

/// What the flushes and merges of an engine know about its writer and its member.
#[derive(Clone)]
pub(crate) struct Throttle {
    /// Without it, there are no requests to protect, and work never rests.
    pacer: Arc<OnceLock<Arc<dyn Pacer>>>,
    /// The least priority of all work. The engine decides this in `update_throttle`.
    priority: Arc<Mutex<Priority>>,
    /// The bytes of all batches so far.
    written: Arc<AtomicU64>,
}

impl Default for Throttle {
    fn default() -> Self {
        let priority = Arc::new(Mutex::new(Priority::Awaited));
        Self { pacer: Arc::default(), priority, written: Arc::default() }
    }
}

impl Throttle {
    /// An engine serves one member, so only the first call has an effect.
    pub(crate) fn set_pacer(&self, pacer: Arc<dyn Pacer>) {
        self.pacer.get_or_init(|| pacer);
    }

    /// Whether the engine belongs to a running member.
    pub(crate) fn has_pacer(&self) -> bool {
        self.pacer.get().is_some()
    }

    pub(crate) fn set_priority(&self, priority: Priority) {
        *self.priority.lock() = priority;
    }

    /// Counts a batch of this size.
    pub(crate) fn wrote(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// A piece of work that writes files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Job {
    /// A caller may wait for it, so it takes its time only if there are writes to disturb.
    Flush,
    Merge,
}

/// The pace of one piece of work.
pub(crate) struct Pace {
    progress: Progress,
    stretch: TimeSlicer,
    spares_disk: bool,
}

/// How far a piece of work is ahead of the writer.
struct Progress {
    job: Job,
    throttle: Throttle,
    /// The bytes of all batches before the work began.
    written_before: u64,
    /// The size of the records so far.
    done: u64,
}

impl Pace {
    /// Starts the first stretch.
    pub(crate) fn new(job: Job, throttle: Throttle) -> Self {
        let written_before = throttle.written.load(Ordering::Relaxed);
        let progress = Progress { job, throttle, written_before, done: 0 };
        Self { progress, stretch: TimeSlicer::default(), spares_disk: false }
    }

    /// Counts a record of this size. Rests if the current stretch is over.
    pub(crate) fn worked(&mut self, bytes: usize) {
        self.progress.done += bytes as u64;
        let progress = &self.progress;
        if let Some(pacer) = progress.throttle.pacer.get()
            && let Some(turn) = self.stretch.account(&**pacer, bytes, || progress.priority())
        {
            self.spares_disk = !turn.rest.is_zero()
                && progress.written() > 0
                && progress.priority() == Priority::Background;
        }
    }

    /// Whether to sync in small pieces: the work has time, and there are writes to disturb.
    pub(crate) fn spares_disk(&self) -> bool {
        self.spares_disk
    }
}

impl Progress {
    fn written(&self) -> u64 {
        self.throttle.written.load(Ordering::Relaxed) - self.written_before
    }

    fn priority(&self) -> Priority {
        let written = self.written();
        let own = if written > LEAD_BYTES + self.done / LEAD_TIMES {
            Priority::Urgent
        } else if written == 0 && self.job == Job::Flush {
            Priority::Awaited
        } else {
            Priority::Background
        };
        own.max(*self.throttle.priority.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_urgent_until_it_is_ahead_of_the_writer() {
        let throttle = Throttle::default();
        throttle.set_priority(Priority::Background);
        throttle.wrote(1 << 30);
        let mut pace = Pace::new(Job::Flush, throttle.clone());
        assert_eq!(pace.progress.priority(), Priority::Awaited, "there are no writes to disturb");
        throttle.wrote(100);
        assert_eq!(pace.progress.priority(), Priority::Background);
        throttle.wrote(1 << 20);
        assert_eq!(pace.progress.priority(), Priority::Urgent);
        pace.worked(4 << 20);
        assert_eq!(pace.progress.priority(), Priority::Background);
        throttle.set_priority(Priority::Awaited);
        assert_eq!(pace.progress.priority(), Priority::Awaited);
    }
}
