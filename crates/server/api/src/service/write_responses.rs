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
use state::read::{self, ReadBudget};
use state::{Published, RESPONSE_BYTES_MAX, permit};
use tonic::Status;

use crate::error;
use crate::service::kv::KvService;
use crate::shared::fair_scheduling::{INITIAL_GRANT_DIVISOR, ReadMemoryProfile, SMALL_READ_BYTES};

/// A transaction that answers with so few single records is measured only if memory is scarce.
/// Those of Kubernetes and of locks have up to three.
const FEW_READS: usize = 4;

/// The answers that were not measured can take at most this fraction of the largest grant.
const UNMEASURED_DIVISOR: usize = 2;

/// Counts the largest possible answer of a write that was not measured, until this is dropped.
pub(crate) struct UnmeasuredWrite<'a> {
    total: &'a AtomicU64,
    bytes: u64,
}

impl Drop for UnmeasuredWrite<'_> {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.total.fetch_sub(self.bytes, Relaxed);
        }
    }
}

impl KvService {
    /// Admits a transaction that writes; `None` if it must [reserve](Self::reserve_response) memory.
    pub(crate) fn try_unmeasured_txn(&self, request: &TxnRequest) -> Option<UnmeasuredWrite<'_>> {
        let reads = count_reads(request);
        if reads == 0 {
            return self.try_unmeasured(0);
        }
        let range_bytes = self.shared.handle.peek(|state| read::response_bytes_max(state, request));
        let key_bytes = self.record_bytes_max() * reads as u64;
        let estimate = if reads > FEW_READS { range_bytes.max(key_bytes) } else { range_bytes };
        let estimate_max = RESPONSE_BYTES_MAX
            .min(self.shared.handle.memory().largest_grant() / INITIAL_GRANT_DIVISOR);
        if estimate > estimate_max as u64 {
            None
        } else {
            self.try_unmeasured(range_bytes.max(key_bytes))
        }
    }

    /// The same for a put.
    pub(crate) fn try_unmeasured_put(&self, request: &PutRequest) -> Option<UnmeasuredWrite<'_>> {
        self.try_unmeasured(if request.prev_kv { self.record_bytes_max() } else { 0 })
    }

    fn record_bytes_max(&self) -> u64 {
        self.shared.handle.peek(Published::size).min(self.shared.options.request_bytes_max as u64)
    }

    fn try_unmeasured(&self, bytes: u64) -> Option<UnmeasuredWrite<'_>> {
        let (total, memory) = (&self.shared.queues.unmeasured_bytes, self.shared.handle.memory());
        if bytes == 0 {
            return Some(UnmeasuredWrite { total, bytes });
        }
        let sum = total.fetch_add(bytes, Relaxed) + bytes;
        let guard = UnmeasuredWrite { total, bytes };
        let sum_max = (memory.largest_grant() / UNMEASURED_DIVISOR) as u64;
        (sum <= sum_max && !memory.is_tight()).then_some(guard)
    }

    /// Takes the memory for the answer to a transaction, or refuses it if that is too large.
    pub(crate) async fn reserve_response(
        &self,
        caller: &Caller,
        request: &TxnRequest,
    ) -> Result<Box<Grant>, Status> {
        let mut bytes = self.measure_response(caller, request).await?;
        if bytes > RESPONSE_BYTES_MAX {
            // This member may have been behind.
            self.shared.linearize().await?;
            bytes = self.measure_response(caller, request).await?;
        }
        match bytes {
            ..=SMALL_READ_BYTES => Ok(Box::default()),
            // The answer is copied when it is encoded.
            _ if bytes <= RESPONSE_BYTES_MAX => {
                self.shared.reserve_memory(Purpose::Transaction, 2 * bytes).await.map(Box::new)
            }
            _ => Err(error::response_too_large()),
        }
    }

    /// Like [`reserve_response`](Self::reserve_response), for a put or a deletion.
    pub(crate) async fn reserve_prev_kv(
        &self,
        caller: &Caller,
        request: Operation,
    ) -> Result<(Option<UnmeasuredWrite<'_>>, Option<Box<Grant>>), Status> {
        let success = vec![RequestOp { request: Some(request) }];
        let txn = TxnRequest { success, ..TxnRequest::default() };
        if let Some(unmeasured) = self.try_unmeasured_txn(&txn) {
            return Ok((Some(unmeasured), None));
        }
        Ok((None, Some(Box::pin(self.reserve_response(caller, &txn)).await?)))
    }

    async fn measure_response(
        &self,
        caller: &Caller,
        request: &TxnRequest,
    ) -> Result<usize, Status> {
        let (identity, request) = (self.shared.identify(caller).await?, request.clone());
        let flow = self.shared.queues.flow(caller, identity.user());
        let measure = move |state: &Published, allowance: ReadBudget| {
            // A caller without permission must not learn sizes. The state machine refuses it.
            if permit::txn(state, identity.caller(), &request)?.is_err() {
                return Ok(Ok(Some(0)));
            }
            read::estimate_response_bytes(state, &request, allowance).map(Ok)
        };
        Ok(self.shared.collect(flow, ReadMemoryProfile::RANGE, measure).await?.0)
    }
}

/// The number of operations in all branches that answer with records.
fn count_reads(txn: &TxnRequest) -> usize {
    let count = |op: &RequestOp| match &op.request {
        Some(Operation::RequestDeleteRange(delete)) => usize::from(delete.prev_kv),
        Some(Operation::RequestPut(put)) => usize::from(put.prev_kv),
        Some(Operation::RequestRange(range)) => usize::from(!range.count_only),
        Some(Operation::RequestTxn(txn)) => count_reads(txn),
        None => 0,
    };
    txn.success.iter().chain(&txn.failure).map(count).sum()
}
