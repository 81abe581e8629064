//! Accounts for a member's memory, and queues the tasks that wait for memory.
//!
//! [`Shares`] divides the memory limit, and a [`Grant`] reserves some of the working memory
//! (`Shares::work`).
//!
//! Grants are counted in separate pools, so that small requests keep working while large ones use
//! up the budget. Two pools have a *reserve*, a slice of the working memory that other pools cannot
//! use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;
use std::{fmt, fs, mem};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::purpose::{Exhausted, Purpose};
use crate::shares::{DEFAULT_CACHES_LIMIT, FULL_CACHES_LIMIT, PROCESS_OVERHEAD_BYTES, Shares};

/// Grants up to this size may use the reserve for small grants. Nearly all requests and responses
/// are smaller.
pub const SMALL_BYTES_MAX: usize = 64 << 10;

/// How long a task waits for memory. Stalled connections are evicted within this time, and the
/// error still arrives before `etcdctl`'s five-second timeout.
const WAIT_MAX: Duration = Duration::from_secs(4);

/// Small grants and queued requests each have a reserve of 1/8 of the working memory.
const RESERVE_DIVISOR: usize = 8;

/// The purposes whose memory stays in use for as long as clients want. A waiting task cannot expect
/// this memory to be freed.
const LONG_LIVED: [Purpose; 3] = [Purpose::Connection, Purpose::Watcher, Purpose::Lease];

/// A member's memory budget. Clones share the same budget.
#[derive(Clone)]
pub struct Memory(Arc<BudgetState>);

/// Bytes taken from the budget, which are returned on drop. The default grant is empty and belongs
/// to no budget; it adopts the budget of the first grant that is merged into it.
#[derive(Debug, Default)]
pub struct Grant {
    memory: Option<Memory>,
    bytes: usize,
    purpose: Purpose,
    pool: GrantPool,
}

struct BudgetState {
    limit_bytes: u64,
    /// The hard limit on resident memory. One oversized read at a time may exceed the shares, up to
    /// this size.
    ceiling: u64,
    shares: Shares,
    /// The granted bytes in each [`GrantPool`].
    pools: [AtomicUsize; 4],
    /// The granted bytes for each [`Purpose`].
    purposes: [AtomicUsize; Purpose::ALL.len()],
    refusals: [AtomicU64; Purpose::ALL.len()],
    /// The waiting tasks. The smallest request is served first, so no task waits behind a larger
    /// one. Waiters of [`GrantPool::Unreserved`] are served last, in arrival order.
    waiters: Mutex<BTreeMap<WaiterKey, GrantWaiter>>,
    /// The length of `waiters`, so that returning a grant takes no lock if no task is waiting.
    waiter_count: AtomicUsize,
    /// The sequence number of the next waiter.
    next_waiter_id: AtomicU64,
    /// Whether a task is waiting because the working memory is used up. This is false if tasks wait
    /// only because their pool has reached its cap.
    is_short: AtomicBool,
    /// Whether a task has waited or failed for lack of working memory since the last call of
    /// [`Memory::was_short`].
    was_short: AtomicBool,
    /// Whether a task has been blocked only by its pool's cap since the last call of
    /// [`Memory::was_capped`].
    was_capped: AtomicBool,
}

/// The pool in which a grant is counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum GrantPool {
    /// Grants of up to [`SMALL_BYTES_MAX`], which have a reserve.
    Small,
    /// The bytes that clients have already sent for requests that are waiting for a grant. If these
    /// counted as large grants, they could occupy the very memory that the requests are waiting
    /// for.
    Queued,
    #[default]
    Large,
    /// Grants for clients that already hold a lot of memory. This pool has no reserve, and is
    /// capped at half of the largest grant so that the rest stays available to other clients.
    Unreserved,
}

/// A waiter's position in the queue: its pool, its rank within the pool, and its sequence number.
type WaiterKey = (GrantPool, usize, u64);

struct GrantWaiter {
    bytes: usize,
    purpose: Purpose,
    sender: oneshot::Sender<Grant>,
}

/// Removes a waiter from the queue when its task stops waiting.
struct WaitGuard<'a>(&'a BudgetState, WaiterKey);

impl Memory {
    /// Creates a budget for a process that may have `limit` resident bytes.
    #[must_use]
    pub fn new(limit: u64) -> Self {
        Self::with_ceiling(limit, limit)
    }

    /// Creates a budget for a process that may briefly exceed `limit`, up to `ceiling`.
    #[must_use]
    pub fn with_ceiling(limit: u64, ceiling: u64) -> Self {
        Self::with_shares(limit, ceiling, Shares::of(limit, FULL_CACHES_LIMIT))
    }

    /// Like [`with_ceiling`](Self::with_ceiling), but the caches do not grow beyond their default
    /// sizes. Use this if other processes may need the memory too.
    #[must_use]
    pub fn with_default_caches(limit: u64, ceiling: u64) -> Self {
        Self::with_shares(limit, ceiling, Shares::of(limit, DEFAULT_CACHES_LIMIT))
    }

    fn with_shares(limit: u64, ceiling: u64, shares: Shares) -> Self {
        Self(Arc::new(BudgetState {
            limit_bytes: limit,
            ceiling,
            shares,
            pools: Default::default(),
            purposes: Default::default(),
            refusals: Default::default(),
            waiters: Mutex::default(),
            waiter_count: AtomicUsize::new(0),
            next_waiter_id: AtomicU64::new(0),
            is_short: AtomicBool::new(false),
            was_short: AtomicBool::new(false),
            was_capped: AtomicBool::new(false),
        }))
    }

    /// Creates a budget that counts memory, but has no limit.
    #[must_use]
    pub fn unlimited() -> Self {
        Self::with_default_caches(u64::MAX, u64::MAX)
    }

    /// Returns the limit, in bytes.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.0.limit_bytes
    }

    /// Returns how the limit is divided.
    #[must_use]
    pub fn shares(&self) -> Shares {
        self.0.shares
    }

    /// Takes memory without waiting.
    ///
    /// # Errors
    ///
    /// Fails if not enough memory is free at the moment.
    pub fn try_take(&self, purpose: Purpose, bytes: usize) -> Result<Grant, Exhausted> {
        self.try_take_from(GrantPool::of(bytes), purpose, bytes)
    }

    /// Takes memory, waiting for up to a few seconds if not enough is free.
    ///
    /// # Errors
    ///
    /// Fails if the wait times out, or immediately if the request can never fit.
    pub async fn take(&self, purpose: Purpose, bytes: usize) -> Result<Grant, Exhausted> {
        self.take_from(GrantPool::of(bytes), purpose, bytes).await
    }

    /// Like [`take`](Self::take), for a client that already holds a lot of memory. Such
    /// *unreserved* grants cannot use the reserves, and are capped at half of the largest grant in
    /// total.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`take`](Self::take).
    pub async fn take_unreserved(
        &self,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Grant, Exhausted> {
        self.take_from(GrantPool::Unreserved, purpose, bytes).await
    }

    /// Like [`take_unreserved`](Self::take_unreserved), but does not wait.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`try_take`](Self::try_take).
    pub fn try_take_unreserved(&self, purpose: Purpose, bytes: usize) -> Result<Grant, Exhausted> {
        self.try_take_from(GrantPool::Unreserved, purpose, bytes)
    }

    /// Takes memory for the bytes that a client can send while its request waits for a grant.
    ///
    /// # Errors
    ///
    /// Fails if too many requests are waiting. The caller must then reject the request.
    pub fn take_for_queued(&self, purpose: Purpose, bytes: usize) -> Result<Grant, Exhausted> {
        self.try_take_from(GrantPool::Queued, purpose, bytes).map_err(|_| {
            if self.0.pools[GrantPool::Queued as usize].load(Relaxed) + bytes <= self.0.queued_max()
            {
                return self.refuse(purpose, bytes);
            }
            self.0.was_capped.store(true, Relaxed);
            self.count_refusal(purpose, bytes)
        })
    }

    /// Counts memory that is already allocated, even if that exceeds the limit. Charged memory does
    /// not reduce the reserves.
    #[must_use]
    pub fn charge(&self, purpose: Purpose, bytes: usize) -> Grant {
        self.0.pools[GrantPool::Large as usize].fetch_add(bytes, SeqCst);
        self.new_grant(GrantPool::Large, purpose, bytes)
    }

    /// Counts a request that is rejected for lack of memory, and returns the error for it. If the
    /// request could ever fit, this also signals a shortage, which can evict stalled connections.
    #[must_use]
    pub fn refuse(&self, purpose: Purpose, bytes: usize) -> Exhausted {
        self.0.was_short.fetch_or(bytes <= self.largest_grant(), Relaxed);
        self.count_refusal(purpose, bytes)
    }

    /// Like [`refuse`](Self::refuse), but signals no shortage, and so causes no connection to be
    /// evicted. Use it if only one share of the memory is used up.
    pub fn count_refusal(&self, purpose: Purpose, bytes: usize) -> Exhausted {
        self.0.refusals[purpose as usize].fetch_add(1, Relaxed);
        Exhausted { purpose, bytes, limit: self.0.limit_bytes }
    }

    /// Returns whether tasks are waiting for memory, or little memory is left. If so, callers
    /// should postpone any work that can wait. Tasks that wait only because of their pool's cap do
    /// not count.
    #[must_use]
    pub fn is_tight(&self) -> bool {
        let large = self.0.pools[GrantPool::Large as usize].load(Relaxed);
        self.0.is_short.load(Relaxed)
            || self.0.long_lived_excess() > 0
            || !self.0.fits(GrantPool::Large, large + self.0.reserve())
    }

    /// Returns the bytes currently granted for a purpose.
    #[must_use]
    pub fn used(&self, purpose: Purpose) -> usize {
        self.0.purposes[purpose as usize].load(Relaxed)
    }

    /// Returns the size of the largest grant that can ever fit.
    #[must_use]
    pub fn largest_grant(&self) -> usize {
        self.0.shares.work - 2 * self.0.reserve()
    }

    /// Returns how far the process's resident memory is currently below its ceiling. There usually
    /// is a gap, because the caches and the allocator rarely fill their shares. Returns 0 if the
    /// system does not report resident memory.
    #[must_use]
    pub fn unused_bytes(&self) -> usize {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let row = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        let kib = row.and_then(|row| row.split_whitespace().next()?.parse::<u64>().ok());
        let unused = kib.map_or(0, |kib| self.0.ceiling.saturating_sub(kib << 10));
        usize::try_from(unused).unwrap_or(usize::MAX).saturating_sub(PROCESS_OVERHEAD_BYTES)
    }

    /// Returns the most memory that leases may use. Leases live as long as their clients want, so
    /// most of the working memory must stay available for requests.
    #[must_use]
    pub fn lease_bytes_max(&self) -> usize {
        self.0.shares.work / 4
    }

    /// Returns the total memory of connections, watchers and leases, which are long-lived.
    #[must_use]
    pub fn lasting_bytes(&self) -> usize {
        self.0.long_lived_bytes()
    }

    /// Returns the number of tasks that are waiting for memory.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.0.waiter_count.load(Relaxed)
    }

    /// Returns the number of requests for a purpose that were rejected for lack of memory.
    #[must_use]
    pub fn refusals(&self, purpose: Purpose) -> u64 {
        self.0.refusals[purpose as usize].load(Relaxed)
    }

    /// Returns whether memory was short since the last call: a task has waited for memory, or a
    /// request that is not too large for the budget was rejected.
    pub(crate) fn was_short(&self) -> bool {
        self.0.was_short.swap(false, Relaxed)
    }

    /// Returns whether any task is waiting, or was blocked by its pool's cap since the last call.
    pub(crate) fn was_capped(&self) -> bool {
        self.0.was_capped.swap(false, Relaxed) || self.waiting() > 0
    }

    fn try_take_from(
        &self,
        pool: GrantPool,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Grant, Exhausted> {
        let may_skip_queue = pool != GrantPool::Unreserved || self.waiting() == 0;
        if may_skip_queue && bytes <= self.largest_grant() && self.0.try_add(pool, bytes) {
            return Ok(self.new_grant(pool, purpose, bytes));
        }
        Err(Exhausted { purpose, bytes, limit: self.0.limit_bytes })
    }

    async fn take_from(
        &self,
        pool: GrantPool,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Grant, Exhausted> {
        if let Ok(grant) = self.try_take_from(pool, purpose, bytes) {
            return Ok(grant);
        }
        if bytes > self.largest_grant() {
            return Err(self.refuse(purpose, bytes));
        }
        // Boxed, because waiting is rare and would enlarge the future of every request.
        Box::pin(self.wait(pool, purpose, bytes)).await
    }

    async fn wait(
        &self,
        pool: GrantPool,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Grant, Exhausted> {
        let (sender, grant) = oneshot::channel();
        let rank = if pool == GrantPool::Unreserved { 0 } else { bytes };
        let key = (pool, rank, self.0.next_waiter_id.fetch_add(1, Relaxed));
        {
            let mut waiters = self.0.waiters.lock();
            waiters.insert(key, GrantWaiter { bytes, purpose, sender });
            self.0.waiter_count.store(waiters.len(), SeqCst);
        }
        let _guard = WaitGuard(&self.0, key);
        // Memory may have been returned between the failed attempt and joining the queue.
        self.serve_waiters();
        match timeout(WAIT_MAX, grant).await {
            Ok(Ok(grant)) => Ok(grant),
            // The queue has already recorded why the task waited, so only count the failure.
            _ => Err(self.count_refusal(purpose, bytes)),
        }
    }

    /// Creates the grant for bytes that were already added to their pool.
    fn new_grant(&self, pool: GrantPool, purpose: Purpose, bytes: usize) -> Grant {
        self.0.purposes[purpose as usize].fetch_add(bytes, Relaxed);
        Grant { memory: Some(self.clone()), bytes, purpose, pool }
    }

    fn serve_waiters(&self) {
        if self.0.waiter_count.load(SeqCst) == 0 {
            return;
        }
        let mut served = Vec::new();
        let mut waiters = self.0.waiters.lock();
        for pool in [GrantPool::Small, GrantPool::Large, GrantPool::Unreserved] {
            while let Some((&key, first)) = waiters.range((pool, 0, 0)..).next()
                && key.0 == pool
                && self.0.try_add(pool, first.bytes)
            {
                let GrantWaiter { bytes, purpose, sender } =
                    waiters.remove(&key).expect("the waiter was just found in the queue");
                served.push((sender, self.new_grant(pool, purpose, bytes)));
            }
        }
        self.0.publish_waiters(&waiters);
        drop(waiters);
        // Send the grants after unlocking. If a task has stopped waiting, its grant is dropped
        // here, and dropping a grant takes the lock.
        for (sender, grant) in served {
            drop(sender.send(grant));
        }
    }
}

/// The same as [`Memory::unlimited`].
impl Default for Memory {
    fn default() -> Self {
        Self::unlimited()
    }
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Memory").field("limit", &self.0.limit_bytes).finish_non_exhaustive()
    }
}

impl Grant {
    /// Returns the size of the grant, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether this is an [unreserved](Memory::take_unreserved) grant.
    #[must_use]
    pub fn is_unreserved(&self) -> bool {
        self.pool == GrantPool::Unreserved
    }

    /// Shrinks the grant to at most `bytes`, and returns the excess to the budget.
    pub fn shrink_to(&mut self, bytes: usize) {
        if bytes < self.bytes {
            self.resize(bytes);
        }
    }

    /// Changes the grant's size. Like [`Memory::charge`], this never fails. It has no effect on a
    /// grant that belongs to no budget.
    pub fn resize(&mut self, bytes: usize) {
        let Some(memory) = self.memory.as_ref().filter(|_| bytes != self.bytes) else { return };
        let BudgetState { pools, purposes, .. } = &*memory.0;
        let previous_bytes = mem::replace(&mut self.bytes, bytes);
        if bytes < previous_bytes {
            purposes[self.purpose as usize].fetch_sub(previous_bytes - bytes, Relaxed);
            pools[self.pool as usize].fetch_sub(previous_bytes - bytes, SeqCst);
            memory.serve_waiters();
            return;
        }
        purposes[self.purpose as usize].fetch_add(bytes - previous_bytes, Relaxed);
        if self.pool == GrantPool::Small && bytes > SMALL_BYTES_MAX {
            self.pool = GrantPool::Large;
            pools[GrantPool::Large as usize].fetch_add(bytes, SeqCst);
            pools[GrantPool::Small as usize].fetch_sub(previous_bytes, SeqCst);
            memory.serve_waiters();
        } else {
            pools[self.pool as usize].fetch_add(bytes - previous_bytes, SeqCst);
        }
    }

    /// Absorbs another grant from the same budget. Its bytes then count for this grant's purpose.
    pub fn merge(&mut self, other: Self) {
        if self.memory.is_none() {
            *self = other;
        } else {
            self.resize(self.bytes + other.bytes);
        }
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl BudgetState {
    fn reserve(&self) -> usize {
        self.shares.work / RESERVE_DIVISOR
    }

    fn long_lived_bytes(&self) -> usize {
        LONG_LIVED.into_iter().map(|purpose| self.purposes[purpose as usize].load(Relaxed)).sum()
    }

    /// Returns by how many bytes long-lived memory exceeds 5/8 of the working memory.
    ///
    /// Of the other 3/8, two are the reserves, and one must stay available for large grants. To
    /// guarantee that, `fits` does not count the excess against the budget.
    fn long_lived_excess(&self) -> usize {
        self.long_lived_bytes().saturating_sub(self.shares.work - 3 * self.reserve())
    }

    /// Returns the cap on the memory of queued requests. The cap leaves memory for the running
    /// requests, which must finish before the queued ones can start.
    fn queued_max(&self) -> usize {
        self.shares.work / 2
    }

    /// Updates the counters and flags that say how many tasks are waiting, and why. Waiters of
    /// [`GrantPool::Unreserved`] sort last, so the first waiter determines the reason.
    fn publish_waiters(&self, waiters: &BTreeMap<WaiterKey, GrantWaiter>) {
        self.waiter_count.store(waiters.len(), SeqCst);
        let is_short = waiters.first_key_value().is_some_and(|(&(pool, ..), first)| {
            pool != GrantPool::Unreserved
                || !self.fits(pool, self.pools[pool as usize].load(SeqCst) + first.bytes)
        });
        self.is_short.store(is_short, Relaxed);
        self.was_short.fetch_or(is_short, Relaxed);
        self.was_capped.fetch_or(!is_short && !waiters.is_empty(), Relaxed);
    }

    fn try_add(&self, pool: GrantPool, bytes: usize) -> bool {
        let unreserved_max = self.shares.work / 2 - self.reserve();
        let add = |used: usize| {
            let is_within_cap =
                pool != GrantPool::Unreserved || used == 0 || used + bytes <= unreserved_max;
            (is_within_cap && self.fits(pool, used + bytes)).then_some(used + bytes)
        };
        self.pools[pool as usize].try_update(SeqCst, SeqCst, add).is_ok()
    }

    /// Returns whether a pool may grow to `bytes`. Threads that take from different pools
    /// concurrently can exceed the budget by one grant each.
    fn fits(&self, pool: GrantPool, bytes: usize) -> bool {
        let reserve = self.reserve();
        let work = self.shares.work;
        if matches!(pool, GrantPool::Small | GrantPool::Queued) && bytes <= reserve {
            return true;
        }
        let size = |other_pool: GrantPool| {
            if other_pool == pool { bytes } else { self.pools[other_pool as usize].load(SeqCst) }
        };
        let small = size(GrantPool::Small).max(reserve);
        let queued = size(GrantPool::Queued).max(reserve);
        queued <= self.queued_max()
            && small + queued + size(GrantPool::Large) + size(GrantPool::Unreserved)
                <= work + self.long_lived_excess()
    }
}

impl GrantPool {
    fn of(bytes: usize) -> Self {
        if bytes <= SMALL_BYTES_MAX { Self::Small } else { Self::Large }
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let Self(state, key) = *self;
        let mut waiters = state.waiters.lock();
        waiters.remove(&key);
        state.publish_waiters(&waiters);
    }
}

#[cfg(test)]
mod tests;
