//! An engine's background defragmentation thread. On request, it adds up the size of the live
//! records (those that are not deleted or overwritten), and rewrites the database if that would
//! reclaim enough space.

use std::ops::Bound;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use backend::{Direction, Fault, Projection, Step, Table, View};
use parking_lot::{Condvar, Mutex};
use scheduler::TimeSlicer;

use crate::copy::OverflowPolicy;
use crate::engine::{ContentStore, EngineState};
use crate::fault::catch_damage;

/// After each run, the thread pauses for this multiple of the run's duration. A run reads all
/// records to measure them, and requests can arrive every few seconds.
const PAUSE_FACTOR: u32 = 10;
/// A database is rewritten once its wasted space exceeds `1 / WASTE_DIVISOR` of the estimated size
/// of a fresh copy.
const WASTE_DIVISOR: u64 = 2;
/// The lower bound on the live data size in these estimates. The disk usage of a smaller database
/// is mostly fixed overhead, which a rewrite cannot reclaim.
const LIVE_BYTES_MIN: u64 = 256 << 10;

/// The engine's handle to the defragmentation thread.
pub(crate) struct BackgroundDefragmenter {
    signal: Arc<DefragSignal>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct DefragSignal {
    flags: Mutex<DefragFlags>,
    changed: Condvar,
}

#[derive(Default)]
struct DefragFlags {
    is_requested: bool,
    is_stopped: bool,
}

impl BackgroundDefragmenter {
    /// Starts the thread, which calls `run` after each [`request_run`](Self::request_run).
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Io`] if the thread cannot be started.
    pub(crate) fn new(mut run: Box<dyn FnMut() + Send>) -> Result<Self, Fault> {
        let signal = Arc::new(DefragSignal::default());
        let thread_signal = Arc::clone(&signal);
        let thread = std::thread::Builder::new().name("engine-tidy".to_string());
        let thread = thread.spawn(move || {
            while thread_signal.wait_for_request() {
                let started = Instant::now();
                run();
                thread_signal.pause(started);
            }
        });
        let thread = thread.map_err(|error| Fault::Io {
            doing: "starting the thread engine-tidy".to_string(),
            error: error.to_string(),
        })?;
        Ok(Self { signal, thread: Some(thread) })
    }

    pub(crate) fn request_run(&self) {
        self.signal.flags.lock().is_requested = true;
        self.signal.changed.notify_all();
    }

    /// Stops the thread, and waits for it to finish its current run.
    pub(crate) fn stop(&mut self) {
        self.signal.flags.lock().is_stopped = true;
        self.signal.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the thread catches its own panics");
        }
    }
}

impl DefragSignal {
    /// Waits for a request. Returns `false` if the thread must exit.
    fn wait_for_request(&self) -> bool {
        let is_idle = |flags: &mut DefragFlags| !flags.is_requested && !flags.is_stopped;
        let mut flags = self.flags.lock();
        self.changed.wait_while(&mut flags, is_idle);
        flags.is_requested = false;
        !flags.is_stopped
    }

    /// Sleeps in proportion to the duration of the last run, or until the thread is stopped.
    fn pause(&self, started: Instant) {
        let pause = started.elapsed() * PAUSE_FACTOR;
        self.changed.wait_while_for(&mut self.flags.lock(), |flags| !flags.is_stopped, pause);
    }
}

/// The disk usage of a freshly written database, and the size of its records. Their ratio predicts
/// the size of the next copy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SizeBaseline {
    disk_bytes: u64,
    live_bytes: u64,
}

impl SizeBaseline {
    /// The baseline before the first copy, which assumes that records have no overhead on disk.
    pub(crate) const UNKNOWN: Self = Self { disk_bytes: 1, live_bytes: 1 };

    /// Returns whether a database uses much more space than a fresh copy of its live records would.
    fn is_fragmented(self, disk_bytes: u64, live_bytes: u64) -> bool {
        let live_bytes = u128::from(live_bytes.max(LIVE_BYTES_MIN));
        let fresh_copy_bytes =
            live_bytes * u128::from(self.disk_bytes) / u128::from(self.live_bytes);
        u128::from(disk_bytes) > fresh_copy_bytes + fresh_copy_bytes / u128::from(WASTE_DIVISOR)
    }
}

impl<C: ContentStore> EngineState<C> {
    /// Rewrites the database if that would reclaim a lot of space.
    pub(crate) fn defragment_if_needed(&self, baseline: &mut SizeBaseline) {
        let content = self.content();
        let path = content.dir().path();
        let result = catch_damage(path, || {
            let Some(live_bytes) = self.live_bytes(&*content.view())? else { return Ok(()) };
            if baseline.is_fragmented(content.dir().disk_bytes(), live_bytes)
                && self.rewrite(OverflowPolicy::CancelCopy)?
            {
                let disk_bytes = self.content().dir().disk_bytes().max(1);
                *baseline = SizeBaseline { disk_bytes, live_bytes: live_bytes.max(LIVE_BYTES_MIN) };
            }
            Ok(())
        });
        match result {
            // A later run may find enough free space.
            Ok(()) | Err(Fault::Full { .. }) => {}
            Err(fault) => self.set_fault(fault),
        }
    }

    /// Returns the total size of all keys and values in bytes, or `None` if the scan was cancelled.
    fn live_bytes(&self, view: &dyn View) -> Result<Option<u64>, Fault> {
        let mut bytes = 0;
        let all = (Bound::Unbounded, Bound::Unbounded);
        let mut is_cancelled = false;
        let mut slicer = TimeSlicer::default();
        // This crate does not know which tables exist, so it tries every table ID.
        for id in 0..=u8::MAX {
            let table = Table { id, name: "measured" };
            view.scan(table, all, Direction::Ascending, Projection::Records, &mut |key, value| {
                bytes += (key.len() + value.len()) as u64;
                self.throttle(&mut slicer, key.len() + value.len());
                // Latch the cancellation, because `is_copy_cancelled` can become false again before
                // the scan ends.
                is_cancelled |= self.is_copy_cancelled();
                if is_cancelled { Step::Stop } else { Step::Next }
            })?;
        }
        Ok((!is_cancelled).then_some(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::SizeBaseline;

    #[test]
    fn fragmentation_is_measured_against_a_fresh_copy() {
        const MB: u64 = 1 << 20;
        assert!(!SizeBaseline::UNKNOWN.is_fragmented(15 * MB, 10 * MB));
        assert!(SizeBaseline::UNKNOWN.is_fragmented(16 * MB, 10 * MB));
        let baseline = SizeBaseline { disk_bytes: 30 * MB, live_bytes: 10 * MB };
        assert!(
            !baseline.is_fragmented(45 * MB, 10 * MB),
            "a fresh copy also takes three times the size of its records"
        );
        assert!(baseline.is_fragmented(45 * MB, 5 * MB));
    }
}
