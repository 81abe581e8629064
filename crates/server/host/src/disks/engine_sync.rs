//! Syncs the storage engine in the background.
//!
//! A crash loses the writes that the engine has not synced, and the member reapplies them from the
//! log. The time between two syncs therefore affects only how much of the log is retained, and how
//! much is replayed at startup.
//!
//! A sync writes several files, however little has changed. A member with a durable log therefore
//! defers the sync as long as it has applied only a few *routine writes*, which are entries that
//! change only keys and leases. Two precautions make that safe:
//!
//! - The member keeps raising the high-water mark. Startup compares the log with the mark, to
//!   detect a log that was rolled back.
//! - In a cluster with one voter, no peer has a copy of the log, so the engine is the only second
//!   copy of the writes. That voter does a cheaper, incremental sync in every interval.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use backend::Fault;
use home::HighWaterMark;
use node::{Event, TrimPolicy};
use state::RoutineWrite;
use tracing::info;
use units::{Entry, Index};

use super::SharedStores;
use crate::error::StopReason;
use crate::latest::LatestState;
use crate::queues::WorkQueues;
use crate::shutdown::Shutdown;

/// The longest time for which a member with few writes defers an engine sync. etcd's alert rule for
/// slow commits needs at least one sample every five minutes.
pub const SYNC_GAP_MAX: Duration = Duration::from_secs(240);

/// The minimum time between two syncs that the write volume triggers. More frequent syncs would
/// create many small files on a busy member, which the engine would have to merge repeatedly.
const EARLY_SYNC_GAP_MIN: Duration = Duration::from_secs(1);

/// How often the thread wakes if the sync interval is longer than this. Each time, it syncs if a
/// non-routine entry was applied, and otherwise raises the high-water mark.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A sync is deferred for at most this many intervals. With the default interval, that equals
/// [`SYNC_GAP_MAX`].
const DEFERRED_INTERVALS_MAX: u32 = 48;

/// A sync is deferred only while the unsynced entries are smaller than this. Startup replays that
/// much in milliseconds.
const DEFERRED_BYTES_MAX: u64 = 256 << 10;

/// Syncs the engine periodically. Also syncs early, once enough entries or bytes have been applied
/// for the log to be trimmed (see [`TrimPolicy`]).
pub(crate) struct EngineSync {
    /// The maximum bytes of log that a leader retains for lagging peers.
    pub(crate) catch_up_bytes_max: u64,
    pub(crate) high_water_mark: Option<HighWaterMark>,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) queues: Arc<WorkQueues>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) stores: Arc<SharedStores>,
    pub(crate) trim: TrimPolicy,
    /// The applied index that was last reported as durable.
    pub(crate) durable_index: AtomicU64,
    /// The applied index at the last sync that `--snapshot-count` triggered.
    pub(crate) snapshot_index: AtomicU64,
    /// The bytes of entries applied since the last sync started.
    pub(crate) unsynced_bytes: AtomicU64,
    /// The index of the last applied entry that is not a [`RoutineWrite`]. Such an entry can change
    /// state that a member reads at startup, before it replays its log.
    pub(crate) non_routine_index: AtomicU64,
}

impl EngineSync {
    /// Syncs the engine until the member stops, and a last time after a clean stop. Runs on its own
    /// thread.
    pub(crate) fn run(&self, sync_interval: Duration) -> Result<(), StopReason> {
        // A previous process may have written data without syncing it, so nothing is known to be
        // durable yet.
        let mut synced_index = None;
        let mut has_space = self.sync(&mut synced_index)?;
        let sleeper = &self.shutdown.sync_sleeper;
        let early_gap = EARLY_SYNC_GAP_MIN.min(sync_interval);
        let is_early_sync_due =
            || self.is_early_sync_due(self.latest.peek(|state| state.applied.index));
        let tick = sync_interval.min(CHECK_INTERVAL);
        let mut since_sync = Duration::ZERO;
        let deferred_interval = sync_interval
            .saturating_mul(DEFERRED_INTERVALS_MAX)
            .min(SYNC_GAP_MAX)
            .max(sync_interval);
        // The applied index at the last incremental sync, and the value of `since_sync` at that
        // time.
        let mut incremental_index = Index(0);
        let mut incremental_at = Duration::ZERO;
        // Each iteration takes one tick, or less if an early sync becomes due. While the disk is
        // full, retry once per tick, and do not sync early.
        while sleeper.wait(if has_space { early_gap } else { tick })
            && (!has_space || sleeper.wait_until(tick - early_gap, is_early_sync_due))
        {
            since_sync += tick;
            let interval = if self.can_defer() { deferred_interval } else { sync_interval };
            if !has_space
                || since_sync >= interval
                || is_early_sync_due()
                || self.has_unsynced_non_routine()
            {
                has_space = self.sync(&mut synced_index)?;
                since_sync = Duration::ZERO;
                incremental_at = since_sync;
            } else if since_sync - incremental_at >= sync_interval {
                has_space = self.sync_if_only_voter(&mut incremental_index)?;
                incremental_at = since_sync;
            }
            // The mark may be raised to the applied index, because applied entries are committed,
            // and synced in this member's log.
            let applied = self.latest.peek(|state| state.applied.index);
            let is_durable = has_space && since_sync.is_zero() || Some(applied) <= synced_index;
            if let Some(mark) = self.high_water_mark.as_ref().filter(|_| !is_durable) {
                raise_high_water_mark(mark, applied)?;
            }
        }
        if self.should_sync_on_stop() {
            self.sync(&mut synced_index)?;
        }
        Ok(())
    }

    /// Whether to sync a last time as the member stops. A clean stop syncs. After a failure, the
    /// engine is normally not touched again.
    ///
    /// There are two exceptions, which apply only if the next start reuses the engine: the member
    /// was removed, or its journal has lost entries. The engine is intact in both cases, and in the
    /// second it may contain the only copy of acknowledged writes.
    fn should_sync_on_stop(&self) -> bool {
        let reason = self.shutdown.watch_reason().borrow().clone();
        reason.is_none_or(|reason| {
            let is_engine_intact =
                reason == StopReason::Removed || matches!(reason, StopReason::JournalLoss(_));
            is_engine_intact && self.latest.policy.reuses_engine
        })
    }

    /// Records the size of applied entries, and the last one that is not a routine write. Both can
    /// trigger a sync.
    pub(crate) fn note_applied(&self, entries: &[Entry]) {
        let bytes = entries.iter().map(|entry| entry.data.len() as u64).sum();
        self.unsynced_bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Some(non_routine) = entries.iter().rfind(|entry| RoutineWrite::of(entry).is_none()) {
            self.non_routine_index.store(non_routine.index.0, Ordering::Relaxed);
        }
    }

    /// Wakes the sync thread if applying the entries up to `applied` has made an early sync due.
    pub(crate) fn note_published(&self, applied: Index) {
        if self.is_early_sync_due(applied) {
            self.shutdown.sync_sleeper.wake();
        }
    }

    fn can_defer(&self) -> bool {
        self.latest.policy.restarts_from_log
            && self.unsynced_bytes.load(Ordering::Relaxed) < DEFERRED_BYTES_MAX
    }

    /// Whether an applied entry other than a routine write is durable only in the log.
    fn has_unsynced_non_routine(&self) -> bool {
        let load = |number: &AtomicU64| number.load(Ordering::Relaxed);
        self.latest.policy.restarts_from_log
            && load(&self.non_routine_index) > load(&self.durable_index)
    }

    fn is_early_sync_due(&self, applied: Index) -> bool {
        self.is_snapshot_due(applied)
            || self.unsynced_bytes.load(Ordering::Relaxed) >= self.trim.step_bytes
    }

    fn is_snapshot_due(&self, applied: Index) -> bool {
        let entries = applied.0.saturating_sub(self.snapshot_index.load(Ordering::Relaxed));
        entries >= self.trim.step_entries
    }

    /// Syncs the engine incrementally if this cluster has a single voter. Returns `false` if the
    /// disk is full.
    fn sync_if_only_voter(&self, incremental_index: &mut Index) -> Result<bool, StopReason> {
        let (index, voters) =
            self.latest.peek(|state| (state.applied.index, state.conf_state.voters.len()));
        if voters <= 1
            && index.0 > incremental_index.0.max(self.durable_index.load(Ordering::Relaxed))
        {
            match self.stores.sync_incrementally() {
                Ok(()) => *incremental_index = index,
                Err(Fault::Full { .. }) => return Ok(false),
                Err(fault) => return Err(fault.into()),
            }
        }
        Ok(true)
    }

    /// Returns the approximate size of a snapshot. If a peer lags by more bytes of log than this,
    /// sending it a snapshot is faster than sending the log.
    fn snapshot_bytes(&self) -> u64 {
        let records_bytes = self.latest.peek(|state| state.size());
        let sends_files = self.stores.with(|open| open.backend.image_format()).flatten().is_some();
        if sends_files { records_bytes.min(self.stores.stats().live_bytes) } else { records_bytes }
    }

    /// Syncs the engine, unless all applied entries are known to be durable. Returns `false` if the
    /// disk is full, in which case the log retains the entries.
    fn sync(&self, synced_index: &mut Option<Index>) -> Result<bool, StopReason> {
        self.unsynced_bytes.store(0, Ordering::Relaxed);
        // The published state is the one that readers see. All of it has been written to the
        // engine, so the sync covers it.
        let index = self.latest.published().applied.index;
        if Some(index) > *synced_index {
            match self.stores.sync() {
                Ok(()) => {
                    *synced_index = Some(index);
                    self.durable_index.store(index.0, Ordering::Relaxed);
                    let bytes = self.snapshot_bytes().min(self.catch_up_bytes_max);
                    self.queues.post(Event::CatchUpLimit { bytes });
                    self.queues.post(Event::Durable { index });
                    if self.is_snapshot_due(index) {
                        self.snapshot_index.store(index.0, Ordering::Relaxed);
                        // The synced engine serves as the snapshot. Tools wait for this etcd log
                        // line.
                        info!("snapshot-index" = index.0, "saved snapshot to disk");
                    }
                }
                Err(Fault::Full { .. }) => return Ok(false),
                Err(fault) => return Err(fault.into()),
            }
        }
        Ok(true)
    }
}

/// Raises the high-water mark, unless the disk is full. Skipping it is safe, because a mark that is
/// too low never prevents a start.
pub(crate) fn raise_high_water_mark(mark: &HighWaterMark, index: Index) -> Result<(), StopReason> {
    match mark.raise(index.0).map_err(Fault::from) {
        Ok(()) | Err(Fault::Full { .. }) => Ok(()),
        Err(fault) => Err(fault.into()),
    }
}
