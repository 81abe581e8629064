//! The latencies and errors of a load, and etcd's verdict on them.

use std::collections::BTreeMap;
use std::time::Duration;

use client::Error;

use crate::failure::Failure;
use crate::signals::canceled;

/// etcd's limits for a pass: the share of the requested rate, and two times in seconds.
const THROUGHPUT_MIN: f64 = 0.9;
const SLOWEST_MAX: f64 = 0.5;
const DEVIATION_MAX: f64 = 0.1;

/// The results of a load. Latencies are in seconds, and only successful puts have one.
#[derive(Default)]
pub(super) struct Results {
    pub(super) took: Duration,
    pub(super) is_interrupted: bool,
    successes: u32,
    sum: f64,
    sum_of_squares: f64,
    slowest: f64,
    /// The number of errors with each text.
    errors: BTreeMap<String, u64>,
}

impl Results {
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

    /// The number of puts that have ended.
    pub(super) fn puts(&self) -> u64 {
        u64::from(self.successes) + self.errors.values().sum::<u64>()
    }

    /// Fails if a signal has ended the load.
    pub(super) fn check_complete(&self) -> Result<(), Failure> {
        if self.is_interrupted { Err(canceled()) } else { Ok(()) }
    }

    /// The report about failed puts, if there are any.
    pub(super) fn errors(&self) -> Option<String> {
        let lines = self.errors.iter().map(|(why, puts)| format!("\nFAIL: ERROR({why}) -> {puts}"));
        let lines = String::from_iter(lines);
        (!lines.is_empty()).then(|| format!("FAIL: too many errors{lines}"))
    }

    /// The report of `check perf`. It is the error if the cluster has not passed.
    pub(super) fn verdict(&self, rate: u32) -> Result<String, String> {
        let throughput = f64::from(self.successes) / self.took.as_secs_f64();
        let mean = |sum: f64| sum / f64::from(self.successes.max(1));
        let deviation = (mean(self.sum_of_squares) - mean(self.sum).powi(2)).max(0.0).sqrt();
        let (writes, slowest) = (throughput.floor() + 1.0, self.slowest);
        let mut lines = Vec::from_iter(self.errors());
        lines.push(if throughput / f64::from(rate) > THROUGHPUT_MIN {
            format!("PASS: Throughput is {writes} writes/s")
        } else {
            format!("FAIL: Throughput too low: {writes} writes/s")
        });
        lines.push(if slowest <= SLOWEST_MAX {
            format!("PASS: Slowest request took {slowest:.6}s")
        } else {
            format!("Slowest request took too long: {slowest:.6}s")
        });
        lines.push(if deviation <= DEVIATION_MAX {
            format!("PASS: Stddev is {deviation:.6}s")
        } else {
            format!("Stddev too high: {deviation:.6}s")
        });
        let has_passed = lines.iter().all(|line| line.starts_with("PASS"));
        if has_passed { Ok(lines.join("\n") + "\nPASS") } else { Err(lines.join("\n") + "\nFAIL") }
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Error, Results};

    fn in_one_second(latencies_ms: &[u64]) -> Results {
        let mut results = Results { took: Duration::from_secs(1), ..Results::default() };
        latencies_ms.iter().for_each(|&ms| results.record(Ok(Duration::from_millis(ms))));
        results
    }

    #[test]
    fn results_within_all_limits_pass() {
        let expected = "PASS: Throughput is 3 writes/s\nPASS: Slowest request took 0.500000s\n\
                        PASS: Stddev is 0.050000s\nPASS";
        assert_eq!(in_one_second(&[400, 500]).verdict(2).as_deref(), Ok(expected));
    }

    #[test]
    fn each_limit_alone_fails_the_check() {
        let mut failed = in_one_second(&[1]);
        failed.record(Err(Error::Deadline { last: None }));
        for (results, rate, line) in [
            (in_one_second(&[1; 9]), 10, "FAIL: Throughput too low: 10 writes/s\n"),
            (in_one_second(&[]), 1, "FAIL: Throughput too low: 1 writes/s\n"),
            (in_one_second(&[501]), 1, "\nSlowest request took too long: 0.501000s\n"),
            (in_one_second(&[0, 202]), 2, "\nStddev too high: 0.101000s\n"),
            (failed, 1, "FAIL: too many errors\nFAIL: ERROR(context deadline exceeded) -> 1\n"),
        ] {
            let report = results.verdict(rate).expect_err(line);
            assert!(report.contains(line) && report.ends_with("\nFAIL"), "{report}");
        }
    }
}
