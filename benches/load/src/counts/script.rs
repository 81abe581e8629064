//! A fixed number of requests. A group is sent in one write, and the next group waits for all of
//! its answers. The size of the server's batches therefore hardly depends on its speed.

use std::time::Instant;

use clap::ValueEnum;
use harness::PATIENCE;

use crate::message::{bytes_of, fields, key, number_of};
use crate::options::Choice;
use crate::pool::Pool;
use crate::request::{
    Cursor, Load, PAGE_LEN, PREFIX, Requests, TXN, VALUE_BYTES, write_if_unchanged,
};
use crate::watch::{WATCH, creation};
use crate::wire::{Broken, Event, framed};

/// The keys that gets and pages need. A member in valgrind writes them in about a second.
pub(super) const KEYS: usize = 2_000;

/// The value of a transaction: about the size of a node's lease in Kubernetes.
const OBJECT_BYTES: usize = 512;

/// The token of all watch streams. The token of a call is its position in the group.
const WATCHER: u64 = u64::MAX;

/// The number of the field `events` in a `WatchResponse`.
const EVENTS: u64 = 11;

/// A kind of request. Reads come first, so that they find the same store in each run.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum Call {
    /// A linearizable get.
    Get,
    /// A page of 500 keys.
    Page,
    /// A put of 256 bytes.
    Put,
    /// Kubernetes' update: a put of 512 bytes if the key has a certain revision.
    Txn,
    /// A watch event, with its share of a lone put. Each watcher has its own stream.
    Event,
}

/// A client with one connection.
pub(crate) struct Script {
    call: Call,
    group: usize,
    pool: Pool,
    requests: Requests,
    /// For each position in a group, its place in the load and the revision of its object.
    clients: Vec<(Cursor, i64)>,
    /// The prefix of the objects. No earlier script has written them.
    objects: String,
    watchers: usize,
}

impl Script {
    pub(crate) fn open(endpoint: &str, call: Call, group: usize) -> Result<Self, Broken> {
        let requests = Requests::new(match call {
            Call::Get => Load::Get { keys: KEYS, serializable: false },
            Call::Page => Load::Page { keys: KEYS, limit: PAGE_LEN },
            Call::Put | Call::Event => Load::Put { keys: KEYS, value_bytes: VALUE_BYTES },
            Call::Txn => Load::Txn { keys: KEYS, value_bytes: OBJECT_BYTES },
        });
        let callers = if call == Call::Event { 1 } else { group };
        let mut script = Self {
            call,
            group,
            pool: Pool::open(&[endpoint.to_owned()], 1)?,
            requests,
            clients: (0..callers).map(|number| (Cursor::new(number), 0)).collect(),
            objects: format!("/registry/{:016x}/", fastrand::u64(..)),
            watchers: 0,
        };
        if call == Call::Event {
            (0..group).try_for_each(|_| script.add_watcher())?;
        }
        Ok(script)
    }

    /// As [`Script::open`], and sends some requests that fill the server's caches and buffers.
    pub(super) fn warm(endpoint: &str, call: Call, group: usize) -> Result<Self, Broken> {
        let mut script = Self::open(endpoint, call, group)?;
        (0..script.groups().div_ceil(10)).try_for_each(|_| script.send_group())?;
        Ok(script)
    }

    /// Adds a watcher of this script's writes.
    pub(crate) fn add_watcher(&mut self) -> Result<(), Broken> {
        let prefix = if self.call == Call::Txn { &self.objects } else { PREFIX };
        self.pool.streams(0).open(WATCH, &creation(prefix, 0), WATCHER);
        self.watchers += 1;
        self.receive(1)
    }

    pub(super) fn name(&self) -> String {
        match self.group {
            1 => format!("{} alone", self.call.name()),
            group => format!("{} among {group}", self.call.name()),
        }
    }

    /// The requests or events of [`Script::run`].
    pub(super) fn units(&self) -> f64 {
        (self.groups() * self.group) as f64
    }

    pub(super) fn run(&mut self) -> Result<(), Broken> {
        (0..self.groups()).try_for_each(|_| self.send_group())
    }

    /// Sends a group, and waits for its answers and events.
    pub(crate) fn send_group(&mut self) -> Result<(), Broken> {
        for (position, (cursor, revision)) in self.clients.iter_mut().enumerate() {
            if self.call == Call::Txn {
                let (key, mut value) = (key(&self.objects, position), vec![0; OBJECT_BYTES]);
                cursor.rng.fill(&mut value);
                let update = write_if_unchanged(&key.into(), *revision, Some(value.into()), 0);
                self.pool.streams(0).call(TXN, &framed(&update), position as u64);
            } else {
                let (path, message) = self.requests.next(cursor);
                self.pool.streams(0).call(path, message, position as u64);
            }
        }
        self.receive(self.clients.len() * (1 + self.watchers))
    }

    /// A run takes less than a second in valgrind.
    fn groups(&self) -> usize {
        let (groups_max, units_max) =
            if self.call == Call::Page { (20, 100) } else { (150, 1_500) };
        (units_max / self.group).clamp(1, groups_max)
    }

    /// Waits for a number of answers, events and confirmations of watchers.
    fn receive(&mut self, expected: usize) -> Result<(), Broken> {
        let (deadline, mut received, mut failure) = (Instant::now() + PATIENCE, 0, None);
        while received < expected && failure.is_none() {
            if Instant::now() >= deadline {
                return Err(Broken(format!("{received} of {expected} responses in {PATIENCE:?}")));
            }
            self.pool.turn(deadline, &mut |event, _| match event {
                Event::Message { token: WATCHER, body } => {
                    received += fields(body).filter(|field| field.0 == EVENTS).count().max(1);
                }
                Event::Message { token, body } => {
                    let (cursor, revision) = &mut self.clients[token as usize];
                    *revision = number_of(bytes_of(body, 1).unwrap_or_default(), 3).cast_signed();
                    if let Err(reason) = self.requests.check(cursor, body) {
                        failure = Some(reason.to_owned());
                    }
                }
                Event::Ended { result: Ok(()), .. } => received += 1,
                Event::Ended { result: Err(reason), .. } => failure = Some(reason.to_string()),
            })?;
        }
        failure.map_or(Ok(()), |reason| Err(Broken(reason)))
    }
}
