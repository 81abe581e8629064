//! A closed-loop workload on the [`wire`](crate::wire) client: each simulated client sends its next
//! request as soon as it has the response to the previous one.

use std::time::{Duration, Instant};

use crate::outcome::{LoadOutcome, UsageMeter};
use crate::pool::Pool;
use crate::request::{Cursor, Load, RequestEncoder};
use crate::wire::{BenchError, Event, Streams};

/// How long to wait for outstanding responses after the measurement window has ended.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The concurrency and the duration of a workload.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct LoadParams {
    /// The number of concurrent clients. Each has one request in flight at a time.
    pub(crate) clients: usize,
    /// How long the workload runs before the measurement starts.
    pub(crate) warmup: Duration,
    /// How long the measurement lasts.
    pub(crate) measured: Duration,
}

/// Runs a workload, and measures the resource usage of the processes `pids` during the measurement
/// window.
///
/// # Errors
///
/// Fails if a connection breaks, or if one of the processes does not exist.
pub(crate) fn run(
    pool: &mut Pool,
    load: Load,
    params: LoadParams,
    pids: &[u32],
) -> Result<LoadOutcome, BenchError> {
    let window_start = Instant::now() + params.warmup;
    let mut closed = ClosedLoop {
        requests: RequestEncoder::new(load),
        clients: (0..params.clients).map(ClientState::new).collect(),
        in_flight: params.clients,
        window_start,
        window_end: window_start + params.measured,
        outcome: LoadOutcome::default(),
    };
    for n in 0..params.clients {
        closed.send_next(n, pool.streams(n));
    }
    closed.run_until(pool, window_start)?;
    let meter = UsageMeter::start(pids)?;
    closed.run_until(pool, closed.window_end)?;
    meter.stop(&mut closed.outcome)?;
    // The last requests also cause disk writes, so `total_responses` must include them.
    closed.run_until(pool, closed.window_end + DRAIN_TIMEOUT)?;
    Ok(closed.outcome)
}

#[derive(Debug)]
struct ClosedLoop {
    requests: RequestEncoder,
    clients: Vec<ClientState>,
    /// The number of clients that are waiting for a response.
    in_flight: usize,
    window_start: Instant,
    window_end: Instant,
    outcome: LoadOutcome,
}

#[derive(Debug)]
struct ClientState {
    cursor: Cursor,
    sent_at: Instant,
    /// Whether the response had the expected content. This is an error until a message arrives.
    validation: Result<(), &'static str>,
}

/// The error for a call that completes successfully but returns no message.
const NO_MESSAGE: &str = "the response contains no message";

impl ClientState {
    fn new(number: usize) -> Self {
        let validation = Err(NO_MESSAGE);
        Self { cursor: Cursor::new(number), sent_at: Instant::now(), validation }
    }
}

impl ClosedLoop {
    /// Sends requests and handles responses until the deadline, or until no request is in flight.
    fn run_until(&mut self, pool: &mut Pool, until: Instant) -> Result<(), BenchError> {
        while self.in_flight > 0 && Instant::now() < until {
            pool.poll(until, &mut |event, streams| self.handle_event(event, streams))?;
        }
        Ok(())
    }

    fn send_next(&mut self, n: usize, streams: &mut Streams) {
        let client = &mut self.clients[n];
        let (path, message) = self.requests.next(&mut client.cursor);
        client.sent_at = Instant::now();
        client.validation = Err(NO_MESSAGE);
        streams.call(path, message, n as u64);
    }

    fn handle_event(&mut self, event: Event<'_>, streams: &mut Streams) {
        let (token, result) = match event {
            Event::Message { token, body } => {
                let client = &mut self.clients[token as usize];
                client.validation = self.requests.check(&mut client.cursor, body);
                return;
            }
            Event::Ended { token, result } => (token as usize, result),
        };
        let client = &self.clients[token];
        let now = Instant::now();
        match (result, client.validation) {
            (Ok(()), Ok(())) if now >= self.window_start && now <= self.window_end => {
                self.outcome.record(now - client.sent_at);
            }
            (Ok(()), Ok(())) => self.outcome.total_responses += 1,
            (Err(failure), _) => self.outcome.record_failure(failure.to_string()),
            (Ok(()), Err(reason)) => self.outcome.record_failure(reason.to_owned()),
        }
        if now < self.window_end {
            self.send_next(token, streams);
        } else {
            self.in_flight -= 1;
        }
    }
}
