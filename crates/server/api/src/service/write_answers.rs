//! Memory for the records in the answers to writes.
//!
//! The state machine reads these records while it applies the command, and cannot wait or refuse
//! then. So the answer is measured, and its memory is taken, before the command is proposed.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use budget::{Grant, Purpose};
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use services::Caller;
use state::read::{self, Allowance};
use state::{ANSWER_BYTES_MAX, Published, permit};
use tonic::Status;

use crate::error;
use crate::service::kv::Kv;
use crate::shared::fair_scheduling::{Collected, MODEST_FRACTION, SMALL_BYTES};

/// A transaction that answers with so few single records is measured only if memory is scarce.
/// Those of Kubernetes and of locks have up to three.
const FEW_READS: usize = 4;

/// The answers that were not measured can take at most this fraction of the largest grant.
const UNMEASURED_FRACTION: usize = 2;

/// Counts the largest possible answer of a write that was not measured, until this is dropped.
pub(crate) struct Unmeasured<'a> {
    all: &'a AtomicU64,
    bytes: u64,
}

impl Drop for Unmeasured<'_> {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.all.fetch_sub(self.bytes, Relaxed);
        }
    }
}

impl Kv {
    /// Admits a transaction that writes; `None` if it must [reserve](Self::reserve_answer) memory.
    pub(crate) fn unmeasured_txn(&self, request: &TxnRequest) -> Option<Unmeasured<'_>> {
        let reads = reads_of(request);
        if reads == 0 {
            return self.unmeasured(0);
        }
        let of_ranges = self.shared.handle.peek(|state| read::answer_bytes_max(state, request));
        let of_keys = self.record_bytes_max() * reads as u64;
        let likely = if reads > FEW_READS { of_ranges.max(of_keys) } else { of_ranges };
        let modest =
            ANSWER_BYTES_MAX.min(self.shared.handle.memory().largest_grant() / MODEST_FRACTION);
        if likely > modest as u64 { None } else { self.unmeasured(of_ranges.max(of_keys)) }
    }

    /// The same for a put.
    pub(crate) fn unmeasured_put(&self, request: &PutRequest) -> Option<Unmeasured<'_>> {
        self.unmeasured(if request.prev_kv { self.record_bytes_max() } else { 0 })
    }

    fn record_bytes_max(&self) -> u64 {
        self.shared.handle.peek(Published::size).min(self.shared.options.request_bytes_max as u64)
    }

    fn unmeasured(&self, bytes: u64) -> Option<Unmeasured<'_>> {
        let (all, memory) = (&self.shared.queues.unmeasured, self.shared.handle.memory());
        if bytes == 0 {
            return Some(Unmeasured { all, bytes });
        }
        let sum = all.fetch_add(bytes, Relaxed) + bytes;
        let counted = Unmeasured { all, bytes };
        let sum_max = (memory.largest_grant() / UNMEASURED_FRACTION) as u64;
        (sum <= sum_max && !memory.is_tight()).then_some(counted)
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
            self.shared.linearize().await?;
            bytes = self.measure_answer(caller, request).await?;
        }
        match bytes {
            ..=SMALL_BYTES => Ok(Box::default()),
            // The answer is copied when it is encoded.
            _ if bytes <= ANSWER_BYTES_MAX => {
                self.shared.take(Purpose::Transaction, 2 * bytes).await.map(Box::new)
            }
            _ => Err(error::answer_too_large()),
        }
    }

    /// Like [`reserve_answer`](Self::reserve_answer), for a put or a deletion.
    pub(crate) async fn reserve_previous(
        &self,
        caller: &Caller,
        request: Operation,
    ) -> Result<(Option<Unmeasured<'_>>, Option<Box<Grant>>), Status> {
        let success = vec![RequestOp { request: Some(request) }];
        let txn = TxnRequest { success, ..TxnRequest::default() };
        if let Some(unmeasured) = self.unmeasured_txn(&txn) {
            return Ok((Some(unmeasured), None));
        }
        Ok((None, Some(Box::pin(self.reserve_answer(caller, &txn)).await?)))
    }

    async fn measure_answer(&self, caller: &Caller, request: &TxnRequest) -> Result<usize, Status> {
        let (identity, request) = (self.shared.identify(caller).await?, request.clone());
        let flow = self.shared.queues.flow(caller, identity.user());
        let measure = move |state: &Published, allowance: Allowance| {
            // A caller without permission must not learn sizes. The state machine refuses it.
            if permit::txn(state, identity.caller(), &request)?.is_err() {
                return Ok(Ok(Some(0)));
            }
            read::answer_bytes(state, &request, allowance).map(Ok)
        };
        Ok(self.shared.collect(flow, Collected::RANGE, measure).await?.0)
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
