//! Figures that all threads change for every request.

use std::iter::Sum;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Further threads share copies. With eight, all figures of a member take about 400 kB.
const COPIES: usize = 8;

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static OWN: usize = THREADS.fetch_add(1, Ordering::Relaxed) % COPIES;
}

/// Copies of a figure for different threads. A single one would move between the caches of the
/// processors, and that takes several times as long as the addition.
#[derive(Debug, Default)]
pub struct PerThread<T>([CacheLine<T>; COPIES]);

#[derive(Debug, Default)]
#[repr(align(64))]
struct CacheLine<T>(T);

impl<T> PerThread<T> {
    /// The copy for the calling thread.
    #[must_use]
    pub fn own(&self) -> &T {
        &self.0[OWN.with(|own| *own)].0
    }

    /// The sum of a number over all copies.
    pub fn sum<N: Sum>(&self, number: impl Fn(&T) -> N) -> N {
        self.0.iter().map(|copy| number(&copy.0)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Counter;

    #[test]
    fn threads_use_all_copies_and_the_sum_has_all_counts() {
        let counter = PerThread::<Counter>::default();
        let mut threads = 0;
        // The threads of other tests also take copies, so the number of threads is not fixed.
        while counter.sum(|copy| usize::from(copy.get() == 0)) > 0 {
            assert!(threads < 100 * COPIES as u64, "a copy is not used: {counter:?}");
            std::thread::scope(|scope| drop(scope.spawn(|| counter.own().add(3))));
            threads += 1;
        }
        assert_eq!(counter.sum(Counter::get), 3 * threads);
    }
}
