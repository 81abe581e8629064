//! The event loop that simulates the API servers of one cluster (a *system*). They update, list,
//! watch and compact, and reconnect after a member restarts.

use std::collections::BTreeMap;
use std::mem;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

use proto::etcdserverpb::{StatusRequest, StatusResponse};

use super::compactor::Compactor;
use super::findings::Findings;
use super::lists::PagedLister;
use super::requests::{ConnectionRole, Outbox, QueuedRequest, RequestPurpose};
use super::samples::{Sample, series};
use super::updates::Updater;
use super::watches::{WATCH_STREAM_BIT, Watches};
use super::{Scenario, ThreadMessage};
use crate::histogram::Histogram;
use crate::pace::Pace;
use crate::pool::{Disconnect, Pool};
use crate::request::STATUS;
use crate::wire::{BenchError, CallFailure, Event, framed};

/// The maximum number of updates in flight. This bounds the generator's memory while a member is
/// down.
const IN_FLIGHT_MAX: usize = 500;

/// The number of updates in flight while the initial objects are created.
const CREATES_IN_FLIGHT: usize = 50;

/// The request timeout. It is longer than etcd's own timeout of 7 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The interval for periodic work on connections, watches, lists and the compactor.
const TICK: Duration = Duration::from_millis(20);

/// How often the clients try to reconnect to a member that is down.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);

/// The latencies, errors and violations that a system's clients have recorded.
#[derive(Debug, Default)]
pub(super) struct ClientResults {
    pub(super) updates: Histogram,
    pub(super) pages: Histogram,
    pub(super) watch_delays: Histogram,
    pub(super) findings: Findings,
}

#[derive(Debug)]
struct InFlightCall {
    call: RequestPurpose,
    at: Instant,
    path: &'static str,
}

pub(super) struct SystemClients {
    system: usize,
    scenario: Scenario,
    members: usize,
    pool: Pool,
    pub(super) outbox: Outbox,
    calls: BTreeMap<u64, InFlightCall>,
    next_token: u64,
    last_tick: Instant,
    last_reconnect: Instant,
    updates: Updater,
    lists: PagedLister,
    compactor: Compactor,
    pub(super) watches: Watches,
    /// The response to the last [`RequestPurpose::Direct`] request.
    pub(super) direct_response: Option<Result<Vec<u8>, String>>,
    pub(super) measured: ClientResults,
    messages: Sender<ThreadMessage>,
    /// When the measurement started.
    start: Instant,
}

impl SystemClients {
    pub(super) fn connect(
        system: usize,
        endpoints: &[String],
        scenario: Scenario,
        messages: Sender<ThreadMessage>,
    ) -> Result<Self, BenchError> {
        let now = Instant::now();
        Ok(Self {
            system,
            scenario,
            members: endpoints.len(),
            pool: Pool::open(endpoints, endpoints.len() * ConnectionRole::COUNT)?,
            outbox: Outbox::default(),
            calls: BTreeMap::new(),
            next_token: 0,
            last_tick: now,
            last_reconnect: now,
            updates: Updater::new(scenario.updates_per_second, scenario.event_lifetime()),
            lists: PagedLister::new(),
            compactor: Compactor::new(
                scenario.compaction_interval(),
                scenario.intervals_retained(),
            ),
            watches: Watches::new(),
            direct_response: None,
            measured: ClientResults::default(),
            messages,
            start: now,
        })
    }

    /// Creates the initial objects, waits for the start time, and then runs the workload and the
    /// final checks.
    pub(super) fn run(mut self, start: &Receiver<Instant>) -> Result<ClientResults, BenchError> {
        for object in 0..self.updates.initial_objects() {
            self.updates.create(object, &mut self.outbox);
            while self.updates.in_flight >= CREATES_IN_FLIGHT {
                self.poll(Instant::now() + TICK)?;
            }
        }
        while self.updates.in_flight > 0 {
            self.poll(Instant::now() + TICK)?;
        }
        let abandoned = || BenchError("the measurement was canceled before its start".to_owned());
        self.messages.send(ThreadMessage::Ready).map_err(|_| abandoned())?;
        self.start = start.recv().map_err(|_| abandoned())?;
        self.measure()?;
        self.run_final_checks()?;
        self.measured.updates.merge(&self.updates.latencies);
        self.measured.pages.merge(&self.lists.latencies);
        self.measured.watch_delays.merge(&self.watches.delays);
        Ok(self.measured)
    }

    fn measure(&mut self) -> Result<(), BenchError> {
        let pace = Pace::new(self.start, self.scenario.updates_per_second);
        self.watches.pace = Some(pace);
        self.compactor.start_at(self.start);
        let mut next = 0;
        let mut next_sample = self.start + self.scenario.sample_interval();
        let end = self.start + self.scenario.duration;
        while Instant::now() < end {
            while pace.due(next) <= Instant::now() && self.updates.in_flight < IN_FLIGHT_MAX {
                self.updates.update(next, pace.due(next), &mut self.outbox);
                next += 1;
            }
            // `poll` does its own periodic work on the same schedule, and then resets `last_tick`.
            if self.last_tick.elapsed() >= TICK {
                self.lists.tick(self.updates.acknowledged, &mut self.outbox);
                self.compactor.tick(&mut self.outbox);
            }
            if Instant::now() >= next_sample {
                next_sample += self.scenario.sample_interval();
                self.sample();
            }
            let can_send = self.updates.in_flight < IN_FLIGHT_MAX;
            self.poll(if can_send { pace.due(next).min(end) } else { end })?;
        }
        Ok(())
    }

    /// Sends queued requests, and handles the responses that arrive. Returns no later than `until`.
    pub(super) fn poll(&mut self, until: Instant) -> Result<(), BenchError> {
        let now = Instant::now();
        if now - self.last_tick >= TICK {
            self.last_tick = now;
            self.reconnect(now);
            self.expire_requests(now);
            let connections =
                (0..self.members).map(|member| self.connection(ConnectionRole::Watches, member));
            let ready = connections.filter(|&connection| self.pool.is_ready(connection));
            let ready: Vec<usize> = ready.collect();
            self.watches.tick(&mut self.pool, &ready);
        }
        self.send_queued(now);
        let until = until.min(now + TICK);
        // The events are buffered first, because the pool stays borrowed during the callback.
        let mut events = Vec::new();
        let disconnects = self.pool.poll_with_disconnects(until, &mut |event, _| match event {
            Event::Message { token, body } => events.push((token, Ok(Some(body.to_vec())))),
            Event::Ended { token, result } => events.push((token, result.map(|()| None))),
        })?;
        events.into_iter().for_each(|(token, event)| self.handle_event(token, event));
        disconnects.iter().for_each(|disconnect| self.handle_disconnect(disconnect));
        Ok(())
    }

    fn connection(&self, role: ConnectionRole, member: usize) -> usize {
        role as usize * self.members + member
    }

    /// Sends each queued request to the next connected member. If no member is connected, the
    /// request stays queued.
    fn send_queued(&mut self, now: Instant) {
        for request in mem::take(&mut self.outbox.0) {
            let QueuedRequest { role, member, path, ref message, .. } = request;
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
                    let sent = InFlightCall { call: request.call, at: now, path };
                    self.calls.insert(self.next_token, sent);
                    self.next_token += 1;
                }
                // A status request for a member that is down is dropped.
                None if matches!(request.call, RequestPurpose::Status(_)) => {}
                None => self.outbox.0.push_back(request),
            }
        }
    }

    /// Tries to reopen closed connections.
    fn reconnect(&mut self, now: Instant) {
        if now - self.last_reconnect < RECONNECT_INTERVAL {
            return;
        }
        self.last_reconnect = now;
        for connection in 0..self.members * ConnectionRole::COUNT {
            if !self.pool.is_open(connection) {
                // An error means that the member is probably still down. This is retried later.
                drop(self.pool.reopen(connection));
            }
        }
    }

    /// Fails the requests that have had no response for [`REQUEST_TIMEOUT`].
    fn expire_requests(&mut self, now: Instant) {
        // Tokens increase with time, so the first call is the oldest.
        while let Some(oldest) = self.calls.first_entry()
            && now - oldest.get().at > REQUEST_TIMEOUT
        {
            let sent = oldest.remove();
            self.handle_failure(sent, format!("no response within {REQUEST_TIMEOUT:?}"));
        }
    }

    /// Handles a broken connection. The outcome of its in-flight calls is unknown.
    fn handle_disconnect(&mut self, disconnect: &Disconnect) {
        for &token in &disconnect.tokens {
            if token & WATCH_STREAM_BIT != 0 {
                self.watches.handle_stream_end(token);
            } else if let Some(sent) = self.calls.remove(&token) {
                self.handle_failure(sent, "the connection was closed".to_owned());
            }
        }
    }

    /// Handles a response message, or the completion of a call, which is `Ok(None)` or an error.
    fn handle_event(&mut self, token: u64, event: Result<Option<Vec<u8>>, CallFailure>) {
        let findings = &mut self.measured.findings;
        if token & WATCH_STREAM_BIT != 0 {
            match event {
                Ok(Some(body)) => self.watches.receive(token, &body, &mut self.updates, findings),
                Ok(None) => self.watches.handle_stream_end(token),
                Err(failure) => {
                    findings.add_error(format!("a watch stream ended: {failure}"));
                    self.watches.handle_stream_end(token);
                }
            }
            return;
        }
        // A call is removed when its response arrives, so it is already gone when its successful
        // completion follows.
        let Some(sent) = self.calls.remove(&token) else { return };
        let response = match event {
            Ok(Some(response)) => response,
            Ok(None) => {
                return self.handle_failure(sent, "the response contains no message".to_owned());
            }
            Err(failure) => return self.handle_failure(sent, failure.to_string()),
        };
        let outbox = &mut self.outbox;
        let histories = &mut self.watches.histories;
        match sent.call {
            RequestPurpose::Update(update) => {
                self.updates.handle_response(update, &response, histories, findings, outbox);
            }
            RequestPurpose::Lease(kind) => {
                self.updates.handle_lease_grant(kind, Some(&response), findings, outbox)
            }
            RequestPurpose::Page => self.lists.handle_response(&response, findings),
            RequestPurpose::CompactionClaim => {
                self.compactor.handle_response(&response, histories, findings, outbox)
            }
            RequestPurpose::Compaction => {}
            RequestPurpose::Status(member) => self.record_status(member, &response),
            RequestPurpose::Direct => self.direct_response = Some(Ok(response)),
        }
    }

    fn handle_failure(&mut self, sent: InFlightCall, reason: String) {
        let findings = &mut self.measured.findings;
        let method = sent.path.rsplit('/').next().unwrap_or_default();
        match sent.call {
            RequestPurpose::Update(update) => self.updates.handle_failure(&update),
            RequestPurpose::Lease(kind) => {
                self.updates.handle_lease_grant(kind, None, findings, &mut self.outbox)
            }
            RequestPurpose::Page => self.lists.handle_failure(),
            // A failed compaction needs no retry, because the next one also covers its revisions.
            RequestPurpose::CompactionClaim
            | RequestPurpose::Compaction
            | RequestPurpose::Status(_) => {}
            RequestPurpose::Direct => {
                self.direct_response = Some(Err(reason));
                return;
            }
        }
        findings.add_error(format!("{method}: {reason}"));
    }

    /// Reports the measurements since the previous sample, and requests the status of all members.
    fn sample(&mut self) {
        let interval = [
            ("update", mem::take(&mut self.updates.latencies), &mut self.measured.updates),
            ("list", mem::take(&mut self.lists.latencies), &mut self.measured.pages),
            ("watch", mem::take(&mut self.watches.delays), &mut self.measured.watch_delays),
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
        samples.into_iter().for_each(|(series, value)| self.send_sample(None, series, value));
        for member in 0..self.members {
            let request = framed(&StatusRequest::default());
            self.outbox.push_to_member(member, STATUS, request, RequestPurpose::Status(member));
        }
    }

    fn record_status(&mut self, member: usize, response: &[u8]) {
        if let Some(status) = self.measured.findings.decode::<StatusResponse>("a status", response)
        {
            let size = status.db_size as f64;
            let in_use = status.db_size_in_use as f64;
            self.send_sample(Some(member), series::DB_BYTES.to_owned(), size);
            self.send_sample(Some(member), series::DB_IN_USE_BYTES.to_owned(), in_use);
        }
    }

    fn send_sample(&self, member: Option<usize>, series: String, value: f64) {
        let at = self.start.elapsed();
        let system = self.system;
        let sample = Sample { at, system, member, series, value };
        // The receiver is dropped only if the whole run fails, and `run` reports that error.
        drop(self.messages.send(ThreadMessage::Sample(sample)));
    }

    /// Returns whether any update is waiting for its response.
    pub(super) fn has_updates_in_flight(&self) -> bool {
        self.updates.in_flight > 0
    }

    /// Returns the number of members in the system.
    pub(super) fn members(&self) -> usize {
        self.members
    }
}
