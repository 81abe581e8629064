//! The result of a workload: throughput, latencies, failures and resource usage.

use std::io;
use std::time::{Duration, Instant};

use crate::histogram::Histogram;
use crate::usage::{Usage, own_cpu};
use crate::wire::BenchError;

/// The result of a workload.
///
/// The *measurement window* excludes the warm-up before it, and the wait for outstanding responses
/// after it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct LoadOutcome {
    /// The number of responses received in the measurement window.
    pub(crate) responses: u64,
    /// The number of responses received, including those outside the window.
    pub(crate) total_responses: u64,
    /// Latencies of the measured responses.
    pub(crate) latencies: Histogram,
    /// The number of failed requests, including those outside the window.
    pub(crate) failed: u64,
    /// The error of the last failed request.
    pub(crate) last_failure: Option<String>,
    /// The length of the measurement window.
    pub(crate) measured: Duration,
    /// The servers' resource usage in the window.
    pub(crate) servers: Usage,
    /// The load generator's own CPU time in the window.
    pub(crate) generator_cpu: Duration,
}

impl LoadOutcome {
    /// Returns the number of responses per second.
    pub(crate) fn per_second(&self) -> f64 {
        self.responses as f64 / self.measured.as_secs_f64()
    }

    /// Returns the servers' CPU seconds per thousand responses.
    pub(crate) fn cpu_per_thousand(&self) -> f64 {
        self.servers.cpu_seconds * 1_000.0 / self.responses as f64
    }

    /// Returns the load generator's CPU microseconds per response.
    pub(crate) fn generator_cpu_us(&self) -> f64 {
        self.generator_cpu.as_secs_f64() * 1e6 / self.responses as f64
    }

    /// Returns this outcome, or an error if no response arrived in the window.
    pub(crate) fn require_responses(self) -> Result<Self, BenchError> {
        if self.responses > 0 {
            return Ok(self);
        }
        Err(BenchError(format!(
            "no response in the measured time. {}",
            self.last_failure.unwrap_or_default()
        )))
    }

    /// Returns this outcome, or an error if any request failed.
    pub(crate) fn require_success(&self) -> Result<&Self, BenchError> {
        let Some(reason) = &self.last_failure else { return Ok(self) };
        Err(BenchError(format!("{} failed requests, the last one with: {reason}", self.failed)))
    }

    /// Records a response that arrived in the window, and its latency.
    pub(crate) fn record(&mut self, took: Duration) {
        self.responses += 1;
        self.total_responses += 1;
        self.latencies.record(took);
    }

    /// Adds the responses and failures of other clients that ran at the same time.
    pub(crate) fn merge(&mut self, other: Self) {
        self.responses += other.responses;
        self.total_responses += other.total_responses;
        self.latencies.merge(&other.latencies);
        self.failed += other.failed;
        self.last_failure = other.last_failure.or(self.last_failure.take());
    }

    pub(crate) fn record_failure(&mut self, reason: String) {
        self.failed += 1;
        self.last_failure = Some(reason);
    }
}

/// Measures the resource usage of processes between [`UsageMeter::start`] and [`UsageMeter::stop`].
#[derive(Debug)]
pub(crate) struct UsageMeter<'a> {
    pids: &'a [u32],
    started: Instant,
    servers: Usage,
    generator_cpu: Duration,
}

impl<'a> UsageMeter<'a> {
    pub(crate) fn start(pids: &'a [u32]) -> io::Result<Self> {
        Ok(Self {
            pids,
            started: Instant::now(),
            servers: Usage::of(pids)?,
            generator_cpu: own_cpu(),
        })
    }

    /// Stores the elapsed time and the resource usage in `outcome`.
    pub(crate) fn stop(self, outcome: &mut LoadOutcome) -> io::Result<()> {
        outcome.measured = self.started.elapsed();
        outcome.servers = Usage::of(self.pids)? - self.servers;
        outcome.generator_cpu = own_cpu() - self.generator_cpu;
        Ok(())
    }
}
