//! The sequential specification for the linearizability search: a keyspace without revisions, in
//! which keys have values and can be attached to leases.
//!
//! A comparison with a revision can have either result, unless the key is missing. If the client
//! saw the response, the result is known. Otherwise the search tries both. Versions are not tracked
//! either, because they count overwritten values that no client may have seen.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use proto::mvccpb::KeyValue;
use proto::spliced::{
    DeleteRangeResponse, PutResponse, RangeResponse, Response, ResponseOp, TxnResponse,
};
use state::Refusal;

use super::ClientCall;

/// The maximum number of branch combinations in a transaction. It contains at most 13 transactions,
/// counting itself, and the comparisons of each may succeed or fail.
const COMBINATIONS_MAX: usize = 1 << 13;

/// The first revision that a key can have.
const FIRST_REVISION: i64 = 2;

/// A client request that reads or changes keys or leases.
#[derive(Clone, Debug)]
pub(crate) enum Operation {
    Grant(i64),
    Keys(Request),
    Revoke(i64),
}

/// The outcome of a call, as far as the client knows it.
#[derive(Clone, Debug)]
pub(crate) enum CallOutcome {
    Response(Response),
    Done,
    /// The request was rejected and never executed.
    Rejected,
    Unknown,
    Refused(Refusal),
}

/// The value and the lease of each key, and the leases that exist.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyspaceState {
    keys: BTreeMap<Bytes, StoredValue>,
    leases: BTreeSet<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct StoredValue {
    value: Bytes,
    lease: i64,
}

/// Why executing a request in a state did not succeed with the observed response.
enum Divergence {
    Refused(Refusal),
    /// The response differs from the state in this many details.
    Mismatches(usize),
}

/// The assumed results of the comparisons in a transaction that cannot be evaluated. The search
/// tries all combinations.
#[derive(Default)]
struct BranchChoices {
    chosen: Vec<bool>,
    next: usize,
}

impl BranchChoices {
    fn next_choice(&mut self) -> bool {
        if self.next == self.chosen.len() {
            self.chosen.push(false);
        }
        self.next += 1;
        self.chosen[self.next - 1]
    }

    /// Moves to the next combination. Returns `false` if there is none.
    fn advance(&mut self) -> bool {
        self.next = 0;
        // Count in binary: the last `false` becomes `true`, and the choices after it start over.
        while self.chosen.pop_if(|choice| *choice).is_some() {}
        match self.chosen.last_mut() {
            Some(choice) => *choice = true,
            None => return false,
        }
        true
    }
}

impl KeyspaceState {
    pub(super) fn leases(&self) -> impl Iterator<Item = i64> {
        self.leases.iter().copied()
    }

    /// Returns the states to which the operation can lead, given the outcome that the client saw.
    /// If that outcome is impossible, the error is the number of mismatches.
    pub(super) fn successors(
        &self,
        operation: &Operation,
        outcome: &CallOutcome,
    ) -> Result<Vec<Self>, usize> {
        let mut choices = BranchChoices::default();
        let mut found = Vec::new();
        let mut best = usize::MAX;
        for _ in 0..COMBINATIONS_MAX {
            let mut now = self.clone();
            let done = now.run(operation, outcome, &mut choices);
            match (done, outcome) {
                (Ok(()), CallOutcome::Response(_) | CallOutcome::Done | CallOutcome::Unknown) => {
                    found.push(now)
                }
                // The request is refused and changes nothing, but the client does not know that.
                (Err(Divergence::Refused(_)), CallOutcome::Unknown) => found.push(self.clone()),
                (Err(Divergence::Refused(why)), CallOutcome::Refused(outcome))
                    if why == *outcome =>
                {
                    found.push(self.clone());
                }
                // The search does not know which revisions can be read.
                (_, CallOutcome::Refused(Refusal::Compacted | Refusal::Future))
                    if operation.has_revision() =>
                {
                    found.push(self.clone());
                }
                (Err(Divergence::Mismatches(mismatches)), _) => best = best.min(mismatches),
                _ => best = best.min(1),
            }
            if !choices.advance() {
                break;
            }
        }
        found.sort_unstable();
        found.dedup();
        if found.is_empty() { Err(best) } else { Ok(found) }
    }

    fn run(
        &mut self,
        operation: &Operation,
        outcome: &CallOutcome,
        choices: &mut BranchChoices,
    ) -> Result<(), Divergence> {
        match operation {
            Operation::Grant(lease) if !self.leases.insert(*lease) => {
                Err(Divergence::Refused(Refusal::LeaseExists))
            }
            Operation::Revoke(lease) if !self.leases.remove(lease) => {
                Err(Divergence::Refused(Refusal::LeaseNotFound))
            }
            Operation::Revoke(lease) => {
                self.keys.retain(|_, stored| stored.lease != *lease);
                Ok(())
            }
            Operation::Grant(_) => Ok(()),
            Operation::Keys(request) => {
                let response = match outcome {
                    CallOutcome::Response(response) => Some(response),
                    _ => None,
                };
                let before = self.clone();
                self.execute(&before, (request, response), choices)
            }
        }
    }

    /// Executes one operation. Comparisons, and the checks of puts, use the state before the whole
    /// request.
    fn execute(
        &mut self,
        before: &Self,
        (request, response): (&Request, Option<&Response>),
        choices: &mut BranchChoices,
    ) -> Result<(), Divergence> {
        match (request, response) {
            (Request::RequestRange(op), Some(Response::ResponseRange(reply))) => {
                require_match(self.count_mismatches(op, reply))
            }
            (Request::RequestRange(_), None) => Ok(()),
            (Request::RequestPut(op), None) => self.put(before, op, None),
            (Request::RequestPut(op), Some(Response::ResponsePut(reply))) => {
                self.put(before, op, Some(reply))
            }
            (Request::RequestDeleteRange(op), None) => self.delete(op, None),
            (Request::RequestDeleteRange(op), Some(Response::ResponseDeleteRange(reply))) => {
                self.delete(op, Some(reply))
            }
            (Request::RequestTxn(op), None) => self.txn(before, (op, None), choices),
            (Request::RequestTxn(op), Some(Response::ResponseTxn(reply))) => {
                self.txn(before, (op, Some(reply)), choices)
            }
            _ => Err(Divergence::Mismatches(1)),
        }
    }

    fn txn(
        &mut self,
        before: &Self,
        (txn, reply): (&TxnRequest, Option<&TxnResponse>),
        choices: &mut BranchChoices,
    ) -> Result<(), Divergence> {
        let result = all(txn.compare.iter().map(|compare| before.evaluate(compare)));
        let succeeded = match (result, reply) {
            (Some(result), Some(reply)) if result != reply.succeeded => {
                return Err(Divergence::Mismatches(1));
            }
            // The state has no revisions, so only the response can decide comparisons with them.
            (_, Some(reply)) => reply.succeeded,
            (Some(result), None) => result,
            (None, None) => choices.next_choice(),
        };
        let branch = if succeeded { &txn.success } else { &txn.failure };
        if reply.is_some_and(|reply| reply.responses.len() != branch.len()) {
            return Err(Divergence::Mismatches(1));
        }
        for (nth, op) in branch.iter().enumerate() {
            let Some(request) = op.request.as_ref() else { return Err(Divergence::Mismatches(1)) };
            let observed = match reply.map(|reply| &reply.responses[nth]) {
                Some(ResponseOp { response: None }) => return Err(Divergence::Mismatches(1)),
                Some(ResponseOp { response }) => response.as_ref(),
                None => None,
            };
            self.execute(before, (request, observed), choices)?;
        }
        Ok(())
    }

    fn put(
        &mut self,
        before: &Self,
        request: &PutRequest,
        response: Option<&PutResponse>,
    ) -> Result<(), Divergence> {
        if request.lease != 0 && !before.leases.contains(&request.lease) {
            return Err(Divergence::Refused(Refusal::LeaseNotFound));
        }
        if (request.ignore_value || request.ignore_lease) && !before.keys.contains_key(&request.key)
        {
            return Err(Divergence::Refused(Refusal::KeyNotFound));
        }
        let previous = self.keys.get(&request.key).cloned();
        if let Some(response) = response {
            let previous = previous.as_ref().filter(|_| request.prev_kv);
            let response = response.prev_kv.as_ref().map(decode);
            let same = response.as_ref().map(|response| (&response.value, response.lease))
                == previous.map(|previous| (&previous.value, previous.lease));
            require_match(usize::from(!same))?;
        }
        let previous = previous.unwrap_or_default();
        let value = if request.ignore_value { previous.value } else { request.value.clone() };
        let lease = if request.ignore_lease { previous.lease } else { request.lease };
        self.keys.insert(request.key.clone(), StoredValue { value, lease });
        Ok(())
    }

    fn delete(
        &mut self,
        request: &DeleteRangeRequest,
        response: Option<&DeleteRangeResponse>,
    ) -> Result<(), Divergence> {
        let deleted: Vec<Bytes> =
            self.within(&request.key, &request.range_end).map(|(key, _)| key.clone()).collect();
        if let Some(response) = response {
            require_match(
                usize::try_from(response.deleted).unwrap_or(usize::MAX).abs_diff(deleted.len()),
            )?;
            let previous: Vec<KeyValue> = response.prev_kvs.iter().map(decode).collect();
            let expected = if request.prev_kv { deleted.len() } else { 0 };
            require_match(previous.len().abs_diff(expected))?;
            require_match(previous.iter().filter(|record| !self.contains_record(record)).count())?;
        }
        for key in deleted {
            self.keys.remove(&key);
        }
        Ok(())
    }

    /// Counts the details in which a range response differs from the state.
    fn count_mismatches(&self, request: &RangeRequest, response: &RangeResponse) -> usize {
        if request.revision > 0 {
            // A read at an old revision says nothing about the current state.
            return 0;
        }
        let live_keys: Vec<&Bytes> =
            self.within(&request.key, &request.range_end).map(|(key, _)| key).collect();
        let records: Vec<KeyValue> = response.kvs.iter().map(decode).collect();
        let wrong = records.iter().filter(|record| !self.matches_record(request, record)).count();
        let count = usize::try_from(response.count).unwrap_or(usize::MAX).abs_diff(live_keys.len());
        let mismatches = wrong + count;
        if request.count_only {
            return mismatches + records.len();
        }
        if is_filtered(request) {
            return mismatches;
        }
        let limit = limit(request);
        let missing = records.len().abs_diff(live_keys.len().min(limit));
        let more = response.more != (live_keys.len() > limit);
        mismatches
            + missing
            + usize::from(more)
            + usize::from(!is_sorted(request, &live_keys, &records))
    }

    fn matches_record(&self, request: &RangeRequest, record: &KeyValue) -> bool {
        if request.keys_only {
            return record.value.is_empty() && self.keys.contains_key(&record.key);
        }
        self.contains_record(record)
    }

    fn contains_record(&self, record: &KeyValue) -> bool {
        let stored = self.keys.get(&record.key);
        stored.is_some_and(|stored| stored.value == record.value && stored.lease == record.lease)
    }

    /// Whether a comparison succeeds; `None` if that depends on revisions or versions.
    fn evaluate(&self, compare: &Compare) -> Option<bool> {
        let mut found = self.within(&compare.key, &compare.range_end).map(|(_, stored)| stored);
        let Some(first) = found.next() else {
            return match compare.target_union.as_ref()? {
                TargetUnion::Value(_) => Some(false),
                TargetUnion::Version(operand)
                | TargetUnion::CreateRevision(operand)
                | TargetUnion::ModRevision(operand)
                | TargetUnion::Lease(operand) => Some(passes(compare, 0.cmp(operand))),
            };
        };
        all(std::iter::once(first).chain(found).map(|stored| stored.passes(compare)))
    }

    fn within(&self, key: &Bytes, end: &Bytes) -> impl Iterator<Item = (&Bytes, &StoredValue)> {
        let bounds = match &end[..] {
            [] => (Bound::Included(key), Bound::Included(key)),
            [0] => (Bound::Included(key), Bound::Unbounded),
            // A request's `range_end` may sort before its key. `BTreeMap::range` would panic,
            // whereas etcd finds no keys.
            _ => (Bound::Included(key), Bound::Excluded(end.max(key))),
        };
        self.keys.range::<Bytes, _>(bounds)
    }
}

impl StoredValue {
    fn passes(&self, compare: &Compare) -> Option<bool> {
        Some(passes(
            compare,
            match compare.target_union.as_ref()? {
                TargetUnion::Value(value) => self.value.cmp(value),
                TargetUnion::Lease(lease) => self.lease.cmp(lease),
                // A key that exists has at least version 1, and at least the first revision.
                TargetUnion::Version(operand) if *operand < 1 => Ordering::Greater,
                TargetUnion::CreateRevision(operand) | TargetUnion::ModRevision(operand)
                    if *operand < FIRST_REVISION =>
                {
                    Ordering::Greater
                }
                _ => return None,
            },
        ))
    }
}

impl Operation {
    /// Returns whether the operation can change the keyspace.
    pub(super) fn is_write(&self) -> bool {
        match self {
            Self::Grant(_) | Self::Revoke(_) => true,
            Self::Keys(request) => flatten(request).iter().any(|one| !is_read_or_txn(one)),
        }
    }

    /// Returns whether the operation reads at a specific revision, and so may be refused because of
    /// it.
    fn has_revision(&self) -> bool {
        let names = |one: &&Request| matches!(one, Request::RequestRange(it) if it.revision != 0);
        matches!(self, Self::Keys(request) if flatten(request).iter().any(names))
    }

    /// Returns whether the operation may set the key to this value. `None` stands for any value.
    fn may_put(&self, key: &Bytes, value: Option<&Bytes>) -> bool {
        let puts = |one: &Request| {
            matches!(one, Request::RequestPut(put) if put.key == *key
                && (put.ignore_value || value.is_none_or(|value| put.value == *value)))
        };
        matches!(self, Self::Keys(request) if flatten(request).into_iter().any(puts))
    }

    /// Returns whether the operation may delete the key.
    fn may_delete(&self, key: &Bytes) -> bool {
        let deletes = |one: &Request| match one {
            Request::RequestDeleteRange(it) => within(key, &it.key, &it.range_end),
            _ => false,
        };
        match self {
            Self::Grant(_) => false,
            Self::Keys(request) => flatten(request).into_iter().any(deletes),
            Self::Revoke(_) => true,
        }
    }
}

/// Returns whether the remaining operations could turn `state` into one that matches the range
/// response of `call`. It errs on the side of `true`.
pub(super) fn can_explain<'a, I>(
    state: &KeyspaceState,
    call: &ClientCall,
    remaining: impl Fn() -> I,
) -> bool
where
    I: Iterator<Item = &'a Operation>,
{
    let (
        Operation::Keys(Request::RequestRange(request)),
        CallOutcome::Response(Response::ResponseRange(response)),
    ) = (&call.operation, &call.outcome)
    else {
        return true;
    };
    if request.revision > 0 || request.count_only {
        return true;
    }
    let records: Vec<KeyValue> = response.kvs.iter().map(decode).collect();
    let can_appear = |record: &KeyValue| {
        let value = (!request.keys_only).then_some(&record.value);
        state.matches_record(request, record)
            || remaining().any(|one| one.may_put(&record.key, value))
    };
    let is_whole = !is_filtered(request) && records.len() <= limit(request) && !response.more;
    let can_vanish = |(key, stored): (&Bytes, &StoredValue)| {
        let is_returned = records.iter().any(|record| record.key == *key);
        is_returned || stored.lease != 0 || remaining().any(|one| one.may_delete(key))
            // A put may attach the key to a lease that then expires.
            || remaining().any(|one| one.may_put(key, None))
    };
    records.iter().all(can_appear)
        && (!is_whole || state.within(&request.key, &request.range_end).all(can_vanish))
}

/// The keys and leases that a call uses, as a bit set. There are fewer bits than keys and leases,
/// so some share a bit.
pub(super) struct Footprint {
    bits: u128,
    reads_only: bool,
}

impl Footprint {
    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        self.bits & other.bits != 0 && !(self.reads_only && other.reads_only)
    }
}

/// The number of bits for keys. The last one is shared by all further keys. Leases share the bits
/// above these.
const KEY_BITS: usize = 96;

/// Returns the footprint of each operation.
pub(super) fn footprints<'a>(calls: impl Iterator<Item = &'a Operation> + Clone) -> Vec<Footprint> {
    let requests = |operation: &'a Operation| match operation {
        Operation::Keys(request) => flatten(request),
        Operation::Grant(_) | Operation::Revoke(_) => Vec::new(),
    };
    let put = |request: &'a Request| match request {
        Request::RequestPut(put) => Some(&put.key),
        _ => None,
    };
    let keys: BTreeSet<&Bytes> = calls.clone().flat_map(requests).filter_map(put).collect();
    let interval = |start: &Bytes, end: &Bytes| {
        let touched = keys.iter().enumerate().filter(|(_, key)| within(key, start, end));
        touched.fold(0, |bits, (nth, _)| bits | 1_u128 << nth.min(KEY_BITS - 1))
    };
    let lease = |id: i64| 1_u128 << (KEY_BITS as u64 + id.unsigned_abs() % 32);
    let bits = |one: &Request| match one {
        Request::RequestRange(it) => interval(&it.key, &it.range_end),
        Request::RequestPut(it) if it.lease == 0 => interval(&it.key, &Bytes::new()),
        Request::RequestPut(it) => interval(&it.key, &Bytes::new()) | lease(it.lease),
        Request::RequestDeleteRange(it) => interval(&it.key, &it.range_end),
        Request::RequestTxn(it) => {
            let all = it.compare.iter().map(|one| interval(&one.key, &one.range_end));
            all.fold(0, |bits, one| bits | one)
        }
    };
    let touched = |operation: &'a Operation| Footprint {
        bits: match operation {
            Operation::Grant(id) => lease(*id),
            // Revoking a lease deletes all of its keys, which are not known here.
            Operation::Revoke(_) => u128::MAX,
            Operation::Keys(request) => {
                flatten(request).into_iter().fold(0, |all, one| all | bits(one))
            }
        },
        reads_only: !operation.is_write(),
    };
    calls.map(touched).collect()
}

/// Returns the request and all operations nested in it, from both branches.
fn flatten(request: &Request) -> Vec<&Request> {
    let mut found = Vec::new();
    let mut remaining = vec![request];
    while let Some(one) = remaining.pop() {
        found.push(one);
        if let Request::RequestTxn(txn) = one {
            let inner = txn.success.iter().chain(&txn.failure);
            remaining.extend(inner.filter_map(|op| op.request.as_ref()));
        }
    }
    found
}

fn is_read_or_txn(request: &Request) -> bool {
    matches!(request, Request::RequestRange(_) | Request::RequestTxn(_))
}

fn is_filtered(request: &RangeRequest) -> bool {
    let RangeRequest { min_mod_revision, max_mod_revision, .. } = request;
    let RangeRequest { min_create_revision, max_create_revision, .. } = request;
    [min_mod_revision, max_mod_revision, min_create_revision, max_create_revision]
        .into_iter()
        .any(|filter| *filter != 0)
}

fn limit(request: &RangeRequest) -> usize {
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
    // A single key has at most one record, so the limit does not apply.
    limit.filter(|_| !request.range_end.is_empty()).unwrap_or(usize::MAX)
}

/// Whether the records are in the right order. Sorted by key, they must be the first keys of the
/// range. With any other order, no key may appear twice.
fn is_sorted(request: &RangeRequest, live_keys: &[&Bytes], records: &[KeyValue]) -> bool {
    if request.sort_target() != SortTarget::Key {
        return records.iter().map(|record| &record.key).collect::<BTreeSet<_>>().len()
            == records.len();
    }
    let response = records.iter().map(|record| &record.key);
    if request.sort_order() == SortOrder::Descend {
        response.eq(live_keys.iter().copied().rev().take(records.len()))
    } else {
        response.eq(live_keys.iter().copied().take(records.len()))
    }
}

/// Computes a three-valued AND, in which `None` means unknown.
fn all(mut each: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let known = each.try_fold(Some(true), |known, one| match one {
        Some(false) => Err(()),
        Some(true) => Ok(known),
        None => Ok(None),
    });
    known.unwrap_or(Some(false))
}

fn passes(compare: &Compare, order: Ordering) -> bool {
    match compare.result() {
        CompareResult::Equal => order.is_eq(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
        CompareResult::NotEqual => order.is_ne(),
    }
}

fn require_match(mismatches: usize) -> Result<(), Divergence> {
    if mismatches == 0 { Ok(()) } else { Err(Divergence::Mismatches(mismatches)) }
}

fn decode(record: impl AsRef<[u8]>) -> KeyValue {
    KeyValue::decode(record.as_ref()).expect("the answer contains encoded key-values")
}

fn within(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ => key >= start && key < end,
    }
}
