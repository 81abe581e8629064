//! Collects the latencies and errors of a load test, and evaluates them by etcd's pass criteria.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use client::Error;

/// etcd's pass criteria: the fraction of the requested rate that must be reached, and upper limits
/// for the slowest latency and the standard deviation.
const THROUGHPUT_RATIO_MIN: f64 = 0.9;
const SLOWEST_MAX_S: f64 = 0.5;
const DEVIATION_MAX_S: f64 = 0.1;

/// The results of a load test. Latencies are in seconds, and are recorded only for successful puts.
#[derive(Clone, Debug, Default)]
pub struct LoadResults {
    pub(super) elapsed: Duration,
    pub(super) is_interrupted: bool,
    successes: u32,
    sum: f64,
    sum_of_squares: f64,
    slowest: f64,
    /// The number of failed puts for each error message.
    errors: BTreeMap<String, u64>,
}

/// The failed puts of a load. Its `Display` output matches etcd's error report.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct FailedPuts {
    /// The number of failed puts for each error message.
    pub errors: BTreeMap<String, u64>,
}

/// The statistics of a fixed-rate load. Its `Display` output matches etcd's `check perf` report.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct PerfResult {
    /// The requested puts per second.
    pub rate: u32,
    /// The successful puts per second.
    pub throughput: f64,
    /// The highest latency.
    pub slowest_s: f64,
    /// The standard deviation of the latencies.
    pub deviation_s: f64,
    /// The failed puts, if any.
    pub failed: Option<FailedPuts>,
}

impl LoadResults {
    pub(super) fn record(&mut self, outcome: Result<Duration, Error>) {
        match outcome.map(|latency| latency.as_secs_f64()) {
            Ok(latency) => {
                self.successes += 1;
                self.sum += latency;
                self.sum_of_squares += latency * latency;
                self.slowest = self.slowest.max(latency);
            }
            Err(error) => *self.errors.entry(error.to_string()).or_default() += 1,
        }
    }

    /// Returns the number of completed puts, successful or not.
    pub(super) fn completed_puts(&self) -> u64 {
        u64::from(self.successes) + self.errors.values().sum::<u64>()
    }

    /// Returns whether the load was interrupted.
    pub fn is_interrupted(&self) -> bool {
        self.is_interrupted
    }

    /// Returns the failed puts, if any.
    pub fn failed(&self) -> Option<FailedPuts> {
        (!self.errors.is_empty()).then(|| FailedPuts { errors: self.errors.clone() })
    }

    /// Computes the statistics for a load that requested `rate` puts per second.
    pub fn evaluate(&self, rate: u32) -> PerfResult {
        let mean = |sum: f64| sum / f64::from(self.successes.max(1));
        PerfResult {
            rate,
            throughput: f64::from(self.successes) / self.elapsed.as_secs_f64(),
            slowest_s: self.slowest,
            deviation_s: (mean(self.sum_of_squares) - mean(self.sum).powi(2)).max(0.0).sqrt(),
            failed: self.failed(),
        }
    }
}

impl PerfResult {
    /// Returns whether all puts succeeded and all statistics are within etcd's limits.
    pub fn has_passed(&self) -> bool {
        self.failed.is_none()
            && self.is_throughput_ok()
            && self.is_slowest_ok()
            && self.is_deviation_ok()
    }

    fn is_throughput_ok(&self) -> bool {
        self.throughput / f64::from(self.rate) > THROUGHPUT_RATIO_MIN
    }

    fn is_slowest_ok(&self) -> bool {
        self.slowest_s <= SLOWEST_MAX_S
    }

    fn is_deviation_ok(&self) -> bool {
        self.deviation_s <= DEVIATION_MAX_S
    }
}

impl fmt::Display for FailedPuts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FAIL: too many errors")?;
        self.errors
            .iter()
            .try_for_each(|(message, puts)| write!(f, "\nFAIL: ERROR({message}) -> {puts}"))
    }
}

impl fmt::Display for PerfResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(failed) = &self.failed {
            writeln!(f, "{failed}")?;
        }
        let writes = self.throughput.floor() + 1.0;
        match self.is_throughput_ok() {
            true => writeln!(f, "PASS: Throughput is {writes} writes/s")?,
            false => writeln!(f, "FAIL: Throughput too low: {writes} writes/s")?,
        }
        match self.is_slowest_ok() {
            true => writeln!(f, "PASS: Slowest request took {:.6}s", self.slowest_s)?,
            false => writeln!(f, "Slowest request took too long: {:.6}s", self.slowest_s)?,
        }
        match self.is_deviation_ok() {
            true => writeln!(f, "PASS: Stddev is {:.6}s", self.deviation_s)?,
            false => writeln!(f, "Stddev too high: {:.6}s", self.deviation_s)?,
        }
        f.write_str(if self.has_passed() { "PASS" } else { "FAIL" })
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Error, LoadResults};

    fn one_second_run(latencies_ms: &[u64]) -> LoadResults {
        let mut results = LoadResults { elapsed: Duration::from_secs(1), ..LoadResults::default() };
        latencies_ms.iter().for_each(|&ms| results.record(Ok(Duration::from_millis(ms))));
        results
    }

    #[test]
    fn results_within_all_limits_pass() {
        let expected = "PASS: Throughput is 3 writes/s\nPASS: Slowest request took 0.500000s\n\
                        PASS: Stddev is 0.050000s\nPASS";
        assert_eq!(one_second_run(&[400, 500]).evaluate(2).to_string(), expected);
    }

    #[test]
    fn each_limit_alone_fails_the_check() {
        let mut failed = one_second_run(&[1]);
        failed.record(Err(Error::Deadline { last: None }));
        for (results, rate, line) in [
            (one_second_run(&[1; 9]), 10, "FAIL: Throughput too low: 10 writes/s\n"),
            (one_second_run(&[]), 1, "FAIL: Throughput too low: 1 writes/s\n"),
            (one_second_run(&[501]), 1, "\nSlowest request took too long: 0.501000s\n"),
            (one_second_run(&[0, 202]), 2, "\nStddev too high: 0.101000s\n"),
            (failed, 1, "FAIL: too many errors\nFAIL: ERROR(context deadline exceeded) -> 1\n"),
        ] {
            let report = results.evaluate(rate).to_string();
            assert!(report.contains(line) && report.ends_with("\nFAIL"), "{report}");
        }
    }
}
