//! The watch workload: creates watchers, sends puts, and measures how long their events take to
//! arrive.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest};

use crate::message::{
    Field, RandomText, RequestTemplate, bytes_field, fields, key, key_number, placeholder,
};
use crate::outcome::{LoadOutcome, UsageMeter};
use crate::pace::Pace;
use crate::pool::Pool;
use crate::request::PUT;
use crate::wire::{BenchError, CallFailure, Event, Streams, framed};

pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The common prefix of the watched keys of all runs.
pub(crate) const WATCHED_PREFIX: &str = "watched/";

/// Returns a unique key prefix for one run, so that late events from an earlier run are not
/// counted. Each key ends with the sequence number of its put.
fn prefix() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{WATCHED_PREFIX}{}/", now.as_nanos())
}

/// Returns the range end that covers all keys with this prefix.
pub(crate) fn prefix_end(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("a prefix is not empty") += 1;
    end
}

/// Builds a request to watch all keys with this prefix. A start revision of 0 means the next
/// revision.
pub(crate) fn prefix_watch(prefix: &str, start_revision: i64) -> WatchCreateRequest {
    let key = prefix.to_owned().into();
    let range_end = prefix_end(prefix).into();
    WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() }
}

/// Encodes the request from [`prefix_watch`] as a gRPC message.
pub(crate) fn encoded_watch(prefix: &str, start_revision: i64) -> Vec<u8> {
    let create = RequestUnion::CreateRequest(prefix_watch(prefix, start_revision));
    framed(&WatchRequest { request_union: Some(create) })
}

/// This bit is set in the tokens of watch streams. A put's token is its sequence number.
const WATCH_STREAM_BIT: u64 = 1 << 63;

/// How long to wait until all watches are created, and until all events have arrived.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of watchers, and the rate and duration of the puts.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct WatchParams {
    /// The number of watchers. Each one watches all keys.
    pub(crate) watchers: usize,
    /// The number of streams that the watchers share.
    pub(crate) streams: usize,
    /// Puts per second. With `None`, each put is sent once all watchers have received the previous
    /// one.
    pub(crate) per_second: Option<u32>,
    /// The length of the values in bytes.
    pub(crate) value_bytes: usize,
    /// How long puts are sent before the measurement.
    pub(crate) warmup: Duration,
    /// How long the events are measured.
    pub(crate) measured: Duration,
}

/// Creates watches and sends puts. Measures the time from each put's scheduled start until each
/// watcher receives its event. [`LoadOutcome::responses`] counts events.
///
/// # Errors
///
/// Fails if a connection breaks, or if a watch cannot be created.
pub(crate) fn watch(
    pool: &mut Pool,
    params: WatchParams,
    pids: &[u32],
) -> Result<LoadOutcome, BenchError> {
    let mut watch = WatchLoad::new(params);
    watch.create(pool)?;
    let window_start = Instant::now() + params.warmup;
    let end = window_start + params.measured;
    watch.window_start = window_start;
    watch.window_end = end;
    watch.pace = params.per_second.map(|rate| Pace::new(Instant::now(), rate));
    watch.write_until(pool, window_start)?;
    let meter = UsageMeter::start(pids)?;
    watch.write_until(pool, end)?;
    meter.stop(&mut watch.outcome)?;
    watch.wait_for_pending(pool)?;
    Ok(watch.outcome)
}

/// A put that has been sent, and the delivery state of its event.
#[derive(Debug)]
struct PutState {
    due: Instant,
    /// The number of watchers that have not received the event yet.
    pending: u32,
    failed: bool,
}

#[derive(Debug)]
struct WatchLoad {
    params: WatchParams,
    prefix: String,
    put: RequestTemplate,
    noise: RandomText,
    pace: Option<Pace>,
    puts: Vec<PutState>,
    created: usize,
    completed_puts: usize,
    /// The total number of events still expected, excluding those of failed puts.
    total_pending: usize,
    window_start: Instant,
    window_end: Instant,
    outcome: LoadOutcome,
    error: Option<BenchError>,
}

impl WatchLoad {
    fn new(params: WatchParams) -> Self {
        let WatchParams { watchers, streams, .. } = params;
        let shared = watchers.is_multiple_of(streams);
        assert!(shared, "{watchers} watchers cannot be spread evenly over {streams} streams");
        let prefix = prefix();
        let put = PutRequest {
            key: key(&prefix, 0).into(),
            value: placeholder(params.value_bytes).into(),
            ..PutRequest::default()
        };
        let now = Instant::now();
        Self {
            params,
            put: RequestTemplate::new(PUT, &put, &prefix),
            prefix,
            noise: RandomText::new(3),
            pace: None,
            puts: Vec::new(),
            created: 0,
            completed_puts: 0,
            total_pending: 0,
            window_start: now,
            window_end: now,
            outcome: LoadOutcome::default(),
            error: None,
        }
    }

    fn create(&mut self, pool: &mut Pool) -> Result<(), BenchError> {
        let request = encoded_watch(&self.prefix, 0);
        let deadline = Instant::now() + WAIT_TIMEOUT;
        for n in 0..self.params.streams {
            // The first connection is for puts only, unless it is the only one.
            let others = pool.connections().saturating_sub(1).max(1);
            let streams = pool.streams(1 + n % others);
            let stream = streams.open(WATCH, &request, WATCH_STREAM_BIT | n as u64);
            for _ in 1..self.params.watchers / self.params.streams {
                streams.send(stream, &request);
            }
        }
        while self.created < self.params.watchers {
            if Instant::now() > deadline {
                let Self { created, params, .. } = self;
                let watchers = params.watchers;
                let reason = format!("only {created} of {watchers} watches created");
                return Err(BenchError(format!("{reason} in {WAIT_TIMEOUT:?}")));
            }
            self.poll(pool, deadline)?;
        }
        Ok(())
    }

    fn write_until(&mut self, pool: &mut Pool, end: Instant) -> Result<(), BenchError> {
        while Instant::now() < end {
            let next = match self.pace {
                Some(pace) => {
                    let due = pace.due(self.puts.len() as u64);
                    if due <= Instant::now() {
                        self.write(pool, due);
                        continue;
                    }
                    due.min(end)
                }
                None => {
                    if self.total_pending == 0 && self.completed_puts == self.puts.len() {
                        self.write(pool, Instant::now());
                    }
                    end
                }
            };
            self.poll(pool, next)?;
        }
        Ok(())
    }

    fn write(&mut self, pool: &mut Pool, due: Instant) {
        let number = self.puts.len();
        let pending = self.params.watchers as u32;
        self.puts.push(PutState { due, pending, failed: false });
        self.total_pending += self.params.watchers;
        let message = self.put.fill([number], &mut self.noise);
        pool.streams(0).call(PUT, message, number as u64);
    }

    /// Waits for the outstanding events. An event that is still missing at the deadline counts as a
    /// failure, and its delay so far is recorded as a latency.
    fn wait_for_pending(&mut self, pool: &mut Pool) -> Result<(), BenchError> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let waits =
            |watch: &Self| watch.total_pending > 0 || watch.completed_puts < watch.puts.len();
        while waits(self) && Instant::now() < deadline {
            self.poll(pool, deadline)?;
        }
        for put in self.puts.iter().filter(|put| !put.failed) {
            for _ in 0..put.pending {
                self.outcome.latencies.record(put.due.elapsed());
                self.outcome
                    .record_failure(format!("an event did not arrive within {WAIT_TIMEOUT:?}"));
            }
        }
        Ok(())
    }

    fn poll(&mut self, pool: &mut Pool, until: Instant) -> Result<(), BenchError> {
        pool.poll(until, &mut |event, streams| self.handle_event(event, streams))?;
        self.error.take().map_or(Ok(()), Err)
    }

    fn handle_event(&mut self, event: Event<'_>, _: &mut Streams) {
        match event {
            Event::Message { token, body } if token & WATCH_STREAM_BIT != 0 => self.receive(body),
            Event::Message { .. } => {}
            Event::Ended { token, result } if token & WATCH_STREAM_BIT != 0 => {
                self.error = Some(BenchError(format!("a watch stream ended: {result:?}")));
            }
            Event::Ended { token, result } => self.complete_put(token as usize, result),
        }
    }

    /// Records the result of a put. A failed put's events may still arrive, because a server that
    /// returns a timeout may have committed the put. They are accepted, but not waited for.
    fn complete_put(&mut self, number: usize, result: Result<(), CallFailure>) {
        self.completed_puts += 1;
        if let Err(failure) = result {
            let put = &mut self.puts[number];
            self.total_pending -= put.pending as usize;
            put.failed = true;
            self.outcome.record_failure(failure.to_string());
        }
    }

    /// Handles a `WatchResponse`, whose fields 3, 4 and 11 are `created`, `canceled` and `events`.
    fn receive(&mut self, response: &[u8]) {
        let now = Instant::now();
        for (number, field) in fields(response) {
            match (number, field) {
                (3, Field::Number(1)) => self.created += 1,
                (4, Field::Number(1)) => {
                    self.error = Some(BenchError("the server canceled a watch".to_owned()));
                }
                (11, Field::Bytes(event)) => {
                    let kv = bytes_field(event, 2).unwrap_or_default();
                    let number = key_number(bytes_field(kv, 1).unwrap_or_default());
                    self.record_event(number, now);
                }
                _ => {}
            }
        }
    }

    fn record_event(&mut self, number: Option<usize>, now: Instant) {
        let put = number.and_then(|number| self.puts.get_mut(number));
        let Some(put) = put.filter(|put| put.pending > 0) else {
            return self.outcome.record_failure("an unexpected or repeated event".to_owned());
        };
        put.pending -= 1;
        if !put.failed {
            self.total_pending -= 1;
        }
        if now >= self.window_start && now <= self.window_end {
            self.outcome.responses += 1;
        }
        // A latency counts if the put was due in the window, regardless of when its event arrived.
        // Otherwise late events would be ignored, and a slow server would seem fast.
        if put.due >= self.window_start && put.due <= self.window_end {
            self.outcome.latencies.record(now - put.due);
        }
    }
}

#[cfg(test)]
mod tests;
