//! Derives the level of a disk from its free bytes.

use home::SpaceLimits;

use super::DiskSpace;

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
        let ample = SpaceLimits::of(room.total).to_begin();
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
    SpaceLimits::of(room.total).reserve
}

pub(crate) fn low(room: DiskSpace) -> u64 {
    SpaceLimits::of(room.total).low
}

fn full(room: DiskSpace) -> u64 {
    SpaceLimits::of(room.total).full
}

/// The free bytes at which a disk that was low is ample again.
fn ample_again(room: DiskSpace) -> u64 {
    SpaceLimits::of(room.total).ample
}

#[cfg(test)]
mod tests;
