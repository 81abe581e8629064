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
use scheduler::fair::Flow;
use services::Caller;
use state::read::Allowance;
use state::{ANSWER_BYTES_MAX, Command, Fault, Published, Refusal, Verdict};
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::admission::queues::{PROPOSAL_BYTES, QueuePermit};
use crate::error;
use crate::shared::Shared;

/// The most keys of a short read. This many take about a millisecond.
const SHORT_KEYS: u64 = 4_096;

/// The most bytes of a short read. A page of 500 objects of Kubernetes usually has fewer.
const SHORT_BYTES: usize = 4 << 20;

/// The bytes of a short read if memory is scarce. Twice as many are still a small grant, for which
/// the budget has a reserve.
pub(crate) const SMALL_BYTES: usize = budget::SMALL_BYTES_MAX / 2;

/// A request assumes that it needs at most this fraction of the largest grant, until it knows more.
pub(crate) const MODEST_FRACTION: usize = 64;

/// The bytes with which a long read begins. The rest of a range in the order of keys is read while
/// it is sent, and its heads are read twice. A connection may have as many unsent bytes.
const LONG_BYTES: usize = 32 << 20;

/// Each further attempt of a long read gets this many times the memory. So all failed attempts
/// together take about as long as the last one, at most.
const GROWTH: usize = 4;

/// A read does not ask for this fraction of the largest grant, because other work always has some.
const SPARED_FRACTION: usize = 8;

/// A little more than the time for which the allocator keeps freed memory.
const FREED_KEPT_FOR: Duration = Duration::from_millis(1_100);

/// What a read collects.
#[derive(Clone, Copy)]
pub(crate) struct Collected {
    purpose: Purpose,
    /// How often the records are in memory at once.
    copies: usize,
    /// More bytes than these do not help the read.
    bytes_max: usize,
}

impl Collected {
    /// Records in the order of keys. They are sent as they are.
    pub(crate) const RANGE: Self =
        Self { purpose: Purpose::Answer, copies: 1, bytes_max: usize::MAX };
    pub(crate) const SORTED: Self = Self { purpose: Purpose::Sorting, copies: 2, ..Self::RANGE };
    pub(crate) const TRANSACTION: Self =
        Self { purpose: Purpose::Transaction, copies: 2, bytes_max: ANSWER_BYTES_MAX };
    /// Nodes of the v2 store, and their JSON.
    pub(crate) const LISTING: Self = Self { copies: 2, ..Self::RANGE };
}

/// The turn and the memory of one attempt to read.
struct Admitted {
    turn: QueuePermit,
    grant: Grant,
    allowance: Allowance,
}

impl Shared {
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
        let weight = PROPOSAL_BYTES + bytes;
        if let Some(turn) = self.queues.proposals.try_enter(weight) {
            return Either::Left(self.propose_in(turn, command));
        }
        let user = command.header.as_ref().map_or("", |header| header.username.as_str());
        let flow = self.queues.flow(caller, user);
        // Boxed, because its future contains the command.
        Either::Right(Box::pin(self.propose_later(flow, weight, command)))
    }

    /// Like [`read`](Self::read), in the flow's turn among the long reads.
    pub(crate) async fn read_for<T: Send + 'static>(
        &self,
        flow: Flow,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<T, Status> {
        let turn = self.long_read_permit(flow).await?;
        self.read(move |state| {
            let _turn = turn;
            read(state)
        })
        .await
    }

    /// Like [`read_for`](Self::read_for), for a read that is short and has its memory already.
    pub(crate) async fn read_piece_for<T: Send + 'static>(
        &self,
        flow: Flow,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<T, Status> {
        let turn = self.short_turn(flow).await?;
        self.read(move |state| {
            let _turn = turn;
            read(state)
        })
        .await
    }

    /// Runs a read with larger and larger allowances, until it returns an answer. Keep the grant
    /// until the connection counts the answer.
    pub(crate) async fn collect<T, F>(
        &self,
        flow: Flow,
        collected: Collected,
        read: F,
    ) -> Result<(T, Grant), Status>
    where
        T: Send + 'static,
        F: Fn(&Published, Allowance) -> Result<Result<Option<T>, Refusal>, Fault>,
        F: Send + Sync + 'static,
    {
        let read = Arc::new(read);
        let mut admitted = self.admit_short(flow, collected).await?;
        loop {
            let (read, tried) = (Arc::clone(&read), admitted.allowance);
            let attempt = self.read_admitted(admitted, move |state| read(state, tried));
            if let (Some(answer), grant) = attempt.await? {
                return Ok((answer, grant));
            }
            admitted = self.admit_long(flow, collected, tried).await?;
        }
    }

    /// Runs a read that is short by itself if it collects no more than the given number of bytes.
    pub(crate) async fn read_short<T: Send + 'static>(
        &self,
        flow: Flow,
        read: impl FnOnce(&Published, usize) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<(T, Grant), Status> {
        let admitted = self.admit_short(flow, Collected::RANGE).await?;
        let bytes = admitted.allowance.bytes;
        self.read_admitted(admitted, move |state| read(state, bytes)).await
    }

    /// Adds memory to a turn among the long reads. While it waits for memory, others have the turn.
    pub(crate) async fn with_memory(
        &self,
        flow: Flow,
        turn: QueuePermit,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<(QueuePermit, Grant), Status> {
        if let Ok(grant) = self.handle.memory().try_take(purpose, bytes) {
            return Ok((turn, grant));
        }
        drop(turn);
        let grant = self.take(purpose, bytes).await?;
        Ok((self.long_read_permit(flow).await?, grant))
    }

    /// Waits for a turn among the long reads.
    pub(crate) async fn long_read_permit(&self, flow: Flow) -> Result<QueuePermit, Status> {
        self.queues.long_reads.enter(flow, 1).await.ok_or_else(too_many_reads)
    }

    /// Waits for the caller's turn to hash a password. The name of a user is not proved yet, so it
    /// does not count.
    pub(crate) async fn login_permit(&self, caller: &Caller) -> Result<QueuePermit, Status> {
        self.queues.logins.enter(self.queues.flow(caller, ""), 1).await.ok_or_else(error::busy)
    }

    /// Waits for memory.
    pub(crate) async fn take(&self, purpose: Purpose, bytes: usize) -> Result<Grant, Status> {
        self.handle.memory().take(purpose, bytes).await.map_err(services::exhausted)
    }

    #[inline]
    fn propose_in(
        &self,
        turn: QueuePermit,
        command: Command,
    ) -> impl Future<Output = Result<Verdict, Status>> + Send {
        let began = Instant::now();
        self.propose(command).inspect(move |outcome| {
            if outcome.is_ok() {
                turn.committed_after(began.elapsed());
            }
        })
    }

    async fn propose_later(
        &self,
        flow: Flow,
        weight: usize,
        command: Command,
    ) -> Result<Verdict, Status> {
        let proposed = async {
            let turn = self.queues.proposals.enter(flow, weight).await;
            self.propose_in(turn.ok_or_else(error::too_many_requests)?, command).await
        };
        timeout(self.handle.config().request_timeout, proposed).await.unwrap_or_else(|_| {
            Err(self.leader().map_or_else(error::deadline_exceeded, |_| error::timed_out()))
        })
    }

    async fn short_turn(&self, flow: Flow) -> Result<QueuePermit, Status> {
        let lane = &self.queues.short_reads;
        match lane.try_enter(1) {
            Some(turn) => Ok(turn),
            None => lane.enter(flow, 1).await.ok_or_else(too_many_reads),
        }
    }

    async fn admit_short(&self, flow: Flow, collected: Collected) -> Result<Admitted, Status> {
        let turn = self.short_turn(flow).await?;
        let modest = self.handle.memory().largest_grant() / MODEST_FRACTION;
        let wanted = modest.clamp(SMALL_BYTES, SHORT_BYTES);
        let (grant, bytes) = self.take_or_less(collected, wanted, SMALL_BYTES).await?;
        Ok(Admitted { turn, grant, allowance: Allowance::new(Some(SHORT_KEYS), bytes) })
    }

    /// Admits the attempt after one whose allowance was too small.
    async fn admit_long(
        &self,
        flow: Flow,
        collected: Collected,
        tried: Allowance,
    ) -> Result<Admitted, Status> {
        let (memory, Collected { purpose, copies, bytes_max }) = (self.handle.memory(), collected);
        let standing = memory.lasting_bytes() + memory.largest_grant() / SPARED_FRACTION;
        let largest = (memory.largest_grant().saturating_sub(standing) / copies).max(SMALL_BYTES);
        let (wanted, least) = if tried.keys.is_some() {
            (LONG_BYTES.min(largest), SHORT_BYTES.min(largest))
        } else {
            let more = tried.bytes.saturating_mul(GROWTH).min(bytes_max);
            // The largest size varies with the connections. A little more is not worth an attempt.
            if more > largest && tried.bytes + tried.bytes / SPARED_FRACTION > largest {
                return self.admit_beyond(flow, collected, tried, largest).await;
            }
            (more.min(largest), more.min(largest))
        };
        let turn = self.long_read_permit(flow).await?;
        let ((turn, grant), bytes) = match memory.try_take(purpose, wanted * copies) {
            Ok(grant) => ((turn, grant), wanted),
            Err(_) => (self.with_memory(flow, turn, purpose, least * copies).await?, least),
        };
        Ok(Admitted { turn, grant, allowance: Allowance::new(None, bytes) })
    }

    /// Admits a read that needs more than the `largest` grant has room for, if the caches leave
    /// that much unused. It takes that grant first, so that only one such read runs at a time.
    async fn admit_beyond(
        &self,
        flow: Flow,
        collected: Collected,
        tried: Allowance,
        largest: usize,
    ) -> Result<Admitted, Status> {
        let (memory, Collected { purpose, copies, bytes_max }) = (self.handle.memory(), collected);
        let attempt = || async move {
            let turn = self.long_read_permit(flow).await?;
            let (turn, mut grant) = self.with_memory(flow, turn, purpose, largest * copies).await?;
            let unused = memory.unused_bytes();
            let bytes = ((unused - unused / SPARED_FRACTION) / copies).min(bytes_max);
            let helps = bytes > tried.bytes + tried.bytes / SPARED_FRACTION || bytes == bytes_max;
            Ok::<_, Status>(helps.then(|| {
                grant.resize(bytes * copies);
                Admitted { turn, grant, allowance: Allowance::new(None, bytes) }
            }))
        };
        if let Some(admitted) = attempt().await? {
            return Ok(admitted);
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

    /// Takes memory for `wanted` bytes of records if it is free, and otherwise waits for `least`.
    async fn take_or_less(
        &self,
        collected: Collected,
        wanted: usize,
        least: usize,
    ) -> Result<(Grant, usize), Status> {
        let Collected { purpose, copies, .. } = collected;
        match self.handle.memory().try_take(purpose, wanted.saturating_mul(copies)) {
            Ok(grant) => Ok((grant, wanted)),
            Err(_) => Ok((self.take(purpose, least.saturating_mul(copies)).await?, least)),
        }
    }

    /// The thread keeps the turn and the memory, because it continues if the call is cancelled.
    async fn read_admitted<T: Send + 'static>(
        &self,
        admitted: Admitted,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<(T, Grant), Status> {
        let Admitted { turn, grant, .. } = admitted;
        self.read(move |state| {
            let _turn = turn;
            Ok(read(state)?.map(|answer| (answer, grant)))
        })
        .await
    }
}

/// Memory that earlier requests have freed still counts as resident. The allocator returns it to
/// the system at its first large allocation after a delay.
async fn return_freed_memory() {
    sleep(FREED_KEPT_FOR).await;
    drop(black_box(Vec::<u8>::with_capacity(SHORT_BYTES)));
}

fn too_many_reads() -> Status {
    error::of_read(host::Error::TooManyRequests)
}
