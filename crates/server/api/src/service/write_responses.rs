//! Reserves memory for the records that a write returns: previous values, and the ranges of a
//! transaction.
//!
//! The state machine reads these records while it applies the command. At that point, it can
//! neither wait for memory nor reject the command. So the response is measured before the command
//! is proposed, and its memory is reserved from the member's budget as a [`Grant`].
//!
//! A write whose response is probably small skips the measurement. Such an *unmeasured* write only
//! adds its worst-case response size to a bounded total.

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
use crate::shared::fair_scheduling::{
    INITIAL_GRANT_DIVISOR, LOW_MEMORY_READ_BYTES, ReadMemoryProfile,
};

/// A transaction that returns at most this many single records is measured only if memory is
/// scarce. Kubernetes and lock transactions return up to three.
const UNMEASURED_READS_MAX: usize = 4;

/// The worst-case sizes of all unmeasured responses may total at most half of the largest possible
/// grant.
const UNMEASURED_SHARE_DIVISOR: usize = 2;

/// A guard that adds the worst-case response size of an unmeasured write to the total, until the
/// guard is dropped.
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
    /// Admits a write transaction without measuring its response. Returns `None` if the caller must
    /// [reserve](Self::reserve_response) memory instead.
    pub(crate) fn try_unmeasured_txn(&self, request: &TxnRequest) -> Option<UnmeasuredWrite<'_>> {
        let reads = count_reads(request);
        if reads == 0 {
            return self.try_unmeasured(0);
        }
        // Compute upper bounds for the multi-key and the single-key operations, without accessing
        // the disk.
        let range_bytes =
            self.shared.keyspace.peek(|state| read::response_bytes_max(state, request));
        let single_key_bytes = self.record_bytes_max() * reads as u64;
        let estimate = if reads > UNMEASURED_READS_MAX {
            range_bytes.max(single_key_bytes)
        } else {
            range_bytes
        };
        let estimate_max = RESPONSE_BYTES_MAX
            .min(self.shared.handle.memory().largest_grant() / INITIAL_GRANT_DIVISOR);
        if estimate > estimate_max as u64 {
            None
        } else {
            self.try_unmeasured(range_bytes.max(single_key_bytes))
        }
    }

    /// Like [`try_unmeasured_txn`](Self::try_unmeasured_txn), for a put.
    pub(crate) fn try_unmeasured_put(&self, request: &PutRequest) -> Option<UnmeasuredWrite<'_>> {
        self.try_unmeasured(if request.prev_kv { self.record_bytes_max() } else { 0 })
    }

    /// Returns an upper bound on the size of one record: no record is larger than the database or
    /// than a request.
    fn record_bytes_max(&self) -> u64 {
        self.shared.keyspace.peek(Published::size).min(self.shared.options.request_bytes_max as u64)
    }

    /// Adds `bytes` to the total of unmeasured responses. Returns `None` if the total would be too
    /// large, or if memory is scarce.
    fn try_unmeasured(&self, bytes: u64) -> Option<UnmeasuredWrite<'_>> {
        let total = &self.shared.queues.unmeasured_bytes;
        let memory = self.shared.handle.memory();
        if bytes == 0 {
            return Some(UnmeasuredWrite { total, bytes });
        }
        let sum = total.fetch_add(bytes, Relaxed) + bytes;
        let guard = UnmeasuredWrite { total, bytes };
        let sum_max = (memory.largest_grant() / UNMEASURED_SHARE_DIVISOR) as u64;
        (sum <= sum_max && !memory.is_tight()).then_some(guard)
    }

    /// Measures a transaction's response, and reserves memory for it. Fails if the response would
    /// be too large.
    pub(crate) async fn reserve_response(
        &self,
        caller: &Caller,
        request: &TxnRequest,
    ) -> Result<Box<Grant>, Status> {
        let mut bytes = self.measure_response(caller, request).await?;
        if bytes > RESPONSE_BYTES_MAX {
            // This member may be lagging, so catch up and measure again before rejecting.
            self.shared.linearize().await?;
            bytes = self.measure_response(caller, request).await?;
        }
        match bytes {
            ..=LOW_MEMORY_READ_BYTES => Ok(Box::default()),
            // Reserve twice the size, because encoding copies the response.
            _ if bytes <= RESPONSE_BYTES_MAX => {
                self.shared.reserve_memory(Purpose::Transaction, 2 * bytes).await.map(Box::new)
            }
            _ => Err(error::response_too_large()),
        }
    }

    /// Like [`reserve_response`](Self::reserve_response), for the previous values that a put or a
    /// delete returns.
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
        let identity = self.shared.identify(caller).await?;
        let request = request.clone();
        let flow = self.shared.queues.flow(caller, identity.user());
        let measure = move |state: &Published, read_budget: ReadBudget| {
            // A caller without permission must not learn any sizes. The state machine will deny its
            // command.
            if permit::txn(state, identity.caller(), &request)?.is_err() {
                return Ok(Ok(Some(0)));
            }
            read::estimate_response_bytes(state, &request, read_budget).map(Ok)
        };
        Ok(self.shared.read_with_growing_budget(flow, ReadMemoryProfile::RANGE, measure).await?.0)
    }
}

/// Counts the operations in all branches that return records.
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
