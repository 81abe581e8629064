//! A client that sends a fixed number of requests, for repeatable counts.
//!
//! Requests are sent in groups. Each group goes out in one socket write, and the next group starts
//! only after all responses have arrived. The server's batch sizes therefore hardly depend on its
//! speed.

use std::time::Instant;

use clap::ValueEnum;
use harness::WAIT_MAX;

use crate::message::{bytes_field, fields, key, varint_field};
use crate::options::Choice;
use crate::pool::Pool;
use crate::request::{
    Cursor, Load, PAGE_LEN, PREFIX, RequestEncoder, TXN, VALUE_BYTES, write_if_unchanged,
};
use crate::watch::{WATCH, encoded_watch};
use crate::wire::{BenchError, Event, framed};

/// The number of keys that gets and pages read. A member under valgrind writes them in about a
/// second.
pub(super) const KEYS: usize = 2_000;

/// The value size in transactions: about the size of a Kubernetes node's Lease object.
const OBJECT_BYTES: usize = 512;

/// The token that identifies all watch streams. A unary call's token is its position in the group.
const WATCH_TOKEN: u64 = u64::MAX;

/// The protobuf field number of `WatchResponse::events`.
const EVENTS_FIELD: u64 = 11;

/// A kind of request. Reads come first, so that they find the same store in each run.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum RequestKind {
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

/// A client that sends groups of one kind of request over a single connection.
pub(crate) struct RequestScript {
    call: RequestKind,
    group: usize,
    pool: Pool,
    requests: RequestEncoder,
    /// For each position in a group: its workload cursor, and the last revision of its object.
    clients: Vec<(Cursor, i64)>,
    /// The key prefix for transactions. It is random, so that no earlier script has written these
    /// keys.
    object_prefix: String,
    watchers: usize,
}

impl RequestScript {
    pub(crate) fn open(
        endpoint: &str,
        call: RequestKind,
        group: usize,
    ) -> Result<Self, BenchError> {
        let requests = RequestEncoder::new(match call {
            RequestKind::Get => Load::Get { keys: KEYS, serializable: false },
            RequestKind::Page => Load::Page { keys: KEYS, limit: PAGE_LEN },
            RequestKind::Put | RequestKind::Event => {
                Load::Put { keys: KEYS, value_bytes: VALUE_BYTES }
            }
            RequestKind::Txn => Load::Txn { keys: KEYS, value_bytes: OBJECT_BYTES },
        });
        let callers = if call == RequestKind::Event { 1 } else { group };
        let mut script = Self {
            call,
            group,
            pool: Pool::open(&[endpoint.to_owned()], 1)?,
            requests,
            clients: (0..callers).map(|number| (Cursor::new(number), 0)).collect(),
            object_prefix: format!("/registry/{:016x}/", fastrand::u64(..)),
            watchers: 0,
        };
        if call == RequestKind::Event {
            (0..group).try_for_each(|_| script.add_watcher())?;
        }
        Ok(script)
    }

    /// Like [`RequestScript::open`], but also sends some requests to warm up the server's caches
    /// and buffers.
    pub(super) fn open_and_warm_up(
        endpoint: &str,
        call: RequestKind,
        group: usize,
    ) -> Result<Self, BenchError> {
        let mut script = Self::open(endpoint, call, group)?;
        (0..script.groups_per_run().div_ceil(10)).try_for_each(|_| script.send_group())?;
        Ok(script)
    }

    /// Adds a watcher of this script's writes.
    pub(crate) fn add_watcher(&mut self) -> Result<(), BenchError> {
        let prefix = if self.call == RequestKind::Txn { &self.object_prefix } else { PREFIX };
        self.pool.streams(0).open(WATCH, &encoded_watch(prefix, 0), WATCH_TOKEN);
        self.watchers += 1;
        self.receive(1)
    }

    pub(super) fn name(&self) -> String {
        match self.group {
            1 => format!("{} alone", self.call.name()),
            group => format!("{} among {group}", self.call.name()),
        }
    }

    /// Returns the number of requests or watch events in one [`RequestScript::run`].
    pub(super) fn operations_per_run(&self) -> f64 {
        (self.groups_per_run() * self.group) as f64
    }

    pub(super) fn run(&mut self) -> Result<(), BenchError> {
        (0..self.groups_per_run()).try_for_each(|_| self.send_group())
    }

    /// Sends one group of requests, and waits for its responses and watch events.
    pub(crate) fn send_group(&mut self) -> Result<(), BenchError> {
        for (position, (cursor, revision)) in self.clients.iter_mut().enumerate() {
            if self.call == RequestKind::Txn {
                let key = key(&self.object_prefix, position);
                let mut value = vec![0; OBJECT_BYTES];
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

    /// Returns the number of groups in a run, chosen so that a run takes less than a second under
    /// valgrind.
    fn groups_per_run(&self) -> usize {
        let (groups_max, operations_max) =
            if self.call == RequestKind::Page { (20, 100) } else { (150, 1_500) };
        (operations_max / self.group).clamp(1, groups_max)
    }

    /// Waits until the expected total of responses, watch events and watch confirmations has
    /// arrived.
    fn receive(&mut self, expected: usize) -> Result<(), BenchError> {
        let deadline = Instant::now() + WAIT_MAX;
        let mut received = 0;
        let mut failure = None;
        while received < expected && failure.is_none() {
            if Instant::now() >= deadline {
                return Err(BenchError(format!(
                    "{received} of {expected} responses in {WAIT_MAX:?}"
                )));
            }
            self.pool.poll(deadline, &mut |event, _| match event {
                Event::Message { token: WATCH_TOKEN, body } => {
                    received += fields(body).filter(|field| field.0 == EVENTS_FIELD).count().max(1);
                }
                Event::Message { token, body } => {
                    let (cursor, revision) = &mut self.clients[token as usize];
                    *revision =
                        varint_field(bytes_field(body, 1).unwrap_or_default(), 3).cast_signed();
                    if let Err(reason) = self.requests.check(cursor, body) {
                        failure = Some(reason.to_owned());
                    }
                }
                Event::Ended { result: Ok(()), .. } => received += 1,
                Event::Ended { result: Err(reason), .. } => failure = Some(reason.to_string()),
            })?;
        }
        failure.map_or(Ok(()), |reason| Err(BenchError(reason)))
    }
}
