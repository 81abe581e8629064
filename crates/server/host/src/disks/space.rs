//! Monitors free disk space, so that the member rejects requests before its writes start to fail.
//!
//! | level | requests that need space | all other requests | reserve file |
//! |---|---|---|---|
//! | ample | accepted | accepted | present |
//! | low   | rejected | accepted | present; removed when the disk is nearly full |
//! | full  | rejected | rejected | removed |
//!
//! A thread checks the disks periodically. Each disk has a *reserve*, a file whose only purpose is
//! to take up space. The member removes the file when the disk is nearly full, so that committed
//! entries can still be written, and recreates it when there is enough space. Votes, reads and
//! membership changes are accepted at every level, and a leader with a full disk transfers
//! leadership to another member.
//!
//! The thresholds scale with the engine's size and the recent write volume ([`home::SpaceLimits`]).
//!
//! Each check also gives the Raft node a budget of bytes for new log entries. If the node uses up
//! the budget before the next check, it treats the disk as full. If another program takes
//! that space first, the log's write waits until there is space again.

mod disk;
mod gauge;

use std::cell::Cell;
use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use backend::Stats;
use home::{SpaceDemand, SpaceLimits};
use hosting::Sleeper;
use node::{Event, Intake};
use parking_lot::Mutex;
use raftlog::SpaceWaiter;
use tokio::sync::watch;
use tracing::{info, warn};

use super::SharedStores;
use gauge::{ReserveAction, SpaceLevel};

pub use disk::{DataDisk, DiskSpace, MeasureSpace};

/// How often the disks are checked. A check takes a few microseconds.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Each check divides the count of recently written bytes by this number, and subtracts the result
/// from the count. The count therefore covers about the last second.
const DECAY_DIVISOR: u64 = 4;

/// Replaces [`DECAY_DIVISOR`] while requests are rejected, so that the count decays more slowly.
/// Otherwise the low-space threshold would drop at once, and the member would flap between
/// accepting and rejecting requests.
const LOW_SPACE_DECAY_DIVISOR: u64 = 32;

/// How long to wait before retrying to create the reserve. The free space may not be usable, for
/// example because of a quota.
const RESERVE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// How often a log write that waits for space repeats its warning.
const WAIT_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The space that a received snapshot must leave free. Its installation writes a few small files
/// before it frees the old data and the old log.
const INSTALL_BYTES: u64 = 1 << 20;

/// The value used for a disk that cannot report its free space. Such a disk counts as having
/// unlimited space, because the member would otherwise reject all writes.
const UNKNOWN_SPACE: DiskSpace = DiskSpace { free: u64::MAX, total: u64::MAX };

/// Checks the free space on the disks that a member writes to.
pub struct SpaceMonitor {
    /// The result of the last check.
    level: SpaceLevel,
    /// The data size and the recent write volume, from which the thresholds are computed.
    usage: SpaceDemand,
    free_space: Arc<FreeSpace>,
}

/// The disks and the result of their last check, shared by all threads.
pub(crate) struct FreeSpace {
    disks: Mutex<Vec<WatchedDisk>>,
    level: AtomicU8,
    /// The bytes appended to the log since the last check.
    logged_bytes: AtomicU64,
    /// The bytes of entries that fit into the log without free space; `u64::MAX` if unknown.
    log_preallocated_bytes: AtomicU64,
    /// Whether the member is stopping, so that no write may wait for space.
    is_stopping: AtomicBool,
    is_full: watch::Sender<bool>,
    fullest: Mutex<Option<DiskSpace>>,
}

/// A disk, and the results of its checks.
struct WatchedDisk {
    disk: DataDisk,
    level: SpaceLevel,
    limits: SpaceLimits,
    /// The size of the reserve file, or 0 if there is none. If creating the file failed for a
    /// reason other than lack of space, this is the intended size, so that the member runs without
    /// it.
    reserve_size: u64,
    /// When creating the reserve last failed.
    reserve_failed_at: Option<Instant>,
    /// The result of the last successful measurement.
    space: DiskSpace,
}

impl SpaceMonitor {
    /// Creates a monitor for the disks that hold these directories, which need not exist yet. The
    /// first one is the data directory. Each disk's reserve is in the first directory on that disk.
    /// If a disk is nearly full, its reserve is removed immediately, so that the log and the engine
    /// can be opened.
    #[must_use]
    pub fn for_directories(directories: &[PathBuf]) -> Self {
        Self::for_disks(disk::for_directories(directories))
    }

    /// Creates a monitor for these disks. The first one holds the engine and received snapshots.
    #[must_use]
    pub fn for_disks(disks: Vec<DataDisk>) -> Self {
        let mut disks = Vec::from_iter(disks.into_iter().map(WatchedDisk::new));
        disks.iter_mut().for_each(WatchedDisk::remove_reserve_if_full);
        Self {
            level: SpaceLevel::Ample,
            usage: SpaceDemand::default(),
            free_space: Arc::new(FreeSpace {
                level: AtomicU8::new(SpaceLevel::Ample as u8),
                disks: Mutex::new(disks),
                logged_bytes: AtomicU64::new(0),
                log_preallocated_bytes: AtomicU64::new(u64::MAX),
                is_stopping: AtomicBool::new(false),
                is_full: watch::Sender::new(false),
                fullest: Mutex::new(None),
            }),
        }
    }

    pub(crate) fn free_space(&self) -> Arc<FreeSpace> {
        Arc::clone(&self.free_space)
    }

    /// Checks all disks, given the engine's current sizes, and removes or creates their reserves.
    /// Returns whether the level has changed.
    pub(crate) fn check(&mut self, engine_stats: Stats) -> bool {
        let is_ample = self.level == SpaceLevel::Ample;
        let divisor = if is_ample { DECAY_DIVISOR } else { LOW_SPACE_DECAY_DIVISOR };
        let decayed = self.usage.recent_bytes - self.usage.recent_bytes.div_ceil(divisor);
        let recent_bytes = decayed + self.free_space.logged_bytes.swap(0, Ordering::Relaxed);
        self.usage = SpaceDemand { data_bytes: engine_stats.disk_bytes, recent_bytes };
        // `cramped` means that the engine itself has run out of space. That can happen even if no
        // disk is below the low-space threshold.
        let level_min = if engine_stats.cramped { SpaceLevel::Low } else { SpaceLevel::Ample };
        let mut disks = self.free_space.disks.lock();
        let level = disks.iter_mut().map(|disk| disk.check(self.usage)).fold(level_min, Ord::max);
        self.free_space.level.store(level as u8, Ordering::Relaxed);
        let spaces = disks.iter().map(|disk| disk.space).filter(|space| *space != UNKNOWN_SPACE);
        *self.free_space.fullest.lock() = spaces.min_by_key(|space| space.free);
        let changed = level != self.level;
        self.level = level;
        if changed {
            self.free_space.is_full.send_replace(level == SpaceLevel::Full);
            self.log_level(&disks);
        }
        changed
    }

    /// Returns how many bytes new log entries may use, as of the last check. The budget reaches
    /// down to half of the full-disk threshold. If the node uses all of it, the next check
    /// therefore classifies the disk as full.
    fn log_budget_bytes(&self) -> u64 {
        let usable = |disk: &WatchedDisk| disk.space.free.saturating_sub(disk.limits.full / 2);
        self.free_space.disks.lock().iter().map(usable).min().unwrap_or(u64::MAX)
    }

    /// Returns how many bytes of entries the log can store before a write fails.
    fn log_room_bytes(&self) -> u64 {
        let free = self.free_space.fullest().map_or(u64::MAX, |space| space.free);
        free.saturating_add(self.free_space.log_preallocated_bytes.load(Ordering::Relaxed))
    }

    fn log_level(&self, disks: &[WatchedDisk]) {
        let free: Vec<u64> = disks.iter().map(|disk| disk.space.free).collect();
        match self.level {
            SpaceLevel::Ample => info!("free-bytes" = ?free, "there is enough disk space again"),
            SpaceLevel::Low => {
                let needed: Vec<u64> = disks.iter().map(WatchedDisk::resume_bytes).collect();
                warn!(
                    "free-bytes" = ?free,
                    "needed-bytes" = ?needed,
                    "disk space is low; refusing requests that take space"
                );
            }
            SpaceLevel::Full => {
                warn!("free-bytes" = ?free, "disk is full; no request enters the log")
            }
        }
    }
}

impl FreeSpace {
    /// Whether requests that need space may be proposed.
    pub(crate) fn is_ample(&self) -> bool {
        self.level.load(Ordering::Relaxed) == SpaceLevel::Ample as u8
    }

    /// Returns how many bytes can be written before space is low. This call blocks while it
    /// measures the disks again. The last check may be too old, because a snapshot can write more
    /// than the safety margin between two checks.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.disks.lock().iter_mut().for_each(WatchedDisk::measure);
        self.last_spare_bytes()
    }

    fn last_spare_bytes(&self) -> u64 {
        let spare = |disk: &WatchedDisk| disk.space.free.saturating_sub(disk.limits.low);
        self.disks.lock().iter().map(spare).min().unwrap_or(u64::MAX)
    }

    /// Returns how many bytes a received image may take. The margin and the reserve count as free:
    /// a member that needs a snapshot accepts no entries without it, and the snapshot may be far
    /// smaller than the data that it replaces.
    pub(crate) fn bytes_for_image(&self) -> u64 {
        self.with_data_disk(|disk| {
            disk.remove_reserve_if_full();
            disk.space.free.saturating_add(disk.reserve_size).saturating_sub(INSTALL_BYTES)
        })
    }

    /// Returns how many bytes the records of a snapshot or a repair may take. They may need more
    /// space in the engine than they have in transit, so they must leave free either the margin or
    /// as much as they take.
    pub(crate) fn bytes_for_records(&self) -> u64 {
        self.with_data_disk(|disk| {
            let half = disk.space.free.saturating_sub(INSTALL_BYTES) / 2;
            disk.space.free.saturating_sub(disk.limits.low).max(half)
        })
    }

    /// Measures the disk of the data directory, and passes it to `bytes`. Without a disk, space is
    /// unlimited.
    fn with_data_disk(&self, bytes: impl FnOnce(&mut WatchedDisk) -> u64) -> u64 {
        self.disks.lock().first_mut().map_or(u64::MAX, |disk| {
            disk.measure();
            bytes(disk)
        })
    }

    /// Counts bytes appended to the log.
    pub(crate) fn count_logged(&self, bytes: u64) {
        self.logged_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_log_preallocated(&self, bytes: Option<u64>) {
        self.log_preallocated_bytes.store(bytes.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Returns the function with which the log waits for space. Each call waits for one check,
    /// which may release the reserve.
    pub(crate) fn log_waiter(self: &Arc<Self>) -> SpaceWaiter {
        let free_space = Arc::clone(self);
        let warned_at = Cell::new(None::<Instant>);
        Box::new(move || {
            if warned_at.get().is_none_or(|at| at.elapsed() >= WAIT_WARNING_INTERVAL) {
                warn!("disk is full; the raft log waits for free space");
                warned_at.set(Some(Instant::now()));
            }
            thread::sleep(CHECK_INTERVAL);
            !free_space.is_stopping.load(Ordering::Relaxed)
        })
    }

    /// Makes a log write fail instead of waiting for space, so that the member can stop.
    pub(crate) fn stop_waiting(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Returns the space on the disk with the fewest free bytes, if any disk reports its space.
    pub(crate) fn fullest(&self) -> Option<DiskSpace> {
        *self.fullest.lock()
    }

    /// Subscribes to whether any disk is full.
    pub(crate) fn watch_full(&self) -> watch::Receiver<bool> {
        self.is_full.subscribe()
    }

    /// Returns whether the log accepts new commands: `Intake::Closed` while a disk is full, and
    /// `Intake::Open` otherwise.
    pub(crate) fn intake(&self) -> Intake {
        let full = self.level.load(Ordering::Relaxed) == SpaceLevel::Full as u8;
        if full { Intake::Closed } else { Intake::Open }
    }
}

impl WatchedDisk {
    fn new(mut disk: DataDisk) -> Self {
        let space = (disk.measure)().unwrap_or(UNKNOWN_SPACE);
        let limits = SpaceLimits::new(space.total, SpaceDemand::default());
        let reserve_size = disk.reserve_bytes(limits.reserve);
        // Start at `Ample`. Returning to that level takes more free space than staying there, so
        // starting at another level could make a restarted member reject requests needlessly.
        Self {
            disk,
            level: SpaceLevel::Ample,
            limits,
            reserve_size,
            reserve_failed_at: None,
            space,
        }
    }

    fn check(&mut self, usage: SpaceDemand) -> SpaceLevel {
        self.measure();
        self.limits = SpaceLimits::new(self.space.total, usage);
        self.remove_reserve_if_full();
        self.restore_reserve();
        self.level = self.level.next(self.limits, self.space.free, self.reserve_size);
        self.level
    }

    /// Returns how many bytes must be free before a member that is low on space accepts requests
    /// again.
    fn resume_bytes(&self) -> u64 {
        self.limits.resume + if self.reserve_size == 0 { self.limits.reserve } else { 0 }
    }

    fn reserve_action(&self) -> ReserveAction {
        ReserveAction::choose(self.limits, self.space.free, self.reserve_size)
    }

    /// Removes the reserve if the disk is nearly full.
    fn remove_reserve_if_full(&mut self) {
        if self.reserve_action() == ReserveAction::Remove {
            let free_before = self.space.free;
            self.disk.remove_reserve();
            self.reserve_size = 0;
            self.measure();
            warn!(
                "path" = %self.disk.reserve.display(),
                "free-bytes" = free_before,
                "free-bytes-now" = self.space.free,
                "disk is nearly full; removed the reserve file to free space"
            );
        }
    }

    /// Creates or resizes the reserve if there is enough space.
    fn restore_reserve(&mut self) {
        let may_retry = self.reserve_failed_at.is_none_or(|at| at.elapsed() >= RESERVE_RETRY_DELAY);
        if self.reserve_action() != ReserveAction::Create || !may_retry {
            return;
        }
        if let Err(error) = self.disk.create_reserve(self.limits.reserve) {
            let full = matches!(error.kind(), StorageFull | QuotaExceeded);
            let path = self.disk.reserve.display();
            warn!("path" = %path, "error" = %error, "failed to reserve disk space");
            // If the cause is not lack of space, the member runs without a reserve.
            self.reserve_size = if full { 0 } else { self.limits.reserve };
            self.reserve_failed_at = Some(Instant::now());
        } else {
            self.reserve_size = self.limits.reserve;
            self.reserve_failed_at = None;
        }
        self.measure();
    }

    /// Measures the free space. On failure the previous value stays, because a failing disk is
    /// reported by the next write.
    fn measure(&mut self) {
        self.space = (self.disk.measure)().unwrap_or(self.space);
    }
}

/// Checks the disks until `sleeper` is closed. Runs on its own thread, and polls because the
/// operating system has no notification for changes in free space.
pub(crate) fn run(
    mut monitor: SpaceMonitor,
    stores: &SharedStores,
    sleeper: &Sleeper,
    notify_node: impl Fn(Event),
) {
    loop {
        let has_changed = monitor.check(stores.stats());
        notify_node(Event::LogRoom { bytes: monitor.log_room_bytes() });
        if has_changed {
            notify_node(Event::Intake(monitor.free_space.intake()));
        }
        notify_node(Event::FreeSpace {
            bytes: monitor.log_budget_bytes(),
            spare_bytes: monitor.free_space.last_spare_bytes(),
        });
        if !sleeper.wait(CHECK_INTERVAL) {
            return monitor.free_space.stop_waiting();
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests with several disks, and with reserves that cannot be created.

    use tempfile::TempDir;

    use super::*;

    /// Returns a small disk with `free` bytes available and its reserve at the given path.
    fn disk(free: u64, reserve: PathBuf) -> DataDisk {
        DataDisk { reserve, measure: Box::new(move || Ok(DiskSpace { free, total: 1 << 20 })) }
    }

    #[test]
    fn the_fullest_disk_determines_the_level() {
        let directory = TempDir::new().expect("a temporary directory can be created");
        let reserve = |name: &str| directory.path().join(name);
        let disks = [(1 << 20, "a"), (1 << 10, "b"), (1 << 19, "c")];
        let disks = disks.map(|(free, name)| disk(free, reserve(name)));
        let mut monitor = SpaceMonitor::for_disks(disks.into());
        assert!(monitor.check(Stats::default()), "the first check must change the level");
        assert_eq!(monitor.free_space().intake(), Intake::Closed);
        assert_eq!(monitor.free_space().spare_bytes(), 0);
        assert_eq!(monitor.free_space().fullest().map(|fullest| fullest.free), Some(1 << 10));
        assert!(!monitor.check(Stats::default()), "the second check must not change the level");
    }

    #[test]
    fn the_low_space_threshold_grows_with_data_size_and_recent_writes() {
        let directory = TempDir::new().expect("a temporary directory can be created");
        let reserve = directory.path().join("missing").join("reserve");
        let measure = Box::new(|| Ok(DiskSpace { free: 150 << 20, total: 20 << 30 }));
        let mut monitor = SpaceMonitor::for_disks(vec![DataDisk { reserve, measure }]);
        let free_space = monitor.free_space();
        let mut accepts = |disk_bytes: u64| {
            monitor.check(Stats { disk_bytes, ..Stats::default() });
            free_space.is_ample()
        };
        assert!(accepts(1 << 20));
        assert!(!accepts(100 << 20) && accepts(1 << 20));
        free_space.count_logged(70 << 20);
        assert!(!accepts(1 << 20) && !accepts(1 << 20));
        assert!((0..100).any(|_| accepts(1 << 20)), "the count of recent writes must decay");
    }

    #[test]
    fn spare_space_is_current_between_checks() {
        let directory = TempDir::new().expect("a temporary directory can be created");
        let free = Arc::new(AtomicU64::new(1 << 30));
        let measured = Arc::clone(&free);
        let measure =
            move || Ok(DiskSpace { free: measured.load(Ordering::Relaxed), total: 2 << 30 });
        let disk =
            DataDisk { reserve: directory.path().join("reserve"), measure: Box::new(measure) };
        let free_space = SpaceMonitor::for_disks(vec![disk]).free_space();
        let before = free_space.spare_bytes();
        free.fetch_sub(1_000, Ordering::Relaxed);
        assert_eq!(free_space.spare_bytes(), before - 1_000);
    }

    #[test]
    fn a_snapshot_may_use_the_margin_and_needs_no_space_on_the_disk_of_the_log() {
        let directory = TempDir::new().expect("a temporary directory can be created");
        let disks = [(21 << 20, "data"), (0, "log")].map(|(free, name)| DataDisk {
            reserve: directory.path().join(name),
            measure: Box::new(move || Ok(DiskSpace { free, total: 20 << 30 })),
        });
        let free_space = SpaceMonitor::for_disks(disks.into()).free_space();
        assert_eq!(free_space.spare_bytes(), 0);
        assert_eq!(free_space.bytes_for_image(), 20 << 20);
        assert_eq!(free_space.bytes_for_records(), 10 << 20);
    }

    #[test]
    fn the_log_waits_for_space_only_until_the_member_stops() {
        let free_space = SpaceMonitor::for_disks(Vec::new()).free_space();
        let wait = free_space.log_waiter();
        assert!(wait());
        free_space.stop_waiting();
        assert!(!wait());
    }

    #[test]
    fn a_member_without_disks_has_ample_space() {
        let mut monitor = SpaceMonitor::for_disks(Vec::new());
        assert!(!monitor.check(Stats::default()));
        assert!(monitor.free_space().is_ample() && monitor.free_space().spare_bytes() == u64::MAX);
        assert!(
            monitor.check(Stats { cramped: true, ..Stats::default() }),
            "an engine that is out of space must change the level"
        );
        assert!(!monitor.free_space().is_ample() && monitor.free_space().intake() == Intake::Open);
    }

    #[test]
    fn a_disk_that_does_not_support_a_reserve_is_judged_by_its_free_space() {
        let directory = TempDir::new().expect("a temporary directory can be created");
        let missing = directory.path().join("missing").join("reserve");
        let mut monitor = SpaceMonitor::for_disks(vec![disk(1 << 20, missing)]);
        monitor.check(Stats::default());
        assert!(monitor.free_space().is_ample());
    }
}
