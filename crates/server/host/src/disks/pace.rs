//! A thread-safe wrapper around the scheduler that throttles background work.
//!
//! Requests report their latency here. Background work, such as a snapshot or a hash, runs in time
//! slices. After each slice, the scheduler grants the job a [`Turn`]: a pause, followed by the
//! length of its next slice. A job has the priority `Awaited` if a client or a peer is waiting for
//! its result, and the lower priority `Background` otherwise.

use std::cell::Cell;
use std::ops::DerefMut;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{mem, thread};

use backend::{Bounds, Direction, Fault, Projection, Records, Step, Table, View};
use bytes::Bytes;
use machine::Snapshot;
use parking_lot::Mutex;
use scheduler::{LatencySignal, Pacer, Priority, Scheduler, TimeSlicer, Turn};
use state::Published;
use units::Time;

/// The minimum time between two latency samples of one kind, in microseconds. Under heavy load,
/// most requests then take no lock.
const SAMPLE_GAP_US: u64 = 500;

/// Each thread measures the latency of only one in this many short reads, because reading the clock
/// is a significant share of their cost.
const SHORT_READS_PER_SAMPLE: u32 = 32;

thread_local! {
    /// The number of short reads on this thread since the last timed one.
    static SHORT_READS_SINCE_SAMPLE: Cell<u32> = const { Cell::new(0) };
}

/// Throttles a member's background work, so that it does not slow requests much.
#[derive(Debug)]
pub struct Pace {
    scheduler: Mutex<Scheduler>,
    origin: Instant,
    /// For each kind of latency, the earliest time of the next sample, in microseconds since
    /// `origin`.
    next_sample_us: [AtomicU64; LatencySignal::COUNT],
    /// Whether a request with unmeasured latency was served since the last time slice was granted.
    has_requests: AtomicBool,
    /// The number of callers that are waiting for a compaction to finish.
    compaction_waiters: AtomicUsize,
}

/// A guard that gives compactions priority over other background work while it exists.
#[derive(Debug)]
#[must_use]
pub struct AwaitedCompaction<'a>(&'a AtomicUsize);

impl Drop for AwaitedCompaction<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Pace {
    pub(crate) fn new(slowdown: u32) -> Self {
        Self {
            scheduler: Mutex::new(Scheduler::new(slowdown)),
            origin: Instant::now(),
            next_sample_us: Default::default(),
            has_requests: AtomicBool::new(false),
            compaction_waiters: AtomicUsize::new(0),
        }
    }

    /// Raises the priority of compactions until the guard is dropped, because the caller is waiting
    /// for one.
    pub fn await_compaction(&self) -> AwaitedCompaction<'_> {
        self.compaction_waiters.fetch_add(1, Ordering::Relaxed);
        AwaitedCompaction(&self.compaction_waiters)
    }

    /// Records the latency of a request.
    pub(crate) fn report_latency(
        &self,
        signal: LatencySignal,
        started: Instant,
        latency: Duration,
    ) {
        let now = Time(started.saturating_duration_since(self.origin)) + latency;
        let now_us = now.0.as_secs() * 1_000_000 + u64::from(now.0.subsec_micros());
        let next_sample_us = &self.next_sample_us[signal as usize];
        // Skip the sample rather than wait for the lock, whose holder may be a low-priority thread.
        if now_us >= next_sample_us.load(Ordering::Relaxed)
            && let Some(mut scheduler) = self.scheduler.try_lock()
        {
            next_sample_us.store(now_us + SAMPLE_GAP_US, Ordering::Relaxed);
            scheduler.record_latency(now, signal, latency);
        }
    }

    /// Records a request whose latency is not measured.
    pub(crate) fn note_request(&self) {
        // Load first, so that most calls do not write and the cache line stays shared between
        // cores.
        if !self.has_requests.load(Ordering::Relaxed) {
            self.has_requests.store(true, Ordering::Relaxed);
        }
    }

    /// Runs a client's short read. Only a sample of these reads is timed.
    pub(crate) fn run_short_read<T>(&self, read: impl FnOnce() -> T) -> T {
        self.note_request();
        let count = (SHORT_READS_SINCE_SAMPLE.get() + 1) % SHORT_READS_PER_SAMPLE;
        SHORT_READS_SINCE_SAMPLE.set(count);
        let started = (count == 0).then(Instant::now);
        let result = read();
        if let Some(started) = started {
            self.report_latency(LatencySignal::Range, started, started.elapsed());
        }
        result
    }

    /// Returns a copy of the applied state whose scans pause between time slices, for a thread that
    /// scans the whole state. `priority` is called after each slice; if it returns `None`, the scan
    /// ends early.
    pub(crate) fn paced_state(
        self: &Arc<Self>,
        published: &Published,
        priority: impl Fn() -> Option<Priority> + Send + Sync + 'static,
    ) -> Published {
        let view = Arc::clone(published.snapshot.view());
        let pace = Arc::clone(self);
        published.with_view(Arc::new(PacedView {
            view,
            pace,
            priority,
            time_slice: Mutex::default(),
        }))
    }

    /// Returns a throttled copy of the state, for a long read that a client or peer is waiting for.
    /// Its scans sleep between time slices, so they must run on a blocking thread.
    #[must_use]
    pub fn awaited_state(self: &Arc<Self>, published: &Published) -> Published {
        self.paced_state(published, || Some(Priority::Awaited))
    }

    /// Returns a throttled source of `records`, for a thread that sends them to a peer.
    pub(crate) fn paced_records(self: &Arc<Self>, records: Snapshot) -> Snapshot {
        Box::new(PacedRecords::new(records, Arc::clone(self)))
    }
}

impl Pacer for Pace {
    fn now(&self) -> Time {
        Time(self.origin.elapsed())
    }

    fn turn(&self, priority: Priority, worked: Duration) -> Turn {
        let now = self.now();
        let mut scheduler = self.scheduler.lock();
        if self.has_requests.swap(false, Ordering::Relaxed) {
            scheduler.record_activity(now);
        }
        scheduler.next_slice(now, priority, worked)
    }

    fn rest(&self, duration: Duration) {
        thread::sleep(duration);
    }

    fn compaction_priority(&self) -> Priority {
        match self.compaction_waiters.load(Ordering::Relaxed) {
            0 => Priority::Background,
            _ => Priority::Awaited,
        }
    }
}

/// A view whose scans pause between time slices. `P` returns their current priority.
struct PacedView<P> {
    view: Arc<dyn View>,
    pace: Arc<Pace>,
    priority: P,
    /// The current time slice. It carries over to the next scan, because one read may consist of
    /// many short scans.
    time_slice: Mutex<TimeSlicer>,
}

impl<P: Fn() -> Option<Priority> + Send + Sync> View for PacedView<P> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.view.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        let mut time_slice = mem::take(&mut *self.time_slice.lock());
        let mut is_needed = true;
        let scanned =
            self.view.scan_once(table, bounds, direction, projection, &mut |key, value| {
                time_slice.account(&*self.pace, key.len() + value.len(), || {
                    let priority = (self.priority)();
                    is_needed = priority.is_some();
                    priority.unwrap_or(Priority::Urgent)
                });
                if is_needed { visit(key, value) } else { Step::Stop }
            });
        *self.time_slice.lock() = time_slice;
        scanned
    }
}

/// A record source that pauses between time slices, at the priority of work that a caller is
/// waiting for.
pub(super) struct PacedRecords<R> {
    records: R,
    pace: Arc<Pace>,
    time_slice: TimeSlicer,
}

impl<R> PacedRecords<R> {
    pub(super) fn new(records: R, pace: Arc<Pace>) -> Self {
        Self { records, pace, time_slice: TimeSlicer::default() }
    }
}

impl<R: DerefMut<Target: Records>> Records for PacedRecords<R> {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        let record = self.records.next()?;
        if let Some((_, key, value)) = &record {
            self.time_slice.account(&*self.pace, key.len() + value.len(), || Priority::Awaited);
        }
        Ok(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compaction_is_awaited_while_any_caller_waits() {
        let pace = Pace::new(3);
        let first = pace.await_compaction();
        let second = pace.await_compaction();
        drop(first);
        assert_eq!(pace.compaction_priority(), Priority::Awaited);
        drop(second);
        assert_eq!(pace.compaction_priority(), Priority::Background);
    }

    #[test]
    fn only_a_sample_of_short_reads_is_timed() {
        let pace = Pace::new(3);
        let is_timed =
            || pace.next_sample_us[LatencySignal::Range as usize].load(Ordering::Relaxed) > 0;
        SHORT_READS_SINCE_SAMPLE.set(0);
        for _ in 0..SHORT_READS_PER_SAMPLE {
            assert!(!is_timed());
            pace.run_short_read(|| ());
        }
        assert!(is_timed());
    }

    #[test]
    fn background_work_pauses_only_after_a_request() {
        let pace = Pace::new(3);
        let worked = Duration::from_millis(1);
        assert_eq!(pace.turn(Priority::Background, worked), Turn::FREE);
        pace.note_request();
        assert_ne!(pace.turn(Priority::Background, worked), Turn::FREE);
    }
}
