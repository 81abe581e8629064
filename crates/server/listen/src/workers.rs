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
const DESCRIPTORS_PER_RUNTIME: u64 = 4;

/// Threads that serve connections.
#[derive(Debug)]
pub struct ConnectionThreads {
    workers: Mutex<Vec<ConnectionThread>>,
    workers_max: NonZeroUsize,
}

#[derive(Debug)]
struct ConnectionThread {
    runtime: Handle,
    /// Each connection on this thread holds a clone, so that they can be counted.
    ref_count: Arc<()>,
    /// `None` for the runtime of a test.
    thread: Option<ThreadHandles>,
}

/// A thread that has been started.
#[derive(Debug)]
struct ThreadHandles {
    /// When this is dropped, the thread ends with all its tasks.
    stop: oneshot::Sender<Infallible>,
    /// The thread drops the other end as its last action.
    exited: oneshot::Receiver<Infallible>,
}

/// Assigns a connection to a thread until this is dropped.
#[derive(Debug)]
pub(crate) struct ThreadAssignment {
    pub(crate) runtime: Handle,
    _ref_count: Arc<()>,
}

impl ConnectionThreads {
    /// One thread for each processor. A thread starts when there are connections for it.
    #[must_use]
    pub fn per_core() -> Self {
        let workers_max = thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
        Self { workers: Mutex::default(), workers_max }
    }

    /// Starts one thread with this name. Also returns its runtime, on which the caller can start
    /// further tasks. The thread ends when the returned value is dropped.
    pub fn single(name: &str) -> io::Result<(Self, Handle)> {
        let worker = ConnectionThread::spawn(name.to_owned())?;
        let runtime = worker.runtime.clone();
        Ok((Self { workers: Mutex::new(vec![worker]), workers_max: NonZeroUsize::MIN }, runtime))
    }

    /// Uses the current runtime instead of threads.
    #[cfg(test)]
    pub fn on_current_runtime() -> Self {
        let worker = ConnectionThread {
            runtime: Handle::current(),
            ref_count: Arc::default(),
            thread: None,
        };
        Self { workers: Mutex::new(vec![worker]), workers_max: NonZeroUsize::MIN }
    }

    /// Assigns a connection to the thread that has the fewest.
    pub(crate) fn assign(&self) -> io::Result<ThreadAssignment> {
        let mut workers = self.workers.lock();
        let any_is_idle = workers.iter().any(|worker| worker.connections() == 0);
        if !any_is_idle && workers.len() < self.workers_max.get() {
            match ConnectionThread::spawn(format!("clients-{}", workers.len())) {
                Ok(worker) => workers.push(worker),
                Err(error) if workers.is_empty() => return Err(error),
                Err(error) => {
                    // The connection can still use one of the other threads.
                    tracing::warn!("error" = %error, "failed to start a thread for connections");
                }
            }
        }
        let least_loaded = workers.iter().min_by_key(|worker| worker.connections());
        Ok(least_loaded.expect("a thread was started if there was none").assign())
    }

    /// Stops the threads with all their tasks, and waits until they have ended.
    pub async fn shutdown(self) {
        let workers = self.workers.into_inner();
        for ThreadHandles { stop, exited } in workers.into_iter().filter_map(|worker| worker.thread)
        {
            drop(stop);
            // This waits until the thread drops the sender. Nothing is ever sent.
            drop(exited.await);
        }
    }

    /// The most file descriptors that the threads use.
    pub(crate) fn descriptors_max(&self) -> u64 {
        self.workers_max.get() as u64 * DESCRIPTORS_PER_RUNTIME
    }
}

impl ConnectionThread {
    /// How many connections this thread has.
    fn connections(&self) -> usize {
        Arc::strong_count(&self.ref_count) - 1
    }

    /// Starts a thread. It creates its runtime itself, because an unused runtime must not be
    /// dropped in an asynchronous task, where this is called.
    fn spawn(name: String) -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (exit_signal, exited) = oneshot::channel();
        let (runtime_sender, runtime_receiver) = sync_channel(1);
        let run = move || {
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    // The receiver exists, because `stop` waits for the runtime.
                    drop(runtime_sender.send(Ok(runtime.handle().clone())));
                    runtime.block_on(run_until_stopped(stopped));
                }
                Err(error) => drop(runtime_sender.send(Err(error))),
            }
            drop(exit_signal);
        };
        thread::Builder::new().name(name).spawn(run)?;
        let runtime = runtime_receiver.recv().map_err(io::Error::other)??;
        Ok(Self {
            runtime,
            ref_count: Arc::default(),
            thread: Some(ThreadHandles { stop, exited }),
        })
    }

    fn assign(&self) -> ThreadAssignment {
        ThreadAssignment { runtime: self.runtime.clone(), _ref_count: Arc::clone(&self.ref_count) }
    }
}

/// Runs the thread's tasks until it is closed.
async fn run_until_stopped(mut stopped: oneshot::Receiver<Infallible>) {
    let mut ticks = time::interval(TICK);
    loop {
        tokio::select! {
            _ = &mut stopped => return,
            _ = ticks.tick() => {}
        }
    }
}

#[cfg(test)]
mod tests;
