//! Classifies a disk's free space as ample, low or full, and decides when to create or remove its
//! reserve, the file that sets space aside for when the disk fills up.

use home::SpaceLimits;

/// How much free space a disk has. A greater level means less space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum SpaceLevel {
    /// There is enough space, and the reserve is in place.
    Ample,
    /// Space is low, so requests that consume space are rejected.
    Low,
    /// The disk is nearly full, so the Raft log accepts no new commands. The remaining space may be
    /// needed for entries that are already in the log.
    Full,
}

/// What to do with the reserve file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReserveAction {
    Remove,
    /// Create the reserve, or resize it to [`SpaceLimits::reserve`].
    Create,
    Nothing,
}

impl SpaceLevel {
    /// Returns the disk's new level, given its free bytes and the size of its reserve file
    /// (`reserved`). The thresholds have hysteresis: a disk enters `Low` or `Full` when free space
    /// falls below a limit, and leaves that level only at a higher limit. Otherwise the member
    /// would flap between accepting and rejecting requests.
    pub(super) fn next(self, limits: SpaceLimits, free: u64, reserved: u64) -> Self {
        let full_threshold = if self == Self::Full { 2 * limits.full } else { limits.full };
        let low_threshold = if self == Self::Ample { limits.low } else { limits.resume };
        // Without a reserve, space counts as low, because the disk could fill up before committed
        // entries are written.
        if free < full_threshold {
            Self::Full
        } else if free < low_threshold || reserved == 0 && limits.reserve > 0 {
            Self::Low
        } else {
            Self::Ample
        }
    }
}

impl ReserveAction {
    /// Chooses the action, given the disk's free bytes and the size of its reserve file
    /// (`reserved`). The caller executes the action before it computes the disk's level.
    pub(super) fn choose(limits: SpaceLimits, free: u64, reserved: u64) -> Self {
        // Creating the reserve must not itself make space low. An oversized reserve shrinks only
        // when space is not ample.
        let reserve_fits = free.saturating_add(reserved) >= limits.required_to_start();
        let has_wrong_size =
            reserved < limits.reserve || reserved > limits.reserve && free < limits.resume;
        if reserved > 0 && free < limits.full {
            Self::Remove
        } else if has_wrong_size && reserve_fits {
            Self::Create
        } else {
            Self::Nothing
        }
    }
}

#[cfg(test)]
mod tests;
