//! A member's threads, and how it stops.

use std::any::Any;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use pipeline::{LogWork, Owner, Queue, run_applier, run_log_writer, run_orderer};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::desk::Desk;
use crate::log_lines::{self, transfers};
use crate::shared::Shared;
use crate::{Cause, Ending, Error, Space, checks, durable, leading, probing, space, versions};

/// How often a leader that transfers leadership checks whether its successor is still connected.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// A member with its threads. Dropping it without [`stop`](Self::stop) has the effect of killing
/// the process.
pub(crate) struct Running {
    pub(crate) shared: Arc<Shared>,
    threads: Mutex<Option<Threads>>,
}

struct Threads {
    order: JoinHandle<()>,
    keep: JoinHandle<()>,
    apply: JoinHandle<()>,
    durable: JoinHandle<()>,
    space: JoinHandle<()>,
}

impl Running {
    /// Starts the member's threads and tasks.
    pub(crate) fn start(shared: &Arc<Shared>, space: Space) -> Self {
        log_lines::starting(shared);
        let threads = Threads {
            keep: serve(
                shared,
                "keep",
                |shared| &shared.log_writer,
                |shared, writer, work| run_log_writer(shared, writer, work.drain(..)),
            ),
            apply: serve(
                shared,
                "apply",
                |shared| &shared.applier,
                |shared, applier, work| run_applier(shared, applier, work.drain(..)),
            ),
            order: serve(
                shared,
                "order",
                |shared| &shared.orderer,
                |shared, orderer, work| run_orderer(shared, orderer, work.drain(..)),
            ),
            durable: thread(shared, "durable", durable::run),
            space: thread(shared, "space", |shared| space::run(shared, space)),
        };
        shared.runtime.spawn(versions::publish(Arc::clone(shared)));
        shared.runtime.spawn(versions::watch_over(Arc::clone(shared)));
        shared.runtime.spawn(checks::run(Arc::clone(shared)));
        shared.runtime.spawn(probing::run(Arc::clone(shared)));
        if shared.config.hasten_first_election {
            shared.runtime.spawn(leading::hasten_election(Arc::clone(shared)));
        }
        Self { shared: Arc::clone(shared), threads: Mutex::new(Some(threads)) }
    }

    /// Stops the member, in this order: a leader transfers leadership; the node accepts no more
    /// work; the log writes the entries that it was given; the state machine applies the entries
    /// that it was given; the engine is synced. After the last read has ended, the engine and the
    /// log are closed.
    pub(crate) async fn stop(&self) {
        // If several callers stop the member, all of them return after it has stopped.
        let mut threads = self.threads.lock().await;
        self.hand_over().await;
        let Some(threads) = threads.take() else { return };
        // This is a task of its own, so that the member stops completely even if the caller drops
        // this future.
        let stopped = self.shared.runtime.spawn(end(Arc::clone(&self.shared), threads));
        drop(stopped.await);
    }
}

/// Ends the threads one after the other, then the reads, and closes the engine and the log.
async fn end(shared: Arc<Shared>, threads: Threads) {
    let still = Arc::clone(&shared);
    let ended = shared.runtime.spawn_blocking(move || {
        // In this order, because each thread leaves work to the next one.
        still.orderer.close();
        drop(threads.order.join());
        // The log syncs only writes that the node waits for. `Finish` syncs the others.
        still.log_writer.post(LogWork::Finish);
        still.log_writer.close();
        drop(threads.keep.join());
        still.applier.close();
        drop(threads.apply.join());
        still.durable.close();
        drop(threads.durable.join());
        still.looking.close();
        drop(threads.space.join());
    });
    drop(ended.await);
    // An earlier call would drop the work that the threads still had to do.
    shared.end(Ending::Asked);
    // Closing the engine waits for a running defragmentation, so this call ends it early.
    shared.stores.with(|open| open.backend.close_soon());
    shared.end_reads().await;
    shared.repairs.idle().await;
    let still = Arc::clone(&shared);
    // On a thread for blocking calls, because closing may write files.
    drop(shared.runtime.spawn_blocking(move || still.close_stores()).await);
}

impl Running {
    /// If this member leads, transfers leadership to another voter. Gives up after an election
    /// timeout, or when that voter is disconnected, because it may be stopping as well. The other
    /// members then elect a leader by themselves.
    async fn hand_over(&self) {
        let shared = &self.shared;
        let Some(to) = shared.successors().first().copied() else {
            return transfers::skipped(shared);
        };
        let parted = async {
            while shared.peers.connected(&[to], Duration::ZERO) > 0 {
                sleep(LOOK_AGAIN).await;
            }
        };
        let error = tokio::select! {
            done = timeout(shared.config.consensus.election_timeout, shared.transfer(to)) => {
                match done {
                    Ok(Ok(())) => return,
                    Ok(Err(error)) => error,
                    Err(_) => Error::TimedOut(Cause::Transfer),
                }
            }
            () = parted => Error::Unhealthy,
        };
        transfers::failed(shared.identity.node, &error.to_string());
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shared.end(Ending::Asked);
    }
}

/// Runs an owner with the work that waited for it.
type Pump<O> = fn(&Shared, &mut O, &mut VecDeque<<O as Owner>::Work>) -> Result<(), Ending>;

/// Starts the thread that does the work of a queue.
fn serve<O: Owner + 'static>(
    shared: &Arc<Shared>,
    name: &str,
    desk: fn(&Shared) -> &Desk<O>,
    pump: Pump<O>,
) -> JoinHandle<()> {
    thread(shared, name, move |shared| {
        let desk = desk(shared);
        let mut work = VecDeque::new();
        while let Some(mut owner) = desk.begin(&mut work) {
            // An owner that fails is not put back, so that no other thread uses its broken state.
            pump(shared, &mut owner, &mut work)?;
            desk.put_back(owner);
        }
        Ok(())
    })
}

/// Starts a thread. If it fails or panics, the member ends.
fn thread(
    shared: &Arc<Shared>,
    name: &str,
    run: impl FnOnce(&Shared) -> Result<(), Ending> + Send + 'static,
) -> JoinHandle<()> {
    let name = format!("{name}-{}", shared.identity.node);
    let shared = Arc::clone(shared);
    let run = move || {
        if let Err(ending) = caught(|| run(&shared)) {
            shared.end(ending);
        }
    };
    Builder::new().name(name).spawn(run).expect("a process can have five more threads")
}

/// Does some of the member's work. A panic becomes a reason for the member to end, so the state
/// that the panic leaves behind is not used again.
pub(crate) fn caught<T>(work: impl FnOnce() -> Result<T, Ending>) -> Result<T, Ending> {
    let done = catch_unwind(AssertUnwindSafe(work));
    done.unwrap_or_else(|panic| Err(Ending::Bug(panic_message(&*panic))))
}

/// The message of a panic.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    text.unwrap_or_else(|| "a thread panicked without a message".into())
}
