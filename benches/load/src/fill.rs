//! Fills a store with the keys that workloads need, using batched transactions.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use fastrand::Rng;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

use crate::message::{RandomText, RequestTemplate, key};
use crate::outcome::{LoadOutcome, UsageMeter};
use crate::pool::Pool;
use crate::request::{PREFIX, TXN, template_put};
use crate::wire::{BenchError, Event, Streams};

/// The number of keys per transaction. Individual puts would take much longer, and etcd allows at
/// most 128 operations in a transaction.
const BATCH: usize = 100;

/// The number of transactions in flight.
const CLIENTS: usize = 32;

/// How long to wait for the next response before [`call_all`] fails.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// Writes the keys numbered `from..to`, with values of `value_bytes` bytes. The returned outcome
/// counts transactions of 100 keys each, not individual keys.
///
/// # Errors
///
/// Fails if a write fails.
pub(crate) fn fill(
    pool: &mut Pool,
    from: usize,
    to: usize,
    value_bytes: usize,
    pids: &[u32],
) -> Result<LoadOutcome, BenchError> {
    write_keys(pool, (PREFIX, to - from), |at| from + at, value_bytes, pids)
}

/// Writes the first `keys` keys in a pseudorandom order that is the same in every run.
pub(crate) fn fill_shuffled(
    pool: &mut Pool,
    keys: usize,
    value_bytes: usize,
) -> Result<LoadOutcome, BenchError> {
    let mut order: Vec<usize> = (0..keys).collect();
    Rng::with_seed(1).shuffle(&mut order);
    write_keys(pool, (PREFIX, keys), |at| order[at], value_bytes, &[])
}

/// Writes keys outside the range that workloads use.
pub(crate) fn fill_others(
    pool: &mut Pool,
    keys: usize,
    value_bytes: usize,
) -> Result<LoadOutcome, BenchError> {
    write_keys(pool, ("other/", keys), |at| at, value_bytes, &[])
}

/// Makes `calls` calls, with at most `in_flight_max` in flight, and stops at the first failure.
/// `call` receives the number of each call, and must use it as the call's token.
pub(crate) fn call_all(
    pool: &mut Pool,
    calls: usize,
    in_flight_max: usize,
    mut call: impl FnMut(usize, &mut Streams),
) -> Result<LoadOutcome, BenchError> {
    let mut numbers = 0..calls;
    let mut in_flight = BTreeMap::new();
    let mut outcome = LoadOutcome::default();
    let mut progress = Instant::now();
    while outcome.responses < calls as u64 {
        for number in numbers.by_ref().take(in_flight_max - in_flight.len()) {
            in_flight.insert(number as u64, Instant::now());
            call(number, pool.streams(number));
        }
        pool.poll(progress + RESPONSE_TIMEOUT, &mut |event, _| {
            let Event::Ended { token, result } = event else { return };
            let sent_at = in_flight.remove(&token).expect("a response belongs to a request");
            progress = Instant::now();
            match result {
                Ok(()) => outcome.record(progress - sent_at),
                Err(failure) => outcome.record_failure(failure.to_string()),
            }
        })?;
        outcome.require_success()?;
        if progress.elapsed() > RESPONSE_TIMEOUT {
            return Err(BenchError(format!("no response within {RESPONSE_TIMEOUT:?}")));
        }
    }
    Ok(outcome)
}

/// Writes `keys` keys under `prefix`. `number` maps each position in the write order to a key
/// number.
fn write_keys(
    pool: &mut Pool,
    (prefix, keys): (&str, usize),
    number: impl Fn(usize) -> usize,
    value_bytes: usize,
    pids: &[u32],
) -> Result<LoadOutcome, BenchError> {
    let meter = UsageMeter::start(pids)?;
    let mut txn = template(prefix, BATCH, value_bytes);
    let mut noise = RandomText::new(number(0) as u64);
    let written = call_all(pool, keys.div_ceil(BATCH), CLIENTS, |call, streams| {
        let left = call * BATCH..keys;
        if left.len() < BATCH {
            txn = template(prefix, left.len(), value_bytes);
        }
        streams.call(TXN, txn.fill(left.map(&number), &mut noise), call as u64);
    });
    let mut outcome = written.map_err(|reason| BenchError(format!("writing keys: {reason}")))?;
    meter.stop(&mut outcome)?;
    Ok(outcome)
}

fn template(prefix: &str, len: usize, value_bytes: usize) -> RequestTemplate {
    let put = PutRequest { key: key(prefix, 0).into(), ..template_put(value_bytes) };
    let put = RequestOp { request: Some(Request::RequestPut(put)) };
    let request = TxnRequest { success: vec![put; len], ..TxnRequest::default() };
    RequestTemplate::new(TXN, &request, prefix)
}
