//! Executes the tasks of [`upkeep`], the I/O-free state machine for background maintenance such as
//! corruption checks, repairs and learner promotions.

use std::sync::Arc;

use bytes::Bytes;
use hosting::Clock;
use parking_lot::Mutex;
use proto::etcdserverpb::HashKvResponse;
use scheduler::Priority;
use state::read::{HashKvFn, hash_kv, legacy_hash_kv};
use state::{Fault, Published};
use state::{MemberChange, Refusal};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use units::{NodeId, Revision};
use upkeep::peer_rpc::Hashed;
use upkeep::{Digest, Effect, Event, RepairError, Task, TaskError, TaskOutput};

use crate::config::Config;
use crate::disks::space::FreeSpace;
use crate::disks::{BlockingReads, CompactionHashes, SecondEngine, SharedStores};
use crate::error::Error;
use crate::latest::LatestState;
use crate::peers::PeerNetwork;
use crate::queues::WorkQueues;
use crate::requests::{LeadershipHandover, LocalRequests, MembershipChanges, Proposer};
use crate::shutdown::Shutdown;

type RepairOutcome = Result<(), RepairError>;

/// Runs each of `upkeep`'s tasks as a Tokio task, and reports the result back.
pub(crate) struct UpkeepTasks {
    pub(crate) config: Arc<Config>,
    pub(crate) clock: Clock,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) queues: Arc<WorkQueues>,
    pub(crate) peers: Arc<PeerNetwork>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) hashes: Arc<CompactionHashes>,
    pub(crate) reads: Arc<BlockingReads>,
    pub(crate) second_engine: Arc<SecondEngine>,
    pub(crate) stores: Arc<SharedStores>,
    pub(crate) requests: Arc<LocalRequests>,
    pub(crate) handover: Arc<LeadershipHandover>,
    pub(crate) members: Arc<MembershipChanges>,
    /// The callers that are waiting for a member's repair.
    pub(crate) repairs: Mutex<Vec<(NodeId, oneshot::Sender<RepairOutcome>)>>,
}

impl UpkeepTasks {
    /// Tells a member to repair itself, and waits for the outcome.
    pub(crate) async fn repair(&self, member: NodeId) -> RepairOutcome {
        let (sender, outcome) = oneshot::channel();
        self.repairs.lock().push((member, sender));
        self.queues.upkeep.post(Event::Repair(member));
        self.shutdown.unless_stopped(outcome).await.and_then(Result::ok).ok_or(Error::Stopped)?
    }

    /// Executes effects until the member stops. No task holds an engine view after this returns.
    pub(crate) async fn run(self: Arc<Self>, mut effects: mpsc::UnboundedReceiver<Effect>) {
        let mut tasks = JoinSet::new();
        let serve = async {
            loop {
                tokio::select! {
                    Some(effect) = effects.recv() => self.spawn_effect(effect, &mut tasks),
                    Some(finished) = tasks.join_next() => {
                        _ = finished.map_err(|panic| self.shutdown.on_join_error(panic));
                    }
                    else => return,
                }
            }
        };
        self.shutdown
            .unless_stopped(async { tokio::join!(serve, self.report_connections()) })
            .await;
        drop(effects);
        tasks.shutdown().await;
        if let Err(error) = self.second_engine.discard().await {
            tracing::warn!("error" = %error, "failed to remove the copy of a repair");
        }
    }

    fn spawn_effect(self: &Arc<Self>, effect: Effect, tasks: &mut JoinSet<()>) {
        let this = Arc::clone(self);
        match effect {
            // Set up the receiver before spawning, because it must be ready before the next task
            // requests the copy from the peer.
            Effect::Run { id, task: Task::ReceiveCopy { from, header } } => {
                let received = self.receive_copy(from, header);
                tasks.spawn(async move {
                    let result = async { received?.await }.await;
                    this.queues.upkeep.post(Event::TaskFinished { id, result });
                });
            }
            Effect::Run { id, task } => {
                tasks.spawn(async move {
                    let result = this.execute(task).await;
                    this.queues.upkeep.post(Event::TaskFinished { id, result });
                });
            }
            Effect::RecordIncident(incident, reason) => {
                self.latest.events.record_caused(&incident, &reason)
            }
            Effect::RepairEnded { member, outcome } => {
                for (_, operator) in self.repairs.lock().extract_if(.., |(id, _)| *id == member) {
                    // The caller may have stopped waiting.
                    drop(operator.send(outcome.clone()));
                }
            }
            effect => unreachable!("`run_upkeep` or `threads::effects` takes {effect:?}"),
        }
    }

    /// Waits for a membership change, but gives up when this member loses leadership. The next
    /// leader decides for itself.
    async fn while_leading<T>(
        &self,
        change: impl Future<Output = Result<T, Error>>,
    ) -> Result<(), Error> {
        tokio::select! {
            biased;
            _ = self.latest.wait_for_leader_status(|status| !status.ready) => Err(Error::NotLeader),
            changed = change => changed.map(drop),
        }
    }

    async fn execute(&self, task: Task) -> Result<TaskOutput, TaskError> {
        match task {
            Task::Call { to, request } => {
                return TaskOutput::from_call(self.peers.call(to, request).await?);
            }
            Task::Digest(state) => {
                let state = self.stores.pace.awaited_state(&state);
                return Ok(TaskOutput::Digest(self.reads.read(move |_| Digest::of(&state)).await?));
            }
            Task::DiscardCopy => self.second_engine.discard().await?,
            Task::Hash(at) => return Ok(TaskOutput::Hashed(self.hash(at, audited_hash).await?)),
            Task::HashAsEtcd(at) => return Ok(TaskOutput::Hashed(self.hash(at, hash_kv).await?)),
            Task::HashOfCompaction(revision) => {
                let hash =
                    self.hashes.find(revision).await.ok_or(Error::from(Refusal::Compacted))?;
                return Ok(TaskOutput::Hashed(hash));
            }
            Task::Linearize => self.requests.linearize(self.config.request_timeout).await?,
            Task::Promote(id, term) => {
                self.while_leading(self.members.promote_as(id, Proposer::LeaderOf(term))).await?
            }
            Task::Propose { command, urgency, by_leader_of } => {
                let proposer = by_leader_of.map_or(Proposer::AnyLeader, Proposer::LeaderOf);
                self.requests.propose(*command, urgency, proposer).await?;
            }
            Task::Remove(id, term) => {
                let (change, proposer) = (MemberChange::Remove { id }, Proposer::LeaderOf(term));
                self.while_leading(self.members.change_if_safe(&change, proposer)).await?
            }
            Task::ReplayOnCopy => {
                let (stores, to) = (
                    Arc::clone(&self.stores),
                    self.latest.peek(|state| machine_etcd::marker(state)),
                );
                self.second_engine.replay(self.clock, stores, to).await?;
            }
            Task::SendCopy { to, header, state } => {
                let state = self.stores.pace.awaited_state(&state);
                self.peers.send_copy(to, header, &state).await?
            }
            Task::StoreChunk(chunk) => self.second_engine.store_chunk(chunk).await?,
            Task::TransferLeader(to) => self.handover.transfer(to).await?,
            Task::LeaveService(_)
            | Task::ReceiveCopy { .. }
            | Task::ReplaceData
            | Task::ReportState
            | Task::ConsensusStatus => {
                unreachable!("`begin` or `run_upkeep` takes {task:?}")
            }
        }
        Ok(TaskOutput::Done)
    }

    fn receive_copy(
        &self,
        from: NodeId,
        header: Bytes,
    ) -> Result<impl Future<Output = Result<TaskOutput, TaskError>> + use<>, TaskError> {
        let scratch = self.config.scratch.clone().ok_or(Error::NotCapable)?;
        let free_space = Arc::clone(&self.free_space);
        let spare = move || free_space.spare_bytes();
        let pace = Arc::clone(&self.stores.pace);
        Ok(self.second_engine.receive((from, header), scratch, self.config.state, pace, spare))
    }

    async fn hash(&self, revision: Revision, hash: HashKvFn) -> Result<Hashed, Error> {
        let (pace, shutdown) = (Arc::clone(&self.stores.pace), Arc::clone(&self.shutdown));
        // Run at the priority of awaited work, because the leader that compares the hashes waits
        // only for the request timeout.
        let priority = move || (!shutdown.has_stopped()).then_some(Priority::Awaited);
        let hashed = self.reads.read(move |state| {
            hash(&pace.paced_state(state, priority), revision.min(state.snapshot.revision()))
        });
        let hashed = hashed.await??;
        // If the member has stopped, the scan may have been cut short, and the hash is wrong.
        if self.shutdown.has_stopped() { Err(Error::Stopped) } else { Ok(hashed.into()) }
    }

    /// Reports each member's connection state to `upkeep`, whenever a connection may have changed.
    /// Never returns.
    async fn report_connections(&self) {
        let report = || {
            for &peer in self.latest.peek(|state| Arc::clone(&state.members)).current.keys() {
                let since =
                    self.peers.connected_for(peer).map(|duration| self.clock.now() - duration);
                self.queues.upkeep.post(Event::Connection { peer, since });
            }
            false
        };
        self.peers.wait_for_connections(report).await;
    }
}

/// Computes the hash for the periodic corruption check. If the index of current keys disagrees with
/// the history, the hash is inverted, so that this member differs from the others and gets the
/// CORRUPT alarm.
fn audited_hash(state: &Published, at: Revision) -> Result<Result<HashKvResponse, Refusal>, Fault> {
    let mut hashed = legacy_hash_kv(state, at)?;
    if let Ok(hashed) = &mut hashed
        && !state.snapshot.reader().heads_match_history()?
    {
        tracing::warn!("the index of current keys differs from the history");
        hashed.hash = !hashed.hash;
    }
    Ok(hashed)
}
