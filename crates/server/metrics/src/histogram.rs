//! Lock-free Prometheus histograms with fixed buckets.

use std::time::Duration;

use crate::number::Counter;
use crate::per_thread::PerThread;

/// The maximum number of bucket bounds. The lease TTL histogram has this many.
const BOUNDS_MAX: usize = 24;

/// One second and one millisecond, in nanoseconds.
const SECOND: u64 = 1_000_000_000;
const MILLISECOND: u64 = 1_000_000;

/// The upper bounds of a histogram's buckets, as integers. Durations are stored in nanoseconds.
#[derive(Clone, Debug)]
pub struct Buckets {
    bounds: Vec<u64>,
    /// The divisor that converts stored values to the exported unit.
    unit: u64,
}

impl Buckets {
    /// Creates buckets for durations that are exported in seconds. Each bound is twice the previous
    /// one.
    #[must_use]
    pub fn seconds(first: Duration, count: usize) -> Self {
        Self::exponential(nanoseconds(first), count, SECOND)
    }

    /// Creates buckets for durations that are exported in milliseconds. Each bound is twice the
    /// previous one.
    #[must_use]
    pub fn milliseconds(first: Duration, count: usize) -> Self {
        Self::exponential(nanoseconds(first), count, MILLISECOND)
    }

    /// Creates buckets for integers, with the bounds 1, 2, 4, and so on.
    #[must_use]
    pub fn numbers(count: usize) -> Self {
        Self::exponential(1, count, 1)
    }

    /// Creates buckets with explicit bounds, for durations that are exported in seconds.
    #[must_use]
    pub fn up_to(bounds: &[Duration]) -> Self {
        Self { bounds: bounds.iter().copied().map(nanoseconds).collect(), unit: SECOND }
    }

    fn exponential(first: u64, count: usize, unit: u64) -> Self {
        Self { bounds: (0..count).map(|power| first << power).collect(), unit }
    }
}

/// The distribution of observed values, and their sum.
#[derive(Debug)]
pub struct Histogram {
    buckets: Buckets,
    shards: Box<PerThread<HistogramShard>>,
}

#[derive(Debug, Default)]
struct HistogramShard {
    /// The non-cumulative count of each bucket, followed by the count of values above the last
    /// bound.
    counts: [Counter; BOUNDS_MAX + 1],
    sum: Counter,
}

impl Histogram {
    /// Creates an empty histogram.
    ///
    /// # Panics
    ///
    /// Panics if there are more than 24 bounds.
    #[must_use]
    pub fn new(buckets: Buckets) -> Self {
        assert!(buckets.bounds.len() <= BOUNDS_MAX, "too many bounds: {buckets:?}");
        Self { buckets, shards: Box::default() }
    }

    /// Records one observation of a duration.
    pub fn took(&self, duration: Duration) {
        self.add(nanoseconds(duration), 1);
    }

    /// Records the same duration `times` times.
    pub fn record_each(&self, duration: Duration, times: u64) {
        self.add(nanoseconds(duration), times);
    }

    /// Records one observation of an integer, for [`Buckets::numbers`].
    pub fn note(&self, number: u64) {
        self.add(number, 1);
    }

    /// Returns the number of recorded values.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.shards.sum(|shard| shard.counts.iter().map(Counter::get).sum())
    }

    fn add(&self, value: u64, times: u64) {
        let bucket = self.buckets.bounds.partition_point(|bound| *bound < value);
        let shard = self.shards.local();
        shard.counts[bucket].add(times);
        shard.sum.add(value.saturating_mul(times));
    }

    /// Returns each bound with its cumulative count, ending with infinity.
    pub(crate) fn cumulative(&self) -> impl Iterator<Item = (f64, u64)> {
        let bounds = self.buckets.bounds.iter().map(|bound| self.to_exported_unit(*bound));
        let bounds = bounds.chain([f64::INFINITY]);
        let counts = (0..=BOUNDS_MAX).scan(0, |sum, bucket| {
            *sum += self.shards.sum(|shard| shard.counts[bucket].get());
            Some(*sum)
        });
        bounds.zip(counts)
    }

    /// Returns the sum of all values, in the exported unit.
    pub(crate) fn sum(&self) -> f64 {
        self.to_exported_unit(self.shards.sum(|shard| shard.sum.get()))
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
        histogram.record_each(Duration::from_micros(3_000), 2);
        let buckets: Vec<_> = histogram.cumulative().collect();
        assert_eq!(buckets, [(0.001, 2), (0.002, 4), (0.004, 7), (f64::INFINITY, 8)]);
        assert_eq!(histogram.sum(), 0.018_003);
    }
}
