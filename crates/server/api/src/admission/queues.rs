//! The queues in which reads, proposals and logins wait for their turn.
//!
//! Each kind of work has a [`ConcurrencyLimiter`] with a capacity. Work beyond it waits in a fair queue.
//! Keep-alives, health checks, raft, and what the member proposes itself use no lane.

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

/// The least weight of the proposals in flight. This is enough for 1,000 small puts, and little
/// enough to be committed in about 10 ms, for which a quiet client's write or read may wait.
const WINDOW_BYTES_MIN: usize = 1 << 20;

/// The leader's room for uncommitted entries must hold so many windows. Each member has one, and
/// may exceed it by a proposal.
const WINDOWS_PER_LEADER: usize = 32;

/// Further weight for clients that have no proposal in flight. Their writes wait only for the
/// proposals in flight, and not for a turn before that.
const WINDOW_SPARE_BYTES: usize = WINDOW_BYTES_MIN / 4;

/// The weight of a proposal besides its bytes, for ordering and applying it.
pub(crate) const PROPOSAL_OVERHEAD_BYTES: usize = 512;

/// If this many requests wait in a lane, it accepts only one of each connection. This many
/// proposals take about a second.
const WAITING_MAX: usize = if cfg!(test) { 4 } else { 65_536 };

/// What a read or a login is charged until its time is known, in microseconds.
const COST_ESTIMATE_US: u64 = 1_000;

/// The lanes of a member.
pub(crate) struct AdmissionQueues {
    /// Reads that end within some milliseconds, or give up.
    pub(crate) short_reads: Arc<ConcurrencyLimiter>,
    /// All other reads. One client's reads leave a processor free.
    pub(crate) long_reads: Arc<ConcurrencyLimiter>,
    pub(crate) proposals: Arc<ConcurrencyLimiter>,
    /// Hashes of passwords, on as many processors as `identity` uses for them.
    pub(crate) logins: Arc<ConcurrencyLimiter>,
    /// Hashes of the store run one at a time, so that they leave the threads for reads to others.
    pub(crate) hashes: Arc<Semaphore>,
    /// The most bytes with which the writes in flight that were not measured can answer.
    pub(crate) unmeasured_bytes: AtomicU64,
    hasher: RandomState,
}

impl AdmissionQueues {
    /// Both lanes of reads together stay within the `reads_max` reads that the member runs at once.
    pub(crate) fn new(reads_max: usize, uncommitted_bytes_max: usize) -> Self {
        let extra_max =
            (uncommitted_bytes_max / WINDOWS_PER_LEADER).saturating_sub(WINDOW_BYTES_MIN);
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let long = (processors - 1).min((reads_max / 2).saturating_sub(2));
        Self {
            short_reads: ConcurrencyLimiter::new(reads_max / 2, 0, CostModel::Time),
            long_reads: ConcurrencyLimiter::new(long, 1, CostModel::Time),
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

    /// The flow of a call. Its client is the user, or else the name in the certificate, or else the
    /// address without the port. `user` is empty if there is none.
    pub(crate) fn flow(&self, caller: &Caller, user: &str) -> ClientFlow {
        let name = Some(user).filter(|user| !user.is_empty()).or_else(|| caller.certified_user());
        let address = caller.connection.address.filter(|_| name.is_none());
        let client = self.hasher.hash_one((name, address.map(|address| address.ip())));
        ClientFlow::new(client, Arc::as_ptr(&caller.connection).addr() as u64)
    }
}

/// What a request costs its client.
#[derive(Clone, Copy)]
enum CostModel {
    /// The duration of its turn.
    Time,
    Weight,
}

/// Limits the weight of the requests that have their turn.
pub(crate) struct ConcurrencyLimiter {
    /// A turn begins while the load is below this. Its own weight does not matter.
    capacity: usize,
    /// Adds to the capacity.
    adaptive: AdaptiveWindow,
    /// Further capacity for clients that have no turn.
    spare: usize,
    cost_model: CostModel,
    load: AtomicUsize,
    /// The length of the queue. A request sets this and then reads the load; a turn that ends
    /// lowers the load and then reads this. So one of them sees the other.
    waiting: AtomicUsize,
    queue: Mutex<FairQueue<PermitWaiter>>,
}

struct PermitWaiter {
    weight: usize,
    sender: oneshot::Sender<QueuePermit>,
}

/// A part of a lane's capacity, until this is dropped.
pub(crate) struct QueuePermit {
    limiter: Arc<ConcurrencyLimiter>,
    weight: usize,
    /// The load when the turn began.
    load_ahead: usize,
    /// `None` if the request has not passed the queue. Boxed, so that futures stay small.
    queued: Option<Box<(RunningRequest, Instant)>>,
}

impl ConcurrencyLimiter {
    fn new(capacity: usize, spare: usize, cost_model: CostModel) -> Arc<Self> {
        Self::adaptive(capacity, spare, cost_model, 0)
    }

    /// A lane whose capacity can grow by `extra_max`; see [`QueuePermit::record_commit`].
    fn adaptive(
        capacity: usize,
        spare: usize,
        cost_model: CostModel,
        extra_max: usize,
    ) -> Arc<Self> {
        let adaptive = AdaptiveWindow::up_to(extra_max);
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

    /// A turn, if the lane has room and no request waits. This takes no lock, and charges no
    /// client.
    pub(crate) fn try_acquire(self: &Arc<Self>, weight: usize) -> Option<QueuePermit> {
        if self.waiting.load(SeqCst) > 0 {
            return None;
        }
        let load = self.load.fetch_add(weight, SeqCst);
        let permit =
            QueuePermit { limiter: Arc::clone(self), weight, load_ahead: load, queued: None };
        (load < self.capacity()).then_some(permit)
    }

    /// Waits for a turn; `None` if too many requests wait.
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

    /// Gives turns to requests that wait, while there is room.
    fn dispatch(self: &Arc<Self>) {
        // The lock is free here, because a turn that its request no longer wants takes it.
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
    /// Ends the turn of a proposal that has succeeded in this time.
    pub(crate) fn record_commit(self, latency: Duration) {
        self.limiter.adaptive.record_commit(self.weight, self.load_ahead, latency);
    }
}

impl Drop for QueuePermit {
    fn drop(&mut self) {
        let limiter = &self.limiter;
        if let Some(&(running, since)) = self.queued.as_deref() {
            let cost = match limiter.cost_model {
                CostModel::Time => u64::try_from(since.elapsed().as_micros()).unwrap_or_default(),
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

    /// A request of this client that has to wait.
    fn waiting(limiter: &Arc<ConcurrencyLimiter>, client: u64) -> PendingPermit<'_> {
        let mut pending = Box::pin(limiter.acquire(ClientFlow::new(client, client), 1));
        assert!((&mut pending).now_or_never().is_none());
        pending
    }

    fn permit(pending: impl Future<Output = Option<QueuePermit>>) -> QueuePermit {
        pending.now_or_never().expect("it does not wait").expect("it is not refused")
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
        let fitting = || std::iter::from_fn(|| limiter.try_acquire(256 << 10)).collect::<Vec<_>>();
        assert_eq!(fitting().len(), 4);
        limiter.try_acquire(1).unwrap().record_commit(std::time::Duration::from_millis(30));
        assert_eq!(fitting().len(), 16);
    }

    #[test]
    fn cancelled_requests_leave_no_load() {
        let limiter = ConcurrencyLimiter::new(1, 0, CostModel::Weight);
        let first = limiter.try_acquire(5).unwrap();
        let (early, late) = (waiting(&limiter, 1), waiting(&limiter, 2));
        drop(early);
        drop(first);
        drop(late);
        assert!(limiter.try_acquire(1).is_some());
    }
}
