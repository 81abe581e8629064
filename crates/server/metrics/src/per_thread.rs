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
        std::thread::scope(|scope| {
            for _ in 0..2 * COPIES {
                scope.spawn(|| counter.own().add(1));
            }
        });
        assert_eq!(counter.sum(Counter::get), 2 * COPIES as u64);
        assert_eq!(counter.own().get(), 2);
    }
}
