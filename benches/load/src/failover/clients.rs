//! The clients of a failover round: one writer and one reader per member. They never retry a
//! request, and never switch to another member.

use std::time::{Duration, Instant};

use prost::Message;
use proto::etcdserverpb::{PutRequest, RangeRequest, StatusRequest, StatusResponse};

use super::history::RequestHistory;
use crate::pace::Pace;
use crate::pool::Pool;
use crate::request::{PUT, RANGE, STATUS, VALUE_BYTES};
use crate::wire::{BenchError, Event, framed};

/// The total request rate. The clients send in round-robin order, one per tick, and a client that
/// is still waiting for a response skips its tick.
pub(super) const PER_SECOND: u32 = 200;

/// Longer than the server's own request timeout of 7 s, so that the client sees the server's error.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// Each member's writer has an even client number, and its reader has the next one.
const CLIENTS_PER_MEMBER: usize = 2;

/// A surviving member is polled for its leader on every second tick, that is, every 10 ms.
const TICKS_PER_STATUS: usize = 2;

/// The token of a status request. Every other token encodes a client number and a request number.
const STATUS_TOKEN: u64 = u64::MAX;

/// The error for a request whose connection breaks. It contains no address, so that the counts of
/// different rounds can be added up.
const DISCONNECTED: &str = "the connection is lost";

/// Returns the key that a member's writer and reader use.
pub(super) fn key(member: usize) -> String {
    format!("failover/{member}")
}

/// All clients of a round. They share one connection per member.
pub(super) struct FailoverClients {
    pool: Pool,
    start: Instant,
    tick: usize,
    histories: Vec<RequestHistory>,
    /// The position of the member into which the fault is injected.
    victim: usize,
    /// The leader's member ID before the fault.
    leader: u64,
    status_in_flight: bool,
    new_leader: Option<Duration>,
}

impl FailoverClients {
    pub(super) fn connect(
        endpoints: &[String],
        victim: usize,
        leader: u64,
    ) -> Result<Self, BenchError> {
        Ok(Self {
            pool: Pool::open(endpoints, endpoints.len())?,
            start: Instant::now(),
            tick: 0,
            histories: vec![RequestHistory::default(); CLIENTS_PER_MEMBER * endpoints.len()],
            victim,
            leader,
            status_in_flight: false,
            new_leader: None,
        })
    }

    /// Returns the time since the workload started.
    pub(super) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Returns the time at which a surviving member first reported a new leader.
    pub(super) fn new_leader(&self) -> Option<Duration> {
        self.new_leader
    }

    /// Returns the histories of the clients of all members except the faulty one.
    pub(super) fn survivors(&self) -> impl Iterator<Item = &RequestHistory> {
        let members = self.histories.chunks(CLIENTS_PER_MEMBER).enumerate();
        members.filter(|(member, _)| *member != self.victim).flat_map(|(_, clients)| clients)
    }

    /// Returns the histories of a member's writer and reader.
    pub(super) fn of_member(&self, member: usize) -> &[RequestHistory] {
        &self.histories[CLIENTS_PER_MEMBER * member..][..CLIENTS_PER_MEMBER]
    }

    /// Sends the requests that are due, and then waits for a response or for the next tick.
    pub(super) fn step(&mut self) -> Result<(), BenchError> {
        let pace = Pace::new(self.start, PER_SECOND);
        let now = Instant::now();
        while pace.due(self.tick as u64) <= now {
            self.send(self.tick % self.histories.len());
            if self.tick.is_multiple_of(TICKS_PER_STATUS) {
                self.poll_leader();
            }
            self.tick += 1;
        }
        let mut ended = Vec::new();
        let mut statuses = Vec::new();
        let next = pace.due(self.tick as u64);
        let disconnects = self.pool.poll_with_disconnects(next, &mut |event, _| match event {
            Event::Message { token: STATUS_TOKEN, body } => {
                statuses.push(StatusResponse::decode(body));
            }
            Event::Message { .. } => {}
            Event::Ended { token, result } => {
                ended.push((token, result.map_err(|failure| failure.to_string())));
            }
        })?;
        let now = self.now();
        for status in statuses {
            let status =
                status.map_err(|error| BenchError(format!("malformed status: {error}")))?;
            if status.leader != 0 && status.leader != self.leader {
                self.new_leader.get_or_insert(now);
            }
        }
        let lost = disconnects.into_iter().flat_map(|disconnect| disconnect.tokens);
        ended.extend(lost.map(|token| (token, Err(DISCONNECTED.to_owned()))));
        for (token, result) in ended {
            if token == STATUS_TOKEN {
                // If this request failed, the next poll tries another member.
                self.status_in_flight = false;
            } else {
                self.histories[(token >> 32) as usize].finish_request(
                    token as u32 as usize,
                    now,
                    result,
                );
            }
        }
        Ok(())
    }

    fn send(&mut self, client: usize) {
        let member = client / CLIENTS_PER_MEMBER;
        let now = self.now();
        let history = &mut self.histories[client];
        if let Some(began) = history.in_flight_since() {
            if now - began < TIMEOUT {
                return;
            }
            history.finish_request(
                history.current_number(),
                now,
                Err(format!("no response within {TIMEOUT:?}")),
            );
        }
        let is_open = self.pool.is_open(member);
        // Once the faulty member's connection is closed, its clients stop.
        if !is_open && member == self.victim {
            return;
        }
        history.start_request(now);
        if !is_open && self.pool.reopen(member).is_err() {
            history.finish_request(history.current_number(), now, Err(DISCONNECTED.to_owned()));
            return;
        }
        let key = key(member).into();
        let (path, message) = if client.is_multiple_of(CLIENTS_PER_MEMBER) {
            let value = vec![b'v'; VALUE_BYTES].into();
            (PUT, framed(&PutRequest { key, value, ..PutRequest::default() }))
        } else {
            (RANGE, framed(&RangeRequest { key, ..RangeRequest::default() }))
        };
        let token = ((client as u64) << 32) | history.current_number() as u64;
        self.pool.streams(member).call(path, &message, token);
    }

    fn poll_leader(&mut self) {
        let members = self.pool.connections();
        let member = (self.victim + 1 + self.tick / TICKS_PER_STATUS % (members - 1)) % members;
        if self.new_leader.is_none() && !self.status_in_flight && self.pool.is_open(member) {
            let message = framed(&StatusRequest::default());
            self.pool.streams(member).call(STATUS, &message, STATUS_TOKEN);
            self.status_in_flight = true;
        }
    }
}
