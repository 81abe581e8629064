//! Runs the reads, proposals and logins of clients in their turn, and within the member's memory.
//!
//! The size of an answer is not known before it is read. So a read first runs as a short one, with
//! few keys and little memory. If that is not enough, it starts again as a long one, and again with
//! more memory. A read takes its turn before its memory, so that reads in a queue hold none.
//! Only a long read that has had to wait for memory keeps it, and queues again.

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
use state::{Command, Fault, Published, RESPONSE_BYTES_MAX, Refusal, Verdict};
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::admission::queues::{PROPOSAL_OVERHEAD_BYTES, QueuePermit};
use crate::error;
use crate::shared::ApiContext;

/// The most keys of a short read. This many take about a millisecond.
const SHORT_READ_KEYS_MAX: u64 = 4_096;

/// The most bytes of a short read. A page of 500 objects of Kubernetes usually has fewer.
const SHORT_READ_BYTES_MAX: usize = 4 << 20;

/// The bytes of a short read if memory is scarce. Twice as many are still a small grant, for which
/// the budget has a reserve.
pub(crate) const SMALL_READ_BYTES: usize = budget::SMALL_BYTES_MAX / 2;

/// A request assumes that it needs at most this fraction of the largest grant, until it knows more.
pub(crate) const INITIAL_GRANT_DIVISOR: usize = 64;

/// The bytes with which a long read begins. The rest of a range in the order of keys is read while
/// it is sent, and its heads are read twice. A connection may have as many unsent bytes.
const LONG_READ_BYTES: usize = 32 << 20;

/// Each further attempt of a long read gets this many times the memory. So all failed attempts
/// together take about as long as the last one, at most.
const GROWTH_FACTOR: usize = 4;

/// A read does not ask for this fraction of the largest grant, because other work always has some.
const HEADROOM_DIVISOR: usize = 8;

/// A little more than the time for which the allocator keeps freed memory.
const ALLOCATOR_PURGE_DELAY: Duration = Duration::from_millis(1_100);

/// What a read collects.
#[derive(Clone, Copy)]
pub(crate) struct ReadMemoryProfile {
    purpose: Purpose,
    /// How often the records are in memory at once.
    copies: usize,
    /// More bytes than these do not help the read.
    bytes_max: usize,
}

impl ReadMemoryProfile {
    /// Records in the order of keys. They are sent as they are.
    pub(crate) const RANGE: Self =
        Self { purpose: Purpose::Answer, copies: 1, bytes_max: usize::MAX };
    pub(crate) const SORTED: Self = Self { purpose: Purpose::Sorting, copies: 2, ..Self::RANGE };
    pub(crate) const TRANSACTION: Self =
        Self { purpose: Purpose::Transaction, copies: 2, bytes_max: RESPONSE_BYTES_MAX };
    /// Nodes of the v2 store, and their JSON.
    pub(crate) const LISTING: Self = Self { copies: 2, ..Self::RANGE };
}

/// The turn and the memory of one attempt to read.
struct ReadAdmission {
    permit: QueuePermit,
    grant: Grant,
    allowance: ReadBudget,
}

impl ApiContext {
    /// Like [`propose`](Self::propose), in the caller's turn.
    pub(crate) fn propose_for(
        &self,
        caller: &Caller,
        command: Command,
    ) -> impl Future<Output = Result<Verdict, Status>> + Send {
        let bytes = match usize::try_from(state::cost(&command)) {
            Ok(0) | Err(_) => command.encoded_len(),
            Ok(stored) => stored,
        };
        let weight = PROPOSAL_OVERHEAD_BYTES + bytes;
        if let Some(permit) = self.queues.proposals.try_acquire(weight) {
            return Either::Left(self.propose_with_permit(permit, command));
        }
        let user = command.header.as_ref().map_or("", |header| header.username.as_str());
        let flow = self.queues.flow(caller, user);
        // Boxed, because its future contains the command.
        Either::Right(Box::pin(self.propose_queued(flow, weight, command)))
    }

    /// Like [`read`](Self::read), in the flow's turn among the long reads.
    pub(crate) async fn read_for<T: Send + 'static>(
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

    /// Like [`read_for`](Self::read_for), for a read that is short and has its memory already.
    pub(crate) async fn read_chunk_for<T: Send + 'static>(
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

    /// Runs a read with larger and larger allowances, until it returns an answer. Keep the grant
    /// until the connection counts the answer.
    pub(crate) async fn collect<T, F>(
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
            let (read, tried) = (Arc::clone(&read), admission.allowance);
            let attempt = self.read_admitted(admission, move |state| read(state, tried));
            if let (Some(result), grant) = attempt.await? {
                return Ok((result, grant));
            }
            admission = self.admit_long(flow, profile, tried).await?;
        }
    }

    /// Runs a read that is short by itself if it collects no more than the given number of bytes.
    pub(crate) async fn read_short<T: Send + 'static>(
        &self,
        flow: ClientFlow,
        read: impl FnOnce(&Published, usize) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<(T, Grant), Status> {
        let admission = self.admit_short(flow, ReadMemoryProfile::RANGE).await?;
        let bytes = admission.allowance.bytes;
        self.read_admitted(admission, move |state| read(state, bytes)).await
    }

    /// Adds memory to a turn among the long reads. While it waits for memory, others have the turn.
    pub(crate) async fn with_memory(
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

    /// Waits for a turn among the long reads.
    pub(crate) async fn long_read_permit(&self, flow: ClientFlow) -> Result<QueuePermit, Status> {
        self.queues.long_reads.acquire(flow, 1).await.ok_or_else(too_many_reads)
    }

    /// Waits for the caller's turn to hash a password. The name of a user is not proved yet, so it
    /// does not count.
    pub(crate) async fn login_permit(&self, caller: &Caller) -> Result<QueuePermit, Status> {
        self.queues.logins.acquire(self.queues.flow(caller, ""), 1).await.ok_or_else(error::busy)
    }

    /// Waits for memory.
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
    ) -> impl Future<Output = Result<Verdict, Status>> + Send {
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
    ) -> Result<Verdict, Status> {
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

    async fn admit_short(
        &self,
        flow: ClientFlow,
        profile: ReadMemoryProfile,
    ) -> Result<ReadAdmission, Status> {
        let permit = self.short_read_permit(flow).await?;
        let initial = self.handle.memory().largest_grant() / INITIAL_GRANT_DIVISOR;
        let preferred = initial.clamp(SMALL_READ_BYTES, SHORT_READ_BYTES_MAX);
        let (grant, bytes) = self.reserve_up_to(profile, preferred, SMALL_READ_BYTES).await?;
        Ok(ReadAdmission {
            permit,
            grant,
            allowance: ReadBudget::new(Some(SHORT_READ_KEYS_MAX), bytes),
        })
    }

    /// Admits the attempt after one whose allowance was too small.
    async fn admit_long(
        &self,
        flow: ClientFlow,
        profile: ReadMemoryProfile,
        tried: ReadBudget,
    ) -> Result<ReadAdmission, Status> {
        let (memory, ReadMemoryProfile { purpose, copies, bytes_max }) =
            (self.handle.memory(), profile);
        let unavailable = memory.lasting_bytes() + memory.largest_grant() / HEADROOM_DIVISOR;
        let largest =
            (memory.largest_grant().saturating_sub(unavailable) / copies).max(SMALL_READ_BYTES);
        let (preferred, minimum) = if tried.keys.is_some() {
            (LONG_READ_BYTES.min(largest), SHORT_READ_BYTES_MAX.min(largest))
        } else {
            let more = tried.bytes.saturating_mul(GROWTH_FACTOR).min(bytes_max);
            // The largest size varies with the connections. A little more is not worth an attempt.
            if more > largest && tried.bytes + tried.bytes / HEADROOM_DIVISOR > largest {
                return self.admit_oversized(flow, profile, tried, largest).await;
            }
            (more.min(largest), more.min(largest))
        };
        let permit = self.long_read_permit(flow).await?;
        let ((permit, grant), bytes) = match memory.try_take(purpose, preferred * copies) {
            Ok(grant) => ((permit, grant), preferred),
            Err(_) => (self.with_memory(flow, permit, purpose, minimum * copies).await?, minimum),
        };
        Ok(ReadAdmission { permit, grant, allowance: ReadBudget::new(None, bytes) })
    }

    /// Admits a read that needs more than the `largest` grant has room for, if the caches leave
    /// that much unused. It takes that grant first, so that only one such read runs at a time.
    async fn admit_oversized(
        &self,
        flow: ClientFlow,
        profile: ReadMemoryProfile,
        tried: ReadBudget,
        largest: usize,
    ) -> Result<ReadAdmission, Status> {
        let (memory, ReadMemoryProfile { purpose, copies, bytes_max }) =
            (self.handle.memory(), profile);
        let attempt = || async move {
            let permit = self.long_read_permit(flow).await?;
            let (permit, mut grant) =
                self.with_memory(flow, permit, purpose, largest * copies).await?;
            let unused = memory.unused_bytes();
            let bytes = ((unused - unused / HEADROOM_DIVISOR) / copies).min(bytes_max);
            let helps = bytes > tried.bytes + tried.bytes / HEADROOM_DIVISOR || bytes == bytes_max;
            Ok::<_, Status>(helps.then(|| {
                grant.resize(bytes * copies);
                ReadAdmission { permit, grant, allowance: ReadBudget::new(None, bytes) }
            }))
        };
        if let Some(admission) = attempt().await? {
            return Ok(admission);
        }
        return_freed_memory().await;
        attempt().await?.ok_or_else(|| {
            let Exhausted { bytes, limit, .. } =
                memory.count_refusal(purpose, tried.bytes * copies);
            Status::resource_exhausted(format!(
                "etcdserver: not enough memory: more than {bytes} bytes are needed (purpose: {}), \
                 and --memory-limit is {limit} bytes; request less at once, or raise the limit",
                purpose.name()
            ))
        })
    }

    /// Takes memory for `preferred` bytes of records if it is free, and otherwise waits for `minimum`.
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

    /// The thread keeps the turn and the memory, because it continues if the call is cancelled.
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

/// Memory that earlier requests have freed still counts as resident. The allocator returns it to
/// the system at its first large allocation after a delay.
async fn return_freed_memory() {
    sleep(ALLOCATOR_PURGE_DELAY).await;
    drop(black_box(Vec::<u8>::with_capacity(SHORT_READ_BYTES_MAX)));
}

fn too_many_reads() -> Status {
    error::of_read(host::Error::TooManyRequests)
}
