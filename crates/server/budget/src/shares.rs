//! Divides a member's limit.

/// The lowest limit that has room for all caches, and for a few requests of the largest default
/// size. With a lower one, all shares shrink in proportion.
pub const LIMIT_BYTES_MIN: u64 = 256 << 20;

/// Shares do not shrink below this limit, at which one request of the largest default size fits.
const LIMIT_BYTES_FLOOR: u64 = 64 << 20;

/// The program's code, its threads, and its small structures.
pub(crate) const PROCESS_OVERHEAD_BYTES: usize = 24 << 20;

/// The usual size of the cache of heads in `mvcc`. It can only be doubled or halved.
const HEAD_CACHE_BYTES: usize = 46 << 20;

/// The limit at which the caches have their usual sizes.
pub(crate) const DEFAULT_CACHES_LIMIT: u64 = 768 << 20;

/// The limit at which the caches stop growing. They then hold the heads of ten million keys.
pub(crate) const FULL_CACHES_LIMIT: u64 = 64 * DEFAULT_CACHES_LIMIT;

/// The parts of a member's limit, in bytes.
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
    /// The caches grow with the limit until that reaches `caches_limit`.
    pub(crate) fn of(limit: u64, caches_limit: u64) -> Self {
        // Sums of shares and grants must not overflow.
        let limit = usize::try_from(limit.max(LIMIT_BYTES_FLOOR)).unwrap_or(usize::MAX);
        let limit = limit.min(usize::MAX / 4);
        let share = |divisor: usize, max_mib: usize| (limit / divisor).min(max_mib << 20);
        let for_caches = caches_limit.min(limit as u64);
        let (engine_cache, memtables) = (for_caches as usize / 12, share(8, 128));
        let full_mib = (LIMIT_BYTES_MIN >> 20) as usize;
        let scaled = |bytes: usize| bytes / full_mib * full_mib.min(limit >> 20);
        let heads = scaled(HEAD_CACHE_BYTES) << (for_caches / DEFAULT_CACHES_LIMIT).max(1).ilog2();
        let (watch_ring, log) = (share(64, 16), share(8, 512));
        let fixed =
            scaled(PROCESS_OVERHEAD_BYTES) + engine_cache + memtables + heads + watch_ring + log;
        Self { engine_cache, memtables, heads, watch_ring, log, work: limit / 5 * 4 - fixed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_limit_still_leaves_working_memory() {
        let of = |limit: u64| Shares::of(limit, FULL_CACHES_LIMIT);
        assert!(of(LIMIT_BYTES_MIN).work > 40 << 20);
        assert!((16 << 20..18 << 20).contains(&of(96 << 20).work));
        assert_eq!(of(0), of(LIMIT_BYTES_FLOOR));
        assert!(of(512 << 20).work > 160 << 20);
    }

    #[test]
    fn caches_grow_up_to_their_limit() {
        let mib = |shares: Shares| (shares.engine_cache >> 20, shares.heads >> 20);
        assert_eq!(mib(Shares::of(3 << 30, DEFAULT_CACHES_LIMIT)), (64, 46));
        assert_eq!(mib(Shares::of(3 << 30, FULL_CACHES_LIMIT)), (256, 184));
        assert_eq!(mib(Shares::of(1 << 40, FULL_CACHES_LIMIT)), (4096, 2944));
    }
}
