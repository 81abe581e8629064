//! Takes the memory for a request from the member's budget, before its body is stored.

use std::sync::atomic::Ordering;

use budget::{Grant, Memory, Purpose, SMALL_BYTES_MAX};
use futures_util::FutureExt;
use tokio::sync::SemaphorePermit;
use tonic::Status;

use crate::connection::{COUNTED_BYTES_MIN, ConnectionBudget};
use crate::status::exhausted;

/// A request is in memory twice: as it has arrived, and as the command that is made of it.
const COPIES: usize = 2;

/// The requests of a connection use the reserve for small grants up to this sum, so that one
/// client with many small requests leaves the reserve to the others.
const RESERVED_BYTES_MAX: usize = 4 * SMALL_BYTES_MAX;

/// The most bytes of a request that arrive while it waits: the flow-control window of its stream.
const WINDOW_BYTES: usize = 256 << 10;

/// The memory of a request. Keep it until the request is answered.
#[derive(Debug)]
pub struct RequestGrant<'a> {
    budget: &'a ConnectionBudget,
    grant: Grant,
}

/// Room in a connection for a request that is still arriving. Drop it when the request is complete.
#[derive(Debug)]
pub struct Unfinished<'a> {
    budget: &'a ConnectionBudget,
    bytes: usize,
    /// The same bytes if their grant is unreserved, or else 0.
    unreserved: usize,
    _permit: SemaphorePermit<'a>,
}

impl<'a> RequestGrant<'a> {
    /// Takes the memory for a request of this length that has arrived. A short one needs none.
    ///
    /// # Errors
    ///
    /// When the member has no memory for it within some seconds.
    pub async fn for_whole(
        budget: &'a ConnectionBudget,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Option<Self>, Status> {
        let Some(memory) = memory_for_request(budget, bytes) else { return Ok(None) };
        if let Some(grant) = Self::try_take(budget, memory, purpose, bytes) {
            return Ok(Some(grant));
        }
        // Boxed, because it happens seldom and would enlarge the future of every request.
        Box::pin(wait_queued(budget, purpose, bytes, Self::take(budget, purpose, bytes))).await
    }

    /// Waits until the connection and the member have room for a request of this length, of which
    /// only the beginning has arrived.
    ///
    /// # Errors
    ///
    /// When too many requests wait already, or as [`for_whole`](Self::for_whole).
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
            let unreserved = if is_unreserved { bytes } else { 0 };
            if let Some(holder) = budget.holder() {
                holder.hold(bytes);
                holder.hold_unreserved(unreserved);
            }
            Ok::<_, Status>((Unfinished { budget, bytes, unreserved, _permit: permit }, grant))
        };
        Box::pin(wait_queued(budget, purpose, bytes, acquire)).await
    }

    fn try_take(
        budget: &'a ConnectionBudget,
        memory: &Memory,
        purpose: Purpose,
        bytes: usize,
    ) -> Option<Self> {
        let bytes = bytes.saturating_mul(COPIES);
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
        let bytes = bytes.saturating_mul(COPIES);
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
            holder.release_unreserved(self.unreserved);
        }
    }
}

/// The budget from which a request of this length draws, if any.
fn memory_for_request(budget: &ConnectionBudget, bytes: usize) -> Option<&Memory> {
    Some(budget.holder().filter(|_| bytes >= COUNTED_BYTES_MIN)?.memory())
}

fn may_use_reserve(budget: &ConnectionBudget) -> bool {
    budget.granted_bytes.load(Ordering::Relaxed) < RESERVED_BYTES_MAX
}

/// Runs `acquire`. If it has to wait, counts the bytes that the client can send meanwhile.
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
        const BYTES: usize = SMALL_BYTES_MAX / COPIES;
        let memory = Memory::new(512 << 20);
        let reclaimer = Reclaimer::new(memory.clone());
        let [greedy, quiet] = [(); 2].map(|()| ConnectionBudget::within(reclaimer.holder()));
        let _all = memory.charge(Purpose::Sorting, memory.largest_grant());
        let mut grants = Vec::new();
        let refused = loop {
            match RequestGrant::for_whole(&greedy, Purpose::Request, BYTES).await {
                Ok(grant) => grants.push(grant),
                Err(status) => break status,
            }
        };
        assert_eq!(grants.len(), RESERVED_BYTES_MAX / SMALL_BYTES_MAX);
        assert_eq!(refused.code(), Code::ResourceExhausted);
        assert!(RequestGrant::for_unfinished(&quiet, Purpose::Request, BYTES).await.is_ok());
        drop(grants);
        assert_eq!(memory.used(Purpose::Request), 0);
    }
}
