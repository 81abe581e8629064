//! Limits how many reads, proposals and logins run at once, and queues the rest fairly among
//! clients.
//!
//! Each kind of work has its own [`ConcurrencyLimiter`]. A request holds a [`QueuePermit`] while it
//! runs, and waits in a fair queue if the limiter is at capacity. Keep-alives, health checks, Raft
//! traffic and the member's own proposals bypass the limiters.
//!
//! Capacity is measured in *weight*. A read or a login weighs 1, and a proposal weighs its size in
//! bytes. The capacity of the proposal limiter is called the *proposal window*.

mod window;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use scheduler::fair::{ClientFlow, FairQueue, RunningRequest};
use services::Caller;
use tokio::sync::{Semaphore, oneshot};

use self::window::AdaptiveWindow;

/// The minimum size of the proposal window. It fits 1,000 small puts, which commit in about 10 ms.
/// That is how long a busy client can delay the reads and writes of a mostly idle one.
const WINDOW_BYTES_MIN: usize = 1 << 20;

/// A proposal window grows to at most 1/32 of the leader's limit on uncommitted bytes. That limit
/// must cover the windows of all members, and each member may exceed its window by one proposal.
const WINDOWS_PER_LEADER: usize = 32;

/// Extra window capacity for clients that have no proposal in flight. Their writes skip the queue,
/// and wait only behind the proposals that are already in flight.
const WINDOW_SPARE_BYTES: usize = WINDOW_BYTES_MIN / 4;

/// The weight added to each proposal's size, for the cost of ordering and applying it.
pub(crate) const PROPOSAL_OVERHEAD_BYTES: usize = 512;

/// The queue length at which a limiter starts to reject requests. A connection with no queued
/// request may still add one. Committing this many proposals takes about a second.
const WAITING_MAX: usize = if cfg!(test) { 4 } else { 65_536 };

/// The provisional cost of a read or a login until its duration is known, in microseconds.
const COST_ESTIMATE_US: u64 = 1_000;

/// A member's concurrency limiters, one for each kind of work.
pub(crate) struct AdmissionQueues {
    /// Limits reads that either finish within a few milliseconds, or are restarted as long reads.
    pub(crate) short_reads: Arc<ConcurrencyLimiter>,
    /// Limits all other reads. A single client cannot occupy all CPUs: one stays free for other
    /// clients.
    pub(crate) long_reads: Arc<ConcurrencyLimiter>,
    pub(crate) proposals: Arc<ConcurrencyLimiter>,
    /// Limits password hashing to the number of CPUs that the `identity` crate uses for it.
    pub(crate) logins: Arc<ConcurrencyLimiter>,
    /// Allows one hash of the keyspace at a time, so that the read threads stay available for other
    /// requests.
    pub(crate) hashes: Arc<Semaphore>,
    /// The total worst-case response size of the in-flight writes that have reserved no memory for
    /// their responses; see `service/write_responses.rs`.
    pub(crate) unmeasured_bytes: AtomicU64,
    hasher: RandomState,
}

impl AdmissionQueues {
    /// Creates the limiters. Short and long reads together stay within `reads_max`, the number of
    /// reads that the member runs at once.
    pub(crate) fn new(reads_max: usize, uncommitted_bytes_max: usize) -> Self {
        let extra_max =
            (uncommitted_bytes_max / WINDOWS_PER_LEADER).saturating_sub(WINDOW_BYTES_MIN);
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let long_reads_max = (processors - 1).min((reads_max / 2).saturating_sub(2));
        Self {
            short_reads: ConcurrencyLimiter::new(reads_max / 2, 0, CostModel::Time),
            long_reads: ConcurrencyLimiter::new(long_reads_max, 1, CostModel::Time),
            proposals: ConcurrencyLimiter::adaptive(
                WINDOW_BYTES_MIN,
                WINDOW_SPARE_BYTES,
                CostModel::Weight,
                extra_max,
            ),
            logins: ConcurrencyLimiter::new(processors / 2, 0, CostModel::Time),
            hashes: Arc::new(Semaphore::new(1)),
            unmeasured_bytes: AtomicU64::new(0),
            hasher: RandomState::new(),
        }
    }

    /// Returns the flow of a call: the key that identifies its client and its connection in a fair
    /// queue. The client is identified by its user name, or else by its certificate's common name,
    /// or else by its IP address. `user` is empty if there is no user.
    pub(crate) fn flow(&self, caller: &Caller, user: &str) -> ClientFlow {
        let name = Some(user).filter(|user| !user.is_empty()).or_else(|| caller.certified_user());
        let address = caller.connection.address.filter(|_| name.is_none());
        let client = self.hasher.hash_one((name, address.map(|address| address.ip())));
        ClientFlow::new(client, Arc::as_ptr(&caller.connection).addr() as u64)
    }
}

/// How the fair queue charges a client for a request.
#[derive(Clone, Copy)]
enum CostModel {
    /// By how long the request holds its permit.
    Time,
    /// By the request's weight.
    Weight,
}

/// Limits the total weight of running requests, and queues the others fairly.
pub(crate) struct ConcurrencyLimiter {
    /// A permit is granted while `load` is below this capacity, regardless of the request's own
    /// weight.
    capacity: usize,
    /// Additional capacity that adapts to the commit latency.
    adaptive: AdaptiveWindow,
    /// Additional capacity for clients that hold no permit.
    spare: usize,
    cost_model: CostModel,
    /// The total weight of the outstanding permits.
    load: AtomicUsize,
    /// The queue length. A new request updates this field and then reads `load`, while a released
    /// permit lowers `load` and then reads this field. At least one of the two threads therefore
    /// sees the other's update, and no wakeup is lost.
    waiting: AtomicUsize,
    queue: Mutex<FairQueue<PermitWaiter>>,
}

struct PermitWaiter {
    weight: usize,
    sender: oneshot::Sender<QueuePermit>,
}

/// A share of a limiter's capacity, released on drop.
pub(crate) struct QueuePermit {
    limiter: Arc<ConcurrencyLimiter>,
    weight: usize,
    /// The limiter's load when this permit was granted.
    load_ahead: usize,
    /// The request's fair-queue entry and its start time, or `None` if it bypassed the queue. Boxed
    /// to keep futures small.
    queued: Option<Box<(RunningRequest, Instant)>>,
}

impl ConcurrencyLimiter {
    fn new(capacity: usize, spare: usize, cost_model: CostModel) -> Arc<Self> {
        Self::adaptive(capacity, spare, cost_model, 0)
    }

    /// Creates a limiter whose capacity can grow by up to `extra_max`; see
    /// [`QueuePermit::record_commit`].
    fn adaptive(
        capacity: usize,
        spare: usize,
        cost_model: CostModel,
        extra_max: usize,
    ) -> Arc<Self> {
        let adaptive = AdaptiveWindow::with_max(extra_max);
        let (load, waiting, queue) = Default::default();
        Arc::new(Self {
            capacity: capacity.max(1),
            adaptive,
            spare,
            cost_model,
            load,
            waiting,
            queue,
        })
    }

    fn capacity(&self) -> usize {
        self.capacity + self.adaptive.bytes()
    }

    /// Returns a permit if there is free capacity and no request is waiting. This fast path takes
    /// no lock, and charges no client.
    pub(crate) fn try_acquire(self: &Arc<Self>, weight: usize) -> Option<QueuePermit> {
        if self.waiting.load(SeqCst) > 0 {
            return None;
        }
        let load = self.load.fetch_add(weight, SeqCst);
        let permit =
            QueuePermit { limiter: Arc::clone(self), weight, load_ahead: load, queued: None };
        (load < self.capacity()).then_some(permit)
    }

    /// Waits for a permit. Returns `None` if too many requests are already waiting.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        flow: ClientFlow,
        weight: usize,
    ) -> Option<QueuePermit> {
        let (sender, permit) = oneshot::channel();
        {
            let mut queue = self.queue.lock();
            if queue.len() >= WAITING_MAX && queue.has_waiting(flow) {
                return None;
            }
            let estimate = match self.cost_model {
                CostModel::Time => COST_ESTIMATE_US,
                CostModel::Weight => weight as u64,
            };
            queue.push(flow, estimate, PermitWaiter { weight, sender });
            self.waiting.store(queue.len(), SeqCst);
        }
        self.dispatch();
        permit.await.ok()
    }

    /// Grants permits to waiting requests while there is free capacity.
    fn dispatch(self: &Arc<Self>) {
        // The queue must be unlocked here: if the request was canceled, its permit is dropped, and
        // that takes the lock.
        while let Some((sender, permit)) = self.grant_next() {
            drop(sender.send(permit));
        }
    }

    fn grant_next(self: &Arc<Self>) -> Option<(oneshot::Sender<QueuePermit>, QueuePermit)> {
        let mut queue = self.queue.lock();
        loop {
            let (running, PermitWaiter { weight, sender }) = match self.load.load(SeqCst) {
                load if load < self.capacity() => queue.pop()?,
                load if load < self.capacity() + self.spare => queue.pop_from_idle_client()?,
                _ => return None,
            };
            self.waiting.store(queue.len(), SeqCst);
            if !sender.is_closed() {
                let load_ahead = self.load.fetch_add(weight, SeqCst);
                let queued = Some(Box::new((running, Instant::now())));
                return Some((
                    sender,
                    QueuePermit { limiter: Arc::clone(self), weight, load_ahead, queued },
                ));
            }
            queue.finish(running, 0);
        }
    }
}

impl QueuePermit {
    /// Releases the permit of a committed proposal, and adapts the window to the proposal's
    /// latency.
    pub(crate) fn record_commit(self, latency: Duration) {
        self.limiter.adaptive.record_commit(self.weight, self.load_ahead, latency);
    }
}

impl Drop for QueuePermit {
    fn drop(&mut self) {
        let limiter = &self.limiter;
        if let Some(&(running, started)) = self.queued.as_deref() {
            let cost = match limiter.cost_model {
                CostModel::Time => u64::try_from(started.elapsed().as_micros()).unwrap_or_default(),
                CostModel::Weight => self.weight as u64,
            };
            limiter.queue.lock().finish(running, cost);
        }
        limiter.load.fetch_sub(self.weight, SeqCst);
        if limiter.waiting.load(SeqCst) > 0 {
            limiter.dispatch();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use futures_util::FutureExt;

    use super::{
        AdmissionQueues, Arc, ClientFlow, ConcurrencyLimiter, CostModel, QueuePermit, WAITING_MAX,
        WINDOW_BYTES_MIN,
    };

    type PendingPermit<'a> = Pin<Box<dyn Future<Output = Option<QueuePermit>> + 'a>>;

    /// Queues a request for this client, and asserts that it has to wait.
    fn waiting(limiter: &Arc<ConcurrencyLimiter>, client: u64) -> PendingPermit<'_> {
        let mut pending = Box::pin(limiter.acquire(ClientFlow::new(client, client), 1));
        assert!((&mut pending).now_or_never().is_none());
        pending
    }

    fn permit(pending: impl Future<Output = Option<QueuePermit>>) -> QueuePermit {
        pending.now_or_never().expect("the request should not wait").expect("the queue has room")
    }

    #[test]
    fn a_full_queue_rejects_the_greedy_client_and_serves_the_quiet_one() {
        let limiter = ConcurrencyLimiter::new(1, 0, CostModel::Weight);
        let first = limiter.try_acquire(1).unwrap();
        assert!(limiter.try_acquire(1).is_none());
        let mut greedy: Vec<_> = (0..WAITING_MAX).map(|_| waiting(&limiter, 1)).collect();
        assert!(limiter.acquire(ClientFlow::new(1, 1), 1).now_or_never().unwrap().is_none());
        let quiet = waiting(&limiter, 2);
        drop(first);
        drop(permit(greedy.remove(0)));
        drop(permit(quiet));
    }

    #[test]
    fn spare_capacity_is_reserved_for_clients_without_a_permit() {
        let limiter = ConcurrencyLimiter::new(1, 1, CostModel::Time);
        let first = permit(limiter.acquire(ClientFlow::new(1, 1), 1));
        let second = waiting(&limiter, 1);
        drop(permit(limiter.acquire(ClientFlow::new(2, 2), 1)));
        drop(first);
        drop(permit(second));
    }

    #[test]
    fn a_quiet_client_proposes_while_a_greedy_one_fills_the_window() {
        let limiter = AdmissionQueues::new(16, 0).proposals;
        let _window = permit(limiter.acquire(ClientFlow::new(1, 1), WINDOW_BYTES_MIN));
        let _greedy = waiting(&limiter, 1);
        drop(permit(limiter.acquire(ClientFlow::new(2, 2), 1)));
    }

    #[test]
    fn the_window_admits_more_proposals_over_a_high_latency_link() {
        let limiter = AdmissionQueues::new(16, 256 << 20).proposals;
        let acquire_all =
            || std::iter::from_fn(|| limiter.try_acquire(256 << 10)).collect::<Vec<_>>();
        assert_eq!(acquire_all().len(), 4);
        limiter.try_acquire(1).unwrap().record_commit(std::time::Duration::from_millis(30));
        assert_eq!(acquire_all().len(), 16);
    }

    #[test]
    fn cancelled_requests_leave_no_load() {
        let limiter = ConcurrencyLimiter::new(1, 0, CostModel::Weight);
        let first = limiter.try_acquire(5).unwrap();
        let early = waiting(&limiter, 1);
        let late = waiting(&limiter, 2);
        drop(early);
        drop(first);
        drop(late);
        assert!(limiter.try_acquire(1).is_some());
    }
}
