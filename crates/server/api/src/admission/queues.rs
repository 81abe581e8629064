//! The queues in which reads, proposals and logins wait for their turn.
//!
//! Each kind of work has a [`Lane`] with a capacity. Work beyond it waits in a fair queue.
//! Keep-alives, health checks, raft, and what the member proposes itself use no lane.

mod window;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use scheduler::fair::{FairQueue, Flow, RunningRequest};
use services::Caller;
use tokio::sync::{Semaphore, oneshot};

use self::window::Widening;

/// The least weight of the proposals in flight. This is enough for 1,000 small puts, and little
/// enough to be committed in about 10 ms, for which a quiet client's write or read may wait.
const WINDOW_BYTES: usize = 1 << 20;

/// The leader's room for uncommitted entries must hold so many windows. Each member has one, and
/// may exceed it by a proposal.
const WINDOWS_PER_LEADER: usize = 32;

/// Further weight for clients that have no proposal in flight. Their writes wait only for the
/// proposals in flight, and not for a turn before that.
const WINDOW_SPARE_BYTES: usize = WINDOW_BYTES / 4;

/// The weight of a proposal besides its bytes, for ordering and applying it.
pub(crate) const PROPOSAL_BYTES: usize = 512;

/// If this many requests wait in a lane, it accepts only one of each connection. This many
/// proposals take about a second.
const WAITING_MAX: usize = if cfg!(test) { 4 } else { 65_536 };

/// What a read or a login is charged until its time is known, in microseconds.
const ESTIMATE_US: u64 = 1_000;

/// The lanes of a member.
pub(crate) struct Queues {
    /// Reads that end within some milliseconds, or give up.
    pub(crate) short_reads: Arc<Lane>,
    /// All other reads. One client's reads leave a processor free.
    pub(crate) long_reads: Arc<Lane>,
    pub(crate) proposals: Arc<Lane>,
    /// Hashes of passwords, on as many processors as `identity` uses for them.
    pub(crate) logins: Arc<Lane>,
    /// Hashes of the store run one at a time, so that they leave the threads for reads to others.
    pub(crate) hashes: Arc<Semaphore>,
    /// The most bytes with which the writes in flight that were not measured can answer.
    pub(crate) unmeasured: AtomicU64,
    names: RandomState,
}

impl Queues {
    /// Both lanes of reads together stay within the `reads_max` reads that the member runs at once.
    pub(crate) fn new(reads_max: usize, uncommitted_bytes_max: usize) -> Self {
        let wider = (uncommitted_bytes_max / WINDOWS_PER_LEADER).saturating_sub(WINDOW_BYTES);
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let long = (processors - 1).min((reads_max / 2).saturating_sub(2));
        Self {
            short_reads: Lane::new(reads_max / 2, 0, Charge::Time),
            long_reads: Lane::new(long, 1, Charge::Time),
            proposals: Lane::widening(WINDOW_BYTES, WINDOW_SPARE_BYTES, Charge::Weight, wider),
            logins: Lane::new(processors / 2, 0, Charge::Time),
            hashes: Arc::new(Semaphore::new(1)),
            unmeasured: AtomicU64::new(0),
            names: RandomState::new(),
        }
    }

    /// The flow of a call. Its client is the user, or else the name in the certificate, or else the
    /// address without the port. `user` is empty if there is none.
    pub(crate) fn flow(&self, caller: &Caller, user: &str) -> Flow {
        let name = Some(user).filter(|user| !user.is_empty()).or_else(|| caller.certified_user());
        let address = caller.connection.address.filter(|_| name.is_none());
        let client = self.names.hash_one((name, address.map(|address| address.ip())));
        Flow::new(client, Arc::as_ptr(&caller.connection).addr() as u64)
    }
}

/// What a request costs its client.
#[derive(Clone, Copy)]
enum Charge {
    /// The duration of its turn.
    Time,
    Weight,
}

/// Limits the weight of the requests that have their turn.
pub(crate) struct Lane {
    /// A turn begins while the load is below this. Its own weight does not matter.
    capacity: usize,
    /// Adds to the capacity.
    widening: Widening,
    /// Further capacity for clients that have no turn.
    spare: usize,
    charge: Charge,
    load: AtomicUsize,
    /// The length of the queue. A request sets this and then reads the load; a turn that ends
    /// lowers the load and then reads this. So one of them sees the other.
    waiting: AtomicUsize,
    queue: Mutex<FairQueue<Waiter>>,
}

struct Waiter {
    weight: usize,
    sender: oneshot::Sender<QueuePermit>,
}

/// A part of a lane's capacity, until this is dropped.
pub(crate) struct QueuePermit {
    lane: Arc<Lane>,
    weight: usize,
    /// The load when the turn began.
    ahead: usize,
    /// `None` if the request has not passed the queue. Boxed, so that futures stay small.
    queued: Option<Box<(RunningRequest, Instant)>>,
}

impl Lane {
    fn new(capacity: usize, spare: usize, charge: Charge) -> Arc<Self> {
        Self::widening(capacity, spare, charge, 0)
    }

    /// A lane whose capacity can grow by `wider`; see [`QueuePermit::committed_after`].
    fn widening(capacity: usize, spare: usize, charge: Charge, wider: usize) -> Arc<Self> {
        let widening = Widening::up_to(wider);
        let (load, waiting, queue) = Default::default();
        Arc::new(Self { capacity: capacity.max(1), widening, spare, charge, load, waiting, queue })
    }

    fn capacity(&self) -> usize {
        self.capacity + self.widening.bytes()
    }

    /// A turn, if the lane has room and no request waits. This takes no lock, and charges no
    /// client.
    pub(crate) fn try_enter(self: &Arc<Self>, weight: usize) -> Option<QueuePermit> {
        if self.waiting.load(SeqCst) > 0 {
            return None;
        }
        let load = self.load.fetch_add(weight, SeqCst);
        let turn = QueuePermit { lane: Arc::clone(self), weight, ahead: load, queued: None };
        (load < self.capacity()).then_some(turn)
    }

    /// Waits for a turn; `None` if too many requests wait.
    pub(crate) async fn enter(self: &Arc<Self>, flow: Flow, weight: usize) -> Option<QueuePermit> {
        let (sender, turn) = oneshot::channel();
        {
            let mut queue = self.queue.lock();
            if queue.len() >= WAITING_MAX && queue.has_waiting(flow) {
                return None;
            }
            let estimate = match self.charge {
                Charge::Time => ESTIMATE_US,
                Charge::Weight => weight as u64,
            };
            queue.push(flow, estimate, Waiter { weight, sender });
            self.waiting.store(queue.len(), SeqCst);
        }
        self.dispatch();
        turn.await.ok()
    }

    /// Gives turns to requests that wait, while there is room.
    fn dispatch(self: &Arc<Self>) {
        // The lock is free here, because a turn that its request no longer wants takes it.
        while let Some((sender, turn)) = self.next() {
            drop(sender.send(turn));
        }
    }

    fn next(self: &Arc<Self>) -> Option<(oneshot::Sender<QueuePermit>, QueuePermit)> {
        let mut queue = self.queue.lock();
        loop {
            let (begun, Waiter { weight, sender }) = match self.load.load(SeqCst) {
                load if load < self.capacity() => queue.pop()?,
                load if load < self.capacity() + self.spare => queue.pop_of_idle_client()?,
                _ => return None,
            };
            self.waiting.store(queue.len(), SeqCst);
            if !sender.is_closed() {
                let ahead = self.load.fetch_add(weight, SeqCst);
                let queued = Some(Box::new((begun, Instant::now())));
                return Some((
                    sender,
                    QueuePermit { lane: Arc::clone(self), weight, ahead, queued },
                ));
            }
            queue.finish(begun, 0);
        }
    }
}

impl QueuePermit {
    /// Ends the turn of a proposal that has succeeded in this time.
    pub(crate) fn committed_after(self, took: Duration) {
        self.lane.widening.learn(self.weight, self.ahead, took);
    }
}

impl Drop for QueuePermit {
    fn drop(&mut self) {
        let lane = &self.lane;
        if let Some(&(begun, since)) = self.queued.as_deref() {
            let cost = match lane.charge {
                Charge::Time => u64::try_from(since.elapsed().as_micros()).unwrap_or_default(),
                Charge::Weight => self.weight as u64,
            };
            lane.queue.lock().finish(begun, cost);
        }
        lane.load.fetch_sub(self.weight, SeqCst);
        if lane.waiting.load(SeqCst) > 0 {
            lane.dispatch();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use futures_util::FutureExt;

    use super::{Arc, Charge, Flow, Lane, QueuePermit, Queues, WAITING_MAX, WINDOW_BYTES};

    type Entering<'a> = Pin<Box<dyn Future<Output = Option<QueuePermit>> + 'a>>;

    /// A request of this client that has to wait.
    fn waiting(lane: &Arc<Lane>, client: u64) -> Entering<'_> {
        let mut entering = Box::pin(lane.enter(Flow::new(client, client), 1));
        assert!((&mut entering).now_or_never().is_none());
        entering
    }

    fn turn(entering: impl Future<Output = Option<QueuePermit>>) -> QueuePermit {
        entering.now_or_never().expect("it does not wait").expect("it is not refused")
    }

    #[test]
    fn a_full_lane_refuses_the_greedy_client_and_serves_the_quiet_one() {
        let lane = Lane::new(1, 0, Charge::Weight);
        let first = lane.try_enter(1).unwrap();
        assert!(lane.try_enter(1).is_none());
        let mut greedy: Vec<_> = (0..WAITING_MAX).map(|_| waiting(&lane, 1)).collect();
        assert!(lane.enter(Flow::new(1, 1), 1).now_or_never().unwrap().is_none());
        let quiet = waiting(&lane, 2);
        drop(first);
        drop(turn(greedy.remove(0)));
        drop(turn(quiet));
    }

    #[test]
    fn the_spare_place_is_for_a_client_without_a_turn() {
        let lane = Lane::new(1, 1, Charge::Time);
        let first = turn(lane.enter(Flow::new(1, 1), 1));
        let second = waiting(&lane, 1);
        drop(turn(lane.enter(Flow::new(2, 2), 1)));
        drop(first);
        drop(turn(second));
    }

    #[test]
    fn a_quiet_client_proposes_while_a_greedy_one_fills_the_window() {
        let lane = Queues::new(16, 0).proposals;
        let _window = turn(lane.enter(Flow::new(1, 1), WINDOW_BYTES));
        let _greedy = waiting(&lane, 1);
        drop(turn(lane.enter(Flow::new(2, 2), 1)));
    }

    #[test]
    fn more_proposals_are_in_flight_over_a_long_link() {
        let lane = Queues::new(16, 256 << 20).proposals;
        let fitting = || std::iter::from_fn(|| lane.try_enter(256 << 10)).collect::<Vec<_>>();
        assert_eq!(fitting().len(), 4);
        lane.try_enter(1).unwrap().committed_after(std::time::Duration::from_millis(30));
        assert_eq!(fitting().len(), 16);
    }

    #[test]
    fn cancelled_requests_leave_no_load() {
        let lane = Lane::new(1, 0, Charge::Weight);
        let first = lane.try_enter(5).unwrap();
        let (early, late) = (waiting(&lane, 1), waiting(&lane, 2));
        drop(early);
        drop(first);
        drop(late);
        assert!(lane.try_enter(1).is_some());
    }
}
