//! Derives the level of a disk, and the size of its reserve, from its free bytes.

use home::SpaceLimits;

/// How much room there is on a disk. A greater level means less room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum SpaceLevel {
    /// There is room, and the reserve is kept.
    Ample,
    /// There is not enough for requests that take space.
    Low,
    /// The room that is left may be needed for entries that are in the log already.
    Full,
}

/// What to do about the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReserveAction {
    Remove,
    /// Give it the size in the limits.
    Create,
    Nothing,
}

impl SpaceLevel {
    /// The next level of a disk with these free and reserved bytes. It rises when the free space
    /// falls below a limit, and falls only when there is clearly more. Otherwise requests would be
    /// accepted and refused in turns.
    pub(super) fn next(self, limits: SpaceLimits, free: u64, reserved: u64) -> Self {
        let full = if self == Self::Full { 2 * limits.full } else { limits.full };
        let low = if self == Self::Ample { limits.low } else { limits.resume };
        // Without a reserve, space counts as low, because committed entries could meet a full disk.
        if free < full {
            Self::Full
        } else if free < low || reserved == 0 && limits.reserve > 0 {
            Self::Low
        } else {
            Self::Ample
        }
    }
}

impl ReserveAction {
    /// What to do on a disk with these free and reserved bytes. This precedes the level.
    pub(super) fn choose(limits: SpaceLimits, free: u64, reserved: u64) -> Self {
        // The reserve itself must not make space low. One that is too large shrinks only then.
        let is_affordable = free.saturating_add(reserved) >= limits.required_to_start();
        let has_wrong_size =
            reserved < limits.reserve || reserved > limits.reserve && free < limits.resume;
        if reserved > 0 && free < limits.full {
            Self::Remove
        } else if has_wrong_size && is_affordable {
            Self::Create
        } else {
            Self::Nothing
        }
    }
}

#[cfg(test)]
mod tests;
