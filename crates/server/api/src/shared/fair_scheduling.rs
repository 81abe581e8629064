//! Schedules client reads, proposals and logins fairly, and keeps them within the member's memory
//! budget.
//!
//! A request needs a [`QueuePermit`] to run, for which it may have to wait in a fair queue. A
//! [`ClientFlow`] identifies the client in that queue. A read also needs a [`Grant`], a memory
//! reservation that is released on drop.
//!
//! A response's size is unknown until it has been read. So a read first runs as a *short read*,
//! whose [`ReadBudget`] allows few keys and little memory. If that is not enough, it restarts as a
//! *long read*, with no key limit, and with more memory on each further attempt.
//!
//! A read acquires its permit before its memory, so that queued reads hold no memory. The exception
//! is a long read that had to wait for memory: it keeps that memory, and queues again for a permit.
//!
//! Each read is a closure that runs on [`Published`], an immutable view of the applied state. It
//! can fail with a [`Refusal`] (the request is rejected) or a [`Fault`] (a disk or data error). A
//! proposal returns the command's result as a [`Outcome`].

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use budget::{Exhausted, Grant, Purpose};
use futures_util::FutureExt;
use futures_util::future::Either;
use prost::Message;
use scheduler::fair::ClientFlow;
use services::Caller;
use state::read::ReadBudget;
use state::{Command, Fault, Outcome, Published, RESPONSE_BYTES_MAX, Refusal};
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::admission::queues::{PROPOSAL_OVERHEAD_BYTES, QueuePermit};
use crate::error;
use crate::shared::ApiContext;

/// The maximum number of keys in a short read. Reading this many takes about a millisecond.
const SHORT_READ_KEYS_MAX: u64 = 4_096;

/// The maximum size of a short read. A page of 500 Kubernetes objects is usually smaller.
const SHORT_READ_BYTES_MAX: usize = 4 << 20;

/// The size of a short read when memory is scarce. The memory budget keeps a reserve for small
/// grants. This size is half of the largest small grant, so that a read that needs two copies of
/// its records can still use the reserve.
pub(crate) const LOW_MEMORY_READ_BYTES: usize = budget::SMALL_BYTES_MAX / 2;

/// While its response size is unknown, a request is assumed to need at most 1/64 of the largest
/// possible grant.
pub(crate) const INITIAL_GRANT_DIVISOR: usize = 64;

/// The byte budget for a long read's first attempt. It equals a connection's limit on unsent bytes.
///
/// If a key-ordered range is larger, its remaining records are read while the response is sent.
/// That costs a second lookup of each remaining key's latest version.
const LONG_READ_BYTES: usize = 32 << 20;

/// The factor by which the memory of a long read grows with each attempt. Because the growth is
/// geometric, all failed attempts together take at most about as long as the last attempt.
const GROWTH_FACTOR: usize = 4;

/// A read leaves 1/8 of the largest possible grant unused, because other work always needs some
/// memory.
const HEADROOM_DIVISOR: usize = 8;

/// Slightly longer than the time for which the allocator retains freed memory.
const ALLOCATOR_PURGE_DELAY: Duration = Duration::from_millis(1_100);

/// Describes how a kind of read uses memory.
#[derive(Clone, Copy)]
pub(crate) struct ReadMemoryProfile {
    purpose: Purpose,
    /// How many copies of the records are in memory at once.
    copies: usize,
    /// The largest byte budget that this kind of read can use.
    bytes_max: usize,
}

impl ReadMemoryProfile {
    /// Records in key order, which are sent without being copied.
    pub(crate) const RANGE: Self =
        Self { purpose: Purpose::Answer, copies: 1, bytes_max: usize::MAX };
    /// Records that must be sorted by a field other than the key.
    pub(crate) const SORTED: Self = Self { purpose: Purpose::Sorting, copies: 2, ..Self::RANGE };
    /// The records that a read-only transaction returns.
    pub(crate) const TRANSACTION: Self =
        Self { purpose: Purpose::Transaction, copies: 2, bytes_max: RESPONSE_BYTES_MAX };
    /// Nodes of the v2 store, and their JSON encoding.
    pub(crate) const V2_LISTING: Self = Self { copies: 2, ..Self::RANGE };
}

/// The queue permit and the memory for one read attempt.
struct ReadAdmission {
    permit: QueuePermit,
    grant: Grant,
    read_budget: ReadBudget,
}

impl ApiContext {
    /// Like [`propose`](Self::propose), but waits in the caller's fair queue if too many bytes of
    /// proposals are in flight.
    pub(crate) fn propose_fairly(
        &self,
        caller: &Caller,
        command: Command,
    ) -> impl Future<Output = Result<Outcome, Status>> + Send {
        let bytes = match usize::try_from(state::cost(&command)) {
            Ok(0) | Err(_) => command.encoded_len(),
            Ok(stored_bytes) => stored_bytes,
        };
        let weight = PROPOSAL_OVERHEAD_BYTES + bytes;
        if let Some(permit) = self.queues.proposals.try_acquire(weight) {
            return Either::Left(self.propose_with_permit(permit, command));
        }
        let user = command.header.as_ref().map_or("", |header| header.username.as_str());
        let flow = self.queues.flow(caller, user);
        // Boxed, because this future contains the command.
        Either::Right(Box::pin(self.propose_queued(flow, weight, command)))
    }

    /// Like [`read`](Self::read), but first waits for a long-read permit.
    pub(crate) async fn read_fairly<T: Send + 'static>(
        &self,
        flow: ClientFlow,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<T, Status> {
        let permit = self.long_read_permit(flow).await?;
        self.read(move |state| {
            let _permit = permit;
            read(state)
        })
        .await
    }

    /// Like [`read_fairly`](Self::read_fairly), for a short read whose memory is already reserved.
    pub(crate) async fn read_chunk_fairly<T: Send + 'static>(
        &self,
        flow: ClientFlow,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<T, Status> {
        let permit = self.short_read_permit(flow).await?;
        self.read(move |state| {
            let _permit = permit;
            read(state)
        })
        .await
    }

    /// Runs `read` repeatedly, with a larger budget each time, until it returns `Some`. The caller
    /// should keep the returned grant until the response is counted against the connection's limit
    /// on unsent bytes.
    pub(crate) async fn read_with_growing_budget<T, F>(
        &self,
        flow: ClientFlow,
        profile: ReadMemoryProfile,
        read: F,
    ) -> Result<(T, Grant), Status>
    where
        T: Send + 'static,
        F: Fn(&Published, ReadBudget) -> Result<Result<Option<T>, Refusal>, Fault>,
        F: Send + Sync + 'static,
    {
        let read = Arc::new(read);
        let mut admission = self.admit_short(flow, profile).await?;
        loop {
            let read = Arc::clone(&read);
            let current_budget = admission.read_budget;
            let attempt = self.read_admitted(admission, move |state| read(state, current_budget));
            if let (Some(result), grant) = attempt.await? {
                return Ok((result, grant));
            }
            admission = self.admit_long(flow, profile, current_budget).await?;
        }
    }

    /// Runs a short read that needs no retry, because `read` stops at the byte limit that it
    /// receives.
    pub(crate) async fn read_short<T: Send + 'static>(
        &self,
        flow: ClientFlow,
        read: impl FnOnce(&Published, usize) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<(T, Grant), Status> {
        let admission = self.admit_short(flow, ReadMemoryProfile::RANGE).await?;
        let bytes = admission.read_budget.bytes;
        self.read_admitted(admission, move |state| read(state, bytes)).await
    }

    /// Reserves memory for a long read that holds a permit. If the read has to wait for memory, it
    /// releases the permit meanwhile.
    pub(crate) async fn reserve_for_long_read(
        &self,
        flow: ClientFlow,
        permit: QueuePermit,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<(QueuePermit, Grant), Status> {
        if let Ok(grant) = self.handle.memory().try_take(purpose, bytes) {
            return Ok((permit, grant));
        }
        drop(permit);
        let grant = self.reserve_memory(purpose, bytes).await?;
        Ok((self.long_read_permit(flow).await?, grant))
    }

    /// Waits for a long-read permit.
    pub(crate) async fn long_read_permit(&self, flow: ClientFlow) -> Result<QueuePermit, Status> {
        self.queues.long_reads.acquire(flow, 1).await.ok_or_else(too_many_reads)
    }

    /// Waits for a permit to hash a password. The user name is not verified yet, so it does not
    /// determine the caller's queue.
    pub(crate) async fn login_permit(&self, caller: &Caller) -> Result<QueuePermit, Status> {
        self.queues.logins.acquire(self.queues.flow(caller, ""), 1).await.ok_or_else(error::busy)
    }

    /// Waits for memory from the member's budget.
    pub(crate) async fn reserve_memory(
        &self,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Grant, Status> {
        self.handle.memory().take(purpose, bytes).await.map_err(services::exhausted)
    }

    #[inline]
    fn propose_with_permit(
        &self,
        permit: QueuePermit,
        command: Command,
    ) -> impl Future<Output = Result<Outcome, Status>> + Send {
        let start = Instant::now();
        self.propose(command).inspect(move |outcome| {
            if outcome.is_ok() {
                permit.record_commit(start.elapsed());
            }
        })
    }

    async fn propose_queued(
        &self,
        flow: ClientFlow,
        weight: usize,
        command: Command,
    ) -> Result<Outcome, Status> {
        let proposed = async {
            let permit = self.queues.proposals.acquire(flow, weight).await;
            self.propose_with_permit(permit.ok_or_else(error::too_many_requests)?, command).await
        };
        timeout(self.handle.config().request_timeout, proposed).await.unwrap_or_else(|_| {
            Err(self.leader().map_or_else(error::deadline_exceeded, |_| error::timed_out()))
        })
    }

    async fn short_read_permit(&self, flow: ClientFlow) -> Result<QueuePermit, Status> {
        let limiter = &self.queues.short_reads;
        match limiter.try_acquire(1) {
            Some(permit) => Ok(permit),
            None => limiter.acquire(flow, 1).await.ok_or_else(too_many_reads),
        }
    }

    /// Acquires the permit and the memory for a short read.
    async fn admit_short(
        &self,
        flow: ClientFlow,
        profile: ReadMemoryProfile,
    ) -> Result<ReadAdmission, Status> {
        let permit = self.short_read_permit(flow).await?;
        let initial = self.handle.memory().largest_grant() / INITIAL_GRANT_DIVISOR;
        let preferred = initial.clamp(LOW_MEMORY_READ_BYTES, SHORT_READ_BYTES_MAX);
        let (grant, bytes) = self.reserve_up_to(profile, preferred, LOW_MEMORY_READ_BYTES).await?;
        Ok(ReadAdmission {
            permit,
            grant,
            read_budget: ReadBudget::new(Some(SHORT_READ_KEYS_MAX), bytes),
        })
    }

    /// Acquires the permit and the memory for the next attempt of a read, after `previous_budget`
    /// turned out to be too small.
    async fn admit_long(
        &self,
        flow: ClientFlow,
        profile: ReadMemoryProfile,
        previous_budget: ReadBudget,
    ) -> Result<ReadAdmission, Status> {
        let memory = self.handle.memory();
        let ReadMemoryProfile { purpose, copies, bytes_max } = profile;
        let unavailable = memory.lasting_bytes() + memory.largest_grant() / HEADROOM_DIVISOR;
        let usable_bytes = (memory.largest_grant().saturating_sub(unavailable) / copies)
            .max(LOW_MEMORY_READ_BYTES);
        // Only a short read has a key limit. If the previous attempt had one, this is the first
        // attempt as a long read.
        let (preferred, minimum) = if previous_budget.keys.is_some() {
            (LONG_READ_BYTES.min(usable_bytes), SHORT_READ_BYTES_MAX.min(usable_bytes))
        } else {
            let grown_bytes = previous_budget.bytes.saturating_mul(GROWTH_FACTOR).min(bytes_max);
            // `usable_bytes` varies with the number of connections, so it may have grown slightly
            // since the last attempt. Such a small increase is not worth another attempt.
            if grown_bytes > usable_bytes
                && previous_budget.bytes + previous_budget.bytes / HEADROOM_DIVISOR > usable_bytes
            {
                return self.admit_oversized(flow, profile, previous_budget, usable_bytes).await;
            }
            (grown_bytes.min(usable_bytes), grown_bytes.min(usable_bytes))
        };
        let permit = self.long_read_permit(flow).await?;
        let ((permit, grant), bytes) = match memory.try_take(purpose, preferred * copies) {
            Ok(grant) => ((permit, grant), preferred),
            Err(_) => (
                self.reserve_for_long_read(flow, permit, purpose, minimum * copies).await?,
                minimum,
            ),
        };
        Ok(ReadAdmission { permit, grant, read_budget: ReadBudget::new(None, bytes) })
    }

    /// Admits a read that needs more than `usable_bytes`, the most that the budget normally grants
    /// to a read. The read borrows the memory that the caches are not using at the moment. It first
    /// reserves all of `usable_bytes`, so that only one such read runs at a time.
    async fn admit_oversized(
        &self,
        flow: ClientFlow,
        profile: ReadMemoryProfile,
        previous_budget: ReadBudget,
        usable_bytes: usize,
    ) -> Result<ReadAdmission, Status> {
        let memory = self.handle.memory();
        let ReadMemoryProfile { purpose, copies, bytes_max } = profile;
        let attempt = || async move {
            let permit = self.long_read_permit(flow).await?;
            let (permit, mut grant) =
                self.reserve_for_long_read(flow, permit, purpose, usable_bytes * copies).await?;
            let unused = memory.unused_bytes();
            let bytes = ((unused - unused / HEADROOM_DIVISOR) / copies).min(bytes_max);
            let is_worth_retrying = bytes
                > previous_budget.bytes + previous_budget.bytes / HEADROOM_DIVISOR
                || bytes == bytes_max;
            Ok::<_, Status>(is_worth_retrying.then(|| {
                grant.resize(bytes * copies);
                ReadAdmission { permit, grant, read_budget: ReadBudget::new(None, bytes) }
            }))
        };
        if let Some(admission) = attempt().await? {
            return Ok(admission);
        }
        return_freed_memory().await;
        attempt().await?.ok_or_else(|| {
            let Exhausted { bytes, limit, .. } =
                memory.count_refusal(purpose, previous_budget.bytes * copies);
            Status::resource_exhausted(format!(
                "etcdserver: not enough memory: more than {bytes} bytes are needed (purpose: {}), \
                 and --memory-limit is {limit} bytes; request less at once, or raise the limit",
                purpose.name()
            ))
        })
    }

    /// Reserves memory for `preferred` bytes of records if that much is free, and otherwise waits
    /// for `minimum`.
    async fn reserve_up_to(
        &self,
        profile: ReadMemoryProfile,
        preferred: usize,
        minimum: usize,
    ) -> Result<(Grant, usize), Status> {
        let ReadMemoryProfile { purpose, copies, .. } = profile;
        match self.handle.memory().try_take(purpose, preferred.saturating_mul(copies)) {
            Ok(grant) => Ok((grant, preferred)),
            Err(_) => {
                Ok((self.reserve_memory(purpose, minimum.saturating_mul(copies)).await?, minimum))
            }
        }
    }

    /// Runs an admitted read. The reading thread owns the permit and the grant, because that thread
    /// continues even if the call is canceled.
    async fn read_admitted<T: Send + 'static>(
        &self,
        admission: ReadAdmission,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<(T, Grant), Status> {
        let ReadAdmission { permit, grant, .. } = admission;
        self.read(move |state| {
            let _permit = permit;
            Ok(read(state)?.map(|result| (result, grant)))
        })
        .await
    }
}

/// Makes the allocator return freed memory to the operating system. Until then, that memory still
/// counts as in use. The allocator purges it only at the first large allocation after a delay, so
/// this function sleeps and then allocates.
async fn return_freed_memory() {
    sleep(ALLOCATOR_PURGE_DELAY).await;
    drop(black_box(Vec::<u8>::with_capacity(SHORT_READ_BYTES_MAX)));
}

fn too_many_reads() -> Status {
    error::from_read_error(host::Error::TooManyRequests)
}
