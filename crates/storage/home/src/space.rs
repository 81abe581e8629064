//! The free space that a member needs on its disk.

/// The room for the Raft log: the rest of its present segment, and the next one, of 8 MB each.
const LOG_BYTES: u64 = 16 << 20;

/// The limits of the room for the entries that are in the log when the disk becomes full. The lower
/// one holds the log's next segment and a few requests of the largest size.
const BACKLOG_BYTES_MIN: u64 = 16 << 20;
const BACKLOG_BYTES_MAX: u64 = 64 << 20;

/// The most room for merges, which free space only at their end, and rewrite a few files each.
const MERGE_BYTES_MAX: u64 = 256 << 20;

/// The most room for writes in flight. The engine slows writes down before they need more.
const WRITES_BYTES_MAX: u64 = 176 << 20;

/// Recent writes need room in the log and in the engine.
const WRITE_COPIES: u64 = 2;

/// On a small disk, each limit is at most the disk's size divided by this number.
const LOW_DIVISOR: u64 = 8;
const MERGE_DIVISOR: u64 = 16;
const FULL_DIVISOR: u64 = 32;
const RESERVE_DIVISOR: u64 = 8;

/// What decides how much room a member needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceDemand {
    /// The size of the engine's files.
    pub data_bytes: u64,
    /// The bytes that have entered the log in about the last second.
    pub recent_bytes: u64,
}

/// The limits for the free bytes of one disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpaceLimits {
    /// Below this, requests that take space are refused. The rest is for the work that continues:
    /// flushes, merges and requests that delete.
    pub low: u64,
    /// From this on, a member that has refused them accepts them again.
    pub resume: u64,
    /// Below this, the reserve is removed. Without a reserve, nothing enters the log any more.
    pub full: u64,
    /// What merges leave to other writers, because they can wait.
    pub merge_headroom: u64,
    /// The size of the reserve, a file that the member keeps. It is at least `full`, because
    /// another program may take all other room between two checks.
    pub reserve: u64,
}

impl SpaceDemand {
    /// The demand of a member with this much data, and without writes.
    #[must_use]
    pub fn idle(data_bytes: u64) -> Self {
        Self { data_bytes, recent_bytes: 0 }
    }
}

impl SpaceLimits {
    /// The limits of a member with this demand, on a disk of this size.
    #[must_use]
    pub fn new(total_bytes: u64, demand: SpaceDemand) -> Self {
        // The reserve is a file, so its size changes only in a few steps.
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

    /// The free bytes that a member without a reserve needs to accept writes.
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
