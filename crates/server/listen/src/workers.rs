//! The threads that serve connections. Each runs its own single-threaded Tokio runtime.
//!
//! A connection and all its requests stay on one thread. In a work-stealing runtime, a lone
//! client's request would involve two or three threads: one reads it, wakes another to take over
//! polling, and is woken again for the response. Here, a response wakes only the thread that sends
//! it.
//!
//! While a thread is busy with one connection, its other connections wait. The API layer therefore
//! moves any work that takes more than about a millisecond to other threads. Single-key reads stay
//! on these threads, even though a cache miss blocks on the disk, because switching threads for
//! every read would cost more than those waits.
//!
//! All peer connections, incoming and outgoing, share one such thread. A message from a peer
//! usually triggers messages to peers, and the thread that read it is already awake.

use std::convert::Infallible;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// The interval of a no-op timer that runs on each thread. It keeps request deadlines, which are
/// several seconds away, from becoming the runtime's earliest timer. Otherwise, setting each
/// deadline would have to wake the thread to shorten its sleep.
const TICK: Duration = Duration::from_secs(1);

/// The number of file descriptors that a runtime uses, for I/O events, signals and wake-ups.
const DESCRIPTORS_PER_RUNTIME: u64 = 4;

/// A pool of threads that serve connections.
#[derive(Debug)]
pub struct ConnectionThreads {
    workers: Mutex<Vec<ConnectionThread>>,
    workers_max: NonZeroUsize,
}

/// One thread of the pool.
#[derive(Debug)]
struct ConnectionThread {
    runtime: Handle,
    /// Each connection on this thread holds a clone, so the strong count gives the number of
    /// connections.
    ref_count: Arc<()>,
    /// `None` if a test uses its own runtime.
    thread: Option<ThreadHandles>,
}

/// The channels for stopping a thread and waiting for it to exit.
#[derive(Debug)]
struct ThreadHandles {
    /// Dropping this stops the thread and all its tasks.
    stop: oneshot::Sender<Infallible>,
    /// The thread drops the sender just before it exits.
    exited: oneshot::Receiver<Infallible>,
}

/// A guard that counts a connection toward its thread's load until it is dropped.
#[derive(Debug)]
pub(crate) struct ThreadAssignment {
    pub(crate) runtime: Handle,
    _ref_count: Arc<()>,
}

impl ConnectionThreads {
    /// Creates a pool with up to one thread per core. Threads are started on demand, as connections
    /// arrive.
    #[must_use]
    pub fn per_core() -> Self {
        let workers_max = thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
        Self { workers: Mutex::default(), workers_max }
    }

    /// Creates a pool of one thread called `name`. Also returns the thread's runtime, on which the
    /// caller can spawn other tasks. The thread stops when the pool is dropped.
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

    /// Assigns a connection to the thread with the fewest connections. Starts a new thread if none
    /// is idle and the pool is not full.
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

    /// Stops the threads and all their tasks, and waits for them to exit.
    pub async fn shutdown(self) {
        let workers = self.workers.into_inner();
        for ThreadHandles { stop, exited } in workers.into_iter().filter_map(|worker| worker.thread)
        {
            drop(stop);
            // This waits until the thread drops the sender. Nothing is ever sent.
            drop(exited.await);
        }
    }

    /// Returns the maximum number of file descriptors that the threads use.
    pub(crate) fn descriptors_max(&self) -> u64 {
        self.workers_max.get() as u64 * DESCRIPTORS_PER_RUNTIME
    }
}

impl ConnectionThread {
    /// Returns the number of connections on this thread.
    fn connections(&self) -> usize {
        Arc::strong_count(&self.ref_count) - 1
    }

    /// Starts a thread. The runtime is built on the new thread. If the caller built it and spawning
    /// failed, the runtime would be dropped inside an async task, which panics.
    fn spawn(name: String) -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (exit_signal, exited) = oneshot::channel();
        let (runtime_sender, runtime_receiver) = sync_channel(1);
        let run = move || {
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    // The receiver still exists, because `spawn` is waiting for the runtime.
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

/// Keeps the runtime running, with a periodic tick, until the sender of `stopped` is dropped.
async fn run_until_stopped(mut stopped: oneshot::Receiver<Infallible>) {
    loop {
        tokio::select! {
            _ = &mut stopped => return,
            () = ticks::wait(TICK) => {}
        }
    }
}

#[cfg(test)]
mod tests;
