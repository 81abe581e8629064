//! The result of a load: throughput, latencies, failures, and the resources used.

use std::io;
use std::time::{Duration, Instant};

use crate::histogram::Histogram;
use crate::usage::{Usage, own_cpu};
use crate::wire::BenchError;

/// The result of a load.
///
/// The *measured time* excludes the warm-up before it and the wait for the last responses.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct LoadOutcome {
    /// Responses received in the measured time.
    pub(crate) responses: u64,
    /// All responses received, including those outside the measured time.
    pub(crate) total_responses: u64,
    /// Latencies of the measured responses.
    pub(crate) latencies: Histogram,
    /// All failed requests, including those outside the measured time.
    pub(crate) failed: u64,
    /// The reason of the last failure.
    pub(crate) last_failure: Option<String>,
    /// Length of the measured time.
    pub(crate) measured: Duration,
    /// Resources that the servers used in the measured time.
    pub(crate) servers: Usage,
    /// CPU time of this process in the measured time.
    pub(crate) generator_cpu: Duration,
}

impl LoadOutcome {
    /// Responses per second.
    pub(crate) fn per_second(&self) -> f64 {
        self.responses as f64 / self.measured.as_secs_f64()
    }

    /// The servers' CPU seconds per thousand responses.
    pub(crate) fn cpu_per_thousand(&self) -> f64 {
        self.servers.cpu_seconds * 1_000.0 / self.responses as f64
    }

    /// This process's CPU microseconds per response.
    pub(crate) fn generator_cpu_us(&self) -> f64 {
        self.generator_cpu.as_secs_f64() * 1e6 / self.responses as f64
    }

    /// This outcome, or an error if it has no response.
    pub(crate) fn require_responses(self) -> Result<Self, BenchError> {
        if self.responses > 0 {
            return Ok(self);
        }
        Err(BenchError(format!(
            "no response in the measured time. {}",
            self.last_failure.unwrap_or_default()
        )))
    }

    /// This outcome, or an error if a request has failed.
    pub(crate) fn require_success(&self) -> Result<&Self, BenchError> {
        let Some(reason) = &self.last_failure else { return Ok(self) };
        Err(BenchError(format!("{} failed requests, the last one with: {reason}", self.failed)))
    }

    /// Counts a response in the measured time, with its latency.
    pub(crate) fn record(&mut self, took: Duration) {
        self.responses += 1;
        self.total_responses += 1;
        self.latencies.record(took);
    }

    /// Adds the responses and failures of other clients in the same time.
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

/// Measures the resources that processes use between [`UsageMeter::start`] and [`UsageMeter::stop`].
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

    /// Stores the time and the resources used since the start in `outcome`.
    pub(crate) fn stop(self, outcome: &mut LoadOutcome) -> io::Result<()> {
        outcome.measured = self.started.elapsed();
        outcome.servers = Usage::of(self.pids)? - self.servers;
        outcome.generator_cpu = own_cpu() - self.generator_cpu;
        Ok(())
    }
}
