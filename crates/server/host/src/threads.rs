//! Starts and joins a member's six threads:
//!
//! | field | thread name | job |
//! |---|---|---|
//! | `orderer` | order | runs the Raft node |
//! | `log_writer` | keep | writes the Raft log |
//! | `applier` | apply | applies committed entries to the state machine |
//! | `upkeep` | upkeep | runs background maintenance |
//! | `engine_sync` | durable | syncs the storage engine |
//! | `space` | space | checks free disk space |
//!
//! A member with a journal has a seventh thread for its database calls.

mod effects;
pub(crate) mod journal_calls;
mod snapshot_sender;

use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

use machine_etcd::run_upkeep;
use pipeline::{LogWork, OrderWork, run_applier, run_log_writer, run_orderer};

pub(crate) use self::effects::{EffectExecutor, JournalSubsystem, OwnProposal};
pub(crate) use self::snapshot_sender::SnapshotSender;
use crate::disks::scrub;
use crate::disks::space::{self, FreeSpace, SpaceMonitor};
use crate::error::StopReason;
use crate::queues::WorkQueues;
use crate::shutdown::{Shutdown, catch_panic};

/// The join handles of the running threads.
pub(crate) struct MemberThreads {
    orderer: JoinHandle<()>,
    log_writer: JoinHandle<()>,
    applier: JoinHandle<()>,
    upkeep: JoinHandle<()>,
    engine_sync: JoinHandle<()>,
    space: JoinHandle<()>,
    journal: Option<Arc<JournalSubsystem>>,
    free_space: Arc<FreeSpace>,
}

impl MemberThreads {
    pub(crate) fn start(effects: &Arc<EffectExecutor>, space: SpaceMonitor) -> Self {
        let hashes = Arc::clone(&effects.hashes);
        let reads = Arc::clone(&effects.reads);
        effects.shutdown.spawn(scrub::run(hashes, reads, Arc::clone(&effects.stores)));
        Self {
            journal: effects.journal.clone(),
            free_space: space.free_space(),
            log_writer: spawn(effects, "write-log", |effects| {
                effects
                    .queues
                    .log_writer
                    .serve(|writer, work| run_log_writer(effects, writer, work))
            }),
            applier: spawn(effects, "apply", |effects| {
                effects.queues.applier.serve(|applier, work| run_applier(effects, applier, work))
            }),
            orderer: spawn(effects, "order", |effects| {
                effects.queues.orderer.serve(|orderer, work| run_orderer(effects, orderer, work))
            }),
            upkeep: spawn(effects, "upkeep", |effects| {
                effects.queues.upkeep.serve(|upkeep, events| {
                    run_upkeep(effects, upkeep, events);
                    Ok(())
                })
            }),
            engine_sync: spawn(effects, "durable", |effects| {
                effects.engine_sync.run(effects.config.sync_every)
            }),
            space: spawn(effects, "space", |effects| {
                // Without a limit for the queue, this fails only if the member has stopped.
                let notify = |event| _ = effects.run_or_queue(OrderWork::Event(event), usize::MAX);
                space::run(space, &effects.stores, &effects.shutdown.space_sleeper, notify);
                Ok(())
            }),
        }
    }

    /// Lets the threads finish their work, and joins them. The order matters, because each thread
    /// passes work to the next one.
    pub(crate) fn join(self, queues: &WorkQueues, shutdown: &Shutdown) {
        self.free_space.stop_waiting();
        queues.upkeep.close();
        drop(self.upkeep.join());
        queues.orderer.close();
        drop(self.orderer.join());
        if let Some(journal) = self.journal {
            journal.close();
        }
        // The log syncs only the writes that the node waits for. `Finish` syncs the rest.
        queues.log_writer.post(LogWork::Finish);
        queues.log_writer.close();
        drop(self.log_writer.join());
        queues.applier.close();
        drop(self.applier.join());
        shutdown.sync_sleeper.close();
        drop(self.engine_sync.join());
        shutdown.space_sleeper.close();
        drop(self.space.join());
    }
}

/// Spawns a thread. If it fails or panics, the member stops.
fn spawn(
    effects: &Arc<EffectExecutor>,
    name: &str,
    run: impl FnOnce(&EffectExecutor) -> Result<(), StopReason> + Send + 'static,
) -> JoinHandle<()> {
    let name = format!("{name}-{}", effects.latest.identity.node);
    let effects = Arc::clone(effects);
    let run = move || {
        if let Err(reason) = catch_panic(|| run(&effects)) {
            effects.shutdown.stop(reason);
        }
    };
    Builder::new()
        .name(name)
        .spawn(run)
        .expect("the operating system must be able to spawn a thread")
}
