//! A closed loop: each client sends its next request as soon as it has a response to the last one.

use std::time::{Duration, Instant};

use crate::outcome::{Meter, Outcome};
use crate::pool::Pool;
use crate::request::{Cursor, Load, Requests};
use crate::wire::{Broken, Event, Streams};

/// How long to wait for the last responses. The measured time is over by then.
pub(crate) const TAIL_MAX: Duration = Duration::from_secs(60);

/// The number of clients and the duration of a load.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Amount {
    /// Concurrent clients, each with one request at a time.
    pub(crate) clients: usize,
    /// How long the load runs before it is measured.
    pub(crate) warmup: Duration,
    /// How long the load is measured.
    pub(crate) measured: Duration,
}

/// Runs a load, and measures the resources that the processes `pids` use in the measured time.
///
/// # Errors
///
/// If a connection breaks, or a process does not exist.
pub(crate) fn run(
    pool: &mut Pool,
    load: Load,
    amount: Amount,
    pids: &[u32],
) -> Result<Outcome, Broken> {
    let begin = Instant::now() + amount.warmup;
    let mut closed = Closed {
        requests: Requests::new(load),
        clients: (0..amount.clients).map(Client::new).collect(),
        asking: amount.clients,
        begin,
        end: begin + amount.measured,
        outcome: Outcome::default(),
    };
    for n in 0..amount.clients {
        closed.ask(n, pool.streams(n));
    }
    closed.pump(pool, begin)?;
    let meter = Meter::start(pids)?;
    closed.pump(pool, closed.end)?;
    meter.stop(&mut closed.outcome)?;
    // The last requests also write to the servers' disks, so `answered_ever` must include them.
    closed.pump(pool, closed.end + TAIL_MAX)?;
    Ok(closed.outcome)
}

#[derive(Debug)]
struct Closed {
    requests: Requests,
    clients: Vec<Client>,
    /// How many clients wait for a response.
    asking: usize,
    begin: Instant,
    end: Instant,
    outcome: Outcome,
}

#[derive(Debug)]
struct Client {
    cursor: Cursor,
    asked: Instant,
    /// Whether the response contained what it must. An error until the message arrives.
    checked: Result<(), &'static str>,
}

/// The failure of a call that ends successfully without a message.
const NO_MESSAGE: &str = "the response contains no message";

impl Client {
    fn new(number: usize) -> Self {
        let checked = Err(NO_MESSAGE);
        Self { cursor: Cursor::new(number), asked: Instant::now(), checked }
    }
}

impl Closed {
    /// Sends and receives until an instant, or until no client waits for a response.
    fn pump(&mut self, pool: &mut Pool, until: Instant) -> Result<(), Broken> {
        while self.asking > 0 && Instant::now() < until {
            pool.turn(until, &mut |event, streams| self.on(event, streams))?;
        }
        Ok(())
    }

    fn ask(&mut self, n: usize, streams: &mut Streams) {
        let client = &mut self.clients[n];
        let (path, message) = self.requests.next(&mut client.cursor);
        client.asked = Instant::now();
        client.checked = Err(NO_MESSAGE);
        streams.call(path, message, n as u64);
    }

    fn on(&mut self, event: Event<'_>, streams: &mut Streams) {
        let (token, result) = match event {
            Event::Message { token, body } => {
                let client = &mut self.clients[token as usize];
                client.checked = self.requests.check(&mut client.cursor, body);
                return;
            }
            Event::Ended { token, result } => (token as usize, result),
        };
        let client = &self.clients[token];
        let now = Instant::now();
        match (result, client.checked) {
            (Ok(()), Ok(())) if now >= self.begin && now <= self.end => {
                self.outcome.note(now - client.asked);
            }
            (Ok(()), Ok(())) => self.outcome.answered_ever += 1,
            (Err(failure), _) => self.outcome.fail(failure.to_string()),
            (Ok(()), Err(reason)) => self.outcome.fail(reason.to_owned()),
        }
        if now < self.end {
            self.ask(token, streams);
        } else {
            self.asking -= 1;
        }
    }
}
