//! Wrappers that record metrics for the storage engine and the Raft log.
//!
//! The engine's size statistics are cached. Any client may request them as part of a member's
//! status, and an engine may have to inspect all its files to compute them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::{Backend, Batch, Fault, ImageWriter, Records, Stats, Table, View};
use parking_lot::Mutex;
use raftlog::{LogReader, Marker, RaftLog, WriteCost};
use scheduler::{LatencySignal, Pacer};
use units::{Entry, HardState};

use super::pace::Pace;
use super::space::FreeSpace;
use crate::monitoring::Metrics;

/// How long cached sizes are used.
const STATS_TTL: Duration = Duration::from_millis(100);

/// An engine that records metrics and caches its sizes.
pub(crate) struct MeteredEngine {
    engine: Arc<dyn Backend>,
    metrics: Arc<Metrics>,
    cached: Mutex<Option<CachedStats>>,
}

struct CachedStats {
    stats: Stats,
    /// When the sizes must be read again.
    valid_until: Instant,
}

impl CachedStats {
    fn new(stats: Stats) -> Self {
        Self { stats, valid_until: Instant::now() + STATS_TTL }
    }
}

impl MeteredEngine {
    pub(crate) fn new(engine: Arc<dyn Backend>, metrics: Arc<Metrics>) -> Self {
        Self { engine, metrics, cached: Mutex::default() }
    }

    /// Makes the next call of `stats` refresh the sizes.
    fn expire_stats(&self) {
        if let Some(cached) = &mut *self.cached.lock() {
            // The old sizes stay, so that other calls can return them while one call reads the new
            // ones.
            cached.valid_until = Instant::now();
        }
    }

    fn timed_sync(&self, sync: impl FnOnce() -> Result<(), Fault>) -> Result<(), Fault> {
        let started = Instant::now();
        let synced = sync();
        self.metrics.engine.syncs.took(started.elapsed());
        self.expire_stats();
        synced
    }
}

impl Backend for MeteredEngine {
    fn view(&self) -> Arc<dyn View> {
        self.engine.view()
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        let started = Instant::now();
        let written = self.engine.write(batch);
        self.metrics.engine.writes.took(started.elapsed());
        written
    }

    fn sync(&self) -> Result<(), Fault> {
        self.timed_sync(|| self.engine.sync())
    }

    fn sync_incrementally(&self) -> Result<(), Fault> {
        self.timed_sync(|| self.engine.sync_incrementally())
    }

    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        let replaced = self.engine.replace(records);
        self.expire_stats();
        replaced
    }

    fn image_format(&self) -> Option<&'static str> {
        self.engine.image_format()
    }

    fn write_image(&self, tables: &'static [Table]) -> Result<Box<dyn ImageWriter>, Fault> {
        self.engine.write_image(tables)
    }

    fn defragment(&self) -> Result<(), Fault> {
        let started = Instant::now();
        let metrics = &self.metrics.engine;
        metrics.defragmenting.set(1);
        let defragmented = self.engine.defragment();
        metrics.defragmenting.set(0);
        metrics.defragmentations.took(started.elapsed());
        // Refresh the cache now, because no call after a defragmentation may return the old sizes.
        *self.cached.lock() = Some(CachedStats::new(self.engine.stats()));
        defragmented
    }

    fn scrub_files(&self) -> Result<u64, Fault> {
        self.engine.scrub_files()
    }

    fn merge_soon(&self) {
        self.engine.merge_soon();
    }

    fn close_soon(&self) {
        self.engine.close_soon();
    }

    fn set_pacer(&self, pacer: Arc<dyn Pacer>) {
        self.engine.set_pacer(pacer);
    }

    fn stats(&self) -> Stats {
        let mut cached = self.cached.lock();
        let Some(previous) = &mut *cached else {
            // The first call holds the lock while it reads the sizes, because there are no older
            // ones that other calls could return.
            return cached.insert(CachedStats::new(self.engine.stats())).stats;
        };
        let now = Instant::now();
        if now < previous.valid_until {
            return previous.stats;
        }
        // This call refreshes the sizes. Concurrent calls return the old ones meanwhile.
        let refresh_deadline = now + STATS_TTL;
        previous.valid_until = refresh_deadline;
        drop(cached);
        let stats = self.engine.stats();
        // Cache the result only if `valid_until` is unchanged. Otherwise the cache was expired or
        // refreshed meanwhile, and these sizes may be outdated.
        if let Some(cached) =
            self.cached.lock().as_mut().filter(|cached| cached.valid_until == refresh_deadline)
        {
            *cached = CachedStats::new(stats);
        }
        stats
    }
}

/// A Raft log that records write metrics, and reports its sync latency to the background scheduler
/// and its use of space to the space monitor.
pub(crate) struct MeteredLog {
    log: Box<dyn RaftLog>,
    metrics: Arc<Metrics>,
    pace: Arc<Pace>,
    free_space: Arc<FreeSpace>,
}

impl MeteredLog {
    pub(crate) fn new(
        mut log: Box<dyn RaftLog>,
        metrics: Arc<Metrics>,
        pace: Arc<Pace>,
        free_space: Arc<FreeSpace>,
    ) -> Self {
        log.set_space_waiter(free_space.log_waiter());
        free_space.set_log_preallocated(log.preallocated_bytes());
        Self { log, metrics, pace, free_space }
    }

    /// Records the cost of the disk write that the last operation caused, if any, and passes its
    /// result through.
    fn record_write(&mut self, result: Result<(), raftlog::Fault>) -> Result<(), raftlog::Fault> {
        if let Some(cost) = self.log.last_write() {
            self.metrics.note_log_write(cost);
        }
        self.free_space.set_log_preallocated(self.log.preallocated_bytes());
        result
    }
}

impl RaftLog for MeteredLog {
    fn append(
        &mut self,
        entries: &[Entry],
        hard_state: Option<HardState>,
    ) -> Result<(), raftlog::Fault> {
        self.free_space.count_logged(entries.iter().map(|entry| entry.data.len() as u64).sum());
        let result = self.log.append(entries, hard_state);
        self.record_write(result)
    }

    fn sync(&mut self) -> Result<(), raftlog::Fault> {
        let started = Instant::now();
        let result = self.log.sync();
        self.pace.report_latency(LatencySignal::Sync, started, started.elapsed());
        self.record_write(result)
    }

    fn trim(&mut self, marker: &Marker) -> Result<(), raftlog::Fault> {
        let result = self.log.trim(marker);
        self.record_write(result)
    }

    fn install(&mut self, marker: &Marker) -> Result<(), raftlog::Fault> {
        let result = self.log.install(marker);
        self.record_write(result)
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        self.log.reader()
    }

    fn last_write(&mut self) -> Option<WriteCost> {
        self.log.last_write()
    }
}
