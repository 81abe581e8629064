//! Divides a member's memory limit among its caches, its buffers and the working memory for
//! requests.

/// The lowest limit that fits all caches and a few requests of the default maximum size. Below it,
/// all shares shrink proportionally.
pub const LIMIT_BYTES_MIN: u64 = 256 << 20;

/// Lower limits are treated as this one, which still fits one request of the default maximum size.
const LIMIT_BYTES_FLOOR: u64 = 64 << 20;

/// The memory for the binary's code, its threads and its small data structures.
pub(crate) const PROCESS_OVERHEAD_BYTES: usize = 24 << 20;

/// The default size of `mvcc`'s head cache, which holds the latest version of each key. The size
/// can only be doubled or halved.
const HEAD_CACHE_BYTES: usize = 46 << 20;

/// The memory limit at which the caches have their default sizes.
pub(crate) const DEFAULT_CACHES_LIMIT: u64 = 768 << 20;

/// The memory limit at which the caches stop growing. The head cache then holds ten million keys.
pub(crate) const FULL_CACHES_LIMIT: u64 = 64 * DEFAULT_CACHES_LIMIT;

/// The shares of a member's memory limit, in bytes.
///
/// A fifth of the limit belongs to no share. It is left to the allocator, which retains freed
/// memory for a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shares {
    /// The storage engine's cache.
    pub engine_cache: usize,
    /// The total for the storage engine's memtables.
    pub memtables: usize,
    /// The cache of each key's latest version.
    pub heads: usize,
    /// The ring buffer of recent changes for watchers that are slightly behind. The default 16 MiB
    /// hold about 40,000 changes, or one second at the highest write rate.
    pub watch_ring: usize,
    /// The Raft log entries that consensus keeps in memory.
    pub log: usize,
    /// The working memory, from which grants are taken.
    pub work: usize,
}

impl Shares {
    /// Divides `limit` into shares. The caches grow with the limit, up to their size at
    /// `caches_limit`.
    pub(crate) fn of(limit: u64, caches_limit: u64) -> Self {
        // Cap the limit, so that sums of shares and grants cannot overflow.
        let limit = usize::try_from(limit.max(LIMIT_BYTES_FLOOR)).unwrap_or(usize::MAX);
        let limit = limit.min(usize::MAX / 4);
        let share = |divisor: usize, max_mib: usize| (limit / divisor).min(max_mib << 20);
        let for_caches = caches_limit.min(limit as u64);
        let engine_cache = for_caches as usize / 12;
        let memtables = share(8, 128);
        let full_mib = (LIMIT_BYTES_MIN >> 20) as usize;
        let scaled = |bytes: usize| bytes / full_mib * full_mib.min(limit >> 20);
        let heads = scaled(HEAD_CACHE_BYTES) << (for_caches / DEFAULT_CACHES_LIMIT).max(1).ilog2();
        let watch_ring = share(64, 16);
        let log = share(8, 512);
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
