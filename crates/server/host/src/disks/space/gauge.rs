//! Derives the level of a disk from its free bytes.

use super::DiskSpace;

/// Below this many free bytes, requests that take space are refused. The rest is for work that
/// continues without them: the log's next file, allocated in advance (8 MB), memtables under load
/// (some 128 MiB), merges of files, which free space only at their end, and requests that delete.
const LOW_BYTES_MAX: u64 = 512 << 20;
/// On a small disk, the limit is the disk's size divided by this number.
const LOW_DIVISOR: u64 = 8;

/// Below this many free bytes, the reserve is removed. If it is removed already, nothing enters the
/// log any more. The rest is for entries that are in the log and must still be flushed, and for the
/// log's next file (8 MB).
const FULL_BYTES_MAX: u64 = 64 << 20;
/// The same for a small disk.
const FULL_DIVISOR: u64 = 32;

/// The size of the reserve. It equals the room that must be left when the disk counts as full,
/// because another program may take all the other room between two checks.
const RESERVE_BYTES_MAX: u64 = FULL_BYTES_MAX;
/// The same for a small disk.
const RESERVE_DIVISOR: u64 = 8;

/// How much room there is on a disk. A greater level means less room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum SpaceLevel {
    /// There is room, and the reserve is kept.
    Ample,
    /// There is not enough for requests that take space.
    #[default]
    Low,
    /// The room that is left may be needed for entries that are in the log already.
    Full,
}

/// What to do about the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReserveAction {
    Remove,
    Create,
    Nothing,
}

/// A disk's level. It rises when the free space falls below a limit, and falls only when there is
/// clearly more. Otherwise requests would be accepted and refused in turns.
#[derive(Debug, Default)]
pub(crate) struct LevelTracker {
    level: SpaceLevel,
}

impl LevelTracker {
    /// What to do about the reserve. This comes before [`update`](Self::update).
    pub(crate) fn reserve_action(room: DiskSpace, kept: bool) -> ReserveAction {
        // The disk must still be ample when the reserve has taken its space. Otherwise the reserve
        // itself would make space low.
        let ample = ample_again(room).saturating_add(reserve(room));
        if kept && room.free < full(room) {
            ReserveAction::Remove
        } else if !kept && room.free >= ample {
            ReserveAction::Create
        } else {
            ReserveAction::Nothing
        }
    }

    /// The disk's level with this much room.
    pub(crate) fn update(&mut self, room: DiskSpace, kept: bool) -> SpaceLevel {
        let full = if self.level == SpaceLevel::Full { 2 * full(room) } else { full(room) };
        let low = if self.level == SpaceLevel::Ample { low(room) } else { ample_again(room) };
        // Without a reserve, space counts as low, because committed entries could meet a full disk.
        self.level = if room.free < full {
            SpaceLevel::Full
        } else if room.free < low || !kept {
            SpaceLevel::Low
        } else {
            SpaceLevel::Ample
        };
        self.level
    }
}

/// Bytes that can be written before space is low.
pub(crate) fn spare(room: DiskSpace) -> u64 {
    room.free.saturating_sub(low(room))
}

/// Bytes that entries may take. The limit is below that of a full disk, so that a disk which they
/// fill counts as full.
pub(crate) fn usable(room: DiskSpace) -> u64 {
    room.free.saturating_sub(full(room) / 2)
}

/// The size of the reserve.
pub(crate) fn reserve(room: DiskSpace) -> u64 {
    RESERVE_BYTES_MAX.min(room.total / RESERVE_DIVISOR)
}

fn low(room: DiskSpace) -> u64 {
    LOW_BYTES_MAX.min(room.total / LOW_DIVISOR)
}

fn full(room: DiskSpace) -> u64 {
    FULL_BYTES_MAX.min(room.total / FULL_DIVISOR)
}

/// The free bytes at which a disk that was low is ample again.
fn ample_again(room: DiskSpace) -> u64 {
    low(room) + low(room) / 4
}

#[cfg(test)]
mod tests;
