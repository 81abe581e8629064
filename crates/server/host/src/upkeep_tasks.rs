//! Executes the tasks of the [`upkeep`] state machine, such as corruption checks, repairs and
//! learner promotions.
//!
//! A *repair* replaces a member's damaged data with a *copy* from a peer. The member stores the
//! copy in a temporary *second engine*, and verifies it there before it replaces its own data.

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
use upkeep::peer_rpc::HashReport;
use upkeep::{Digest, Effect, Event, RepairError, Task, TaskError, TaskOutput};

use crate::config::Config;
use crate::disks::space::FreeSpace;
use crate::disks::{BlockingReads, CompactionHashes, SecondEngine, SharedStores};
use crate::error::Error;
use crate::latest::LatestState;
use crate::peers::PeerNetwork;
use crate::queues::WorkQueues;
use crate::requests::{AllowedLeader, LeadershipHandover, LocalRequests, MembershipChanges};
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

    /// Executes effects until the member stops. When this returns, no task is reading from the
    /// storage engine.
    pub(crate) async fn run(self: Arc<Self>, mut effects: mpsc::UnboundedReceiver<Effect>) {
        let mut tasks = JoinSet::new();
        let run_tasks = async {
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
            .unless_stopped(async { tokio::join!(run_tasks, self.report_connections()) })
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
            // Set up the receiver before spawning the task. The next task requests the copy from
            // the peer, and the receiver must be ready by then.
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
                for (_, caller) in self.repairs.lock().extract_if(.., |(id, _)| *id == member) {
                    // The caller may have stopped waiting.
                    drop(caller.send(outcome.clone()));
                }
            }
            effect => unreachable!("`run_upkeep` or `threads::effects` must handle {effect:?}"),
        }
    }

    /// Waits for a membership change, but gives up when this member loses leadership. The next
    /// leader then decides whether to make the change.
    async fn while_leading<T>(
        &self,
        change: impl Future<Output = Result<T, Error>>,
    ) -> Result<(), Error> {
        tokio::select! {
            biased;
            _ = self.latest.wait_for_leader_status(|status| !status.ready) => Err(Error::NotLeader),
            result = change => result.map(drop),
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
            Task::Hash(at) => {
                return Ok(TaskOutput::HashReport(self.hash(at, hash_with_index_check).await?));
            }
            Task::HashAsEtcd(at) => {
                return Ok(TaskOutput::HashReport(self.hash(at, hash_kv).await?));
            }
            Task::HashOfCompaction(revision) => {
                let hash =
                    self.hashes.find(revision).await.ok_or(Error::from(Refusal::Compacted))?;
                return Ok(TaskOutput::HashReport(hash));
            }
            Task::Linearize => self.requests.linearize(self.config.request_timeout).await?,
            Task::Promote(id, term) => {
                self.while_leading(
                    self.members.promote_and_count(id, AllowedLeader::LeaderOf(term)),
                )
                .await?
            }
            Task::Propose { command, priority: urgency, leader_term: by_leader_of } => {
                let allowed_leader =
                    by_leader_of.map_or(AllowedLeader::AnyLeader, AllowedLeader::LeaderOf);
                self.requests.propose(*command, urgency, allowed_leader).await?;
            }
            Task::Remove(id, term) => {
                let change = MemberChange::Remove { id };
                let allowed_leader = AllowedLeader::LeaderOf(term);
                self.while_leading(self.members.change_if_safe(&change, allowed_leader)).await?
            }
            Task::ReplayOnCopy => {
                let stores = Arc::clone(&self.stores);
                let to = self.latest.peek(|state| machine_etcd::marker(state));
                self.second_engine.replay(self.clock, stores, to).await?;
            }
            Task::SendCopy { to, header, state } => {
                let state = self.stores.pace.awaited_state(&state);
                self.peers.send_copy(to, header, &state).await?
            }
            Task::EndCopy => self.second_engine.end_copy().await?,
            Task::TransferLeader(to) => self.handover.transfer(to).await?,
            Task::LeaveService(_)
            | Task::ReceiveCopy { .. }
            | Task::ReplaceData
            | Task::ReportState
            | Task::ConsensusStatus => {
                unreachable!("`spawn_effect` or `run_upkeep` must handle {task:?}")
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
        let spare_bytes = move || free_space.bytes_for_records();
        let pace = Arc::clone(&self.stores.pace);
        Ok(self.second_engine.receive(
            (from, header),
            scratch,
            self.config.state,
            pace,
            spare_bytes,
        ))
    }

    /// Hashes the keyspace with the function `hash`, at `revision` or at the latest revision if
    /// that is lower.
    async fn hash(&self, revision: Revision, hash: HashKvFn) -> Result<HashReport, Error> {
        let pace = Arc::clone(&self.stores.pace);
        let shutdown = Arc::clone(&self.shutdown);
        // Run at a higher priority than other background work, because the leader that compares the
        // hashes waits only until the request timeout.
        let priority = move || (!shutdown.has_stopped()).then_some(Priority::Awaited);
        let hash_result = self.reads.read(move |state| {
            hash(&pace.paced_state(state, priority), revision.min(state.snapshot.revision()))
        });
        let hash_result = hash_result.await??;
        // If the member has stopped, the scan may have been cut short, and the hash is wrong.
        if self.shutdown.has_stopped() { Err(Error::Stopped) } else { Ok(hash_result.into()) }
    }

    /// Reports each member's connection state to `upkeep`, whenever a connection may have changed.
    /// Never returns.
    async fn report_connections(&self) {
        let report = || {
            for &peer in self.latest.peek(|state| Arc::clone(&state.members)).current.keys() {
                let connected_since =
                    self.peers.connected_for(peer).map(|duration| self.clock.now() - duration);
                self.queues.upkeep.post(Event::Connection { peer, since: connected_since });
            }
            false
        };
        // `report` runs after each connection change. It always returns `false`, so the wait never
        // ends.
        self.peers.wait_for_connections(report).await;
    }
}

/// Computes the hash for the periodic corruption check, and also checks the index of current keys
/// against the history. If the two disagree, the hash is inverted, so that it differs from that of
/// the other members and the leader raises the CORRUPT alarm for this one.
fn hash_with_index_check(
    state: &Published,
    revision: Revision,
) -> Result<Result<HashKvResponse, Refusal>, Fault> {
    let mut hash_result = legacy_hash_kv(state, revision)?;
    if let Ok(hash_result) = &mut hash_result
        && !state.snapshot.reader().heads_match_history()?
    {
        tracing::warn!("the index of current keys differs from the history");
        hash_result.hash = !hash_result.hash;
    }
    Ok(hash_result)
}
