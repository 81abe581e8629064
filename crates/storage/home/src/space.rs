//! The free space that a member needs on its disk.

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

/// The limits for the free bytes of one disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpaceLimits {
    /// Below this, requests that take space are refused.
    pub low: u64,
    /// From this on, they are accepted again, and by a member that has just started.
    pub ample: u64,
    /// Below this, the reserve is removed.
    pub full: u64,
    /// The size of the reserve, a file that the member keeps.
    pub reserve: u64,
}

impl SpaceLimits {
    /// The limits for a disk of this size.
    #[must_use]
    pub fn of(total_bytes: u64) -> Self {
        let low = LOW_BYTES_MAX.min(total_bytes / LOW_DIVISOR);
        Self {
            low,
            ample: low + low / 4,
            full: FULL_BYTES_MAX.min(total_bytes / FULL_DIVISOR),
            reserve: RESERVE_BYTES_MAX.min(total_bytes / RESERVE_DIVISOR),
        }
    }

    /// The free bytes that a member without a reserve needs to accept writes.
    #[must_use]
    pub fn to_begin(self) -> u64 {
        self.ample + self.reserve
    }
}
