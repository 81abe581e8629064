//! Counts the memory that is granted, and queues the tasks that wait for some.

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

/// Grants up to this size may use the reserve. Nearly all requests and answers are smaller.
pub const SMALL_BYTES_MAX: usize = 64 << 10;

/// How long a task waits for memory. Stalled connections are closed within this time, and the
/// refusal arrives before the timeout of `etcdctl`, which is five seconds.
const WAIT_MAX: Duration = Duration::from_secs(4);

/// Small grants and queued requests each have this fraction of the memory for work reserved.
const RESERVE_DIVISOR: usize = 8;

/// The purposes whose memory stays as long as their clients want. Waiting does not free it.
const LONG_LIVED: [Purpose; 3] = [Purpose::Connection, Purpose::Watcher, Purpose::Lease];

/// The memory budget of a member. Clones share it.
#[derive(Clone)]
pub struct Memory(Arc<BudgetState>);

/// Bytes of the budget. They are returned when this is dropped. The default has none, belongs to no
/// budget, and takes the budget of the first grant that is merged into it.
#[derive(Debug, Default)]
pub struct Grant {
    memory: Option<Memory>,
    bytes: usize,
    purpose: Purpose,
    pool: GrantPool,
}

struct BudgetState {
    limit: u64,
    /// The resident bytes up to which one read at a time may use memory outside the shares.
    ceiling: u64,
    shares: Shares,
    /// The granted bytes of each [`GrantPool`].
    pools: [AtomicUsize; 4],
    /// The granted bytes of each [`Purpose`].
    purposes: [AtomicUsize; Purpose::ALL.len()],
    refusals: [AtomicU64; Purpose::ALL.len()],
    /// The smallest grant is served first, so no task waits behind a greedier one. Those of
    /// [`GrantPool::Unreserved`] are served last, and in order.
    waiters: Mutex<BTreeMap<WaiterKey, GrantWaiter>>,
    /// The length of `waiters`. A grant that is returned reads it instead of taking the lock.
    waiting: AtomicUsize,
    /// How many tasks have waited so far.
    next_waiter_id: AtomicU64,
    /// Whether a task waits because the memory for work is used up, and not only its pool's cap.
    is_short: AtomicBool,
    /// Whether a task has waited or was refused for that reason since [`Memory::was_short`].
    was_short: AtomicBool,
    /// Whether only a pool's cap has stopped a task since [`Memory::was_capped`].
    was_capped: AtomicBool,
}

/// The part of the budget in which a grant is counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum GrantPool {
    Small,
    /// The beginnings of requests that wait for a grant. If they were counted with the large
    /// grants, they could occupy the memory that they wait for.
    Queued,
    #[default]
    Large,
    /// The grants of clients that already have much. They leave half of the largest grant to the
    /// others.
    Unreserved,
}

/// The pool, the rank within it, and the number of a wait.
type WaiterKey = (GrantPool, usize, u64);

struct GrantWaiter {
    bytes: usize,
    purpose: Purpose,
    granted: oneshot::Sender<Grant>,
}

/// Removes a waiter when its task stops waiting.
struct WaitGuard<'a>(&'a BudgetState, WaiterKey);

impl Memory {
    /// A budget for a process that may have this many bytes resident.
    #[must_use]
    pub fn new(limit: u64) -> Self {
        Self::with_ceiling(limit, limit)
    }

    /// A budget for a process that may briefly have more than its limit, up to the ceiling.
    #[must_use]
    pub fn with_ceiling(limit: u64, ceiling: u64) -> Self {
        Self::with_shares(limit, ceiling, Shares::of(limit, FULL_CACHES_LIMIT))
    }

    /// Like [`with_ceiling`](Self::with_ceiling), for memory that other processes may need too. The
    /// caches do not grow with the limit.
    #[doc(hidden)]
    #[must_use]
    pub fn with_usual_caches(limit: u64, ceiling: u64) -> Self {
        Self::with_shares(limit, ceiling, Shares::of(limit, DEFAULT_CACHES_LIMIT))
    }

    fn with_shares(limit: u64, ceiling: u64, shares: Shares) -> Self {
        Self(Arc::new(BudgetState {
            limit,
            ceiling,
            shares,
            pools: Default::default(),
            purposes: Default::default(),
            refusals: Default::default(),
            waiters: Mutex::default(),
            waiting: AtomicUsize::new(0),
            next_waiter_id: AtomicU64::new(0),
            is_short: AtomicBool::new(false),
            was_short: AtomicBool::new(false),
            was_capped: AtomicBool::new(false),
        }))
    }

    /// A budget that only counts.
    #[must_use]
    pub fn unlimited() -> Self {
        Self::with_usual_caches(u64::MAX, u64::MAX)
    }

    /// The limit, in bytes.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.0.limit
    }

    /// How the limit is divided.
    #[must_use]
    pub fn shares(&self) -> Shares {
        self.0.shares
    }

    /// Takes memory if there is room.
    ///
    /// # Errors
    ///
    /// When there is none at the moment.
    pub fn try_take(&self, purpose: Purpose, bytes: usize) -> Result<Grant, Exhausted> {
        self.try_take_from(GrantPool::of(bytes), purpose, bytes)
    }

    /// Takes memory, and waits for some seconds if there is no room.
    ///
    /// # Errors
    ///
    /// When there is no room after that time, or at once if there can never be enough.
    pub async fn take(&self, purpose: Purpose, bytes: usize) -> Result<Grant, Exhausted> {
        self.take_from(GrantPool::of(bytes), purpose, bytes).await
    }

    /// Like [`take`](Self::take), but leaves the reserve alone, for a client that already has much.
    ///
    /// # Errors
    ///
    /// As [`take`](Self::take).
    pub async fn take_unreserved(
        &self,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Grant, Exhausted> {
        self.take_from(GrantPool::Unreserved, purpose, bytes).await
    }

    /// Like [`try_take`](Self::try_take), but leaves the reserve alone.
    ///
    /// # Errors
    ///
    /// As [`try_take`](Self::try_take).
    pub fn try_take_unreserved(&self, purpose: Purpose, bytes: usize) -> Result<Grant, Exhausted> {
        self.try_take_from(GrantPool::Unreserved, purpose, bytes)
    }

    /// Takes memory for the bytes that a client can send while its request waits for a grant.
    ///
    /// # Errors
    ///
    /// When too many requests wait. The request must then be refused.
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

    /// Counts memory that exists already, even beyond the limit. It does not use the reserve.
    #[must_use]
    pub fn charge(&self, purpose: Purpose, bytes: usize) -> Grant {
        self.0.pools[GrantPool::Large as usize].fetch_add(bytes, SeqCst);
        self.grant(GrantPool::Large, purpose, bytes)
    }

    /// Counts a refusal, and returns its error.
    #[must_use]
    pub fn refuse(&self, purpose: Purpose, bytes: usize) -> Exhausted {
        self.0.was_short.fetch_or(bytes <= self.largest_grant(), Relaxed);
        self.count_refusal(purpose, bytes)
    }

    /// Like [`refuse`](Self::refuse), if only a share is used up. No connection is closed for it.
    pub fn count_refusal(&self, purpose: Purpose, bytes: usize) -> Exhausted {
        self.0.refusals[purpose as usize].fetch_add(1, Relaxed);
        Exhausted { purpose, bytes, limit: self.0.limit }
    }

    /// Whether tasks wait for memory, or little is left. Work that can be postponed should be.
    /// Clients that only wait for their own share do not make memory tight.
    #[must_use]
    pub fn is_tight(&self) -> bool {
        let large = self.0.pools[GrantPool::Large as usize].load(Relaxed);
        self.0.is_short.load(Relaxed)
            || self.0.long_lived_excess() > 0
            || !self.0.fits(GrantPool::Large, large + self.0.reserve())
    }

    /// The bytes that are granted for a purpose.
    #[must_use]
    pub fn used(&self, purpose: Purpose) -> usize {
        self.0.purposes[purpose as usize].load(Relaxed)
    }

    /// The size above which a grant can never fit.
    #[must_use]
    pub fn largest_grant(&self) -> usize {
        self.0.shares.work - 2 * self.0.reserve()
    }

    /// The bytes by which the process is below its ceiling at the moment, because caches and the
    /// allocator rarely fill their shares. 0 if the system does not report them.
    #[must_use]
    pub fn unused_bytes(&self) -> usize {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let row = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        let kib = row.and_then(|row| row.split_whitespace().next()?.parse::<u64>().ok());
        let unused = kib.map_or(0, |kib| self.0.ceiling.saturating_sub(kib << 10));
        usize::try_from(unused).unwrap_or(usize::MAX).saturating_sub(PROCESS_OVERHEAD_BYTES)
    }

    /// The share of leases. They stay as long as their clients want, so most of the memory for work
    /// must remain for requests.
    #[must_use]
    pub fn lease_bytes_max(&self) -> usize {
        self.0.shares.work / 4
    }

    /// The bytes that connections, watchers and leases have together.
    #[must_use]
    pub fn lasting_bytes(&self) -> usize {
        self.0.long_lived_bytes()
    }

    /// How many tasks wait for memory.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.0.waiting.load(Relaxed)
    }

    /// How many requests have been refused for a purpose.
    #[must_use]
    pub fn refusals(&self, purpose: Purpose) -> u64 {
        self.0.refusals[purpose as usize].load(Relaxed)
    }

    /// Whether a task has waited, or was refused memory that could fit, since the last call.
    pub(crate) fn was_short(&self) -> bool {
        self.0.was_short.swap(false, Relaxed)
    }

    /// Whether tasks wait for unreserved grants to be returned, or have since the last call.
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
            return Ok(self.grant(pool, purpose, bytes));
        }
        Err(Exhausted { purpose, bytes, limit: self.0.limit })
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
        // Boxed, because it happens seldom and would enlarge the future of every request.
        Box::pin(self.wait(pool, purpose, bytes)).await
    }

    async fn wait(
        &self,
        pool: GrantPool,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Grant, Exhausted> {
        let (granted, grant) = oneshot::channel();
        let rank = if pool == GrantPool::Unreserved { 0 } else { bytes };
        let key = (pool, rank, self.0.next_waiter_id.fetch_add(1, Relaxed));
        {
            let mut waiters = self.0.waiters.lock();
            waiters.insert(key, GrantWaiter { bytes, purpose, granted });
            self.0.waiting.store(waiters.len(), SeqCst);
        }
        let _guard = WaitGuard(&self.0, key);
        // Memory may have been returned before this task was in the queue.
        self.serve_waiters();
        match timeout(WAIT_MAX, grant).await {
            Ok(Ok(grant)) => Ok(grant),
            // The queue has recorded why the task waited.
            _ => Err(self.count_refusal(purpose, bytes)),
        }
    }

    /// A grant for bytes that have been added to their pool.
    fn grant(&self, pool: GrantPool, purpose: Purpose, bytes: usize) -> Grant {
        self.0.purposes[purpose as usize].fetch_add(bytes, Relaxed);
        Grant { memory: Some(self.clone()), bytes, purpose, pool }
    }

    fn serve_waiters(&self) {
        if self.0.waiting.load(SeqCst) == 0 {
            return;
        }
        let mut served = Vec::new();
        let mut waiters = self.0.waiters.lock();
        for pool in [GrantPool::Small, GrantPool::Large, GrantPool::Unreserved] {
            while let Some((&key, first)) = waiters.range((pool, 0, 0)..).next()
                && key.0 == pool
                && self.0.try_add(pool, first.bytes)
            {
                let GrantWaiter { bytes, purpose, granted } =
                    waiters.remove(&key).expect("it waits");
                served.push((granted, self.grant(pool, purpose, bytes)));
            }
        }
        self.0.publish_waiters(&waiters);
        drop(waiters);
        // If a task has stopped waiting, its grant is dropped here, and that takes the lock.
        for (granted, grant) in served {
            drop(granted.send(grant));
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
        f.debug_struct("Memory").field("limit", &self.0.limit).finish_non_exhaustive()
    }
}

impl Grant {
    /// The size of the grant.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the grant counts in the share of the clients that already have much.
    #[must_use]
    pub fn is_unreserved(&self) -> bool {
        self.pool == GrantPool::Unreserved
    }

    /// Returns all bytes beyond this size.
    pub fn shrink_to(&mut self, bytes: usize) {
        if bytes < self.bytes {
            self.resize(bytes);
        }
    }

    /// Changes the size. Like [`Memory::charge`], this never fails. It has no effect on a grant
    /// that belongs to no budget.
    pub fn resize(&mut self, bytes: usize) {
        let Some(memory) = self.memory.as_ref().filter(|_| bytes != self.bytes) else { return };
        let BudgetState { pools, purposes, .. } = &*memory.0;
        let before = mem::replace(&mut self.bytes, bytes);
        if bytes < before {
            purposes[self.purpose as usize].fetch_sub(before - bytes, Relaxed);
            pools[self.pool as usize].fetch_sub(before - bytes, SeqCst);
            memory.serve_waiters();
            return;
        }
        purposes[self.purpose as usize].fetch_add(bytes - before, Relaxed);
        if self.pool == GrantPool::Small && bytes > SMALL_BYTES_MAX {
            self.pool = GrantPool::Large;
            pools[GrantPool::Large as usize].fetch_add(bytes, SeqCst);
            pools[GrantPool::Small as usize].fetch_sub(before, SeqCst);
            memory.serve_waiters();
        } else {
            pools[self.pool as usize].fetch_add(bytes - before, SeqCst);
        }
    }

    /// Adds the bytes of another grant of the same budget. They take this grant's purpose.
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

    /// The lasting bytes beyond five eighths of the memory for work. Two eighths are reserves, and
    /// the last one must stay for large grants. So these bytes do not count against other grants.
    fn long_lived_excess(&self) -> usize {
        self.long_lived_bytes().saturating_sub(self.shares.work - 3 * self.reserve())
    }

    /// Queued requests leave room for the requests that they wait for.
    fn queued_max(&self) -> usize {
        self.shares.work / 2
    }

    /// Publishes how many tasks wait, and why. Those of [`GrantPool::Unreserved`] are the last in the
    /// queue, so the first waiter decides.
    fn publish_waiters(&self, waiters: &BTreeMap<WaiterKey, GrantWaiter>) {
        self.waiting.store(waiters.len(), SeqCst);
        let is_short = waiters.first_key_value().is_some_and(|(&(pool, ..), first)| {
            pool != GrantPool::Unreserved
                || !self.fits(pool, self.pools[pool as usize].load(SeqCst) + first.bytes)
        });
        self.is_short.store(is_short, Relaxed);
        self.was_short.fetch_or(is_short, Relaxed);
        self.was_capped.fetch_or(!is_short && !waiters.is_empty(), Relaxed);
    }

    fn try_add(&self, pool: GrantPool, bytes: usize) -> bool {
        let half = self.shares.work / 2 - self.reserve();
        let add = |used: usize| {
            let is_fair = pool != GrantPool::Unreserved || used == 0 || used + bytes <= half;
            (is_fair && self.fits(pool, used + bytes)).then_some(used + bytes)
        };
        self.pools[pool as usize].fetch_update(SeqCst, SeqCst, add).is_ok()
    }

    /// Whether a pool may grow to this size. Threads that take from different pools at the same
    /// moment can exceed the budget by one grant each.
    fn fits(&self, pool: GrantPool, bytes: usize) -> bool {
        let (reserve, work) = (self.reserve(), self.shares.work);
        if matches!(pool, GrantPool::Small | GrantPool::Queued) && bytes <= reserve {
            return true;
        }
        let size =
            |of: GrantPool| if of == pool { bytes } else { self.pools[of as usize].load(SeqCst) };
        let (small, queued) =
            (size(GrantPool::Small).max(reserve), size(GrantPool::Queued).max(reserve));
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
