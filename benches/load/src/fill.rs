//! Writes the keys that loads need.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use fastrand::Rng;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

use crate::message::{Noise, Template, key};
use crate::outcome::{Meter, Outcome};
use crate::pool::Pool;
use crate::request::{PREFIX, TXN, put_of};
use crate::wire::{Broken, Event, Streams};

/// How many keys one transaction writes. Single puts would take much longer. etcd allows 128
/// operations in a transaction.
const BATCH: usize = 100;

/// How many transactions wait for a response at the same time.
const CLIENTS: usize = 32;

/// How long to wait for the next response before [`call_all`] fails.
const ANSWER_MAX: Duration = Duration::from_secs(120);

/// Writes the keys with the numbers `from..to`, with values of `value_bytes` bytes. The outcome
/// counts transactions of a hundred keys, not single keys.
///
/// # Errors
///
/// If a write fails.
pub(crate) fn fill(
    pool: &mut Pool,
    from: usize,
    to: usize,
    value_bytes: usize,
    pids: &[u32],
) -> Result<Outcome, Broken> {
    write(pool, (PREFIX, to - from), |at| from + at, value_bytes, pids)
}

/// Writes the first `keys` keys in a random order, which is the same in each run.
pub(crate) fn fill_shuffled(
    pool: &mut Pool,
    keys: usize,
    value_bytes: usize,
) -> Result<Outcome, Broken> {
    let mut order: Vec<usize> = (0..keys).collect();
    Rng::with_seed(1).shuffle(&mut order);
    write(pool, (PREFIX, keys), |at| order[at], value_bytes, &[])
}

/// Writes keys outside the range that loads use.
pub(crate) fn fill_others(
    pool: &mut Pool,
    keys: usize,
    value_bytes: usize,
) -> Result<Outcome, Broken> {
    write(pool, ("other/", keys), |at| at, value_bytes, &[])
}

/// Makes a number of calls, of which `open_max` wait for a response at a time, until one fails.
/// `call` receives the number of the call, and must use it as the token.
pub(crate) fn call_all(
    pool: &mut Pool,
    calls: usize,
    open_max: usize,
    mut call: impl FnMut(usize, &mut Streams),
) -> Result<Outcome, Broken> {
    let (mut numbers, mut open) = (0..calls, BTreeMap::new());
    let (mut outcome, mut progress) = (Outcome::default(), Instant::now());
    while outcome.answered < calls as u64 {
        for number in numbers.by_ref().take(open_max - open.len()) {
            open.insert(number as u64, Instant::now());
            call(number, pool.streams(number));
        }
        pool.turn(progress + ANSWER_MAX, &mut |event, _| {
            let Event::Ended { token, result } = event else { return };
            let asked = open.remove(&token).expect("a response belongs to a request");
            progress = Instant::now();
            match result {
                Ok(()) => outcome.note(progress - asked),
                Err(failure) => outcome.fail(failure.to_string()),
            }
        })?;
        outcome.require_success()?;
        if progress.elapsed() > ANSWER_MAX {
            return Err(Broken(format!("no response within {ANSWER_MAX:?}")));
        }
    }
    Ok(outcome)
}

/// Writes so many keys with a prefix. `number` returns the number of the key at each position.
fn write(
    pool: &mut Pool,
    (prefix, keys): (&str, usize),
    number: impl Fn(usize) -> usize,
    value_bytes: usize,
    pids: &[u32],
) -> Result<Outcome, Broken> {
    let meter = Meter::start(pids)?;
    let (mut txn, mut noise) = (template(prefix, BATCH, value_bytes), Noise::new(number(0) as u64));
    let written = call_all(pool, keys.div_ceil(BATCH), CLIENTS, |call, streams| {
        let left = call * BATCH..keys;
        if left.len() < BATCH {
            txn = template(prefix, left.len(), value_bytes);
        }
        streams.call(TXN, txn.fill(left.map(&number), &mut noise), call as u64);
    });
    let mut outcome = written.map_err(|reason| Broken(format!("writing keys: {reason}")))?;
    meter.stop(&mut outcome)?;
    Ok(outcome)
}

fn template(prefix: &str, len: usize, value_bytes: usize) -> Template {
    let put = PutRequest { key: key(prefix, 0).into(), ..put_of(value_bytes) };
    let put = RequestOp { request: Some(Request::RequestPut(put)) };
    let request = TxnRequest { success: vec![put; len], ..TxnRequest::default() };
    Template::new(TXN, &request, prefix)
}
