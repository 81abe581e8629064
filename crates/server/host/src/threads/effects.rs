//! Executes the effects of the pipeline and the state machine, which do no I/O themselves. The
//! pipeline orders log writes, messages and applies. [`EffectExecutor`] passes each effect to a
//! thread, a disk or the transport.

use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use backend::Records;
use consensus::JournalEffect;
use hosting::{BlockingQueue, Clock, Spool, read_entries, transport_lane};
use journal::RequestTicket;
use lifecycle::StallDetector;
use machine::Snapshot;
use machine_etcd::{Effect as MachineEffect, MachineContext, MachineRequest, upkeep_event};
use node::{Event, Marker, SpoolTicket, Ticket};
use parking_lot::Mutex;
use pipeline::{
    Applier, Effect, Environment, Inline, LogWriter, NodeResponse, OrderWork, Orderer, Owner,
};
use state::mixed::DivergenceRisk;
use state::{
    AppliedBatch, Command, CompactionProgress, Published, ReplicatedState, RoutineWrite, TABLES,
};
use tokio::runtime::Handle as Runtime;
use tokio::sync::mpsc;
use tracing::error;
use units::{Entry, Index, NodeId, Revision, Term, Time};
use upkeep::{Incident, TaskError};
use watch::ReadRequest;

use super::snapshot_sender::SnapshotSender;
use crate::config::Config;
use crate::disks::{
    BlockingReads, CheckpointTransfers, CompactionHashes, EngineSync, ImageSnapshots, SecondEngine,
    SharedStores,
};
use crate::error::{Error, StopReason};
use crate::latest::{JournalHealth, LatestState};
use crate::lease_memory::LeaseMemory;
use crate::log_lines;
use crate::monitoring::Metrics;
use crate::peers::PeerNetwork;
use crate::policy::ClusterPolicy;
use crate::queues::{HostedMachine, WorkQueues};
use crate::shutdown::{Shutdown, catch_panic};
use crate::tokens::SimpleTokens;

/// A command that the state machine wants to propose. If the term is set, the command is valid only
/// while this member is the leader of that term.
pub(crate) type OwnProposal = (Box<Command>, Option<Term>);

/// A journal call that consensus has requested.
pub(crate) type JournalCall = (RequestTicket, journal::Request);

/// Executes the effects of a consensus implementation that uses a journal.
pub(crate) struct JournalSubsystem {
    /// The queue of the journal thread, which makes one call at a time. `None` stops the thread.
    pub(crate) calls: Sender<Option<JournalCall>>,
    /// Held by the journal thread while it reports a result, which may run the node and the state
    /// machine inline.
    pub(crate) report_lock: Mutex<()>,
    pub(crate) checkpoints: Arc<CheckpointTransfers>,
    pub(crate) health: Arc<JournalHealth>,
}

impl JournalSubsystem {
    /// Stops the journal thread. If the thread is reporting a result, this waits for it. It does
    /// not wait for a database call. The node's queue must already be closed.
    pub(crate) fn close(&self) {
        // The thread may have exited already.
        drop(self.calls.send(None));
        drop(self.report_lock.lock());
    }
}

/// Implements the pipeline's [`Environment`] and the state machine's [`MachineContext`], by passing
/// each effect to the subsystem that executes it.
pub(crate) struct EffectExecutor {
    pub(crate) config: Arc<Config>,
    pub(crate) clock: Clock,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) queues: Arc<WorkQueues>,
    pub(crate) peers: Arc<PeerNetwork>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) engine_sync: Arc<EngineSync>,
    pub(crate) hashes: Arc<CompactionHashes>,
    pub(crate) reads: Arc<BlockingReads>,
    pub(crate) second_engine: Arc<SecondEngine>,
    pub(crate) spool: Arc<Spool>,
    pub(crate) stores: Arc<SharedStores>,
    pub(crate) tokens: Arc<SimpleTokens>,
    pub(crate) lease_memory: LeaseMemory,
    pub(crate) runtime: Runtime,
    pub(crate) journal: Option<Arc<JournalSubsystem>>,
    /// The channel for the commands that the state machine wants to propose.
    pub(crate) own_proposals: mpsc::UnboundedSender<OwnProposal>,
    /// The channel for the effects of `upkeep` that must run as Tokio tasks.
    pub(crate) upkeep_effects: mpsc::UnboundedSender<upkeep::Effect>,
    pub(crate) snapshot_sender: Arc<SnapshotSender>,
    pub(crate) images: Arc<ImageSnapshots>,
    /// Detects when the node's thread has been paused, during which it may have lost leadership.
    pub(crate) stalls: StallDetector,
}

impl Environment for EffectExecutor {
    type StopReason = StopReason;
    type Machine = HostedMachine;
    type Queue<O: Owner> = BlockingQueue<O>;

    fn orderer(&self) -> &BlockingQueue<Orderer<HostedMachine>> {
        &self.queues.orderer
    }

    fn log_writer(&self) -> &BlockingQueue<LogWriter> {
        &self.queues.log_writer
    }

    fn applier(&self) -> &BlockingQueue<Applier<HostedMachine>> {
        &self.queues.applier
    }

    fn machine_context(&self) -> &(dyn MachineContext<StopReason> + 'static) {
        self
    }

    fn machine_failed(reason: StopReason) -> StopReason {
        reason
    }

    fn now(&self) -> Time {
        self.clock.now()
    }

    fn inline(&self) -> Inline {
        self.config.inline
    }

    fn requests_in_flight(&self) -> usize {
        self.queues.pending_requests.len()
    }

    fn has_waiting_clients(&self) -> bool {
        !self.queues.pending_requests.is_empty() || !self.queues.streams.is_empty()
    }

    fn is_quick_to_apply(&self, entry: &Entry) -> bool {
        is_single_put(entry)
    }

    fn may_take_long(&self, entry: &Entry) -> bool {
        RoutineWrite::may_delete_many(entry)
    }

    fn perform(&self, effect: Effect<'_>) -> Result<(), StopReason> {
        if let Some(event) = upkeep_event(&effect) {
            self.notify_upkeep(event);
        }
        match effect {
            Effect::Respond { ticket, response: NodeResponse::Rejected(rejection) } => {
                self.queues.pending_requests.complete(ticket, Err(rejection.into()));
            }
            Effect::Respond { ticket, response: NodeResponse::Readable } => {
                self.queues.pending_requests.complete(ticket, Ok(None));
            }
            Effect::Respond { ticket, response: NodeResponse::Status(status) } => {
                self.queues.status_requests.complete(ticket, Ok(status));
            }
            Effect::DiscardSnapshot { spool } => {
                // If the snapshot is an image (a copy of engine files), discard that first, because
                // the next snapshot may arrive as soon as the spool is free.
                self.stores.discard_image();
                self.spool.discard(spool);
            }
            Effect::HandingOver { to, lag } => {
                log_lines::transfers::log_stalled(self.latest.identity.node, to, lag);
                self.latest
                    .events
                    .record_caused(&Incident::Elected(to), "the former leader's disk stalled");
            }
            Effect::Journal(effect) => self.perform_journal_effect(effect)?,
            Effect::Leadership(leadership) => self.latest.set_leadership(leadership),
            Effect::LeaderReady { .. } => self.latest.set_ready(),
            Effect::ForeignHistory { leader, committed, seen } => {
                return Err(StopReason::ForeignHistory { leader, committed, seen });
            }
            Effect::RivalLeader { leader } => return Err(self.stop_for_rival_leader(leader)),
            Effect::Outdated { leader, index } => {
                return Err(StopReason::LostAcknowledgedEntries { leader, index });
            }
            Effect::ReadLog { first, last, bytes_max } => self.read_log(first, last, bytes_max),
            Effect::Removed => self.shutdown.stop_removed(),
            Effect::Send { to, lane, frame } => {
                if let Some(transport) = self.peers.transport() {
                    transport.send(to, transport_lane(lane), frame);
                }
            }
            Effect::SendSnapshot { to, header, records } => {
                self.snapshot_sender.send(to, header, records)
            }
            Effect::SnapshotInstalled { marker } => {
                log_lines::log_applied_snapshot(&self.latest, marker);
                let removed = self.spool.finish_install();
                removed.map_err(|error| {
                    crate::error::io_failure("removing an installed snapshot", &error)
                })?;
            }
            // Only `upkeep` needs this effect, and it was notified above.
            Effect::StatusReported { .. } => {}
            Effect::TimersHandled(now) => self.note_timers_handled(now),
        }
        Ok(())
    }

    fn release_reads(&self, tickets: &[Ticket]) -> Result<(), StopReason> {
        self.queues.pending_requests.complete_all(tickets.iter().map(|ticket| (*ticket, Ok(None))));
        Ok(())
    }

    fn open_snapshot(&self, spool: SpoolTicket, marker: &Marker) -> Result<Snapshot, StopReason> {
        log_lines::log_applying_snapshot(&self.latest, marker);
        self.metrics.snapshot_installs.set(1);
        // The spool durably records the installation before the engine changes. After a crash, that
        // record explains why the engine is ahead of the log.
        let records = self.spool.install(spool, marker.position.index, &TABLES);
        let records = records
            .map_err(|error| crate::error::io_failure("opening a received snapshot", &error))?;
        Ok(Box::new(records))
    }
}

impl MachineContext<StopReason> for EffectExecutor {
    fn time(&self) -> Time {
        self.clock.now()
    }

    fn awaits_response(&self, request: u64) -> bool {
        !self.queues.pending_requests.is_empty()
            && self.queues.pending_requests.contains(Ticket(request))
    }

    fn execute(&self, effect: MachineEffect<'_>) -> Result<(), StopReason> {
        match effect {
            MachineEffect::Respond { ticket, response: result } => {
                self.queues.machine_requests.complete(ticket, Ok(result))
            }
            MachineEffect::Applied { entries, applied, took } => {
                self.note_applied(entries, applied, took)
            }
            MachineEffect::Compacted { step, took } => self.note_compaction_step(step, took),
            MachineEffect::Completed(completions) => {
                self.queues.pending_requests.complete_all(completions.into_iter().map(
                    |completion| {
                        (
                            Ticket(completion.request),
                            completion.result.map(Some).map_err(Error::from),
                        )
                    },
                ));
            }
            MachineEffect::CompactionScheduled { published, previous } => {
                if self.hashes.hash_compaction(published, previous) {
                    let revision = published.snapshot.compacted();
                    self.notify_upkeep(upkeep::Event::CompactionHashed(revision));
                }
            }
            MachineEffect::Deliver { stream, item } => {
                self.queues.streams.deliver(stream, item, &self.metrics);
            }
            MachineEffect::MergeFilesSoon => self.stores.merge_soon(),
            MachineEffect::Propose { command, leader_term: required_term } => {
                // The receiver is gone if the member has stopped.
                drop(self.own_proposals.send((command, required_term)));
            }
            MachineEffect::Publish(published) => self.publish(published)?,
            MachineEffect::ReadChanges(request) => self.read_for_watchers(request),
            MachineEffect::UpdateTokens(changes) => self.tokens.apply(changes),
        }
        Ok(())
    }

    fn install(&self, records: &mut dyn Records) -> Result<ReplicatedState, StopReason> {
        self.stores.install(records)?;
        let machine = self.stores.open_machine(self.config.state)?;
        self.metrics.snapshot_installs.set(0);
        Ok(machine)
    }

    fn snapshot_taken(&self, to: NodeId, published: &Arc<Published>) {
        self.snapshot_sender.record_source_state(to, published);
    }

    fn notify_upkeep(&self, event: upkeep::Event) {
        self.queues.upkeep.post(event);
    }

    fn perform_upkeep(&self, effect: upkeep::Effect) {
        match effect {
            upkeep::Effect::Respond { id, response: result } => {
                self.queues.upkeep_requests.complete(Ticket(id.0), result)
            }
            // The receiver is gone if the member has stopped.
            effect => drop(self.upkeep_effects.send(effect)),
        }
    }

    fn install_repaired_copy(
        &self,
        current: &Marker,
    ) -> Result<Result<ReplicatedState, TaskError>, StopReason> {
        if let Err(error) = self.second_engine.replace(self.now(), &self.stores, current)? {
            return Ok(Err(error));
        }
        self.hashes.clear();
        Ok(Ok(self.stores.open_machine(self.config.state)?))
    }
}

impl EffectExecutor {
    /// Returns the stop reason for a member that believes it is the only voter, but has found
    /// another leader.
    ///
    /// If the member has no client data, it is a bootstrap member whose data directory was wiped,
    /// and it can be repaired (`Emptied`). If it has acknowledged a write since the wipe, the two
    /// histories have diverged (`RivalLeader`).
    fn stop_for_rival_leader(&self, leader: NodeId) -> StopReason {
        // Stop acknowledging writes first. A write is published before it is acknowledged, so the
        // check below then sees every acknowledged write.
        self.queues.pending_requests.close(|| Err(Error::Stopped));
        if self.latest.published().has_client_data() {
            StopReason::RivalLeader { leader }
        } else {
            StopReason::Emptied { own: self.latest.identity.node, witness: leader }
        }
    }

    /// Submits work to the node. If the node's thread is idle, the calling thread does the work
    /// inline, except for anything that can wait for a disk.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`], or with [`Error::TooManyRequests`] if `waiting_max` items are
    /// already queued.
    pub(crate) fn run_or_queue(&self, work: OrderWork, waiting_max: usize) -> Result<(), Error> {
        match catch_panic(|| pipeline::submit(self, work)) {
            Ok(None) => {}
            Ok(Some(work)) => self.queues.orderer.offer(work, waiting_max)?,
            Err(reason) => self.shutdown.stop(reason),
        }
        Ok(())
    }

    /// Records that the node has handled its timers. If a leader was so late that its followers
    /// missed a heartbeat, this counts a late heartbeat.
    fn note_timers_handled(&self, now: Time) {
        let is_late = self.stalls.record_tick(now) > 2 * self.config.consensus.heartbeat;
        if is_late && self.latest.is_leader() && self.latest.published().members.current.len() > 1 {
            self.metrics.late_heartbeats.add(1);
        }
    }

    fn perform_journal_effect(&self, effect: JournalEffect) -> Result<(), StopReason> {
        let journal = self
            .journal
            .as_ref()
            .expect("a member whose consensus uses a journal must be started with one");
        match effect {
            // The thread is gone if the member has stopped.
            JournalEffect::Call { ticket, request } => {
                drop(journal.calls.send(Some((ticket, request))))
            }
            JournalEffect::Fetch(checkpoint) => journal.checkpoints.to_fetch.set(checkpoint),
            JournalEffect::Stop(loss) => {
                error!(
                    "local-member-id" = %self.latest.identity.node,
                    "applied-index" = self.latest.peek(|state| state.applied.index.0),
                    "evidence" = %loss,
                    "the journal's database has lost acknowledged entries; stopping"
                );
                return Err(StopReason::JournalLoss(loss));
            }
        }
        Ok(())
    }

    /// Makes a newly applied state visible to readers. Fails if the cluster has become a mixed
    /// cluster, and the transport does not support etcd's peer protocol.
    fn publish(&self, published: &Arc<Published>) -> Result<(), StopReason> {
        if ClusterPolicy::of(published).admitted_etcd.is_some()
            && self.peers.transport().is_some_and(|transport| !transport.speaks_etcd())
        {
            return Err(StopReason::NoTransportForEtcd);
        }
        log_lines::log_cluster_changes(&self.latest, published);
        self.lease_memory.set_lease_count(published.leases);
        let node = self.latest.identity.node;
        // The node ignores peers on another timeline.
        if let Some(timeline) = published.enforced_timeline(node)
            && self.latest.peek(|previous| previous.enforced_timeline(node) != Some(timeline))
        {
            self.queues.post(Event::Timeline(Arc::clone(timeline)));
        }
        self.latest.publish(Arc::clone(published));
        self.peers.update(published);
        self.engine_sync.note_published(published.applied.index);
        Ok(())
    }

    /// Logs a warning if an entry was applied with a rule that some member's etcd release does not
    /// implement. `upkeep` compares the members' data in either case.
    fn log_possible_divergence(&self, risk: &DivergenceRisk) {
        if let Some((peer, release)) = self.peers.find_etcd_without(risk.rule) {
            log_lines::log_possible_divergence(risk, peer, release);
        }
    }

    /// Updates the metrics and writes the log lines for a batch of applied entries. The resulting
    /// state is not published yet.
    fn note_applied(&self, entries: &[Entry], applied: &AppliedBatch, took: Duration) {
        self.engine_sync.note_applied(entries);
        let config = &self.config.state;
        if !applied.conf_changes.is_empty() {
            let identity = self.latest.identity;
            let previous = self.latest.published();
            log_lines::members::log_applied_changes(
                identity,
                &previous,
                entries,
                config.learners_max,
            );
        }
        applied.auth_reports.iter().for_each(log_lines::accounts::log);
        log_lines::refusals::log(entries, applied, took);
        applied.divergence_risks.iter().for_each(|risk| self.log_possible_divergence(risk));
        log_lines::log_compaction_and_quota(applied, || {
            config.or_shared(self.latest.published().registry()).quota_bytes
        });
        self.metrics.note_applied(&applied.stats, took);
        if took > self.config.slow_apply {
            self.metrics.slow_applies.add(1);
            log_lines::log_slow_apply(entries, took, self.config.slow_apply);
        }
    }

    /// Records a compaction step. After the last step, logs that the compaction has finished. The
    /// log line contains the hash of the compacted history, so a spawned task waits for the hash
    /// and then writes the line.
    fn note_compaction_step(&self, step: &CompactionProgress, took: Duration) {
        let totals = self.metrics.note_compaction_step(step, took);
        let Some((revision, totals)) = step.finished.zip(totals) else { return };
        let hash_result = self.hashes.wait_for_hash(revision);
        let in_use_bytes = step.published.size();
        let stores = Arc::downgrade(&self.stores);
        self.runtime.spawn(async move {
            let hash_result = hash_result
                .await
                .map(|hash_result| (hash_result.hash, Revision(hash_result.compacted)));
            let Some(stores) = stores.upgrade() else { return };
            let file_bytes = stores.stats().disk_bytes.max(in_use_bytes);
            log_lines::compactions::log_finished(
                revision,
                totals,
                hash_result,
                (file_bytes, in_use_bytes),
            );
        });
    }

    /// Reads history for lagging watchers, on another thread.
    fn read_for_watchers(&self, request: ReadRequest) {
        let reads = Arc::clone(&self.reads);
        let queues = Arc::clone(&self.queues);
        self.runtime.spawn(async move {
            let token = request.token;
            let _grant = queues.streams.charge(request.bytes_max + request.revision_bytes_max);
            let read = reads.read_for_watchers(move |published| request.read(&published.snapshot));
            if let Ok(outcome) = read.await {
                queues
                    .post_request(MachineRequest::Watch(watch::Event::ReadDone { token, outcome }));
            }
        });
    }

    /// Reads old log entries on another thread, because the disk may be slow.
    fn read_log(&self, first: Index, last: Index, bytes_max: usize) {
        let stores = Arc::clone(&self.stores);
        let queues = Arc::clone(&self.queues);
        let shutdown = Arc::clone(&self.shutdown);
        self.runtime.spawn_blocking(move || {
            let read = catch_panic(|| {
                let read = stores.with(|open| read_entries(&*open.reader, first, last, bytes_max));
                read.transpose().map_err(StopReason::Log)
            });
            match read {
                Ok(Some(entries)) => queues.post(Event::EntriesRead { first, entries }),
                // The log is closed, because the member is stopping.
                Ok(None) => {}
                Err(reason) => shutdown.stop(reason),
            }
        });
    }
}

/// Whether the entry is a put of a single key, which is quick to apply. The entry's size is no
/// guide, because other commands can be just as small and still read or delete millions of keys.
fn is_single_put(entry: &Entry) -> bool {
    RoutineWrite::of(entry) == Some(RoutineWrite::Put)
}

#[cfg(test)]
mod tests {
    use units::EntryKind;

    use super::{Command, Entry, Index, Term, is_single_put};

    #[test]
    fn only_a_put_is_short_enough_to_be_applied_inline() {
        let mut put = Command::default();
        let mut delete = Command::default();
        put.put.get_or_insert_default();
        delete.delete_range.get_or_insert_default();
        let results = [put, delete].map(|mut command| {
            command.header.get_or_insert_default().id = 7;
            let data = state::encode(&command);
            is_single_put(&Entry { kind: EntryKind::Normal, term: Term(1), index: Index(1), data })
        });
        assert_eq!(results, [true, false]);
    }
}
