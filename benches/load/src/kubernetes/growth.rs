//! Detects unbounded growth of disk space, memory or file descriptors, by comparing the last third
//! of a run with the middle third.

use std::time::Duration;

use super::samples::{Sample, mean, series, values};
use crate::usage::MIB;

/// Shorter runs are not checked, because the Raft log, the key history and the Event objects take
/// this long to reach their steady-state size.
pub(super) const DURATION_MIN: Duration = Duration::from_secs(15 * 60);

/// The last third may be larger than the middle one by this factor.
const FACTOR_MAX: f64 = 1.2;

/// Absolute tolerances for normal variation, on top of the factor: one WAL segment, the storage
/// engine's buffers, and a few connections.
const ALLOWANCES: [(&str, &str, f64); 3] = [
    (series::DATA_BYTES, "bytes on disk", 64.0 * MIB),
    (series::RESIDENT_BYTES, "bytes of resident memory", 16.0 * MIB),
    (series::DESCRIPTORS, "file descriptors", 16.0),
];

/// Returns a description of each resource whose usage has grown by more than the tolerance. It
/// compares means over all members and samples.
pub(super) fn find(samples: &[Sample], system: usize, duration: Duration) -> Vec<String> {
    if duration < DURATION_MIN {
        return Vec::new();
    }
    let third = duration / 3;
    let grown = ALLOWANCES.iter().filter_map(|&(series, label, allowance)| {
        let middle = mean(values(samples, system, series, third..third * 2))?;
        // The last samples are taken slightly after the end of the run.
        let last = mean(values(samples, system, series, third * 2..duration * 2))?;
        let grows = last > middle * FACTOR_MAX + allowance;
        let text =
            || format!("a member has {middle:.0} {label} in the middle, {last:.0} at the end");
        grows.then(text)
    });
    grown.collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{MIB, find};
    use crate::kubernetes::samples::{Sample, series};

    /// Builds one sample per minute for a 30-minute run.
    fn samples(mib: impl Fn(u64) -> f64) -> Vec<Sample> {
        let sample = |minute| Sample {
            at: Duration::from_secs(minute * 60),
            system: 0,
            member: Some(0),
            series: series::DATA_BYTES.to_owned(),
            value: mib(minute) * MIB,
        };
        (0..30).map(sample).collect()
    }

    #[test]
    fn growth_is_distinguished_from_variation() {
        let half_an_hour = Duration::from_secs(30 * 60);
        let steady = samples(|minute| 500.0 + 100.0 * (minute % 4) as f64);
        assert!(find(&steady, 0, half_an_hour).is_empty());
        let growing = samples(|minute| 100.0 * minute as f64);
        assert_eq!(find(&growing, 0, half_an_hour).len(), 1);
        assert!(find(&growing, 1, half_an_hour).is_empty(), "the other system");
        assert!(find(&growing, 0, half_an_hour / 3).is_empty(), "too short");
    }
}
