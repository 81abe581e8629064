//! Executes read-only transactions, including nested ones.
//!
//! [`read::txn`] handles only flat transactions, because a member sends nested ones through the
//! Raft log. This module first evaluates all comparisons to select the branches, then reads their
//! ranges in one flat transaction, and finally nests the responses again. The response size limit
//! therefore applies to the transaction as a whole.

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse};
use services::{Status, recoded};
use state::{Fault, Published, RESPONSE_BYTES_MAX, check, read};

use crate::error::invalid_request_status;
use crate::store::ReadOnlyStore;

/// The default of `--max-txn-ops`. It also limits the depth of nested transactions.
const OPERATIONS_MAX: usize = 128;

pub(crate) async fn execute(
    store: &ReadOnlyStore,
    request: TxnRequest,
) -> Result<TxnResponse, Status> {
    check::txn(&request, OPERATIONS_MAX).map_err(invalid_request_status)?;
    if !is_read_only(&request) {
        return Err(store.read_only());
    }
    let reading = store.read(move |state| {
        let mut flat = TxnRequest::default();
        let skeleton = select_branches(state, request, &mut flat.success)?;
        Ok(read::txn(state, &flat)?.map(|ranges| (skeleton, ranges)))
    });
    let (mut response, ranges) = reading.await?;
    let ranges = ranges.ok_or_else(|| {
        let limit = RESPONSE_BYTES_MAX >> 20;
        Status::resource_exhausted(format!("the answer would be larger than {limit} MiB"))
    })?;
    fill_in_ranges(&mut response, &mut recoded::<TxnResponse>(&ranges)?.responses.into_iter());
    response.header = store.header();
    Ok(response)
}

/// Returns whether the transaction has no writes in any branch.
fn is_read_only(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|operation| match &operation.request {
        Some(Request::RequestRange(_)) => true,
        Some(Request::RequestTxn(nested)) => is_read_only(nested),
        Some(Request::RequestDeleteRange(_) | Request::RequestPut(_)) | None => false,
    })
}

/// Evaluates the comparisons against `state`, the read view of the store. Appends the range
/// requests of the selected branches to `ranges`, and returns a response with an empty slot for
/// each of them. Fails with a [`Fault`] on a disk or data error.
fn select_branches(
    state: &Published,
    txn: TxnRequest,
    ranges: &mut Vec<RequestOp>,
) -> Result<TxnResponse, Fault> {
    // A transaction without operations cannot be refused or exceed the response size limit.
    let comparisons = TxnRequest { compare: txn.compare, ..TxnRequest::default() };
    let succeeded = matches!(read::txn(state, &comparisons)?, Ok(Some(result)) if result.succeeded);
    let mut responses = Vec::new();
    for operation in if succeeded { txn.success } else { txn.failure } {
        let response = match operation.request {
            Some(Request::RequestTxn(nested)) => {
                Some(Response::ResponseTxn(select_branches(state, nested, ranges)?))
            }
            request => {
                ranges.push(RequestOp { request });
                None
            }
        };
        responses.push(ResponseOp { response });
    }
    // As in etcd, the header of a nested transaction is empty.
    Ok(TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
}

/// Moves the range responses into the slots that [`select_branches`] left empty.
fn fill_in_ranges(txn: &mut TxnResponse, ranges: &mut impl Iterator<Item = ResponseOp>) {
    for slot in &mut txn.responses {
        if let Some(Response::ResponseTxn(nested)) = &mut slot.response {
            fill_in_ranges(nested, ranges);
        } else {
            *slot = ranges.next().expect("the flat transaction has one response for each range");
        }
    }
}
