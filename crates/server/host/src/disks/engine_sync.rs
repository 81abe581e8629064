//! Syncs the engine in the background.
//!
//! A crash loses what the engine had not synced, and the member applies it again from the log. The
//! time between two syncs therefore decides only how much of the log is kept, and how much a start
//! applies again.
//!
//! A sync writes several files, however little has changed. A member with a durable log therefore
//! puts it off while it has applied only a few writes of keys and leases. It raises the high-water
//! mark instead, so that a start still notices a stale log. The only voter's engine is the only
//! second copy of its writes, so it makes an incremental sync in each interval meanwhile.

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

/// The longest time for which a quiet member puts off a sync of its engine. etcd's alert rule for
/// slow commits needs one in five minutes.
pub const SYNC_GAP_MAX: Duration = Duration::from_secs(240);

/// The least time between two syncs that are due because much was applied. More frequent syncs
/// would make many small files on a busy member, which the engine would merge again and again.
const EARLY_SYNC_GAP_MIN: Duration = Duration::from_secs(1);

/// How soon entries other than routine writes are synced, however long the interval is. Routine
/// writes reach the high-water mark as soon.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A sync is put off for at most so many intervals, which are [`SYNC_GAP_MAX`] with the usual one.
const DEFERRED_INTERVALS_MAX: u32 = 48;

/// A sync is put off only below these bytes of entries. A start applies them in milliseconds.
const DEFERRED_BYTES_MAX: u64 = 256 << 10;

/// Syncs the engine regularly, and early if the log could be trimmed by a step afterwards.
pub(crate) struct EngineSync {
    pub(crate) catch_up_bytes_max: u64,
    pub(crate) high_water_mark: Option<HighWaterMark>,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) queues: Arc<WorkQueues>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) stores: Arc<SharedStores>,
    pub(crate) trim: TrimPolicy,
    /// The applied index that was last reported as durable.
    pub(crate) durable_index: AtomicU64,
    /// The applied index of the last sync that `--snapshot-count` has caused.
    pub(crate) snapshot_index: AtomicU64,
    /// The bytes of the entries that were applied since the last sync began.
    pub(crate) unsynced_bytes: AtomicU64,
    /// The index of the newest applied entry that is no [`RoutineWrite`]. Such an entry can change
    /// what a member reads before it applies its log.
    pub(crate) non_routine_index: AtomicU64,
}

impl EngineSync {
    /// The thread that syncs the engine until the member stops, and once more then.
    pub(crate) fn run(&self, every: Duration) -> Result<(), StopReason> {
        // A former process may have written data without syncing it, so nothing is known to be
        // durable yet.
        let mut durable = None;
        let mut has_space = self.sync(&mut durable)?;
        let (pause, gap) = (&self.shutdown.sync_pause, EARLY_SYNC_GAP_MIN.min(every));
        let is_due = || self.is_due(self.latest.peek(|state| state.applied.index));
        let (step, mut waited) = (every.min(CHECK_INTERVAL), Duration::ZERO);
        let deferred = every.saturating_mul(DEFERRED_INTERVALS_MAX).min(SYNC_GAP_MAX).max(every);
        // The applied index of the last incremental sync, and `waited` at that time.
        let (mut incremental_index, mut incremental_at) = (Index(0), Duration::ZERO);
        // If the disk was full, only the time counts.
        while pause.wait(if has_space { gap } else { step })
            && (!has_space || pause.wait_until(step - gap, is_due))
        {
            waited += step;
            let interval = if self.can_defer() { deferred } else { every };
            if !has_space || waited >= interval || is_due() || self.has_unsynced_non_routine() {
                (has_space, waited) = (self.sync(&mut durable)?, Duration::ZERO);
                incremental_at = waited;
            } else if waited - incremental_at >= every {
                (has_space, incremental_at) =
                    (self.sync_if_only_voter(&mut incremental_index)?, waited);
            }
            // Applied entries are committed, and synced in this member's log.
            let applied = self.latest.peek(|state| state.applied.index);
            let is_covered = has_space && waited.is_zero() || Some(applied) <= durable;
            if let Some(mark) = self.high_water_mark.as_ref().filter(|_| !is_covered) {
                raise_high_water_mark(mark, applied)?;
            }
        }
        if self.should_sync_on_stop() {
            self.sync(&mut durable)?;
        }
        Ok(())
    }

    /// If the member has failed, its engine is not used any more. An expiry and a loss are no
    /// faults of the engine, and after a loss it may have the only copy of acknowledged writes.
    fn should_sync_on_stop(&self) -> bool {
        let reason = self.shutdown.watch_reason().borrow().clone();
        reason.is_none_or(|reason| {
            let is_intact =
                reason == StopReason::Removed || matches!(reason, StopReason::JournalLoss(_));
            is_intact && self.latest.policy.reuses_engine
        })
    }

    /// Counts entries that were applied, because many bytes make a sync due.
    pub(crate) fn note_applied(&self, entries: &[Entry]) {
        let bytes = entries.iter().map(|entry| entry.data.len() as u64).sum();
        self.unsynced_bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Some(non_routine) = entries.iter().rfind(|entry| RoutineWrite::of(entry).is_none()) {
            self.non_routine_index.store(non_routine.index.0, Ordering::Relaxed);
        }
    }

    /// Wakes the thread if the state that was just published makes a sync due.
    pub(crate) fn note_published(&self, applied: Index) {
        if self.is_due(applied) {
            self.shutdown.sync_pause.wake();
        }
    }

    fn can_defer(&self) -> bool {
        self.latest.policy.restarts_from_log
            && self.unsynced_bytes.load(Ordering::Relaxed) < DEFERRED_BYTES_MAX
    }

    /// Whether a start would find an entry that is no routine write only in the log.
    fn has_unsynced_non_routine(&self) -> bool {
        let read = |number: &AtomicU64| number.load(Ordering::Relaxed);
        self.latest.policy.restarts_from_log
            && read(&self.non_routine_index) > read(&self.durable_index)
    }

    fn is_due(&self, applied: Index) -> bool {
        self.is_snapshot_due(applied)
            || self.unsynced_bytes.load(Ordering::Relaxed) >= self.trim.step_bytes
    }

    fn is_snapshot_due(&self, applied: Index) -> bool {
        let entries = applied.0.saturating_sub(self.snapshot_index.load(Ordering::Relaxed));
        entries >= self.trim.step_entries
    }

    /// Syncs the only voter's engine incrementally. Returns whether the disk had room.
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

    /// The approximate size of a snapshot. A peer that lacks more log is better off with one.
    fn snapshot_bytes(&self) -> u64 {
        let records = self.latest.peek(|state| state.size());
        let sends_files = self.stores.with(|open| open.backend.image_format()).flatten().is_some();
        if sends_files { records.min(self.stores.stats().live_bytes) } else { records }
    }

    /// Syncs the engine, unless everything that is applied is known to be durable. Returns whether
    /// the disk had room. If not, the log keeps the entries.
    fn sync(&self, durable: &mut Option<Index>) -> Result<bool, StopReason> {
        self.unsynced_bytes.store(0, Ordering::Relaxed);
        // The engine has written everything that is published.
        let index = self.latest.published().applied.index;
        if Some(index) > *durable {
            match self.stores.sync() {
                Ok(()) => {
                    *durable = Some(index);
                    self.durable_index.store(index.0, Ordering::Relaxed);
                    let bytes = self.snapshot_bytes().min(self.catch_up_bytes_max);
                    self.queues.post(Event::CatchUpLimit { bytes });
                    self.queues.post(Event::Durable { index });
                    if self.is_snapshot_due(index) {
                        self.snapshot_index.store(index.0, Ordering::Relaxed);
                        // The synced engine is the snapshot. Tools wait for etcd's line.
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

/// Raises the mark if the disk has room. A mark that is too low never refuses a start.
pub(crate) fn raise_high_water_mark(mark: &HighWaterMark, index: Index) -> Result<(), StopReason> {
    match mark.raise(index.0).map_err(Fault::from) {
        Ok(()) | Err(Fault::Full { .. }) => Ok(()),
        Err(fault) => Err(fault.into()),
    }
}
