//! Measures how compaction and defragmentation affect the latency of puts that arrive at a constant
//! rate.

use std::mem;
use std::time::{Duration, Instant};

use fastrand::Rng;
use proto::etcdserverpb::{CompactionRequest, DefragmentRequest};

use crate::message::{RandomText, RequestTemplate, bytes_field, varint_field};
use crate::outcome::{LoadOutcome, UsageMeter};
use crate::pace::Pace;
use crate::pool::Pool;
use crate::request::{PREFIX, PUT, RANGE, probe_get, template_put};
use crate::wire::{BenchError, CallFailure, Event, framed};

pub(crate) const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub(crate) const DEFRAGMENT: &str = "/etcdserverpb.Maintenance/Defragment";

/// The token of every request other than a put. Only one such request is in flight at a time.
const OPERATION_TOKEN: u64 = u64::MAX;

/// The timeout for a maintenance operation, and for the last puts.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(300);

/// The maximum number of puts in flight. This bounds the memory for unsent requests if the server
/// cannot keep up with the rate.
const OUTSTANDING_MAX: u64 = 50_000;

/// The time span that one value of [`MaintenanceResults::timeline`] covers.
pub(crate) const SLOT: Duration = Duration::from_millis(100);

/// The rate, size and duration of the puts.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct SteadyPuts {
    /// Puts per second.
    pub(crate) per_second: u32,
    /// The number of keys, from which each put picks one at random.
    pub(crate) keys: usize,
    /// The length of the values in bytes.
    pub(crate) value_bytes: usize,
    /// The minimum duration of each phase.
    pub(crate) phase_min: Duration,
}

/// The result of one phase, in which puts run concurrently with at most one kind of maintenance.
#[derive(Clone, Debug, Default)]
pub(crate) struct PhaseResult {
    /// The outcome of the puts that were due in this phase.
    pub(crate) outcome: LoadOutcome,
    /// The start time, relative to the start of the first phase.
    pub(crate) began: Duration,
    /// How long the maintenance operation took.
    pub(crate) operation_time: Duration,
}

/// The results of all phases.
#[derive(Clone, Debug, Default)]
pub(crate) struct MaintenanceResults {
    /// Puts without maintenance.
    pub(crate) baseline: PhaseResult,
    /// Puts during a compaction at the newest revision.
    pub(crate) compaction: PhaseResult,
    /// Puts while all members are defragmented, one after the other.
    pub(crate) defragment: PhaseResult,
    /// The maximum latency of the puts that were due in each [`SLOT`].
    pub(crate) timeline: Vec<Duration>,
}

/// Sends puts at a constant rate: first alone, then during a compaction, and then during a
/// defragmentation. The pool's first `members` connections must lead to different members. `pids`
/// are the processes whose CPU time is measured.
///
/// # Errors
///
/// Fails if a connection breaks, or if a maintenance request fails.
pub(crate) fn run_maintenance(
    pool: &mut Pool,
    steady: SteadyPuts,
    members: usize,
    pids: &[u32],
) -> Result<MaintenanceResults, BenchError> {
    let mut writer = PacedWriter::new(steady);
    // The first phase warms up the server's caches, and its results are discarded.
    writer.run_phase(pool, pids, Vec::new())?;
    writer.run_phase(pool, pids, Vec::new())?;
    let revision = newest_revision(pool, &mut writer)?;
    let compaction = CompactionRequest { revision, physical: true };
    writer.run_phase(pool, pids, vec![(0, COMPACT, framed(&compaction))])?;
    let defragment = |member| (member, DEFRAGMENT, framed(&DefragmentRequest {}));
    writer.run_phase(pool, pids, (0..members).map(defragment).collect())?;
    writer.finish(pool)?;
    let mut phases = writer.phases.into_iter().skip(1);
    let mut next = || phases.next().expect("four phases have run");
    let baseline = next();
    let compaction = next();
    let defragment = next();
    let skipped = (baseline.began.as_nanos() / SLOT.as_nanos()) as usize;
    let first = baseline.began;
    let shifted = |phase: PhaseResult| PhaseResult { began: phase.began - first, ..phase };
    Ok(MaintenanceResults {
        baseline: shifted(baseline),
        compaction: shifted(compaction),
        defragment: shifted(defragment),
        timeline: writer.timeline.split_off(skipped.min(writer.timeline.len())),
    })
}

/// Reads the newest revision while puts continue.
fn newest_revision(pool: &mut Pool, writer: &mut PacedWriter) -> Result<i64, BenchError> {
    let response = writer.call(pool, (0, RANGE, probe_get()))?;
    let revision = varint_field(bytes_field(&response, 1).unwrap_or_default(), 3);
    i64::try_from(revision).map_err(|_| BenchError(format!("the revision {revision} is too large")))
}

/// A request other than a put: the connection index, the gRPC method, and the encoded message.
type Operation = (usize, &'static str, Vec<u8>);

#[derive(Debug)]
struct PacedWriter {
    steady: SteadyPuts,
    put: RequestTemplate,
    noise: RandomText,
    rng: Rng,
    start: Instant,
    pace: Pace,
    /// The sequence number of the next put.
    next: u64,
    /// The number of puts in flight.
    outstanding: u64,
    phases: Vec<PhaseResult>,
    timeline: Vec<Duration>,
    /// The response to the current operation.
    response: Vec<u8>,
    operation_result: Option<Result<(), CallFailure>>,
}

impl PacedWriter {
    fn new(steady: SteadyPuts) -> Self {
        let start = Instant::now();
        Self {
            steady,
            put: RequestTemplate::new(PUT, &template_put(steady.value_bytes), PREFIX),
            noise: RandomText::new(2),
            rng: Rng::with_seed(2),
            start,
            pace: Pace::new(start, steady.per_second),
            next: 0,
            outstanding: 0,
            phases: Vec::new(),
            timeline: Vec::new(),
            response: Vec::new(),
            operation_result: None,
        }
    }

    /// Runs one phase: sends puts until all operations are done, and for at least
    /// [`SteadyPuts::phase_min`].
    fn run_phase(
        &mut self,
        pool: &mut Pool,
        pids: &[u32],
        operations: Vec<Operation>,
    ) -> Result<(), BenchError> {
        let meter = UsageMeter::start(pids)?;
        let began = Instant::now();
        let phase = PhaseResult { began: began - self.start, ..PhaseResult::default() };
        self.phases.push(phase);
        let number = self.phases.len() - 1;
        for operation in operations {
            self.call(pool, operation)?;
            self.phases[number].operation_time = began.elapsed();
        }
        while began.elapsed() < self.steady.phase_min {
            self.poll(pool)?;
        }
        Ok(meter.stop(&mut self.phases[number].outcome)?)
    }

    /// Runs one operation while puts continue, and returns its response.
    fn call(&mut self, pool: &mut Pool, operation: Operation) -> Result<Vec<u8>, BenchError> {
        let (connection, path, message) = operation;
        let deadline = Instant::now() + OPERATION_TIMEOUT;
        pool.streams(connection).call(path, &message, OPERATION_TOKEN);
        while Instant::now() < deadline {
            self.poll(pool)?;
            match self.operation_result.take() {
                None => {}
                Some(Ok(())) => return Ok(mem::take(&mut self.response)),
                Some(Err(failure)) => return Err(BenchError(format!("{path}: {failure}"))),
            }
        }
        Err(BenchError(format!("{path}: no response within {OPERATION_TIMEOUT:?}")))
    }

    /// Sends the puts that are due, and receives responses until the next put is due.
    fn poll(&mut self, pool: &mut Pool) -> Result<(), BenchError> {
        while self.pace.due(self.next) <= Instant::now() && self.outstanding < OUTSTANDING_MAX {
            let key = self.rng.usize(..self.steady.keys);
            let message = self.put.fill([key], &mut self.noise);
            pool.streams(self.next as usize).call(PUT, message, self.next);
            self.next += 1;
            self.outstanding += 1;
        }
        let until = self.pace.due(self.next);
        pool.poll(until, &mut |event, _| self.handle_event(event))
    }

    fn handle_event(&mut self, event: Event<'_>) {
        match event {
            Event::Message { token: OPERATION_TOKEN, body } => self.response = body.to_vec(),
            Event::Ended { token: OPERATION_TOKEN, result } => self.operation_result = Some(result),
            Event::Message { .. } => {}
            Event::Ended { token, result } => self.record_put(token, result),
        }
    }

    /// Records the result of a put. It counts for the phase in which it was due, not for the
    /// current one.
    fn record_put(&mut self, token: u64, result: Result<(), CallFailure>) {
        self.outstanding -= 1;
        let due = self.pace.due(token);
        let took = due.elapsed();
        let since_start = due - self.start;
        let phase = self.phases.partition_point(|phase| phase.began <= since_start);
        // The first phase starts slightly after `start`, so the first puts are due before it.
        let outcome = &mut self.phases[phase.saturating_sub(1)].outcome;
        match result {
            Ok(()) => outcome.record(took),
            Err(failure) => return outcome.record_failure(failure.to_string()),
        }
        let slot = (since_start.as_nanos() / SLOT.as_nanos()) as usize;
        if self.timeline.len() <= slot {
            self.timeline.resize(slot + 1, Duration::ZERO);
        }
        self.timeline[slot] = self.timeline[slot].max(took);
    }

    /// Waits for the responses to all outstanding puts.
    fn finish(&mut self, pool: &mut Pool) -> Result<(), BenchError> {
        let deadline = Instant::now() + OPERATION_TIMEOUT;
        while self.outstanding > 0 {
            if Instant::now() > deadline {
                let missing = self.outstanding;
                return Err(BenchError(format!(
                    "{missing} puts: no response within {OPERATION_TIMEOUT:?}"
                )));
            }
            pool.poll(deadline, &mut |event, _| self.handle_event(event))?;
        }
        Ok(())
    }
}
