//! A histogram of latencies. It has a constant size and a relative error below one percent.

use std::time::Duration;

/// Longer times are counted as this one.
const TIME_MAX: Duration = Duration::from_secs(3_600);

/// The decimal digits of a time that are kept.
const SIGNIFICANT_DIGITS: u8 = 2;

/// The frequencies of times.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Histogram {
    nanoseconds: hdrhistogram::Histogram<u64>,
    longest: Duration,
}

impl Default for Histogram {
    fn default() -> Self {
        let nanoseconds =
            hdrhistogram::Histogram::new_with_max(TIME_MAX.as_nanos() as u64, SIGNIFICANT_DIGITS);
        Self { nanoseconds: nanoseconds.expect("the limits are valid"), longest: Duration::ZERO }
    }
}

impl Histogram {
    /// Records a time.
    pub(crate) fn record(&mut self, time: Duration) {
        self.nanoseconds.saturating_record(time.as_nanos() as u64);
        self.longest = self.longest.max(time);
    }

    /// How many times were recorded.
    pub(crate) fn len(&self) -> u64 {
        self.nanoseconds.len()
    }

    /// Whether no time was recorded.
    pub(crate) fn is_empty(&self) -> bool {
        self.nanoseconds.is_empty()
    }

    /// The time that this share of all recorded times does not exceed. Zero if the histogram is
    /// empty. The longest time, for the share 1, is exact.
    pub(crate) fn quantile(&self, quantile: f64) -> Duration {
        Duration::from_nanos(self.nanoseconds.value_at_quantile(quantile)).min(self.longest)
    }

    /// The [quantile](Self::quantile) in milliseconds.
    pub(crate) fn quantile_ms(&self, quantile: f64) -> f64 {
        self.quantile(quantile).as_secs_f64() * 1_000.0
    }

    /// Adds the times of another histogram.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.nanoseconds.add(&other.nanoseconds).expect("all histograms have the same limits");
        self.longest = self.longest.max(other.longest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_quantiles_are_close_and_the_longest_time_is_exact() {
        let (mut all, mut long) = <(Histogram, Histogram)>::default();
        assert_eq!(all.quantile(0.5), Duration::ZERO);
        (1..100).for_each(|ms| all.record(Duration::from_millis(ms)));
        let longest = Duration::from_nanos(1_234_567_891);
        long.record(longest);
        all.merge(&long);
        assert!((50_000..50_500).contains(&all.quantile(0.5).as_micros()));
        assert_eq!((all.len(), all.quantile(1.0)), (100, longest));
    }
}
