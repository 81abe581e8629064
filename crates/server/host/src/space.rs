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

use node::{Event, Intake};
use tracing::{info, warn};

use crate::Ending;
use crate::shared::Shared;
use gauge::{Gauge, Wish};

pub use disk::{Disk, Look, Room};
pub(crate) use gauge::Level;

/// How often the disks are checked. A check costs some microseconds.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How often a leader with a full disk tries to transfer leadership. Members with full disks refuse
/// it, so it may take some attempts to find a member that accepts.
const HAND_OVER_EVERY: Duration = Duration::from_secs(10);

/// How long to wait before the reserve is created again after a failure. The free space may not be
/// usable, for example because of a quota.
const RESERVE_AGAIN: Duration = Duration::from_secs(10);

/// The disks that a member writes to.
pub struct Space {
    disks: Vec<Watched>,
    /// The result of the last check.
    level: Level,
    seen: Arc<Seen>,
}

/// The result of the last check, for all threads.
#[derive(Debug)]
pub(crate) struct Seen {
    level: AtomicU8,
    spare: AtomicU64,
}

/// A disk, and the results of its checks.
struct Watched {
    disk: Disk,
    gauge: Gauge,
    /// Whether the reserve exists, or cannot be created for another reason than missing space.
    kept: bool,
    /// When the reserve could not be created.
    failed: Option<Instant>,
    /// The free space at the last check that succeeded.
    room: Room,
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
            disks: disks.into_iter().map(Watched::new).collect(),
            level: Level::Ample,
            seen: Arc::new(Seen {
                level: AtomicU8::new(Level::Ample as u8),
                spare: AtomicU64::new(u64::MAX),
            }),
        };
        for disk in &mut this.disks {
            disk.relieve();
        }
        this
    }

    pub(crate) fn seen(&self) -> Arc<Seen> {
        Arc::clone(&self.seen)
    }

    /// Checks all disks, and removes or creates their reserves. The level becomes at least `least`,
    /// for reasons other than the disks. Returns whether the level has changed.
    pub(crate) fn look(&mut self, least: Level) -> bool {
        for disk in &mut self.disks {
            disk.relieve();
            disk.replenish();
        }
        let level = self.disks.iter_mut().map(Watched::judge).fold(least, Level::max);
        let spare = self.disks.iter().map(|disk| gauge::spare(disk.room)).min();
        self.seen.spare.store(spare.unwrap_or(u64::MAX), Ordering::Relaxed);
        self.seen.level.store(level as u8, Ordering::Relaxed);
        let changed = level != self.level;
        self.level = level;
        if changed {
            self.report();
        }
        changed
    }

    /// Bytes that entries may take, by the last check.
    fn usable(&self) -> u64 {
        self.disks.iter().map(|disk| gauge::usable(disk.room)).min().unwrap_or(u64::MAX)
    }

    fn report(&self) {
        let free: Vec<u64> = self.disks.iter().map(|disk| disk.room.free).collect();
        match self.level {
            Level::Ample => info!("free-bytes" = ?free, "there is enough disk space again"),
            Level::Low => {
                warn!("free-bytes" = ?free, "disk space is low; refusing requests that take space");
            }
            Level::Full => warn!("free-bytes" = ?free, "disk is full; no request enters the log"),
        }
    }
}

impl Seen {
    /// Whether requests that take space may be proposed.
    pub(crate) fn is_ample(&self) -> bool {
        self.level.load(Ordering::Relaxed) == Level::Ample as u8
    }

    /// Bytes that can be written before space is low.
    pub(crate) fn spare(&self) -> u64 {
        self.spare.load(Ordering::Relaxed)
    }

    /// Whether commands may enter the log.
    pub(crate) fn intake(&self) -> Intake {
        let full = self.level.load(Ordering::Relaxed) == Level::Full as u8;
        if full { Intake::Closed } else { Intake::Open }
    }
}

impl Watched {
    fn new(mut disk: Disk) -> Self {
        // A disk that cannot report its room counts as free. Otherwise the member would refuse all
        // writes.
        let room = (disk.look)().unwrap_or(Room { free: u64::MAX, total: u64::MAX });
        let kept = disk.has_reserve(gauge::reserve(room));
        Self { disk, gauge: Gauge::default(), kept, failed: None, room }
    }

    /// Removes the reserve if the disk is nearly full.
    fn relieve(&mut self) {
        self.look();
        if Gauge::wish(self.room, self.kept) == Wish::GiveBack {
            let found = self.room.free;
            self.disk.give_back();
            self.kept = false;
            self.look();
            warn!(
                "path" = %self.disk.reserve.display(),
                "free-bytes" = found,
                "free-bytes-now" = self.room.free,
                "disk is nearly full; removed the reserve file to free space"
            );
        }
    }

    /// Creates the reserve if there is room.
    fn replenish(&mut self) {
        let rested = self.failed.is_none_or(|at| at.elapsed() >= RESERVE_AGAIN);
        if Gauge::wish(self.room, self.kept) != Wish::Make || !rested {
            return;
        }
        if let Err(error) = self.disk.make_reserve(gauge::reserve(self.room)) {
            let full = matches!(error.kind(), StorageFull | QuotaExceeded);
            let path = self.disk.reserve.display();
            warn!("path" = %path, "error" = %error, "failed to reserve disk space");
            // If there is another reason than missing space, the member works without a reserve.
            (self.kept, self.failed) = (!full, Some(Instant::now()));
        } else {
            (self.kept, self.failed) = (true, None);
        }
        self.look();
    }

    fn judge(&mut self) -> Level {
        self.gauge.judge(self.room, self.kept)
    }

    /// Reads the free space. If that fails, the former value stays: a write reports a disk that
    /// fails.
    fn look(&mut self) {
        self.room = (self.disk.look)().unwrap_or(self.room);
    }
}

/// The thread that checks the disks until the member stops.
///
/// # Errors
///
/// None. A write reports a disk that fails.
pub(crate) fn run(shared: &Shared, mut space: Space) -> Result<(), Ending> {
    let mut handed_over: Option<Instant> = None;
    let mut attempts = 0;
    loop {
        // The engine may lack space for its own work although the disks do not count as low.
        let cramped = shared.stores.stats().cramped;
        if space.look(if cramped { Level::Low } else { Level::Ample }) {
            shared.post(Event::Intake(space.seen.intake()));
        }
        shared.post(Event::FreeSpace { bytes: space.usable() });
        let due = handed_over.is_none_or(|at| at.elapsed() >= HAND_OVER_EVERY);
        if space.level == Level::Full && due && shared.leads() {
            handed_over = Some(Instant::now());
            shared.hand_over(attempts);
            attempts += 1;
        }
        if !shared.looking.wait(LOOK_EVERY) {
            return Ok(());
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
        Disk { reserve, look: Box::new(move || Ok(Room { free, total: 1 << 20 })) }
    }

    #[test]
    fn the_worst_disk_decides() {
        let folder = TempDir::new().expect("there is room for a folder");
        let reserve = |name: &str| folder.path().join(name);
        let disks = [(1 << 20, "a"), (1 << 10, "b"), (1 << 19, "c")];
        let disks = disks.map(|(free, name)| disk(free, reserve(name)));
        let mut space = Space::of_disks(disks.into());
        assert!(space.look(Level::Ample), "the level was not known before");
        assert_eq!(space.seen().intake(), Intake::Closed);
        assert_eq!(space.seen().spare(), 0);
        assert!(!space.look(Level::Ample), "nothing has changed");
    }

    #[test]
    fn a_member_without_disks_has_room() {
        let mut space = Space::of_disks(Vec::new());
        assert!(!space.look(Level::Ample));
        assert!(space.seen().is_ample() && space.seen().spare() == u64::MAX);
        assert!(space.look(Level::Low), "the level can be low for other reasons");
        assert!(!space.seen().is_ample() && space.seen().intake() == Intake::Open);
    }

    #[test]
    fn without_a_reserve_for_other_reasons_than_room_the_marks_must_do() {
        let folder = TempDir::new().expect("there is room for a folder");
        let missing = folder.path().join("missing").join("reserve");
        let mut space = Space::of_disks(vec![disk(1 << 20, missing)]);
        space.look(Level::Ample);
        assert!(space.seen().is_ample());
    }
}
