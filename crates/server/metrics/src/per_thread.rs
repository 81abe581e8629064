//! Per-thread sharding, for metrics that every thread updates on every request.

use std::iter::Sum;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The number of shards. If there are more threads, they share shards. With eight shards, all
/// metrics of a member use about 400 kB.
const SHARDS: usize = 8;

static NEXT_SHARD: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static SHARD_INDEX: usize = NEXT_SHARD.fetch_add(1, Ordering::Relaxed) % SHARDS;
}

/// A metric with separate shards for different threads. A single copy would bounce between CPU
/// caches, which costs several times as much as the update itself.
#[derive(Debug, Default)]
pub struct PerThread<T>([CacheLine<T>; SHARDS]);

#[derive(Debug, Default)]
#[repr(align(64))]
struct CacheLine<T>(T);

impl<T> PerThread<T> {
    /// Returns the calling thread's shard.
    #[must_use]
    pub fn local(&self) -> &T {
        &self.0[SHARD_INDEX.with(|local| *local)].0
    }

    /// Reads a value from each shard with `value_of`, and returns the sum.
    pub fn sum<N: Sum>(&self, value_of: impl Fn(&T) -> N) -> N {
        self.0.iter().map(|shard| value_of(&shard.0)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Counter;

    #[test]
    fn threads_use_all_shards_and_the_sum_includes_every_count() {
        let counter = PerThread::<Counter>::default();
        let mut threads = 0;
        // Other tests' threads are also assigned shards, so the number of threads needed varies.
        while counter.sum(|shard| usize::from(shard.get() == 0)) > 0 {
            assert!(threads < 100 * SHARDS as u64, "a shard is unused: {counter:?}");
            std::thread::scope(|scope| drop(scope.spawn(|| counter.local().add(3))));
            threads += 1;
        }
        assert_eq!(counter.sum(Counter::get), 3 * threads);
    }
}
