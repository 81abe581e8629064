//! Estimates the memory of the streams that `h2` has reset, because their response was complete
//! before their request.
//!
//! `h2` remembers each of them for a few seconds, to ignore its late frames, and `hyper` has no
//! setting for how many. The table of streams never shrinks, so the peak counts.

use std::time::Duration;

use tokio::time::Instant;

/// How long `h2` remembers a stream that it has reset.
const RETENTION: Duration = Duration::from_secs(5);

/// How many such streams `h2` remembers if the number of concurrent streams has no limit. With a
/// limit, it remembers twice that many.
const DEFAULT_RETAINED_MAX: usize = 8_192;

/// The memory of one stream in `h2`'s table.
const STREAM_BYTES: usize = 512;

/// Counts the reset streams of one connection, in periods of [`RETENTION`].
#[derive(Debug)]
pub(super) struct ResetStreams {
    retained_max: usize,
    period_start: Instant,
    /// The resets in the previous period, and in the current one.
    counts: (usize, usize),
    peak: usize,
}

impl ResetStreams {
    pub(super) fn new(streams_limit: Option<u32>) -> Self {
        let retained_max =
            streams_limit.map_or(DEFAULT_RETAINED_MAX, |max| (max as usize).saturating_mul(2));
        Self { retained_max, period_start: Instant::now(), counts: (0, 0), peak: 0 }
    }

    pub(super) fn record(&mut self, now: Instant) {
        let elapsed = now - self.period_start;
        if elapsed >= RETENTION {
            let previous = if elapsed < 2 * RETENTION { self.counts.1 } else { 0 };
            self.period_start = now;
            self.counts = (previous, 0);
        }
        self.counts.1 += 1;
        self.peak = self.peak.max(self.counts.0 + self.counts.1).min(self.retained_max);
    }

    pub(super) fn bytes(&self) -> usize {
        self.peak * STREAM_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_resets_counts_up_to_the_limit_but_a_trickle_does_not_add_up() {
        let mut resets = ResetStreams::new(Some(100));
        let start = Instant::now();
        (0..1_000).for_each(|period| resets.record(start + period * RETENTION));
        assert_eq!(resets.bytes(), 2 * STREAM_BYTES);
        (0..1_000).for_each(|_| resets.record(start + 1_000 * RETENTION));
        assert_eq!(resets.bytes(), 200 * STREAM_BYTES);
    }
}
