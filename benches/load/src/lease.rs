//! Keep-alives of leases.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};

use crate::closed::Amount;
use crate::fill::call_all;
use crate::message::number_of;
use crate::outcome::{Meter, Outcome};
use crate::pool::Pool;
use crate::wire::{Broken, Event, StreamId, Streams, framed};

pub(crate) const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Longer than any run, so that no lease expires.
const TTL_SECONDS: i64 = 3_600;

/// The ID of the first lease. The others follow.
pub(crate) const FIRST_ID: i64 = 1_000_000;

/// How many grants wait for a response at the same time.
const GRANTS: usize = 100;

/// How long to wait for the last responses.
const TAIL_MAX: Duration = Duration::from_secs(60);

/// Grants leases and keeps them alive. Each connection has an equal share of the leases, and one
/// stream for their keep-alives, like etcd's own client. [`Amount::clients`] is the number of
/// keep-alives that wait for a response at the same time.
///
/// # Errors
///
/// If a connection or a stream breaks, or a lease cannot be granted.
pub(crate) fn keep_alives(
    pool: &mut Pool,
    leases: usize,
    amount: Amount,
    pids: &[u32],
) -> Result<Outcome, Broken> {
    let mut keeping = Keeping::new(leases, pool.connections());
    grant_all(pool, leases)?;
    keeping.begin = Instant::now() + amount.warmup;
    keeping.end = keeping.begin + amount.measured;
    keeping.start(pool, amount.clients);
    keeping.pump(pool, keeping.begin)?;
    let meter = Meter::start(pids)?;
    keeping.pump(pool, keeping.end)?;
    meter.stop(&mut keeping.outcome)?;
    keeping.pump(pool, keeping.end + TAIL_MAX)?;
    Ok(keeping.outcome)
}

fn grant_all(pool: &mut Pool, leases: usize) -> Result<(), Broken> {
    let grant = |number: usize, streams: &mut Streams| {
        let request = LeaseGrantRequest { id: FIRST_ID + number as i64, ttl: TTL_SECONDS };
        streams.call(GRANT, &framed(&request), number as u64);
    };
    let granted = call_all(pool, leases, GRANTS, grant);
    granted.map(drop).map_err(|reason| Broken(format!("cannot grant a lease: {reason}")))
}

/// The leases of one connection.
#[derive(Debug)]
struct Keeper {
    stream: Option<StreamId>,
    /// An encoded keep-alive for each lease.
    requests: Vec<Vec<u8>>,
    /// The position of the next request.
    next: usize,
    /// When each request was sent that waits for a response. Responses have the order of requests.
    asked: VecDeque<Instant>,
}

#[derive(Debug)]
struct Keeping {
    keepers: Vec<Keeper>,
    begin: Instant,
    end: Instant,
    outcome: Outcome,
    broken: Option<Broken>,
}

impl Keeping {
    fn new(leases: usize, connections: usize) -> Self {
        assert!(leases >= connections, "{leases} leases are too few for {connections} connections");
        let request = |id: usize| framed(&LeaseKeepAliveRequest { id: FIRST_ID + id as i64 });
        let keeper = |first: usize| Keeper {
            stream: None,
            requests: (first..leases).step_by(connections).map(request).collect(),
            next: 0,
            asked: VecDeque::new(),
        };
        let (keepers, now) = ((0..connections).map(keeper).collect(), Instant::now());
        Self { keepers, begin: now, end: now, outcome: Outcome::default(), broken: None }
    }

    fn start(&mut self, pool: &mut Pool, at_a_time: usize) {
        let connections = self.keepers.len();
        // Each connection needs a first request. Its response causes the next one.
        for turn in 0..at_a_time.max(connections) {
            let n = turn % connections;
            self.keep(n, pool.streams(n));
        }
    }

    /// Sends a keep-alive for the next lease of a connection.
    fn keep(&mut self, n: usize, streams: &mut Streams) {
        let keeper = &mut self.keepers[n];
        let request = &keeper.requests[keeper.next];
        keeper.next = (keeper.next + 1) % keeper.requests.len();
        keeper.asked.push_back(Instant::now());
        match keeper.stream {
            Some(stream) => streams.send(stream, request),
            None => keeper.stream = Some(streams.open(KEEP_ALIVE, request, n as u64)),
        }
    }

    fn pump(&mut self, pool: &mut Pool, until: Instant) -> Result<(), Broken> {
        let waits = |keeper: &Keeper| !keeper.asked.is_empty();
        while Instant::now() < until && self.keepers.iter().any(waits) {
            pool.turn(until, &mut |event, streams| self.on(event, streams))?;
            self.broken.take().map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    fn on(&mut self, event: Event<'_>, streams: &mut Streams) {
        let (n, body) = match event {
            Event::Message { token, body } => (token as usize, body),
            Event::Ended { result, .. } => {
                self.broken = Some(Broken(format!("a keep-alive stream ended: {result:?}")));
                return;
            }
        };
        let now = Instant::now();
        let Some(asked) = self.keepers[n].asked.pop_front() else {
            return self.outcome.fail("a keep-alive response without a request".to_owned());
        };
        // The field is the TTL. It is 0 if the lease does not exist.
        if number_of(body, 3) == 0 {
            self.outcome.fail("a lease has expired".to_owned());
        } else if now >= self.begin && now <= self.end {
            self.outcome.note(now - asked);
        }
        if now < self.end {
            self.keep(n, streams);
        }
    }
}
