//! A member's six threads: one for each owner of the pipeline, and two for the disks.

mod effects;

use std::collections::vec_deque::{Drain, VecDeque};
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

use pipeline::{LogWork, Owner, Queue, run_applier, run_log_writer, run_orderer, run_upkeep};

pub(crate) use self::effects::{Effects, OwnProposal};
use crate::disks::space::{self, Space};
use crate::error::StopReason;
use crate::queues::{BlockingQueue, Queues};
use crate::shutdown::{Shutdown, catch_panic};

/// The running threads.
pub(crate) struct Threads {
    orderer: JoinHandle<()>,
    log_writer: JoinHandle<()>,
    applier: JoinHandle<()>,
    upkeep: JoinHandle<()>,
    engine_sync: JoinHandle<()>,
    space: JoinHandle<()>,
}

impl Threads {
    pub(crate) fn start(effects: &Arc<Effects>, space: Space) -> Self {
        Self {
            log_writer: spawn(effects, "keep", |effects| {
                serve(&effects.queues.log_writer, |writer, work| {
                    run_log_writer(effects, writer, work)
                })
            }),
            applier: spawn(effects, "apply", |effects| {
                serve(&effects.queues.applier, |applier, work| run_applier(effects, applier, work))
            }),
            orderer: spawn(effects, "order", |effects| {
                serve(&effects.queues.orderer, |orderer, work| run_orderer(effects, orderer, work))
            }),
            upkeep: spawn(effects, "upkeep", |effects| {
                serve(&effects.queues.upkeep, |upkeep, events| {
                    run_upkeep(effects, upkeep, events);
                    Ok(())
                })
            }),
            engine_sync: spawn(effects, "durable", |effects| {
                effects.engine_sync.run(effects.config.sync_every)
            }),
            space: spawn(effects, "space", |effects| {
                space::run(space, &effects.stores, &effects.queues, &effects.shutdown.space_pause);
                Ok(())
            }),
        }
    }

    /// Lets the threads finish their work, and waits for their ends. They end in this order,
    /// because each thread leaves work to the next one.
    pub(crate) fn join(self, queues: &Queues, shutdown: &Shutdown) {
        queues.upkeep.close();
        drop(self.upkeep.join());
        queues.orderer.close();
        drop(self.orderer.join());
        // The log syncs only writes that the node waits for. `Finish` syncs the others.
        queues.log_writer.post(LogWork::Finish);
        queues.log_writer.close();
        drop(self.log_writer.join());
        queues.applier.close();
        drop(self.applier.join());
        shutdown.sync_pause.close();
        drop(self.engine_sync.join());
        shutdown.space_pause.close();
        drop(self.space.join());
    }
}

/// Does the work of a queue until the queue is closed.
fn serve<O: Owner>(
    queue: &BlockingQueue<O>,
    run: impl Fn(&mut O, Drain<'_, O::Work>) -> Result<(), StopReason>,
) -> Result<(), StopReason> {
    let mut work = VecDeque::new();
    while let Some(mut owner) = queue.begin(&mut work) {
        // An owner that fails is not put back, so that no other thread uses its broken state.
        run(&mut owner, work.drain(..))?;
        queue.put_back(owner);
    }
    Ok(())
}

/// Starts a thread. If it fails or panics, the member stops.
fn spawn(
    effects: &Arc<Effects>,
    name: &str,
    run: impl FnOnce(&Effects) -> Result<(), StopReason> + Send + 'static,
) -> JoinHandle<()> {
    let name = format!("{name}-{}", effects.latest.identity.node);
    let effects = Arc::clone(effects);
    let run = move || {
        if let Err(reason) = catch_panic(|| run(&effects)) {
            effects.shutdown.stop(reason);
        }
    };
    Builder::new().name(name).spawn(run).expect("a process can have six more threads")
}
