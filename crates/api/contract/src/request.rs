//! Reserves memory for a request from the member's memory budget before its body is buffered.
//!
//! A [`Grant`] is an amount of memory taken from that budget, and a connection's *holder* is its
//! account there. The budget sets aside a *reserve* for small grants, so that small requests still
//! succeed when large ones have taken all other memory. An *unreserved* grant is one that may not
//! use the reserve.

use std::sync::atomic::Ordering;

use budget::{Grant, Memory, Purpose, SMALL_BYTES_MAX};
use futures_util::FutureExt;
use tokio::sync::SemaphorePermit;
use tonic::Status;

use crate::connection::{COUNTED_BYTES_MIN, ConnectionBudget};
use crate::status::exhausted;

/// A request is in memory twice: as received, and as the command built from it.
const COPIES_PER_REQUEST: usize = 2;

/// A connection may use the reserve only while its grants total less than this. Otherwise one
/// client with many small requests could exhaust the reserve.
const RESERVE_SHARE_BYTES_MAX: usize = 4 * SMALL_BYTES_MAX;

/// The most bytes of a request that can arrive while it waits for memory: the flow-control window
/// of its stream.
const WINDOW_BYTES: usize = 256 << 10;

/// The memory reserved for a request. Hold it until the request has completed.
#[derive(Debug)]
pub struct RequestGrant<'a> {
    budget: &'a ConnectionBudget,
    grant: Grant,
}

/// A guard that reserves a connection's capacity for a request that is still arriving. Drop it when
/// the whole request has arrived.
#[derive(Debug)]
pub struct Unfinished<'a> {
    budget: &'a ConnectionBudget,
    bytes: usize,
    /// Equal to `bytes` if the request's grant is unreserved, and 0 otherwise.
    unreserved_bytes: usize,
    _permit: SemaphorePermit<'a>,
}

impl<'a> RequestGrant<'a> {
    /// Reserves memory for a fully received request of this length. Returns `None` for a small
    /// request, which needs no grant.
    ///
    /// # Errors
    ///
    /// Returns an error if no memory becomes available within a few seconds.
    pub async fn for_whole(
        budget: &'a ConnectionBudget,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Option<Self>, Status> {
        let Some(memory) = memory_for_request(budget, bytes) else { return Ok(None) };
        if let Some(grant) = Self::try_take(budget, memory, purpose, bytes) {
            return Ok(Some(grant));
        }
        // Boxed, because waiting is rare and would otherwise enlarge the future of every request.
        Box::pin(wait_queued(budget, purpose, bytes, Self::take(budget, purpose, bytes))).await
    }

    /// Waits until both the connection and the member have capacity for a partially received
    /// request whose total length is `bytes`.
    ///
    /// # Errors
    ///
    /// Returns an error if too many requests are already waiting, or in the same cases as
    /// [`for_whole`](Self::for_whole).
    pub async fn for_unfinished(
        budget: &'a ConnectionBudget,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<(Unfinished<'a>, Option<Self>), Status> {
        let acquire = async move {
            let permit = budget.for_a_message(bytes).await?;
            let grant = Self::take(budget, purpose, bytes).await?;
            let is_unreserved =
                grant.as_ref().is_some_and(|acquired| acquired.grant.is_unreserved());
            let unreserved_bytes = if is_unreserved { bytes } else { 0 };
            if let Some(holder) = budget.holder() {
                holder.hold(bytes);
                holder.hold_unreserved(unreserved_bytes);
            }
            Ok::<_, Status>((
                Unfinished { budget, bytes, unreserved_bytes, _permit: permit },
                grant,
            ))
        };
        Box::pin(wait_queued(budget, purpose, bytes, acquire)).await
    }

    fn try_take(
        budget: &'a ConnectionBudget,
        memory: &Memory,
        purpose: Purpose,
        bytes: usize,
    ) -> Option<Self> {
        let bytes = bytes.saturating_mul(COPIES_PER_REQUEST);
        let grant = if may_use_reserve(budget) {
            memory.try_take(purpose, bytes)
        } else {
            memory.try_take_unreserved(purpose, bytes)
        };
        Some(Self::new(budget, grant.ok()?))
    }

    async fn take(
        budget: &'a ConnectionBudget,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Option<Self>, Status> {
        let Some(memory) = memory_for_request(budget, bytes) else { return Ok(None) };
        let bytes = bytes.saturating_mul(COPIES_PER_REQUEST);
        let grant = if may_use_reserve(budget) {
            memory.take(purpose, bytes).await
        } else {
            memory.take_unreserved(purpose, bytes).await
        };
        Ok(Some(Self::new(budget, grant.map_err(exhausted)?)))
    }

    fn new(budget: &'a ConnectionBudget, grant: Grant) -> Self {
        budget.granted_bytes.fetch_add(grant.bytes(), Ordering::Relaxed);
        Self { budget, grant }
    }
}

impl Drop for RequestGrant<'_> {
    fn drop(&mut self) {
        self.budget.granted_bytes.fetch_sub(self.grant.bytes(), Ordering::Relaxed);
    }
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        if let Some(holder) = self.budget.holder() {
            holder.release(self.bytes);
            holder.release_unreserved(self.unreserved_bytes);
        }
    }
}

/// Returns the memory budget that a request of this length is charged to, if any.
fn memory_for_request(budget: &ConnectionBudget, bytes: usize) -> Option<&Memory> {
    Some(budget.holder().filter(|_| bytes >= COUNTED_BYTES_MIN)?.memory())
}

fn may_use_reserve(budget: &ConnectionBudget) -> bool {
    budget.granted_bytes.load(Ordering::Relaxed) < RESERVE_SHARE_BYTES_MAX
}

/// Awaits `acquire`. If it is not immediately ready, also charges the budget for the bytes that the
/// client can send during the wait.
async fn wait_queued<T>(
    budget: &ConnectionBudget,
    purpose: Purpose,
    bytes: usize,
    acquire: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let mut acquire = std::pin::pin!(acquire);
    if let Some(acquired) = acquire.as_mut().now_or_never() {
        return acquired;
    }
    let holder = budget.holder().filter(|_| bytes >= COUNTED_BYTES_MIN);
    let window = holder.map(|holder| holder.queue(purpose, bytes.min(WINDOW_BYTES)));
    let _window = window.transpose().map_err(exhausted)?;
    acquire.await
}

#[cfg(test)]
mod tests {
    use budget::Reclaimer;
    use tonic::Code;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_with_many_requests_leaves_the_reserve_to_others() {
        const BYTES: usize = SMALL_BYTES_MAX / COPIES_PER_REQUEST;
        let memory = Memory::new(512 << 20);
        let reclaimer = Reclaimer::new(memory.clone());
        let [greedy, quiet] = [(); 2].map(|()| ConnectionBudget::within(reclaimer.holder()));
        let _all_memory = memory.charge(Purpose::Sorting, memory.largest_grant());
        let mut grants = Vec::new();
        let error = loop {
            match RequestGrant::for_whole(&greedy, Purpose::Request, BYTES).await {
                Ok(grant) => grants.push(grant),
                Err(status) => break status,
            }
        };
        assert_eq!(grants.len(), RESERVE_SHARE_BYTES_MAX / SMALL_BYTES_MAX);
        assert_eq!(error.code(), Code::ResourceExhausted);
        assert!(RequestGrant::for_unfinished(&quiet, Purpose::Request, BYTES).await.is_ok());
        drop(grants);
        assert_eq!(memory.used(Purpose::Request), 0);
    }
}
