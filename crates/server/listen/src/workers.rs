//! The threads that serve connections. Each has a Tokio runtime of its own.
//!
//! A connection stays on its thread with all its requests. In a runtime whose threads take work
//! from each other, a single client's request would pass through two or three of them: one reads
//! it, wakes another to poll in its place, and is woken again for the answer. Here an answer wakes
//! only the thread that sends it.
//!
//! While a thread computes for one connection, its other connections wait. So the API moves work
//! that takes longer than about a millisecond to other threads. It reads single keys on these
//! threads, although a key that is not in a cache waits for the disk. Changing threads for each
//! read would take more time than all these waits.
//!
//! All connections with peers, incoming and outgoing, have one thread of this kind. A message from
//! a peer mostly causes messages to peers, and this thread is already awake when it has read one.

use std::convert::Infallible;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time;

/// Interval of a timer that each thread always has. The deadline of a request is several seconds
/// away, so it is never the runtime's next timer. If it were, each request would have to wake the
/// thread to shorten its sleep.
const TICK: Duration = Duration::from_secs(1);

/// How many file descriptors a runtime uses: for events, signals and wake-ups.
const DESCRIPTORS_EACH: u64 = 4;

/// Threads that serve connections.
#[derive(Debug)]
pub struct Workers {
    workers: Mutex<Vec<Worker>>,
    workers_max: NonZeroUsize,
}

#[derive(Debug)]
struct Worker {
    runtime: Handle,
    /// Each connection on this thread holds a clone, so that they can be counted.
    key: Arc<()>,
    /// `None` for the runtime of a test.
    thread: Option<Thread>,
}

/// A thread that has been started.
#[derive(Debug)]
struct Thread {
    /// When this is dropped, the thread ends with all its tasks.
    open: oneshot::Sender<Infallible>,
    /// The thread drops the other end as its last action.
    ended: oneshot::Receiver<Infallible>,
}

/// Assigns a connection to a thread until this is dropped.
#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) runtime: Handle,
    _key: Arc<()>,
}

impl Workers {
    /// One thread for each processor. A thread starts when there are connections for it.
    #[must_use]
    pub fn threads() -> Self {
        let workers_max = thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
        Self { workers: Mutex::default(), workers_max }
    }

    /// Starts one thread with this name. Also returns its runtime, on which the caller can start
    /// further tasks. The thread ends when the returned value is dropped.
    pub fn thread(name: &str) -> io::Result<(Self, Handle)> {
        let worker = Worker::open(name.to_owned())?;
        let runtime = worker.runtime.clone();
        Ok((Self { workers: Mutex::new(vec![worker]), workers_max: NonZeroUsize::MIN }, runtime))
    }

    /// Uses the current runtime instead of threads.
    #[cfg(test)]
    pub fn here() -> Self {
        let worker = Worker { runtime: Handle::current(), key: Arc::default(), thread: None };
        Self { workers: Mutex::new(vec![worker]), workers_max: NonZeroUsize::MIN }
    }

    /// Assigns a connection to the thread that has the fewest.
    pub(crate) fn enter(&self) -> io::Result<Key> {
        let mut workers = self.workers.lock();
        let any_is_empty = workers.iter().any(|worker| worker.connections() == 0);
        if !any_is_empty && workers.len() < self.workers_max.get() {
            match Worker::open(format!("clients-{}", workers.len())) {
                Ok(worker) => workers.push(worker),
                Err(error) if workers.is_empty() => return Err(error),
                Err(error) => {
                    // The connection can still use one of the other threads.
                    tracing::warn!("error" = %error, "failed to start a thread for connections");
                }
            }
        }
        let emptiest = workers.iter().min_by_key(|worker| worker.connections());
        Ok(emptiest.expect("a thread was started if there was none").enter())
    }

    /// Stops the threads with all their tasks, and waits until they have ended.
    pub async fn end(self) {
        let workers = self.workers.into_inner();
        for Thread { open, ended } in workers.into_iter().filter_map(|worker| worker.thread) {
            drop(open);
            // This waits until the thread drops the sender. Nothing is ever sent.
            drop(ended.await);
        }
    }

    /// The most file descriptors that the threads use.
    pub(crate) fn descriptors_max(&self) -> u64 {
        self.workers_max.get() as u64 * DESCRIPTORS_EACH
    }
}

impl Worker {
    /// How many connections this thread has.
    fn connections(&self) -> usize {
        Arc::strong_count(&self.key) - 1
    }

    /// Starts a thread. It creates its runtime itself, because an unused runtime must not be
    /// dropped in an asynchronous task, where this is called.
    fn open(name: String) -> io::Result<Self> {
        let (open, closed) = oneshot::channel();
        let (ending, ended) = oneshot::channel();
        let (made, is_made) = sync_channel(1);
        let run = move || {
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    // The receiver exists, because `open` waits for the runtime.
                    drop(made.send(Ok(runtime.handle().clone())));
                    runtime.block_on(until(closed));
                }
                Err(error) => drop(made.send(Err(error))),
            }
            drop(ending);
        };
        thread::Builder::new().name(name).spawn(run)?;
        let runtime = is_made.recv().map_err(io::Error::other)??;
        Ok(Self { runtime, key: Arc::default(), thread: Some(Thread { open, ended }) })
    }

    fn enter(&self) -> Key {
        Key { runtime: self.runtime.clone(), _key: Arc::clone(&self.key) }
    }
}

/// Runs the thread's tasks until it is closed.
async fn until(mut closed: oneshot::Receiver<Infallible>) {
    let mut ticks = time::interval(TICK);
    loop {
        tokio::select! {
            _ = &mut closed => return,
            _ = ticks.tick() => {}
        }
    }
}

#[cfg(test)]
mod tests;
