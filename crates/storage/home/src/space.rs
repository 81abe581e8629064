//! Computes the free disk space thresholds of a member: when it rejects writes, when it accepts
//! them again, and how large its reserve is.
//!
//! The *reserve* is a ballast file. A member deletes it when the disk is nearly full, so that it
//! can still log and apply the requests that free up space. "Merge" means an LSM compaction.

/// The space set aside for the Raft log: the rest of its current segment and the next one, at 8 MB
/// each.
const LOG_BYTES: u64 = 16 << 20;

/// The bounds on the space set aside for the *backlog*: the entries that are logged, but not
/// applied yet, when the disk fills up. The minimum covers the log's next segment and a few
/// requests of the maximum size.
const BACKLOG_BYTES_MIN: u64 = 16 << 20;
const BACKLOG_BYTES_MAX: u64 = 64 << 20;

/// The maximum space set aside for merges. Each merge rewrites a few files, and frees space only
/// when it finishes.
const MERGE_BYTES_MAX: u64 = 256 << 20;

/// The maximum space set aside for writes in flight. The engine throttles writes before they need
/// more.
const WRITES_BYTES_MAX: u64 = 176 << 20;

/// Recent writes take space twice: in the log and in the engine.
const WRITE_COPIES: u64 = 2;

/// On a small disk, each threshold is capped at the disk size divided by one of these numbers.
const LOW_DIVISOR: u64 = 8;
const MERGE_DIVISOR: u64 = 16;
const FULL_DIVISOR: u64 = 32;
const RESERVE_DIVISOR: u64 = 8;

/// The inputs that determine how much free space a member needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceDemand {
    /// The size of the engine's files.
    pub data_bytes: u64,
    /// The bytes appended to the log in roughly the last second.
    pub recent_bytes: u64,
}

/// The free space thresholds for one disk, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpaceLimits {
    /// Below this, requests that consume space are rejected. The remaining space is for the work
    /// that must continue: flushes, merges and deletions.
    pub low: u64,
    /// At or above this, a member that was rejecting those requests accepts them again.
    pub resume: u64,
    /// Below this, the reserve is deleted. If it is already gone, the log accepts no more entries.
    pub full: u64,
    /// The free space that merges must leave to other writers, because merges can wait.
    pub merge_headroom: u64,
    /// The size of the reserve file. It is at least `full`, because another process may use up all
    /// other free space between two checks.
    pub reserve: u64,
}

impl SpaceDemand {
    /// Returns the demand of a member that has this much data, and no recent writes.
    #[must_use]
    pub fn idle(data_bytes: u64) -> Self {
        Self { data_bytes, recent_bytes: 0 }
    }
}

impl SpaceLimits {
    /// Computes the thresholds for a member with this demand, on a disk of this size.
    #[must_use]
    pub fn new(total_bytes: u64, demand: SpaceDemand) -> Self {
        // Round to a power of two, so that the reserve file is rarely resized.
        let backlog =
            demand.data_bytes.clamp(BACKLOG_BYTES_MIN, BACKLOG_BYTES_MAX).next_power_of_two();
        let merges = demand.data_bytes.min(MERGE_BYTES_MAX);
        let writes = demand.recent_bytes.saturating_mul(WRITE_COPIES).min(WRITES_BYTES_MAX);
        let low = (backlog + LOG_BYTES + merges + writes).min(total_bytes / LOW_DIVISOR);
        Self {
            low,
            resume: low + low / 4,
            full: backlog.min(total_bytes / FULL_DIVISOR),
            merge_headroom: (backlog + LOG_BYTES).min(total_bytes / MERGE_DIVISOR),
            reserve: backlog.min(total_bytes / RESERVE_DIVISOR),
        }
    }

    /// Returns the free space that a member needs to create its reserve and accept writes.
    #[must_use]
    pub fn required_to_start(self) -> u64 {
        self.low + self.reserve
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_margin_grows_with_the_data_and_the_writes_up_to_a_limit() {
        let mebibytes = |data: u64, recent: u64| {
            let demand = SpaceDemand { data_bytes: data << 20, recent_bytes: recent << 20 };
            let SpaceLimits { low, full, reserve, .. } = SpaceLimits::new(20 << 30, demand);
            [low, full, reserve].map(|bytes| bytes >> 20)
        };
        assert_eq!(mebibytes(0, 0), [32, 16, 16]);
        assert_eq!(mebibytes(0, 10), [52, 16, 16]);
        assert_eq!(mebibytes(100, 0), [180, 64, 64]);
        assert_eq!(mebibytes(8_000, 1_000), [512, 64, 64]);
    }
}
