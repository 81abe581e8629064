//! Divides a member's limit.

/// The lowest limit that has room for full caches, and for a few requests of the largest default
/// size. With a lower one, all shares shrink in proportion.
pub const LIMIT_BYTES_MIN: u64 = 256 << 20;

/// Shares do not shrink below this limit, at which one request of the largest default size fits.
const SHRUNK_BYTES_MIN: u64 = 64 << 20;

/// The program's code, its threads, and its small structures.
pub(crate) const PROGRAM_BYTES: usize = 24 << 20;

/// The largest size of the cache of heads in `mvcc`.
const HEADS_BYTES: usize = 46 << 20;

/// The parts of a member's limit, in bytes. A cache uses its share, or its usual size if that is
/// smaller.
///
/// A fifth of the limit belongs to no share. The allocator needs it, because it keeps freed memory
/// for a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shares {
    /// The engine's cache.
    pub engine_cache: usize,
    /// All memtables of the engine together.
    pub memtables: usize,
    /// The cache of the newest versions of keys.
    pub heads: usize,
    /// The recent changes that are kept for watchers that are slightly behind. The usual 16 MiB are
    /// some forty thousand changes, or one second at the highest rate.
    pub watch_ring: usize,
    /// The entries that consensus keeps in memory.
    pub log: usize,
    /// The memory from which grants are drawn.
    pub work: usize,
}

impl Shares {
    pub(crate) fn of(limit: u64) -> Self {
        // Sums of shares and grants must not overflow.
        let limit = usize::try_from(limit.max(SHRUNK_BYTES_MIN)).unwrap_or(usize::MAX);
        let limit = limit.min(usize::MAX / 4);
        let share = |divisor: usize, usual_mib: usize| (limit / divisor).min(usual_mib << 20);
        let (engine_cache, memtables) = (share(12, 128), share(8, 128));
        let full_mib = (LIMIT_BYTES_MIN >> 20) as usize;
        let shrunk = |bytes: usize| bytes / full_mib * full_mib.min(limit >> 20);
        let (heads, watch_ring, log) = (shrunk(HEADS_BYTES), share(64, 16), share(8, 512));
        let fixed = shrunk(PROGRAM_BYTES) + engine_cache + memtables + heads + watch_ring + log;
        Self { engine_cache, memtables, heads, watch_ring, log, work: limit / 5 * 4 - fixed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_limit_leaves_room_for_work_and_a_large_one_does_not_enlarge_caches() {
        assert!(Shares::of(LIMIT_BYTES_MIN).work > 40 << 20);
        assert!((16 << 20..18 << 20).contains(&Shares::of(96 << 20).work));
        assert_eq!(Shares::of(0), Shares::of(SHRUNK_BYTES_MIN));
        assert!(Shares::of(512 << 20).work > 160 << 20);
        let (large, unlimited) = (Shares::of(8 << 30), Shares::of(u64::MAX));
        assert_eq!(Shares { work: 0, ..large }, Shares { work: 0, ..unlimited });
    }
}
