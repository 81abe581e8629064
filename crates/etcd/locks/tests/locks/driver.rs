//! A deterministic single-threaded executor. A seed decides the order in which tasks are polled.

use std::future::poll_fn;
use std::mem;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use fastrand::Rng;
use parking_lot::Mutex;

/// The maximum number of polls in one run. The longest test run needs about a tenth of this.
const POLLS_MAX: usize = 1_000_000;

type BoxedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Queues futures for the executor to run later.
#[derive(Clone, Default)]
pub(crate) struct Spawner(Arc<Mutex<Vec<BoxedTask>>>);

impl Spawner {
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.0.lock().push(Box::pin(work));
    }
}

/// Whether a future has been woken since it was last polled.
struct WakeFlag(AtomicBool);

impl WakeFlag {
    /// Starts out set, because a new future must be polled once before anything can wake it.
    fn new() -> Arc<Self> {
        Arc::new(Self(AtomicBool::new(true)))
    }
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Task {
    work: BoxedTask,
    woken: Arc<WakeFlag>,
}

pub(crate) struct SeededExecutor {
    random: Rng,
    spawner: Spawner,
    tasks: Vec<Task>,
}

impl SeededExecutor {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Rng::with_seed(seed), spawner: Spawner::default(), tasks: Vec::new() }
    }

    pub(crate) fn spawner(&self) -> Spawner {
        self.spawner.clone()
    }

    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawner.spawn(work);
    }

    /// Runs all tasks until each has completed or is blocked. Returns the number of blocked tasks.
    pub(crate) fn run(&mut self) -> usize {
        for _ in 0..POLLS_MAX {
            if !self.step() {
                return self.tasks.len();
            }
        }
        panic!("the tasks do not come to rest");
    }

    /// Runs `future` along with the tasks. Drops it and returns `None` if it is blocked and no task
    /// can make progress.
    pub(crate) fn block_on<T>(&mut self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        let woken = WakeFlag::new();
        for _ in 0..POLLS_MAX {
            if woken.0.swap(false, Ordering::Relaxed) {
                let waker = Waker::from(Arc::clone(&woken));
                if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker))
                {
                    return Some(output);
                }
            } else if !self.step() {
                return None;
            }
        }
        panic!("the tasks do not come to rest");
    }

    /// Polls one randomly chosen woken task. Returns whether there was one.
    fn step(&mut self) -> bool {
        let spawned = mem::take(&mut *self.spawner.0.lock());
        self.tasks.extend(spawned.into_iter().map(|work| Task { work, woken: WakeFlag::new() }));
        let is_woken = |&index: &usize| self.tasks[index].woken.0.load(Ordering::Relaxed);
        let ready: Vec<usize> = (0..self.tasks.len()).filter(is_woken).collect();
        let Some(&chosen) = self.random.choice(&ready) else { return false };
        let task = &mut self.tasks[chosen];
        task.woken.0.store(false, Ordering::Relaxed);
        let waker = Waker::from(Arc::clone(&task.woken));
        if task.work.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            drop(self.tasks.swap_remove(chosen));
        }
        true
    }
}

/// Polls a future at most `polls` times, and drops it if it has not completed by then.
pub(crate) async fn cancel_after<T>(polls: usize, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    let mut polls_left = polls;
    poll_fn(|context| {
        if polls_left == 0 {
            return Poll::Ready(None);
        }
        polls_left -= 1;
        context.waker().wake_by_ref();
        future.as_mut().poll(context).map(Some)
    })
    .await
}
