//! Histograms.

use std::time::Duration;

use crate::number::Counter;
use crate::per_thread::PerThread;

/// The most bounds of a histogram. That of the TTLs of leases has so many.
const BOUNDS_MAX: usize = 24;

/// Nanoseconds of a second and of a millisecond.
const SECOND: u64 = 1_000_000_000;
const MILLISECOND: u64 = 1_000_000;

/// The upper bounds of a histogram's buckets, in a unit that is small enough for whole numbers.
#[derive(Clone, Debug)]
pub struct Buckets {
    bounds: Vec<u64>,
    /// How many of these units are shown as 1.
    unit: u64,
}

impl Buckets {
    /// Buckets for durations, which are shown in seconds. Each bound is twice the one before.
    #[must_use]
    pub fn seconds(first: Duration, count: usize) -> Self {
        Self::exponential(nanoseconds(first), count, SECOND)
    }

    /// Buckets for durations, which are shown in milliseconds. Each bound is twice the one before.
    #[must_use]
    pub fn milliseconds(first: Duration, count: usize) -> Self {
        Self::exponential(nanoseconds(first), count, MILLISECOND)
    }

    /// Buckets for whole numbers. The first bound is 1, and each other is twice the one before.
    #[must_use]
    pub fn numbers(count: usize) -> Self {
        Self::exponential(1, count, 1)
    }

    /// Buckets with these bounds for durations, which are shown in seconds.
    #[must_use]
    pub fn up_to(bounds: &[Duration]) -> Self {
        Self { bounds: bounds.iter().copied().map(nanoseconds).collect(), unit: SECOND }
    }

    fn exponential(first: u64, count: usize, unit: u64) -> Self {
        Self { bounds: (0..count).map(|power| first << power).collect(), unit }
    }
}

/// How often values of different sizes occurred, and their sum.
#[derive(Debug)]
pub struct Histogram {
    buckets: Buckets,
    shards: Box<PerThread<HistogramShard>>,
}

#[derive(Debug, Default)]
struct HistogramShard {
    /// The values up to each bound that are above the one before. Larger values follow them.
    counts: [Counter; BOUNDS_MAX + 1],
    sum: Counter,
}

impl Histogram {
    /// A histogram without values.
    ///
    /// # Panics
    ///
    /// When there are more than 24 bounds.
    #[must_use]
    pub fn new(buckets: Buckets) -> Self {
        assert!(buckets.bounds.len() <= BOUNDS_MAX, "too many bounds: {buckets:?}");
        Self { buckets, shards: Box::default() }
    }

    /// Counts a duration.
    pub fn took(&self, duration: Duration) {
        self.add(nanoseconds(duration), 1);
    }

    /// Counts a duration as often as something took it.
    pub fn took_each(&self, duration: Duration, times: u64) {
        self.add(nanoseconds(duration), times);
    }

    /// Counts a whole number, for [`Buckets::numbers`].
    pub fn note(&self, number: u64) {
        self.add(number, 1);
    }

    /// How many values were counted.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.shards.sum(|values| values.counts.iter().map(Counter::get).sum())
    }

    fn add(&self, value: u64, times: u64) {
        let bucket = self.buckets.bounds.partition_point(|bound| *bound < value);
        let values = self.shards.local();
        values.counts[bucket].add(times);
        values.sum.add(value.saturating_mul(times));
    }

    /// Each bound with the number of values up to it, and infinity at the end.
    pub(crate) fn cumulative(&self) -> impl Iterator<Item = (f64, u64)> {
        let bounds = self.buckets.bounds.iter().map(|bound| self.to_exported_unit(*bound));
        let bounds = bounds.chain([f64::INFINITY]);
        let counts = (0..=BOUNDS_MAX).scan(0, |sum, bucket| {
            *sum += self.shards.sum(|values| values.counts[bucket].get());
            Some(*sum)
        });
        bounds.zip(counts)
    }

    /// The sum of all values.
    pub(crate) fn sum(&self) -> f64 {
        self.to_exported_unit(self.shards.sum(|values| values.sum.get()))
    }

    fn to_exported_unit(&self, value: u64) -> f64 {
        value as f64 / self.buckets.unit as f64
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_bounds_are_inclusive() {
        let histogram = Histogram::new(Buckets::seconds(Duration::from_millis(1), 3));
        for micros in [1, 1_000, 1_001, 2_000, 4_000, 4_001] {
            histogram.took(Duration::from_micros(micros));
        }
        histogram.took_each(Duration::from_micros(3_000), 2);
        let counted: Vec<_> = histogram.cumulative().collect();
        assert_eq!(counted, [(0.001, 2), (0.002, 4), (0.004, 7), (f64::INFINITY, 8)]);
        assert_eq!(histogram.sum(), 0.018_003);
    }
}
