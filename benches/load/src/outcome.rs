//! The result of a load: throughput, latencies, failures, and the resources used.

use std::io;
use std::time::{Duration, Instant};

use crate::histogram::Histogram;
use crate::usage::{Usage, own_cpu};
use crate::wire::Broken;

/// The result of a load.
///
/// The *measured time* excludes the warm-up before it and the wait for the last responses.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Outcome {
    /// Responses received in the measured time.
    pub(crate) answered: u64,
    /// All responses received, including those outside the measured time.
    pub(crate) answered_ever: u64,
    /// Latencies of the measured responses.
    pub(crate) latencies: Histogram,
    /// All failed requests, including those outside the measured time.
    pub(crate) failed: u64,
    /// The reason of the last failure.
    pub(crate) failure: Option<String>,
    /// Length of the measured time.
    pub(crate) measured: Duration,
    /// Resources that the servers used in the measured time.
    pub(crate) servers: Usage,
    /// CPU time of this process in the measured time.
    pub(crate) own_cpu: Duration,
}

impl Outcome {
    /// Responses per second.
    pub(crate) fn per_second(&self) -> f64 {
        self.answered as f64 / self.measured.as_secs_f64()
    }

    /// The servers' CPU seconds per thousand responses.
    pub(crate) fn cpu_per_thousand(&self) -> f64 {
        self.servers.cpu_seconds * 1_000.0 / self.answered as f64
    }

    /// This process's CPU microseconds per response.
    pub(crate) fn own_cpu_us(&self) -> f64 {
        self.own_cpu.as_secs_f64() * 1e6 / self.answered as f64
    }

    /// This outcome, or an error if it has no response.
    pub(crate) fn require_answers(self) -> Result<Self, Broken> {
        if self.answered > 0 {
            return Ok(self);
        }
        Err(Broken(format!(
            "no response in the measured time. {}",
            self.failure.unwrap_or_default()
        )))
    }

    /// This outcome, or an error if a request has failed.
    pub(crate) fn require_success(&self) -> Result<&Self, Broken> {
        let Some(reason) = &self.failure else { return Ok(self) };
        Err(Broken(format!("{} failed requests, the last one with: {reason}", self.failed)))
    }

    /// Counts a response in the measured time, with its latency.
    pub(crate) fn note(&mut self, took: Duration) {
        self.answered += 1;
        self.answered_ever += 1;
        self.latencies.note(took);
    }

    /// Adds the responses and failures of other clients in the same time.
    pub(crate) fn merge(&mut self, other: Self) {
        self.answered += other.answered;
        self.answered_ever += other.answered_ever;
        self.latencies.merge(&other.latencies);
        self.failed += other.failed;
        self.failure = other.failure.or(self.failure.take());
    }

    pub(crate) fn fail(&mut self, reason: String) {
        self.failed += 1;
        self.failure = Some(reason);
    }
}

/// Measures the resources that processes use between [`Meter::start`] and [`Meter::stop`].
#[derive(Debug)]
pub(crate) struct Meter<'a> {
    pids: &'a [u32],
    started: Instant,
    servers: Usage,
    own: Duration,
}

impl<'a> Meter<'a> {
    pub(crate) fn start(pids: &'a [u32]) -> io::Result<Self> {
        Ok(Self { pids, started: Instant::now(), servers: Usage::of(pids)?, own: own_cpu() })
    }

    /// Stores the time and the resources used since the start in `outcome`.
    pub(crate) fn stop(self, outcome: &mut Outcome) -> io::Result<()> {
        outcome.measured = self.started.elapsed();
        outcome.servers = Usage::of(self.pids)? - self.servers;
        outcome.own_cpu = own_cpu() - self.own;
        Ok(())
    }
}
