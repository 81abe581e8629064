//! A latency histogram with constant memory use and a relative error below one percent.

use std::time::Duration;

/// Longer latencies are clamped to this value.
const TIME_MAX: Duration = Duration::from_secs(3_600);

/// The precision of recorded values, in decimal digits.
const SIGNIFICANT_DIGITS: u8 = 2;

/// A histogram of latencies, which also tracks the exact maximum.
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
    /// Records one latency.
    pub(crate) fn record(&mut self, time: Duration) {
        self.nanoseconds.saturating_record(time.as_nanos() as u64);
        self.longest = self.longest.max(time);
    }

    /// Returns the number of recorded latencies.
    pub(crate) fn len(&self) -> u64 {
        self.nanoseconds.len()
    }

    /// Returns whether nothing has been recorded.
    pub(crate) fn is_empty(&self) -> bool {
        self.nanoseconds.is_empty()
    }

    /// Returns the latency at `quantile`, which is between 0 and 1, or zero if the histogram is
    /// empty. The maximum, at quantile 1, is exact.
    pub(crate) fn quantile(&self, quantile: f64) -> Duration {
        Duration::from_nanos(self.nanoseconds.value_at_quantile(quantile)).min(self.longest)
    }

    /// Returns the [quantile](Self::quantile) in milliseconds.
    pub(crate) fn quantile_ms(&self, quantile: f64) -> f64 {
        self.quantile(quantile).as_secs_f64() * 1_000.0
    }

    /// Adds all latencies of another histogram.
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
