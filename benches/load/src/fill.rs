//! Writes the keys that loads need.

use std::ops::Range;
use std::time::{Duration, Instant};

use fastrand::Rng;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{RequestOp, TxnRequest};

use crate::message::{Noise, Template};
use crate::outcome::{Meter, Outcome};
use crate::pool::Pool;
use crate::request::{PREFIX, TXN, put_of};
use crate::wire::{Broken, Event, Streams};

/// How many keys one transaction writes. Single puts would take much longer. etcd allows 128
/// operations in a transaction.
const BATCH: usize = 100;

/// How many transactions wait for a response at the same time.
const CLIENTS: usize = 32;

/// How long to wait for the next response before filling fails.
const ANSWER_MAX: Duration = Duration::from_secs(120);

/// Writes the keys with the numbers `from..to`, with values of `value_bytes` bytes. The outcome
/// counts transactions of a hundred keys, not single keys.
///
/// # Errors
///
/// If a write fails.
pub fn fill(
    pool: &mut Pool,
    from: usize,
    to: usize,
    value_bytes: usize,
    pids: &[u32],
) -> Result<Outcome, Broken> {
    write(pool, from..to, Vec::new(), value_bytes, pids)
}

/// Writes the first `keys` keys in a random order, which is the same in each run.
pub(crate) fn fill_shuffled(
    pool: &mut Pool,
    keys: usize,
    value_bytes: usize,
) -> Result<Outcome, Broken> {
    let mut order: Vec<usize> = (0..keys).collect();
    Rng::with_seed(1).shuffle(&mut order);
    write(pool, 0..keys, order, value_bytes, &[])
}

fn write(
    pool: &mut Pool,
    Range { start: from, end: to }: Range<usize>,
    order: Vec<usize>,
    value_bytes: usize,
    pids: &[u32],
) -> Result<Outcome, Broken> {
    let meter = Meter::start(pids)?;
    let mut filling = Filling {
        next: from,
        to,
        order,
        value_bytes,
        template: template(BATCH, value_bytes),
        noise: Noise::new(from as u64),
        asked: vec![None; CLIENTS],
        outcome: Outcome::default(),
    };
    for n in 0..CLIENTS {
        filling.ask(n, pool.streams(n));
    }
    let mut progress = Instant::now();
    while filling.asked.iter().any(Option::is_some) {
        let answers = filling.outcome.latencies.len();
        pool.turn(progress + ANSWER_MAX, &mut |_, event, streams| filling.on(event, streams))?;
        if filling.outcome.latencies.len() > answers {
            progress = Instant::now();
        } else if progress.elapsed() > ANSWER_MAX {
            return Err(Broken(format!("writing keys: no response within {ANSWER_MAX:?}")));
        }
        if let Some(failure) = filling.outcome.failure {
            return Err(Broken(format!("writing keys: {failure}")));
        }
    }
    meter.stop(&mut filling.outcome)?;
    Ok(filling.outcome)
}

fn template(len: usize, value_bytes: usize) -> Template {
    let put = RequestOp { request: Some(Request::RequestPut(put_of(value_bytes))) };
    let request = TxnRequest { success: vec![put; len], ..TxnRequest::default() };
    Template::new(TXN, &request, PREFIX)
}

#[derive(Debug)]
struct Filling {
    next: usize,
    to: usize,
    /// The number of the key at each position. Empty if the keys ascend.
    order: Vec<usize>,
    value_bytes: usize,
    template: Template,
    noise: Noise,
    /// When each client sent the request that it waits for.
    asked: Vec<Option<Instant>>,
    outcome: Outcome,
}

impl Filling {
    fn ask(&mut self, n: usize, streams: &mut Streams) {
        let left = self.to - self.next;
        if left == 0 {
            return;
        }
        if left < BATCH {
            self.template = template(left, self.value_bytes);
        }
        self.asked[n] = Some(Instant::now());
        let path = self.template.path;
        let numbers = (self.next..).map(|at| self.order.get(at).copied().unwrap_or(at));
        let message = self.template.fill(numbers, &mut self.noise);
        streams.call(path, message, n as u64);
        self.next += left.min(BATCH);
    }

    fn on(&mut self, event: Event<'_>, streams: &mut Streams) {
        let Event::Ended { token, result } = event else { return };
        let n = token as usize;
        let asked = self.asked[n].take().expect("a response belongs to a request");
        match result {
            Ok(()) => self.outcome.note(asked.elapsed()),
            Err(failure) => return self.outcome.fail(failure.to_string()),
        }
        self.ask(n, streams);
    }
}
