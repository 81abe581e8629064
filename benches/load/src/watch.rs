//! Watchers, and the latency of the events that they receive.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest};

use crate::message::{Field, Noise, Template, blank, bytes_of, fields, key, number_in};
use crate::outcome::{Meter, Outcome};
use crate::pace::Pace;
use crate::pool::Pool;
use crate::request::PUT;
use crate::wire::{Broken, Event, Failure, Streams, framed};

pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The prefix of the watched keys of all runs.
pub(crate) const WATCHED: &str = "watched/";

/// The prefix of the watched keys. It is different in each run, so that late events of an earlier
/// run are not counted. The number in a key is the number of its put.
fn prefix() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{WATCHED}{}/", now.as_nanos())
}

/// The end of the range of all keys with this prefix.
pub(crate) fn behind(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("a prefix is not empty") += 1;
    end
}

/// A watcher of all keys with this prefix. The revision 0 stands for the next one.
pub(crate) fn watch_of(prefix: &str, start_revision: i64) -> WatchCreateRequest {
    let (key, range_end) = (prefix.to_owned().into(), behind(prefix).into());
    WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() }
}

/// The encoded request that creates such a watcher.
pub(crate) fn creation(prefix: &str, start_revision: i64) -> Vec<u8> {
    let create = RequestUnion::CreateRequest(watch_of(prefix, start_revision));
    framed(&WatchRequest { request_union: Some(create) })
}

/// This bit is set in the tokens of watch streams. The token of a put is its number.
const STREAM: u64 = 1 << 63;

/// How long to wait until all watches are created, and until all events have arrived.
const TAIL_MAX: Duration = Duration::from_secs(60);

/// The number of watchers, and the rate and duration of the puts.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Watching {
    /// How many watches there are. All of them watch all keys.
    pub(crate) watchers: usize,
    /// How many streams they share.
    pub(crate) streams: usize,
    /// Puts per second. With `None`, the next put follows when all watchers have received the last.
    pub(crate) per_second: Option<u32>,
    /// The length of the values in bytes.
    pub(crate) value_bytes: usize,
    /// How long puts are sent before the measurement.
    pub(crate) warmup: Duration,
    /// How long the events are measured.
    pub(crate) measured: Duration,
}

/// Creates watches and sends puts. Measures the time from when each put was due until each watcher
/// received its event. [`Outcome::answered`] counts events.
///
/// # Errors
///
/// If a connection breaks, or a watch cannot be created.
pub(crate) fn watch(pool: &mut Pool, watching: Watching, pids: &[u32]) -> Result<Outcome, Broken> {
    let mut watch = Watch::new(watching);
    watch.create(pool)?;
    let begin = Instant::now() + watching.warmup;
    let end = begin + watching.measured;
    (watch.begin, watch.end) = (begin, end);
    watch.pace = watching.per_second.map(|rate| Pace::new(Instant::now(), rate));
    watch.write_until(pool, begin)?;
    let meter = Meter::start(pids)?;
    watch.write_until(pool, end)?;
    meter.stop(&mut watch.outcome)?;
    watch.wait_for_pending(pool)?;
    Ok(watch.outcome)
}

/// A put, and how many of its events have arrived.
#[derive(Debug)]
struct Put {
    due: Instant,
    /// How many watchers have not received the event.
    pending: u32,
    failed: bool,
}

#[derive(Debug)]
struct Watch {
    watching: Watching,
    prefix: String,
    put: Template,
    noise: Noise,
    pace: Option<Pace>,
    puts: Vec<Put>,
    created: usize,
    answered: usize,
    /// How many events have not arrived, of all puts that have not failed.
    pending_all: usize,
    begin: Instant,
    end: Instant,
    outcome: Outcome,
    broken: Option<Broken>,
}

impl Watch {
    fn new(watching: Watching) -> Self {
        let Watching { watchers, streams, .. } = watching;
        let shared = watchers.is_multiple_of(streams);
        assert!(shared, "{watchers} watchers cannot be spread evenly over {streams} streams");
        let prefix = prefix();
        let put = PutRequest {
            key: key(&prefix, 0).into(),
            value: blank(watching.value_bytes).into(),
            ..PutRequest::default()
        };
        let now = Instant::now();
        Self {
            watching,
            put: Template::new(PUT, &put, &prefix),
            prefix,
            noise: Noise::new(3),
            pace: None,
            puts: Vec::new(),
            created: 0,
            answered: 0,
            pending_all: 0,
            begin: now,
            end: now,
            outcome: Outcome::default(),
            broken: None,
        }
    }

    fn create(&mut self, pool: &mut Pool) -> Result<(), Broken> {
        let request = creation(&self.prefix, 0);
        let deadline = Instant::now() + TAIL_MAX;
        for n in 0..self.watching.streams {
            // The first connection is for puts only, unless it is the only one.
            let others = pool.connections().saturating_sub(1).max(1);
            let streams = pool.streams(1 + n % others);
            let stream = streams.open(WATCH, &request, STREAM | n as u64);
            for _ in 1..self.watching.watchers / self.watching.streams {
                streams.send(stream, &request);
            }
        }
        while self.created < self.watching.watchers {
            if Instant::now() > deadline {
                let Self { created, watching, .. } = self;
                let watchers = watching.watchers;
                let reason = format!("only {created} of {watchers} watches created");
                return Err(Broken(format!("{reason} in {TAIL_MAX:?}")));
            }
            self.turn(pool, deadline)?;
        }
        Ok(())
    }

    fn write_until(&mut self, pool: &mut Pool, end: Instant) -> Result<(), Broken> {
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
                    if self.pending_all == 0 && self.answered == self.puts.len() {
                        self.write(pool, Instant::now());
                    }
                    end
                }
            };
            self.turn(pool, next)?;
        }
        Ok(())
    }

    fn write(&mut self, pool: &mut Pool, due: Instant) {
        let number = self.puts.len();
        let pending = self.watching.watchers as u32;
        self.puts.push(Put { due, pending, failed: false });
        self.pending_all += self.watching.watchers;
        let message = self.put.fill([number], &mut self.noise);
        pool.streams(0).call(PUT, message, number as u64);
    }

    /// Waits for the events that have not arrived. An event that is missing at the deadline counts
    /// as a failure. It is also recorded with the time until then, so that the latencies include
    /// it.
    fn wait_for_pending(&mut self, pool: &mut Pool) -> Result<(), Broken> {
        let deadline = Instant::now() + TAIL_MAX;
        let waits = |watch: &Self| watch.pending_all > 0 || watch.answered < watch.puts.len();
        while waits(self) && Instant::now() < deadline {
            self.turn(pool, deadline)?;
        }
        for put in self.puts.iter().filter(|put| !put.failed) {
            for _ in 0..put.pending {
                self.outcome.latencies.note(put.due.elapsed());
                self.outcome.fail(format!("an event did not arrive within {TAIL_MAX:?}"));
            }
        }
        Ok(())
    }

    fn turn(&mut self, pool: &mut Pool, until: Instant) -> Result<(), Broken> {
        pool.turn(until, &mut |event, streams| self.on(event, streams))?;
        self.broken.take().map_or(Ok(()), Err)
    }

    fn on(&mut self, event: Event<'_>, _: &mut Streams) {
        match event {
            Event::Message { token, body } if token & STREAM != 0 => self.receive(body),
            Event::Message { .. } => {}
            Event::Ended { token, result } if token & STREAM != 0 => {
                self.broken = Some(Broken(format!("a watch stream ended: {result:?}")));
            }
            Event::Ended { token, result } => self.end_put(token as usize, result),
        }
    }

    /// Records the end of a put. After a failure its events may still arrive, because a server that
    /// returns a timeout may have committed the put. They are accepted, but not waited for.
    fn end_put(&mut self, number: usize, result: Result<(), Failure>) {
        self.answered += 1;
        if let Err(failure) = result {
            let put = &mut self.puts[number];
            self.pending_all -= put.pending as usize;
            put.failed = true;
            self.outcome.fail(failure.to_string());
        }
    }

    /// Handles a response on a watch stream. Fields 3 and 4 are set if a watch was created or
    /// canceled. Field 11 contains events.
    fn receive(&mut self, answer: &[u8]) {
        let now = Instant::now();
        for (number, field) in fields(answer) {
            match (number, field) {
                (3, Field::Number(1)) => self.created += 1,
                (4, Field::Number(1)) => {
                    self.broken = Some(Broken("the server canceled a watch".to_owned()));
                }
                (11, Field::Bytes(event)) => {
                    let kv = bytes_of(event, 2).unwrap_or_default();
                    let number = number_in(bytes_of(kv, 1).unwrap_or_default());
                    self.note(number, now);
                }
                _ => {}
            }
        }
    }

    fn note(&mut self, number: Option<usize>, now: Instant) {
        let put = number.and_then(|number| self.puts.get_mut(number));
        let Some(put) = put.filter(|put| put.pending > 0) else {
            return self.outcome.fail("an unexpected or repeated event".to_owned());
        };
        put.pending -= 1;
        if !put.failed {
            self.pending_all -= 1;
        }
        if now >= self.begin && now <= self.end {
            self.outcome.answered += 1;
        }
        // Latencies are chosen by the time of the put, not of the event. Otherwise late events
        // would not count, and a slow server would seem fast.
        if put.due >= self.begin && put.due <= self.end {
            self.outcome.latencies.note(now - put.due);
        }
    }
}

#[cfg(test)]
mod tests;
