//! Watches the free space of the disks, so that the member refuses requests before its writes fail.
//!
//! | free  | requests that take space | all other requests | the reserve |
//! |---|---|---|---|
//! | ample | accepted | accepted | kept |
//! | low   | refused  | accepted | kept; removed when the disk is nearly full |
//! | full  | refused  | refused  | removed |
//!
//! A thread checks the disks regularly. Each disk holds a reserve, a file that only takes up space.
//! The member removes it when the disk is nearly full, so that committed entries can still be
//! written, and creates it again when there is room. Votes, reads and changes of members are
//! accepted at all times, and a leader with a full disk transfers leadership to another member.
//!
//! Between two checks, the node counts the bytes that enter the log, and acts as on a full disk
//! when they may have used up the room of the last check.

mod disk;
mod gauge;

use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hosting::Pause;
use node::{Event, Intake};
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::{info, warn};

use super::Stores;
use crate::queues::Queues;
use gauge::{LevelTracker, ReserveAction};

pub use disk::{Disk, DiskSpace, MeasureSpace};
pub(crate) use gauge::SpaceLevel;

/// How often the disks are checked. A check costs some microseconds.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// How long to wait before the reserve is created again after a failure. The free space may not be
/// usable, for example because of a quota.
const RESERVE_AGAIN: Duration = Duration::from_secs(10);

/// A disk that cannot report its room counts as free. Otherwise the member would refuse all writes.
const UNKNOWN: DiskSpace = DiskSpace { free: u64::MAX, total: u64::MAX };

/// The disks that a member writes to.
pub struct Space {
    disks: Vec<WatchedDisk>,
    /// The result of the last check.
    level: SpaceLevel,
    free_space: Arc<FreeSpace>,
}

/// The result of the last check, for all threads.
#[derive(Debug)]
pub(crate) struct FreeSpace {
    level: AtomicU8,
    spare: AtomicU64,
    is_full: watch::Sender<bool>,
    fullest: Mutex<Option<DiskSpace>>,
}

/// A disk, and the results of its checks.
struct WatchedDisk {
    disk: Disk,
    gauge: LevelTracker,
    /// Whether the reserve exists, or cannot be created for another reason than missing space.
    kept: bool,
    /// When the reserve could not be created.
    failed: Option<Instant>,
    /// The free space at the last check that succeeded.
    room: DiskSpace,
}

impl Space {
    /// The disks that hold these directories, which need not exist yet. Each disk's reserve is in
    /// the first directory on it. If a disk is nearly full, its reserve is removed at once, so that
    /// the log and the engine can be opened.
    #[must_use]
    pub fn of_directories(directories: &[PathBuf]) -> Self {
        Self::of_disks(disk::of_directories(directories))
    }

    /// These disks.
    #[must_use]
    pub fn of_disks(disks: Vec<Disk>) -> Self {
        let mut this = Self {
            disks: disks.into_iter().map(WatchedDisk::new).collect(),
            level: SpaceLevel::Ample,
            free_space: Arc::new(FreeSpace {
                level: AtomicU8::new(SpaceLevel::Ample as u8),
                spare: AtomicU64::new(u64::MAX),
                is_full: watch::Sender::new(false),
                fullest: Mutex::new(None),
            }),
        };
        for disk in &mut this.disks {
            disk.free_reserve();
        }
        this
    }

    pub(crate) fn free_space(&self) -> Arc<FreeSpace> {
        Arc::clone(&self.free_space)
    }

    /// Checks all disks, and removes or creates their reserves. The level becomes at least `least`,
    /// for reasons other than the disks. Returns whether the level has changed.
    pub(crate) fn check(&mut self, least: SpaceLevel) -> bool {
        for disk in &mut self.disks {
            disk.free_reserve();
            disk.restore_reserve();
        }
        let level = self.disks.iter_mut().map(WatchedDisk::update).fold(least, SpaceLevel::max);
        let spare = self.disks.iter().map(|disk| gauge::spare(disk.room)).min();
        self.free_space.spare.store(spare.unwrap_or(u64::MAX), Ordering::Relaxed);
        self.free_space.level.store(level as u8, Ordering::Relaxed);
        let rooms = self.disks.iter().map(|disk| disk.room).filter(|room| *room != UNKNOWN);
        *self.free_space.fullest.lock() = rooms.min_by_key(|room| room.free);
        let changed = level != self.level;
        self.level = level;
        if changed {
            self.free_space.is_full.send_replace(level == SpaceLevel::Full);
            self.report();
        }
        changed
    }

    /// The low-space threshold of the disk that had the least free space at the last check.
    pub(crate) fn low_threshold(&self) -> u64 {
        self.free_space.fullest().map_or(0, gauge::low)
    }

    /// Bytes that entries may take, by the last check.
    fn usable(&self) -> u64 {
        self.disks.iter().map(|disk| gauge::usable(disk.room)).min().unwrap_or(u64::MAX)
    }

    fn report(&self) {
        let free: Vec<u64> = self.disks.iter().map(|disk| disk.room.free).collect();
        match self.level {
            SpaceLevel::Ample => info!("free-bytes" = ?free, "there is enough disk space again"),
            SpaceLevel::Low => {
                warn!("free-bytes" = ?free, "disk space is low; refusing requests that take space");
            }
            SpaceLevel::Full => {
                warn!("free-bytes" = ?free, "disk is full; no request enters the log")
            }
        }
    }
}

impl FreeSpace {
    /// Whether requests that take space may be proposed.
    pub(crate) fn is_ample(&self) -> bool {
        self.level.load(Ordering::Relaxed) == SpaceLevel::Ample as u8
    }

    /// Bytes that can be written before space is low.
    pub(crate) fn spare(&self) -> u64 {
        self.spare.load(Ordering::Relaxed)
    }

    /// The disk with the least free space, if any disk reports its space.
    pub(crate) fn fullest(&self) -> Option<DiskSpace> {
        *self.fullest.lock()
    }

    /// Whether a disk is full, and all later changes.
    pub(crate) fn watch_full(&self) -> watch::Receiver<bool> {
        self.is_full.subscribe()
    }

    /// Whether commands may enter the log.
    pub(crate) fn intake(&self) -> Intake {
        let full = self.level.load(Ordering::Relaxed) == SpaceLevel::Full as u8;
        if full { Intake::Closed } else { Intake::Open }
    }
}

impl WatchedDisk {
    fn new(mut disk: Disk) -> Self {
        let room = (disk.look)().unwrap_or(UNKNOWN);
        let kept = disk.has_reserve(gauge::reserve(room));
        Self { disk, gauge: LevelTracker::default(), kept, failed: None, room }
    }

    /// Removes the reserve if the disk is nearly full.
    fn free_reserve(&mut self) {
        self.measure();
        if LevelTracker::reserve_action(self.room, self.kept) == ReserveAction::Remove {
            let found = self.room.free;
            self.disk.remove_reserve();
            self.kept = false;
            self.measure();
            warn!(
                "path" = %self.disk.reserve.display(),
                "free-bytes" = found,
                "free-bytes-now" = self.room.free,
                "disk is nearly full; removed the reserve file to free space"
            );
        }
    }

    /// Creates the reserve if there is room.
    fn restore_reserve(&mut self) {
        let rested = self.failed.is_none_or(|at| at.elapsed() >= RESERVE_AGAIN);
        if LevelTracker::reserve_action(self.room, self.kept) != ReserveAction::Create || !rested {
            return;
        }
        if let Err(error) = self.disk.create_reserve(gauge::reserve(self.room)) {
            let full = matches!(error.kind(), StorageFull | QuotaExceeded);
            let path = self.disk.reserve.display();
            warn!("path" = %path, "error" = %error, "failed to reserve disk space");
            // If there is another reason than missing space, the member works without a reserve.
            (self.kept, self.failed) = (!full, Some(Instant::now()));
        } else {
            (self.kept, self.failed) = (true, None);
        }
        self.measure();
    }

    fn update(&mut self) -> SpaceLevel {
        self.gauge.update(self.room, self.kept)
    }

    /// Reads the free space. If that fails, the former value stays: a write reports a disk that
    /// fails.
    fn measure(&mut self) {
        self.room = (self.disk.look)().unwrap_or(self.room);
    }
}

/// The thread that checks the disks until the pause is closed. The operating system has no event
/// for a change of the free space.
pub(crate) fn run(mut space: Space, stores: &Stores, queues: &Queues, pause: &Pause) {
    loop {
        // The engine may lack space for its own work although the disks do not count as low.
        if space.check(if stores.stats().cramped { SpaceLevel::Low } else { SpaceLevel::Ample }) {
            queues.post(Event::Intake(space.free_space.intake()));
        }
        queues.post(Event::FreeSpace { bytes: space.usable() });
        if !pause.wait(CHECK_EVERY) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    //! Several disks, and reserves that cannot be made.

    use tempfile::TempDir;

    use super::*;

    /// A small disk with this much free space, and a reserve at this path.
    fn disk(free: u64, reserve: PathBuf) -> Disk {
        Disk { reserve, look: Box::new(move || Ok(DiskSpace { free, total: 1 << 20 })) }
    }

    #[test]
    fn the_worst_disk_decides() {
        let folder = TempDir::new().expect("there is room for a folder");
        let reserve = |name: &str| folder.path().join(name);
        let disks = [(1 << 20, "a"), (1 << 10, "b"), (1 << 19, "c")];
        let disks = disks.map(|(free, name)| disk(free, reserve(name)));
        let mut space = Space::of_disks(disks.into());
        assert!(space.check(SpaceLevel::Ample), "the level was not known before");
        assert_eq!(space.free_space().intake(), Intake::Closed);
        assert_eq!(space.free_space().spare(), 0);
        assert_eq!(space.free_space().fullest().map(|room| room.free), Some(1 << 10));
        assert!(!space.check(SpaceLevel::Ample), "nothing has changed");
    }

    #[test]
    fn a_small_disk_does_not_get_the_threshold_of_a_large_one() {
        let folder = TempDir::new().expect("there is room for a folder");
        let reserve = folder.path().join("missing").join("reserve");
        let look = Box::new(|| Ok(DiskSpace { free: 1 << 40, total: 1 << 40 }));
        let disks = vec![disk(1 << 20, reserve.clone()), Disk { reserve, look }];
        let mut space = Space::of_disks(disks);
        space.check(SpaceLevel::Ample);
        assert_eq!(space.low_threshold(), home::SpaceLimits::of(1 << 20).low);
    }

    #[test]
    fn a_member_without_disks_has_room() {
        let mut space = Space::of_disks(Vec::new());
        assert!(!space.check(SpaceLevel::Ample));
        assert!(space.free_space().is_ample() && space.free_space().spare() == u64::MAX);
        assert!(space.check(SpaceLevel::Low), "the level can be low for other reasons");
        assert!(!space.free_space().is_ample() && space.free_space().intake() == Intake::Open);
    }

    #[test]
    fn a_disk_that_does_not_support_a_reserve_is_judged_by_its_free_space() {
        let folder = TempDir::new().expect("there is room for a folder");
        let missing = folder.path().join("missing").join("reserve");
        let mut space = Space::of_disks(vec![disk(1 << 20, missing)]);
        space.check(SpaceLevel::Ample);
        assert!(space.free_space().is_ample());
    }
}
