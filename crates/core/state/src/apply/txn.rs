//! Executes transactions in three steps: evaluate all comparisons to choose the branches, check the
//! chosen operations, and then run them.
//!
//! A large transaction is written in several chunks, each with a continuation (`chunks.rs`).

use alloc::vec::Vec;
use core::mem;

use backend::{Fault, View};
use lease::Lessor;
use mvcc::{Interval, Reader};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{RangeRequest, RequestOp, ResponseHeader, TxnRequest};
use proto::spliced::{RangeResponse, Response, ResponseOp, TxnResponse};
use units::Revision;

use crate::Command;
use crate::apply::context::ApplyContext;
use crate::apply::keys::{check_put, check_put_in_view, current_revision};
use crate::outcome::Outcome;
use crate::queries::compare::all_hold;
use crate::queries::range::RangeQuery;
use crate::queries::response::{
    PREV_KV_FACTOR, PREV_KV_OVERHEAD, RESPONSE_BYTES_MAX, ResponseCollector,
};
use crate::records::limits::KeyChange;
use crate::refusal::{Refusal, header};

/// [`response_size_factor`] ignores a range whose limit is at most this. Lock clients read such
/// small ranges with every request.
const SMALL_RANGE_LIMIT: i64 = 16;

/// Returns whether a transaction only reads, and so need not go through the Raft log. A transaction
/// that contains a nested one always goes through the log, as in etcd.
#[must_use]
pub fn is_read_only(txn: &TxnRequest) -> bool {
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.all(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

/// Returns whether a read-only transaction accepts stale data, that is, all of its ranges are
/// serializable.
#[must_use]
pub fn is_serializable(txn: &TxnRequest) -> bool {
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.all(|op| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable))
}

impl ApplyContext<'_> {
    /// Executes a transaction that may write.
    pub(crate) fn apply_txn(
        &mut self,
        request: &TxnRequest,
    ) -> Result<Result<Outcome, Refusal>, Fault> {
        let reader = self.batch.reader();
        let plan = TxnPlan::choose(&reader, request)?;
        if let Err(refusal) = plan.check(&reader, Some(self.lessor))? {
            return Ok(Err(refusal));
        }
        if self.limits.has_quotas()
            && let Some(quota) = self.limits.exceeded_by(&reader, &plan.key_changes())?
        {
            return Ok(Ok(Outcome::OverQuota(quota.into())));
        }
        let mut response = plan.run(self, &plan, &mut 0)?;
        response.header = header(current_revision(&self.batch));
        Ok(Ok(Outcome::Txn(response)))
    }

    /// Executes the [continuation](TxnPlan::continuation) of an interrupted transaction. It is not
    /// checked again, because the earlier operations have already changed the state.
    pub(crate) fn finish_txn(&mut self, continuation: &TxnRequest) -> Result<(), Fault> {
        let plan = TxnPlan::choose(&self.batch.reader(), continuation)?;
        plan.run(self, &plan, &mut 0).map(drop)
    }

    /// Executes one operation other than a nested transaction. `continuation` builds a command that
    /// makes this operation's changes and all later ones.
    fn execute_op(
        &mut self,
        op: &RequestOp,
        continuation: &dyn Fn() -> Command,
    ) -> Result<Option<Response>, Fault> {
        Ok(match &op.request {
            Some(Request::RequestDeleteRange(request)) => {
                Some(Response::ResponseDeleteRange(self.delete_range(request, continuation)?))
            }
            Some(Request::RequestPut(request)) => {
                self.write_chunk_if_full(continuation)?;
                Some(Response::ResponsePut(self.put(request)?))
            }
            Some(Request::RequestRange(request)) => {
                self.batch.note_range();
                let collector = &mut self.collector;
                let reader = self.batch.reader();
                Some(Response::ResponseRange(read_checked_range(collector, &reader, request)?))
            }
            Some(Request::RequestTxn(_)) | None => None,
        })
    }
}

/// Executes a [read-only](is_read_only) transaction. Returns `None` if the response would exceed
/// `bytes_max`.
pub(crate) fn execute_read_only(
    reader: &Reader<'_>,
    request: &TxnRequest,
    bytes_max: usize,
) -> Result<Result<Option<TxnResponse>, Refusal>, Fault> {
    let plan = TxnPlan::choose(reader, request)?;
    if let Err(refusal) = plan.check(reader, None)? {
        return Ok(Err(refusal));
    }
    let mut responses = Vec::with_capacity(plan.ops.len());
    let mut collector = ResponseCollector::with_limit(bytes_max);
    for op in plan.ops {
        let Some(Request::RequestRange(request)) = &op.request else {
            return Ok(Err(Refusal::Unsupported));
        };
        let response = read_checked_range(&mut collector, reader, request)?;
        if collector == ResponseCollector::TooLarge {
            return Ok(Ok(None));
        }
        responses.push(response_op(Some(Response::ResponseRange(response))));
    }
    let header = header(reader.newest());
    Ok(Ok(Some(TxnResponse { header, succeeded: plan.succeeded, responses })))
}

/// Checks a transaction without executing it. Returns the operations that would run, in order, with
/// nested transactions flattened.
pub(crate) fn checked_operations<'a>(
    reader: &Reader<'_>,
    view: &dyn View,
    request: &'a TxnRequest,
) -> Result<Result<Vec<&'a RequestOp>, Refusal>, Fault> {
    let ops = TxnPlan::choose(reader, request)?.flatten();
    for op in &ops {
        let result = match &op.request {
            Some(Request::RequestRange(range)) => check_range(reader, range),
            Some(Request::RequestPut(put)) => check_put_in_view(reader, view, put)?,
            _ => Ok(()),
        };
        if let Err(refusal) = result {
            return Ok(Err(refusal));
        }
    }
    Ok(Ok(ops))
}

/// Returns an upper bound on the size of the response, as a multiple of the store's size. It covers
/// all branches, and ignores operations that read only a few records.
pub(crate) fn response_size_factor(txn: &TxnRequest) -> u64 {
    let op_factor = |op: &RequestOp| match &op.request {
        Some(Request::RequestDeleteRange(delete)) => {
            PREV_KV_FACTOR * u64::from(delete.prev_kv && !delete.range_end.is_empty())
        }
        Some(Request::RequestRange(range)) => {
            let is_small = range.count_only || (1..=SMALL_RANGE_LIMIT).contains(&range.limit);
            u64::from(!is_small && !range.range_end.is_empty())
        }
        Some(Request::RequestTxn(txn)) => response_size_factor(txn),
        Some(Request::RequestPut(_)) | None => 0,
    };
    txn.success.iter().chain(&txn.failure).map(op_factor).sum()
}

/// Estimates the size of a transaction's response. See
/// [`read::estimate_response_bytes`](crate::read::estimate_response_bytes).
pub(crate) fn estimate_response_bytes(
    reader: &Reader<'_>,
    txn: &TxnRequest,
) -> Result<usize, Fault> {
    // `measure` returns the number of records and their encoded size as its first two values.
    let measure = |range: &RangeRequest| match reader.resolve(Revision(range.revision)) {
        Ok(revision) if !range.count_only => RangeQuery::new(range).measure(reader, revision),
        Ok(_) | Err(_) => Ok((0, 0, false)),
    };
    let mut bytes = 0;
    for op in TxnPlan::choose(reader, txn)?.flatten() {
        match &op.request {
            Some(Request::RequestRange(range)) if bytes <= RESPONSE_BYTES_MAX => {
                bytes += measure(range)?.1;
            }
            Some(Request::RequestDeleteRange(delete)) => {
                if delete.prev_kv {
                    let key = delete.key.clone();
                    let range_end = delete.range_end.clone();
                    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
                    let (records, encoded, _) = measure(&range)?;
                    bytes += encoded + records * PREV_KV_OVERHEAD;
                }
                // Stop at the first delete: later operations may find fewer keys than this state
                // has, so measuring them would overestimate.
                break;
            }
            Some(Request::RequestPut(put)) if put.prev_kv => {
                bytes +=
                    measure(&RangeRequest { key: put.key.clone(), ..RangeRequest::default() })?.1;
            }
            _ => {}
        }
    }
    Ok(bytes)
}

/// The branches that a transaction and its nested transactions take. All comparisons use the state
/// before the transaction, so every branch is known before the first operation runs.
struct TxnPlan<'a> {
    succeeded: bool,
    ops: &'a [RequestOp],
    /// The plan of each nested transaction in `ops`, in order.
    nested: Vec<TxnPlan<'a>>,
}

impl<'a> TxnPlan<'a> {
    fn choose(reader: &Reader<'_>, txn: &'a TxnRequest) -> Result<Self, Fault> {
        let succeeded = all_hold(reader, &txn.compare)?;
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let mut nested = Vec::new();
        for op in ops {
            if let Some(Request::RequestTxn(txn)) = &op.request {
                nested.push(Self::choose(reader, txn)?);
            }
        }
        Ok(Self { succeeded, ops, nested })
    }

    /// Checks all operations up front, so that none can fail after an earlier one has written.
    fn check(
        &self,
        reader: &Reader<'_>,
        lessor: Option<&Lessor>,
    ) -> Result<Result<(), Refusal>, Fault> {
        let mut nested = self.nested.iter();
        for op in self.ops {
            let result = match (&op.request, lessor) {
                (Some(Request::RequestRange(range)), _) => check_range(reader, range),
                (Some(Request::RequestPut(put)), Some(lessor)) => check_put(reader, lessor, put)?,
                (Some(Request::RequestTxn(_)), _) => {
                    let plan = nested.next().expect("every nested transaction has a plan");
                    plan.check(reader, lessor)?
                }
                // Only a transaction without puts is checked without a lessor.
                (Some(Request::RequestDeleteRange(_) | Request::RequestPut(_)) | None, _) => Ok(()),
            };
            if result.is_err() {
                return Ok(result);
            }
        }
        Ok(Ok(()))
    }

    /// Returns the operations of this branch and its nested branches, in execution order.
    fn flatten(&self) -> Vec<&'a RequestOp> {
        let mut nested = self.nested.iter();
        let mut flat = Vec::new();
        for op in self.ops {
            if let Some(Request::RequestTxn(_)) = op.request {
                flat.extend(nested.next().expect("every nested transaction has a plan").flatten());
            } else {
                flat.push(op);
            }
        }
        flat
    }

    /// Returns the puts and deletes among the [flattened operations](Self::flatten).
    fn key_changes(&self) -> Vec<KeyChange<'a>> {
        let change = |op: &'a RequestOp| match op.request.as_ref()? {
            Request::RequestPut(put) => Some(KeyChange::Put(put)),
            Request::RequestDeleteRange(delete) => {
                Some(KeyChange::Delete(Interval::new(delete.key.clone(), delete.range_end.clone())))
            }
            Request::RequestRange(_) | Request::RequestTxn(_) => None,
        };
        self.flatten().into_iter().filter_map(change).collect()
    }

    /// Builds a command that makes the changes that remain after the first `ops_done` [flattened
    /// operations](Self::flatten).
    fn continuation(&self, ops_done: usize) -> Command {
        let is_write = |op: &&RequestOp| !matches!(op.request, Some(Request::RequestRange(_)));
        let success = self.flatten().into_iter().skip(ops_done).filter(is_write).cloned().collect();
        Command { txn: Some(TxnRequest { success, ..TxnRequest::default() }), ..Command::default() }
    }

    /// Executes the operations. `ops_done` counts how many [flattened operations](Self::flatten) of
    /// the `outermost` plan have run.
    fn run(
        &self,
        cx: &mut ApplyContext<'_>,
        outermost: &Self,
        ops_done: &mut usize,
    ) -> Result<TxnResponse, Fault> {
        let mut nested = self.nested.iter();
        let mut responses = Vec::with_capacity(self.ops.len());
        for op in self.ops {
            responses.push(response_op(if let Some(Request::RequestTxn(_)) = op.request {
                let plan = nested.next().expect("every nested transaction has a plan");
                Some(Response::ResponseTxn(plan.run(cx, outermost, ops_done)?))
            } else {
                let op_index = mem::replace(ops_done, *ops_done + 1);
                cx.execute_op(op, &|| outermost.continuation(op_index))?
            }));
        }
        // Only the outermost transaction has a revision in its header, as in etcd. `apply_txn` sets
        // it.
        let header = Some(ResponseHeader::default());
        Ok(TxnResponse { header, succeeded: self.succeeded, responses })
    }
}

/// Checks that the revision of a range can be read. Unlike in a standalone range, a negative
/// revision is taken literally, because etcd does the same.
fn check_range(reader: &Reader<'_>, request: &RangeRequest) -> Result<(), Refusal> {
    if request.revision == 0 {
        Ok(())
    } else if request.revision > reader.newest().0 {
        Err(Refusal::Future)
    } else if request.revision < reader.compacted().0 {
        Err(Refusal::Compacted)
    } else {
        Ok(())
    }
}

/// Reads a range that has passed [`check_range`].
fn read_checked_range(
    collector: &mut ResponseCollector,
    reader: &Reader<'_>,
    request: &RangeRequest,
) -> Result<RangeResponse, Fault> {
    let response = collector.range(reader, request)?;
    Ok(response.expect("the revision was checked, and a transaction cannot compact it"))
}

fn response_op(response: Option<Response>) -> ResponseOp {
    ResponseOp { response }
}
