//! A closed-loop workload that grants many leases, and sends keep-alives for them.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};

use crate::closed_loop::LoadParams;
use crate::fill::call_all;
use crate::message::varint_field;
use crate::outcome::{LoadOutcome, UsageMeter};
use crate::pool::Pool;
use crate::wire::{BenchError, Event, StreamId, Streams, framed};

pub(crate) const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Longer than any run, so that no lease expires.
const TTL_SECONDS: i64 = 3_600;

/// The ID of the first lease. The others have consecutive IDs.
pub(crate) const FIRST_ID: i64 = 1_000_000;

/// The number of lease grants in flight.
const GRANTS_IN_FLIGHT: usize = 100;

/// How long to wait for outstanding responses after the measurement window has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Grants leases and keeps them alive. The leases are divided evenly among the connections. Like
/// etcd's own client, each connection has one keep-alive stream. [`LoadParams::clients`] is the
/// number of keep-alives in flight.
///
/// # Errors
///
/// Fails if a connection or a stream breaks, or if a lease cannot be granted.
pub(crate) fn run_keep_alives(
    pool: &mut Pool,
    leases: usize,
    params: LoadParams,
    pids: &[u32],
) -> Result<LoadOutcome, BenchError> {
    let mut load = KeepAliveLoad::new(leases, pool.connections());
    grant_all(pool, leases)?;
    load.window_start = Instant::now() + params.warmup;
    load.window_end = load.window_start + params.measured;
    load.start(pool, params.clients);
    load.run_until(pool, load.window_start)?;
    let meter = UsageMeter::start(pids)?;
    load.run_until(pool, load.window_end)?;
    meter.stop(&mut load.outcome)?;
    load.run_until(pool, load.window_end + DRAIN_TIMEOUT)?;
    Ok(load.outcome)
}

fn grant_all(pool: &mut Pool, leases: usize) -> Result<(), BenchError> {
    let grant = |number: usize, streams: &mut Streams| {
        let request = LeaseGrantRequest { id: FIRST_ID + number as i64, ttl: TTL_SECONDS };
        streams.call(GRANT, &framed(&request), number as u64);
    };
    let granted = call_all(pool, leases, GRANTS_IN_FLIGHT, grant);
    granted.map(drop).map_err(|reason| BenchError(format!("cannot grant a lease: {reason}")))
}

/// The keep-alive stream of one connection, and its leases.
#[derive(Debug)]
struct KeepAliveStream {
    stream: Option<StreamId>,
    /// An encoded keep-alive request for each lease.
    requests: Vec<Vec<u8>>,
    /// The index of the next request to send.
    next: usize,
    /// The send time of each request in flight. Responses arrive in request order.
    sent_at: VecDeque<Instant>,
}

#[derive(Debug)]
struct KeepAliveLoad {
    lease_streams: Vec<KeepAliveStream>,
    window_start: Instant,
    window_end: Instant,
    outcome: LoadOutcome,
    error: Option<BenchError>,
}

impl KeepAliveLoad {
    fn new(leases: usize, connections: usize) -> Self {
        assert!(leases >= connections, "{leases} leases are too few for {connections} connections");
        let request = |id: usize| framed(&LeaseKeepAliveRequest { id: FIRST_ID + id as i64 });
        let state = |first: usize| KeepAliveStream {
            stream: None,
            requests: (first..leases).step_by(connections).map(request).collect(),
            next: 0,
            sent_at: VecDeque::new(),
        };
        let lease_streams = (0..connections).map(state).collect();
        let now = Instant::now();
        Self {
            lease_streams,
            window_start: now,
            window_end: now,
            outcome: LoadOutcome::default(),
            error: None,
        }
    }

    fn start(&mut self, pool: &mut Pool, in_flight: usize) {
        let connections = self.lease_streams.len();
        // Each connection needs at least one initial request, because only a response triggers the
        // next one.
        for request in 0..in_flight.max(connections) {
            let n = request % connections;
            self.send_keep_alive(n, pool.streams(n));
        }
    }

    /// Sends a keep-alive for the next lease of connection `n`.
    fn send_keep_alive(&mut self, n: usize, streams: &mut Streams) {
        let state = &mut self.lease_streams[n];
        let request = &state.requests[state.next];
        state.next = (state.next + 1) % state.requests.len();
        state.sent_at.push_back(Instant::now());
        match state.stream {
            Some(stream) => streams.send(stream, request),
            None => state.stream = Some(streams.open(KEEP_ALIVE, request, n as u64)),
        }
    }

    fn run_until(&mut self, pool: &mut Pool, until: Instant) -> Result<(), BenchError> {
        let has_in_flight = |state: &KeepAliveStream| !state.sent_at.is_empty();
        while Instant::now() < until && self.lease_streams.iter().any(has_in_flight) {
            pool.poll(until, &mut |event, streams| self.handle_event(event, streams))?;
            self.error.take().map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    fn handle_event(&mut self, event: Event<'_>, streams: &mut Streams) {
        let (n, body) = match event {
            Event::Message { token, body } => (token as usize, body),
            Event::Ended { result, .. } => {
                self.error = Some(BenchError(format!("a keep-alive stream ended: {result:?}")));
                return;
            }
        };
        let now = Instant::now();
        let Some(sent_at) = self.lease_streams[n].sent_at.pop_front() else {
            return self
                .outcome
                .record_failure("a keep-alive response without a request".to_owned());
        };
        // Field 3 is the TTL, which is 0 if the lease does not exist.
        if varint_field(body, 3) == 0 {
            self.outcome.record_failure("a lease has expired".to_owned());
        } else if now >= self.window_start && now <= self.window_end {
            self.outcome.record(now - sent_at);
        }
        if now < self.window_end {
            self.send_keep_alive(n, streams);
        }
    }
}
