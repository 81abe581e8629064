//! The clients of one system: API servers that update, list, watch and compact. They reconnect when
//! a member has restarted.

use std::collections::BTreeMap;
use std::mem;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

use proto::etcdserverpb::{StatusRequest, StatusResponse};

use super::compactor::Compactor;
use super::findings::Findings;
use super::lists::Lists;
use super::requests::{Call, Outbox, Request, Role};
use super::samples::{Sample, series};
use super::updates::Updates;
use super::watches::{STREAM, Watches};
use super::{News, Scenario};
use crate::histogram::Histogram;
use crate::pace::Pace;
use crate::pool::{Loss, Pool};
use crate::request::STATUS;
use crate::wire::{Broken, Event, Failure, framed};

/// How many updates may wait for a response. It limits the generator's memory while a member is
/// stopped.
const IN_FLIGHT_MAX: usize = 500;

/// How many updates wait for a response at a time while the objects are created.
const CREATING: usize = 50;

/// The timeout of a request. It is longer than the timeout of etcd itself, 7 s.
const ANSWER_MAX: Duration = Duration::from_secs(15);

/// How often the clients check connections, watches, lists and the compactor.
const MAINTENANCE: Duration = Duration::from_millis(20);

/// How often the clients try to connect to a member that is stopped.
const RECONNECT: Duration = Duration::from_millis(200);

/// All measurements of the clients of a system.
#[derive(Debug, Default)]
pub(super) struct Measured {
    pub(super) updates: Histogram,
    pub(super) pages: Histogram,
    pub(super) delays: Histogram,
    pub(super) findings: Findings,
}

#[derive(Debug)]
struct Sent {
    call: Call,
    at: Instant,
    path: &'static str,
}

pub(super) struct Clients {
    system: usize,
    scenario: Scenario,
    members: usize,
    pool: Pool,
    pub(super) outbox: Outbox,
    calls: BTreeMap<u64, Sent>,
    next_token: u64,
    maintained: Instant,
    reconnected: Instant,
    updates: Updates,
    lists: Lists,
    compactor: Compactor,
    pub(super) watches: Watches,
    /// The response to [`Call::Direct`].
    pub(super) answer: Option<Result<Vec<u8>, String>>,
    pub(super) measured: Measured,
    news: Sender<News>,
    /// When the measurement began.
    start: Instant,
}

impl Clients {
    pub(super) fn connect(
        system: usize,
        endpoints: &[String],
        scenario: Scenario,
        news: Sender<News>,
    ) -> Result<Self, Broken> {
        let now = Instant::now();
        Ok(Self {
            system,
            scenario,
            members: endpoints.len(),
            pool: Pool::open(endpoints, endpoints.len() * Role::COUNT)?,
            outbox: Outbox::default(),
            calls: BTreeMap::new(),
            next_token: 0,
            maintained: now,
            reconnected: now,
            updates: Updates::new(scenario.updates_per_second, scenario.event_lifetime()),
            lists: Lists::new(),
            compactor: Compactor::new(scenario.compaction_interval(), scenario.intervals_kept()),
            watches: Watches::new(),
            answer: None,
            measured: Measured::default(),
            news,
            start: now,
        })
    }

    /// Creates the objects, waits for the start of the measurement, and measures until its end.
    pub(super) fn run(mut self, start: &Receiver<Instant>) -> Result<Measured, Broken> {
        for object in 0..self.updates.initial_objects() {
            self.updates.create(object, &mut self.outbox);
            while self.updates.in_flight >= CREATING {
                self.turn(Instant::now() + MAINTENANCE)?;
            }
        }
        while self.updates.in_flight > 0 {
            self.turn(Instant::now() + MAINTENANCE)?;
        }
        let abandoned = || Broken("the measurement was canceled before its start".to_owned());
        self.news.send(News::Ready).map_err(|_| abandoned())?;
        self.start = start.recv().map_err(|_| abandoned())?;
        self.measure()?;
        self.check_end()?;
        self.measured.updates.merge(&self.updates.latencies);
        self.measured.pages.merge(&self.lists.latencies);
        self.measured.delays.merge(&self.watches.delays);
        Ok(self.measured)
    }

    fn measure(&mut self) -> Result<(), Broken> {
        let pace = Pace::new(self.start, self.scenario.updates_per_second);
        self.watches.pace = Some(pace);
        self.compactor.begin(self.start);
        let (mut next, mut next_sample) = (0, self.start + self.scenario.sample_interval());
        let end = self.start + self.scenario.duration;
        while Instant::now() < end {
            while pace.due(next) <= Instant::now() && self.updates.in_flight < IN_FLIGHT_MAX {
                self.updates.update(next, pace.due(next), &mut self.outbox);
                next += 1;
            }
            // `turn` does its own maintenance at the same times, and then resets `maintained`.
            if self.maintained.elapsed() >= MAINTENANCE {
                self.lists.maintain(self.updates.acknowledged, &mut self.outbox);
                self.compactor.maintain(&mut self.outbox);
            }
            if Instant::now() >= next_sample {
                next_sample += self.scenario.sample_interval();
                self.sample();
            }
            let has_room = self.updates.in_flight < IN_FLIGHT_MAX;
            self.turn(if has_room { pace.due(next).min(end) } else { end })?;
        }
        Ok(())
    }

    /// Sends queued requests, and handles the events that arrive. Returns at `until` at the latest.
    pub(super) fn turn(&mut self, until: Instant) -> Result<(), Broken> {
        let now = Instant::now();
        if now - self.maintained >= MAINTENANCE {
            self.maintained = now;
            self.reconnect(now);
            self.expire(now);
            let connections =
                (0..self.members).map(|member| self.connection(Role::Watches, member));
            let ready = connections.filter(|&connection| self.pool.is_ready(connection));
            let ready: Vec<usize> = ready.collect();
            self.watches.maintain(&mut self.pool, &ready);
        }
        self.send(now);
        let until = until.min(now + MAINTENANCE);
        // The events are stored first, because the pool is borrowed while it passes them on.
        let mut events = Vec::new();
        let losses = self.pool.turn_with_losses(until, &mut |event, _| match event {
            Event::Message { token, body } => events.push((token, Ok(Some(body.to_vec())))),
            Event::Ended { token, result } => events.push((token, result.map(|()| None))),
        })?;
        events.into_iter().for_each(|(token, event)| self.on(token, event));
        losses.iter().for_each(|loss| self.lose(loss));
        Ok(())
    }

    fn connection(&self, role: Role, member: usize) -> usize {
        role as usize * self.members + member
    }

    /// Sends each queued request to the next member that is connected. Without any, the requests
    /// stay in the queue.
    fn send(&mut self, now: Instant) {
        for request in mem::take(&mut self.outbox.0) {
            let Request { role, member, path, ref message, .. } = request;
            let first = self.next_token as usize;
            let members = match member {
                Some(member) => member..member + 1,
                None => first..first + self.members,
            };
            let mut connections =
                members.map(|member| self.connection(role, member % self.members));
            match connections.find(|&connection| self.pool.is_ready(connection)) {
                Some(connection) => {
                    self.pool.streams(connection).call(path, message, self.next_token);
                    let sent = Sent { call: request.call, at: now, path };
                    self.calls.insert(self.next_token, sent);
                    self.next_token += 1;
                }
                // The status of a member that is stopped is skipped.
                None if matches!(request.call, Call::Status(_)) => {}
                None => self.outbox.0.push_back(request),
            }
        }
    }

    /// Tries to open the connections that are closed.
    fn reconnect(&mut self, now: Instant) {
        if now - self.reconnected < RECONNECT {
            return;
        }
        self.reconnected = now;
        for connection in 0..self.members * Role::COUNT {
            if !self.pool.is_open(connection) {
                // On an error the member may still be stopped. The next attempt follows.
                drop(self.pool.reopen(connection));
            }
        }
    }

    /// Ends requests that have no response after [`ANSWER_MAX`].
    fn expire(&mut self, now: Instant) {
        // Tokens increase with time, so the first call is the oldest.
        while let Some(oldest) = self.calls.first_entry()
            && now - oldest.get().at > ANSWER_MAX
        {
            let sent = oldest.remove();
            self.fail(sent, format!("no response within {ANSWER_MAX:?}"));
        }
    }

    /// Handles a broken connection. The outcome of its calls is unknown.
    fn lose(&mut self, loss: &Loss) {
        for &token in &loss.tokens {
            if token & STREAM != 0 {
                self.watches.end(token);
            } else if let Some(sent) = self.calls.remove(&token) {
                self.fail(sent, "the connection was closed".to_owned());
            }
        }
    }

    /// Handles a message, or the end of a call (`Ok(None)` or an error).
    fn on(&mut self, token: u64, event: Result<Option<Vec<u8>>, Failure>) {
        let findings = &mut self.measured.findings;
        if token & STREAM != 0 {
            match event {
                Ok(Some(body)) => self.watches.receive(token, &body, &mut self.updates, findings),
                Ok(None) => self.watches.end(token),
                Err(failure) => {
                    findings.error(format!("a watch stream ended: {failure}"));
                    self.watches.end(token);
                }
            }
            return;
        }
        // A call is removed with its response, so its successful end finds none.
        let Some(sent) = self.calls.remove(&token) else { return };
        let answer = match event {
            Ok(Some(answer)) => answer,
            Ok(None) => return self.fail(sent, "the response contains no message".to_owned()),
            Err(failure) => return self.fail(sent, failure.to_string()),
        };
        let (outbox, histories) = (&mut self.outbox, &mut self.watches.histories);
        match sent.call {
            Call::Update(update) => {
                self.updates.answer(update, &answer, histories, findings, outbox);
            }
            Call::Lease(kind) => self.updates.lease(kind, Some(&answer), findings, outbox),
            Call::Page => self.lists.answer(&answer, findings),
            Call::CompactionTurn => self.compactor.answer(&answer, histories, findings, outbox),
            Call::Compaction => {}
            Call::Status(member) => self.note_status(member, &answer),
            Call::Direct => self.answer = Some(Ok(answer)),
        }
    }

    fn fail(&mut self, sent: Sent, reason: String) {
        let findings = &mut self.measured.findings;
        let method = sent.path.rsplit('/').next().unwrap_or_default();
        match sent.call {
            Call::Update(update) => self.updates.fail(&update),
            Call::Lease(kind) => self.updates.lease(kind, None, findings, &mut self.outbox),
            Call::Page => self.lists.fail(),
            // The next compaction also removes the history that this one would have removed.
            Call::CompactionTurn | Call::Compaction | Call::Status(_) => {}
            Call::Direct => {
                self.answer = Some(Err(reason));
                return;
            }
        }
        findings.error(format!("{method}: {reason}"));
    }

    /// Sends the measurements since the last sample, and requests the status of all members.
    fn sample(&mut self) {
        let interval = [
            ("update", mem::take(&mut self.updates.latencies), &mut self.measured.updates),
            ("list", mem::take(&mut self.lists.latencies), &mut self.measured.pages),
            ("watch", mem::take(&mut self.watches.delays), &mut self.measured.delays),
        ];
        let mut samples = Vec::new();
        for (name, latencies, all) in interval {
            all.merge(&latencies);
            samples.push((format!("{name}_count"), latencies.len() as f64));
            if !latencies.is_empty() {
                samples.push((format!("{name}_p50_ms"), latencies.quantile_ms(0.5)));
                samples.push((format!("{name}_p99_ms"), latencies.quantile_ms(0.99)));
                samples.push((format!("{name}_longest_ms"), latencies.quantile_ms(1.0)));
            }
        }
        let findings = &self.measured.findings;
        samples.push(("violations".to_owned(), findings.violations as f64));
        for (reason, count) in &findings.errors {
            samples.push((format!("errors: {reason}"), *count as f64));
        }
        samples.into_iter().for_each(|(series, value)| self.tell(None, series, value));
        for member in 0..self.members {
            let request = framed(&StatusRequest::default());
            self.outbox.ask_member(member, STATUS, request, Call::Status(member));
        }
    }

    fn note_status(&mut self, member: usize, answer: &[u8]) {
        if let Some(status) = self.measured.findings.decode::<StatusResponse>("a status", answer) {
            let (size, in_use) = (status.db_size as f64, status.db_size_in_use as f64);
            self.tell(Some(member), series::DB_BYTES.to_owned(), size);
            self.tell(Some(member), series::DB_IN_USE_BYTES.to_owned(), in_use);
        }
    }

    fn tell(&self, member: Option<usize>, series: String, value: f64) {
        let (at, system) = (self.start.elapsed(), self.system);
        let sample = Sample { at, system, member, series, value };
        // The receiver is dropped only if the whole run fails. `run` returns that error.
        drop(self.news.send(News::Sample(sample)));
    }

    /// Whether an update waits for its response.
    pub(super) fn is_busy(&self) -> bool {
        self.updates.in_flight > 0
    }

    /// How many members the system has.
    pub(super) fn members(&self) -> usize {
        self.members
    }
}
