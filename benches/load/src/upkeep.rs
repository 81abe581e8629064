//! Puts at a steady rate during maintenance: compaction and defragmentation.

use std::mem;
use std::time::{Duration, Instant};

use fastrand::Rng;
use proto::etcdserverpb::{CompactionRequest, DefragmentRequest};

use crate::message::{Noise, Template, bytes_of, number_of};
use crate::outcome::{Meter, Outcome};
use crate::pace::Pace;
use crate::pool::Pool;
use crate::request::{PREFIX, PUT, RANGE, get_any, put_of};
use crate::wire::{Broken, Event, Failure, framed};

pub(crate) const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub(crate) const DEFRAGMENT: &str = "/etcdserverpb.Maintenance/Defragment";

/// The token of requests that are not puts. Only one is open at a time.
const CHORE: u64 = u64::MAX;

/// The timeout of a chore, and of the last puts.
const CHORE_MAX: Duration = Duration::from_secs(300);

/// How many puts may wait for a response. It limits the memory for unsent requests if the server is
/// slower than the rate.
const OUTSTANDING_MAX: u64 = 50_000;

/// The time that one value of [`Upkeep::timeline`] covers.
pub(crate) const SLOT: Duration = Duration::from_millis(100);

/// The rate of the puts, and their duration.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Steady {
    /// Puts per second.
    pub(crate) per_second: u32,
    /// How many different keys are written, at random.
    pub(crate) keys: usize,
    /// The length of the values in bytes.
    pub(crate) value_bytes: usize,
    /// The minimum duration of each phase.
    pub(crate) phase: Duration,
}

/// A phase: puts, and a maintenance operation at the same time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Phase {
    /// The puts that were due in this phase.
    pub(crate) outcome: Outcome,
    /// The start, relative to the start of the first phase.
    pub(crate) began: Duration,
    /// How long the maintenance operation took.
    pub(crate) chore: Duration,
}

/// The results of all phases.
#[derive(Clone, Debug, Default)]
pub(crate) struct Upkeep {
    /// Puts without maintenance.
    pub(crate) calm: Phase,
    /// Puts during a compaction at the newest revision.
    pub(crate) compaction: Phase,
    /// Puts while all members are defragmented, one after the other.
    pub(crate) defragment: Phase,
    /// The longest latency of the puts that were due in each tenth of a second.
    pub(crate) timeline: Vec<Duration>,
}

/// Sends puts at a steady rate, and maintenance requests at the same time. The first `members`
/// connections of the pool must lead to different members. `pids` are the processes whose CPU time
/// is measured.
///
/// # Errors
///
/// If a connection breaks, or a maintenance request fails.
pub(crate) fn upkeep(
    pool: &mut Pool,
    steady: Steady,
    members: usize,
    pids: &[u32],
) -> Result<Upkeep, Broken> {
    let mut writer = Writer::new(steady);
    // The first phase fills the server's caches. Its results are dropped.
    writer.phase(pool, pids, Vec::new())?;
    writer.phase(pool, pids, Vec::new())?;
    let revision = newest_revision(pool, &mut writer)?;
    let compaction = CompactionRequest { revision, physical: true };
    writer.phase(pool, pids, vec![(0, COMPACT, framed(&compaction))])?;
    let defragment = |member| (member, DEFRAGMENT, framed(&DefragmentRequest {}));
    writer.phase(pool, pids, (0..members).map(defragment).collect())?;
    writer.finish(pool)?;
    let mut phases = writer.phases.into_iter().skip(1);
    let mut next = || phases.next().expect("four phases have run");
    let (calm, compaction, defragment) = (next(), next(), next());
    let skipped = (calm.began.as_nanos() / SLOT.as_nanos()) as usize;
    let first = calm.began;
    let shifted = |phase: Phase| Phase { began: phase.began - first, ..phase };
    Ok(Upkeep {
        calm: shifted(calm),
        compaction: shifted(compaction),
        defragment: shifted(defragment),
        timeline: writer.timeline.split_off(skipped.min(writer.timeline.len())),
    })
}

/// Reads the newest revision while puts continue.
fn newest_revision(pool: &mut Pool, writer: &mut Writer) -> Result<i64, Broken> {
    let answer = writer.ask(pool, (0, RANGE, get_any()))?;
    let revision = number_of(bytes_of(&answer, 1).unwrap_or_default(), 3);
    i64::try_from(revision).map_err(|_| Broken(format!("the revision {revision} is too large")))
}

/// A request that is not a put: the number of a connection, the method, and the message.
type Chore = (usize, &'static str, Vec<u8>);

#[derive(Debug)]
struct Writer {
    steady: Steady,
    put: Template,
    noise: Noise,
    rng: Rng,
    start: Instant,
    pace: Pace,
    /// The number of the next put.
    next: u64,
    /// How many puts wait for a response.
    outstanding: u64,
    phases: Vec<Phase>,
    timeline: Vec<Duration>,
    /// The response to the current chore.
    answer: Vec<u8>,
    chore_end: Option<Result<(), Failure>>,
}

impl Writer {
    fn new(steady: Steady) -> Self {
        let start = Instant::now();
        Self {
            steady,
            put: Template::new(PUT, &put_of(steady.value_bytes), PREFIX),
            noise: Noise::new(2),
            rng: Rng::with_seed(2),
            start,
            pace: Pace::new(start, steady.per_second),
            next: 0,
            outstanding: 0,
            phases: Vec::new(),
            timeline: Vec::new(),
            answer: Vec::new(),
            chore_end: None,
        }
    }

    /// Runs a phase: sends puts until all chores are done, and at least for [`Steady::phase`].
    fn phase(&mut self, pool: &mut Pool, pids: &[u32], chores: Vec<Chore>) -> Result<(), Broken> {
        let meter = Meter::start(pids)?;
        let began = Instant::now();
        let phase = Phase { began: began - self.start, ..Phase::default() };
        self.phases.push(phase);
        let number = self.phases.len() - 1;
        for chore in chores {
            self.ask(pool, chore)?;
            self.phases[number].chore = began.elapsed();
        }
        while began.elapsed() < self.steady.phase {
            self.turn(pool)?;
        }
        Ok(meter.stop(&mut self.phases[number].outcome)?)
    }

    /// Makes one other request while puts continue, and returns its response.
    fn ask(&mut self, pool: &mut Pool, chore: Chore) -> Result<Vec<u8>, Broken> {
        let (connection, path, message) = chore;
        let deadline = Instant::now() + CHORE_MAX;
        pool.streams(connection).call(path, &message, CHORE);
        while Instant::now() < deadline {
            self.turn(pool)?;
            match self.chore_end.take() {
                None => {}
                Some(Ok(())) => return Ok(mem::take(&mut self.answer)),
                Some(Err(failure)) => return Err(Broken(format!("{path}: {failure}"))),
            }
        }
        Err(Broken(format!("{path}: no response within {CHORE_MAX:?}")))
    }

    /// Sends the puts that are due, and receives responses until the next put is due.
    fn turn(&mut self, pool: &mut Pool) -> Result<(), Broken> {
        while self.pace.due(self.next) <= Instant::now() && self.outstanding < OUTSTANDING_MAX {
            let key = self.rng.usize(..self.steady.keys);
            let message = self.put.fill([key], &mut self.noise);
            pool.streams(self.next as usize).call(PUT, message, self.next);
            self.next += 1;
            self.outstanding += 1;
        }
        let until = self.pace.due(self.next);
        pool.turn(until, &mut |event, _| self.on(event))
    }

    fn on(&mut self, event: Event<'_>) {
        match event {
            Event::Message { token: CHORE, body } => self.answer = body.to_vec(),
            Event::Ended { token: CHORE, result } => self.chore_end = Some(result),
            Event::Message { .. } => {}
            Event::Ended { token, result } => self.end(token, result),
        }
    }

    /// Records the end of a put. It belongs to the phase in which it was due, not to the current
    /// one.
    fn end(&mut self, token: u64, result: Result<(), Failure>) {
        self.outstanding -= 1;
        let due = self.pace.due(token);
        let took = due.elapsed();
        let since_start = due - self.start;
        let phase = self.phases.partition_point(|phase| phase.began <= since_start);
        // The first phase begins a moment after `start`, so the first puts are due before it.
        let outcome = &mut self.phases[phase.saturating_sub(1)].outcome;
        match result {
            Ok(()) => outcome.note(took),
            Err(failure) => return outcome.fail(failure.to_string()),
        }
        let slot = (since_start.as_nanos() / SLOT.as_nanos()) as usize;
        if self.timeline.len() <= slot {
            self.timeline.resize(slot + 1, Duration::ZERO);
        }
        self.timeline[slot] = self.timeline[slot].max(took);
    }

    /// Waits for the last responses.
    fn finish(&mut self, pool: &mut Pool) -> Result<(), Broken> {
        let deadline = Instant::now() + CHORE_MAX;
        while self.outstanding > 0 {
            if Instant::now() > deadline {
                let missing = self.outstanding;
                return Err(Broken(format!("{missing} puts: no response within {CHORE_MAX:?}")));
            }
            pool.turn(deadline, &mut |event, _| self.on(event))?;
        }
        Ok(())
    }
}
