//! Memory for the records in the answers to writes.
//!
//! The state machine reads these records while it applies the command, and cannot wait or refuse
//! then. So the answer is measured, and its memory is taken, before the command is proposed.

use budget::{Grant, Purpose};
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{RequestOp, TxnRequest};
use services::Caller;
use state::read::{self, Allowance};
use state::{ANSWER_BYTES_MAX, Published, permit};
use tonic::Status;

use crate::error;
use crate::service::Service;
use crate::turns::{Collected, MODEST_FRACTION, SMALL_BYTES};

/// A transaction that answers with so few single records is measured only if memory is scarce.
/// Those of Kubernetes and of locks have up to three.
const FEW_READS: usize = 4;

impl Service {
    /// Whether a transaction that writes must [reserve](Self::reserve_answer) memory.
    pub(crate) fn may_answer_much(&self, request: &TxnRequest) -> bool {
        let (reads, memory) = (reads_of(request), self.handle.memory());
        if reads == 0 {
            return false;
        }
        let (of_ranges, size) =
            self.handle.peek(|state| (read::answer_bytes_max(state, request), state.size()));
        let record = size.min(self.options.request_bytes_max as u64);
        let of_keys = if reads > FEW_READS { record * reads as u64 } else { 0 };
        let modest = ANSWER_BYTES_MAX.min(memory.largest_grant() / MODEST_FRACTION);
        of_ranges.max(of_keys) > modest as u64 || memory.is_tight()
    }

    /// Takes the memory for the answer to a transaction, or refuses it if that is too large.
    pub(crate) async fn reserve_answer(
        &self,
        caller: &Caller,
        request: &TxnRequest,
    ) -> Result<Box<Grant>, Status> {
        let mut bytes = self.measure_answer(caller, request).await?;
        if bytes > ANSWER_BYTES_MAX {
            // This member may have been behind.
            self.linearize().await?;
            bytes = self.measure_answer(caller, request).await?;
        }
        match bytes {
            ..=SMALL_BYTES => Ok(Box::default()),
            // The answer is copied when it is encoded.
            _ if bytes <= ANSWER_BYTES_MAX => {
                self.take(Purpose::Transaction, 2 * bytes).await.map(Box::new)
            }
            _ => Err(error::answer_too_large()),
        }
    }

    /// Like [`reserve_answer`](Self::reserve_answer), for a put or a deletion.
    pub(crate) async fn reserve_previous(
        &self,
        caller: &Caller,
        request: Operation,
    ) -> Result<Option<Box<Grant>>, Status> {
        let success = vec![RequestOp { request: Some(request) }];
        let txn = TxnRequest { success, ..TxnRequest::default() };
        if !self.may_answer_much(&txn) {
            return Ok(None);
        }
        Box::pin(self.reserve_answer(caller, &txn)).await.map(Some)
    }

    async fn measure_answer(&self, caller: &Caller, request: &TxnRequest) -> Result<usize, Status> {
        let (identity, request) = (self.identify(caller).await?, request.clone());
        let flow = self.queues.flow(caller, identity.user());
        let measure = move |state: &Published, allowance: Allowance| {
            // A caller without permission must not learn sizes. The state machine refuses it.
            if permit::txn(state, identity.caller(), &request)?.is_err() {
                return Ok(Ok(Some(0)));
            }
            read::answer_bytes(state, &request, allowance).map(Ok)
        };
        Ok(self.collect(flow, Collected::RANGE, measure).await?.0)
    }
}

/// The number of operations in all branches that answer with records.
fn reads_of(txn: &TxnRequest) -> usize {
    let count = |op: &RequestOp| match &op.request {
        Some(Operation::RequestDeleteRange(delete)) => usize::from(delete.prev_kv),
        Some(Operation::RequestPut(put)) => usize::from(put.prev_kv),
        Some(Operation::RequestRange(range)) => usize::from(!range.count_only),
        Some(Operation::RequestTxn(txn)) => reads_of(txn),
        None => 0,
    };
    txn.success.iter().chain(&txn.failure).map(count).sum()
}
