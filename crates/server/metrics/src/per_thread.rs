//! Figures that all threads change for every request.

use std::iter::Sum;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Further threads share copies. With eight, all figures of a member take about 400 kB.
const SHARDS: usize = 8;

static NEXT_SHARD: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static SHARD_INDEX: usize = NEXT_SHARD.fetch_add(1, Ordering::Relaxed) % SHARDS;
}

/// Copies of a figure for different threads. A single one would move between the caches of the
/// processors, and that takes several times as long as the addition.
#[derive(Debug, Default)]
pub struct PerThread<T>([CacheLine<T>; SHARDS]);

#[derive(Debug, Default)]
#[repr(align(64))]
struct CacheLine<T>(T);

impl<T> PerThread<T> {
    /// The copy for the calling thread.
    #[must_use]
    pub fn local(&self) -> &T {
        &self.0[SHARD_INDEX.with(|local| *local)].0
    }

    /// The sum of a number over all copies.
    pub fn sum<N: Sum>(&self, number: impl Fn(&T) -> N) -> N {
        self.0.iter().map(|shard| number(&shard.0)).sum()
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
        // The threads of other tests also take copies, so the number of threads is not fixed.
        while counter.sum(|shard| usize::from(shard.get() == 0)) > 0 {
            assert!(threads < 100 * SHARDS as u64, "a copy is not used: {counter:?}");
            std::thread::scope(|scope| drop(scope.spawn(|| counter.local().add(3))));
            threads += 1;
        }
        assert_eq!(counter.sum(Counter::get), 3 * threads);
    }
}
