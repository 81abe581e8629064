//! The state machine that combines etcd's replicated state with the watch hub.
//!
//! Committed entries are processed in groups. Each group is first applied to the storage engine,
//! and then *published*, which makes it visible to reads and completes its commands.
//!
//! The state machine also handles requests from upkeep, which checks and repairs a member's data.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::marker::PhantomData;
use core::mem;
use core::time::Duration;

use backend::{Fault, Records, Table};
use bytes::Bytes;
use machine::{Snapshot, StateMachine, Verdicts};
use mvcc::Budget;
use node::{Marker, Ticket, Verdict};
use scheduler::{Pacer, Priority, Turn};
use state::{
    AppliedBatch, Halt, Published, RenewalOutcome, ReplicatedState, RoutineWrite, StateExport,
    TokenChange,
};
use units::{Entry, Index, LeaseId, NodeId, Position, Term, Time, injected_bug};
use upkeep::{RepairMark, TaskError, TaskOutput};
use watch::{Hub, StreamId};

use crate::context::{Effect, MachineContext};
use crate::request::{MachineRequest, MachineResponse};
use crate::step_size::CompactionStepSize;
use crate::upkeep_filter::UpkeepTriggers;

/// If applying a group of entries takes at least this long, leases get a grace period, because
/// keep-alives could not be processed meanwhile. The value is half of the minimum lease TTL.
const SLOW_APPLY_MIN: Duration = Duration::from_secs(1);

/// Applies committed entries, sends changes to watchers, and uses idle time for background work.
/// `S` is the error type that stops the member.
pub struct EtcdMachine<S> {
    /// The replicated state: keys, leases, members and users.
    machine: ReplicatedState,
    /// The memory limit of the key cache. It is set again whenever the state is reopened.
    cache_bytes_max: Option<usize>,
    watch_hub: Hub,
    /// The latest term in which this member was the leader.
    term: Term,
    /// Keep-alives whose outcome depends on a pending command, which either revokes the expired
    /// lease or clears its checkpoint. They complete once that command is applied, or when this
    /// member loses leadership.
    blocked_keep_alives: Vec<(Ticket, LeaseId)>,
    /// The base budget of one compaction step: how many versions and bytes it may process.
    compaction_budget: Budget,
    /// Adapts the step size to the load; `None` if every step uses the base budget.
    compaction_step_size: Option<CompactionStepSize>,
    /// When the next compaction step may start.
    compaction_due: Time,
    /// Throttles background work in favor of client requests. Without it, steps run back to back.
    pacer: Option<Arc<dyn Pacer>>,
    /// A fixed pause between compaction steps, which overrides the pause that the pacer chooses.
    compaction_pause: Option<Duration>,
    /// Whether any watchers have catch-up work to do.
    has_lagging_watchers: bool,
    /// The applied index that upkeep is waiting for.
    awaited_index: Option<Index>,
    stop_reason: PhantomData<fn() -> S>,
}

/// Changes that are written to the engine, but not published yet.
pub struct UnpublishedChanges {
    /// The applied entries; `None` if a snapshot was installed instead.
    entries: Option<AppliedEntries>,
}

/// A group of entries that has been applied, with the information needed to publish it.
struct AppliedEntries {
    applied: AppliedBatch,
    started_at: Time,
    /// The values before the entries were applied. Upkeep is notified if they have changed.
    triggers_before: UpkeepTriggers,
    /// Set if the last entry starts or ends a repair.
    repair_mark: Option<RepairMark>,
}

impl<S> EtcdMachine<S> {
    /// Creates the state machine from a newly opened state and a hub without watchers.
    #[must_use]
    pub fn new(machine: ReplicatedState, watch_hub: Hub, compaction_budget: Budget) -> Self {
        Self {
            machine,
            cache_bytes_max: None,
            watch_hub,
            term: Term(0),
            blocked_keep_alives: Vec::new(),
            compaction_budget,
            compaction_step_size: None,
            compaction_due: Time::ZERO,
            pacer: None,
            compaction_pause: None,
            has_lagging_watchers: true,
            awaited_index: None,
            stop_reason: PhantomData,
        }
    }

    /// Limits the memory of the cache of recently written keys. The limit also applies after a
    /// snapshot or a repair.
    #[must_use]
    pub fn with_cache_bytes_max(mut self, cache_bytes_max: usize) -> Self {
        self.machine.set_cache_limit(cache_bytes_max);
        Self { cache_bytes_max: Some(cache_bytes_max), ..self }
    }

    /// Lets the member's scheduler decide when compaction steps run.
    #[must_use]
    pub fn with_pacer(self, pacer: Arc<dyn Pacer>) -> Self {
        Self { pacer: Some(pacer), ..self }
    }

    /// Sets the pause between compaction steps. With `None`, the scheduler decides.
    #[must_use]
    pub fn with_compaction_pause(self, compaction_pause: Option<Duration>) -> Self {
        Self { compaction_pause, ..self }
    }

    /// Lets compaction steps exceed their base budget if they run fast, or if the write load is
    /// heavy.
    #[must_use]
    pub fn with_adaptive_compaction_steps(self) -> Self {
        Self { compaction_step_size: Some(CompactionStepSize::new()), ..self }
    }

    /// Returns whether any watchers have catch-up work to do.
    #[must_use]
    pub fn has_lagging_watchers(&self) -> bool {
        self.has_lagging_watchers
    }

    /// Renews a lease without any I/O, and returns its TTL in seconds. Returns `None` if the lease
    /// was not renewed. The caller must then send [`MachineRequest::KeepAlive`], which can wait and
    /// reports the exact outcome.
    pub fn try_renew(&mut self, now: Time, id: LeaseId) -> Option<i64> {
        let RenewalOutcome::Renewed { ttl_s } = self.machine.keep_alive(now, id) else {
            return None;
        };
        Some(ttl_s)
    }

    /// Records without any I/O that responses of these costs have left a stream's queue. Returns
    /// `false` and records nothing if a watcher may be waiting for that room. The caller must then
    /// send [`watch::Event::Dequeued`] as a request.
    pub fn try_record_dequeued(&mut self, stream: StreamId, costs: &[usize]) -> bool {
        self.watch_hub.try_dequeue(stream, costs)
    }
}

impl<S: From<Fault> + From<Halt> + 'static> StateMachine for EtcdMachine<S> {
    type Context = dyn MachineContext<S>;
    type Error = S;
    type Group = UnpublishedChanges;
    type Request = MachineRequest;

    const TABLES: &'static [Table] = &state::TABLES;

    fn applied(&self) -> Index {
        self.machine.published().applied.index
    }

    fn marker(&self) -> Marker {
        marker(self.machine.published())
    }

    fn floor(&self) -> Option<Position> {
        self.machine.published().floor()
    }

    fn apply(
        &mut self,
        context: &Self::Context,
        entries: &[Entry],
        verdicts: &mut Verdicts,
    ) -> Result<UnpublishedChanges, S> {
        self.apply_with_urgent(context, entries, verdicts, &mut Vec::new)
    }

    /// Applies one group of entries. The group ends when it reaches its memory limit. It also ends
    /// at an entry that starts or ends a repair, because upkeep needs the state directly after that
    /// entry.
    ///
    /// While a large command is being applied, this serves the keep-alives from `take_urgent`, so
    /// that their leases do not expire.
    fn apply_with_urgent(
        &mut self,
        context: &Self::Context,
        entries: &[Entry],
        verdicts: &mut Verdicts,
        take_urgent: &mut dyn FnMut() -> Vec<MachineRequest>,
    ) -> Result<UnpublishedChanges, S> {
        let repair_mark_position = entries.iter().position(|entry| RepairMark::of(entry).is_some());
        let entries = repair_mark_position.map_or(entries, |position| &entries[..=position]);
        let started_at = context.time();
        let triggers_before = UpkeepTriggers::capture(self.machine.published());
        let is_awaited = &|id| context.awaits_response(id);
        let mut failure = None;
        let applied =
            self.machine.apply_group_renewing_leases(started_at, entries, is_awaited, |renew| {
                for request in take_urgent() {
                    let MachineRequest::KeepAlive { ticket, id } = request else {
                        unreachable!("only keep-alives are urgent")
                    };
                    let renewal = renew(context.time(), id);
                    if let Err(reason) = respond_or_block(
                        context,
                        &mut self.blocked_keep_alives,
                        (ticket, id),
                        renewal,
                    ) {
                        failure = Some(reason);
                    }
                }
            })?;
        failure.map_or(Ok(()), Err)?;
        let last_index = applied.published.applied.index;
        let entries = &entries[..entries.partition_point(|entry| entry.index <= last_index)];
        let ended_at = context.time();
        let elapsed = ended_at.since(started_at);
        context.execute(Effect::Applied { entries, applied: &applied, took: elapsed })?;
        if elapsed >= SLOW_APPLY_MIN {
            self.machine.record_pause(started_at, ended_at);
        }
        verdicts.extend(
            applied.conf_changes.iter().map(|&(index, accepted)| (index, verdict(accepted))),
        );
        let repair_mark = entries.last().and_then(RepairMark::of);
        Ok(UnpublishedChanges {
            entries: Some(AppliedEntries { applied, started_at, triggers_before, repair_mark }),
        })
    }

    fn publish(&mut self, context: &Self::Context, group: UnpublishedChanges) -> Result<(), S> {
        match group.entries {
            Some(entries) => self.publish_entries(context, entries),
            None => self.publish_snapshot(context),
        }
    }

    fn snapshot(&self) -> Snapshot {
        Box::new(StateExport::new(self.machine.published()))
    }

    fn snapshot_for(&self, context: &Self::Context, to: NodeId) -> Snapshot {
        let state = self.machine.published();
        context.snapshot_taken(to, state);
        Box::new(PinnedExport { records: StateExport::new(state), _state: Arc::clone(state) })
    }

    fn install(
        &mut self,
        context: &Self::Context,
        records: &mut dyn Records,
    ) -> Result<UnpublishedChanges, S> {
        self.machine = context.install(records)?;
        if let Some(bytes) = self.cache_bytes_max {
            self.machine.set_cache_limit(bytes);
        }
        Ok(UnpublishedChanges { entries: None })
    }

    fn handle(&mut self, context: &Self::Context, request: MachineRequest) -> Result<(), S> {
        let now = context.time();
        let respond = |ticket, response| context.execute(Effect::Respond { ticket, response });
        match request {
            MachineRequest::AwaitIndex(index) => {
                self.awaited_index = Some(index);
                self.report_state_to_upkeep(context);
            }
            MachineRequest::Barrier { ticket } => respond(ticket, MachineResponse::BarrierReached)?,
            MachineRequest::KeepAlive { ticket, id } => self.renew(context, now, ticket, id)?,
            MachineRequest::ListLeases { ticket } => {
                respond(ticket, MachineResponse::Leases(self.machine.leases()))?
            }
            MachineRequest::LeaveService(id, reason) => {
                self.machine.leave_service(now, reason)?;
                self.publish_state(context, &Arc::clone(self.machine.published()))?;
                self.report_state_to_upkeep(context);
                self.retry_keep_alives(context)?;
                context.notify_upkeep(upkeep::Event::TaskFinished {
                    id,
                    result: Ok(TaskOutput::Done),
                });
            }
            MachineRequest::BootstrapAsMixed(version) => {
                self.machine.bootstrap_as_mixed(now, version)?;
                self.publish_state(context, &Arc::clone(self.machine.published()))?;
                self.report_state_to_upkeep(context);
            }
            MachineRequest::ReplaceData(id) => {
                let result = self.switch_to_repaired_copy(context)?.map(|()| TaskOutput::Done);
                context.notify_upkeep(upkeep::Event::TaskFinished { id, result });
            }
            MachineRequest::ReportState(id) => {
                self.report_state_to_upkeep(context);
                context.notify_upkeep(upkeep::Event::TaskFinished {
                    id,
                    result: Ok(TaskOutput::Done),
                });
            }
            MachineRequest::TimeToLive { ticket, id } => {
                let is_leader = self.machine.is_primary();
                let remaining = is_leader.then(|| self.machine.time_to_live(now, id));
                respond(ticket, MachineResponse::TimeToLive(remaining))?;
            }
            MachineRequest::Watch(event) => {
                self.watch_hub.handle(now, event);
                self.flush_watch_effects(context)?;
            }
            MachineRequest::CountWatchers { ticket } => {
                respond(ticket, MachineResponse::Watchers(self.watch_hub.counts()))?
            }
            MachineRequest::CancelKeepAlive { ticket } => {
                self.blocked_keep_alives.retain(|(blocked_ticket, _)| *blocked_ticket != ticket)
            }
        }
        Ok(())
    }

    fn is_urgent(request: &MachineRequest) -> bool {
        matches!(request, MachineRequest::KeepAlive { .. })
    }

    /// Key writes do not change leases, so a keep-alive may overtake them. A keep-alive must not
    /// overtake the revocation of its lease, because a follower may already have applied the
    /// revocation and responded to its client.
    fn can_be_overtaken(entry: &Entry) -> bool {
        use RoutineWrite::{Delete, Put, Txn};
        matches!(RoutineWrite::of(entry), Some(Put | Delete | Txn))
    }

    /// A keep-alive may overtake the grant or revocation of a different lease.
    fn can_overtake(request: &MachineRequest, entry: &Entry) -> bool {
        let MachineRequest::KeepAlive { id, .. } = request else { return false };
        RoutineWrite::of(entry) == Some(RoutineWrite::Lease)
            && state::decode(entry.data.clone()).is_ok_and(|command| {
                command.lease_grant.is_none_or(|grant| grant.id != id.0)
                    && command.lease_revoke.is_none_or(|revoke| revoke.id != id.0)
            })
    }

    /// Starts or stops tracking lease expiry, which only the leader does.
    fn set_leading(&mut self, context: &Self::Context, term: Option<Term>) -> Result<(), S> {
        match term {
            Some(_) if self.machine.published().out_of_service().is_some() => return Ok(()),
            Some(term) => {
                self.term = term;
                self.machine.promote(context.time());
            }
            None if self.machine.is_primary() => self.machine.demote(),
            None => return Ok(()),
        }
        self.retry_keep_alives(context)
    }

    /// Runs one catch-up step for the watchers that are behind.
    fn end_batch(&mut self, context: &Self::Context) -> Result<(), S> {
        self.has_lagging_watchers = self.watch_hub.catch_up();
        self.flush_watch_effects(context)
    }

    fn deadline(&self) -> Option<Time> {
        if self.has_lagging_watchers {
            return Some(Time::ZERO);
        }
        let compaction = self.machine.has_compaction().then_some(self.compaction_due);
        let deadlines = [self.machine.deadline(), self.watch_hub.deadline(), compaction];
        deadlines.into_iter().flatten().min()
    }

    /// Handles the lease and watch timers, and runs one compaction step.
    fn handle_timeout(&mut self, context: &Self::Context) -> Result<(), S> {
        let now = context.time();
        if self.machine.deadline().is_some_and(|deadline| deadline <= now) {
            let leader_term = Some(self.term);
            for command in self.machine.handle_timeout(now) {
                let command = Box::new(command);
                context.execute(Effect::Propose { command, leader_term })?;
            }
        }
        if self.watch_hub.deadline().is_some_and(|deadline| deadline <= now) {
            self.watch_hub.handle_timeout(now);
        }
        if context.time() >= self.compaction_due {
            self.compact(context)?;
        }
        self.end_batch(context)
    }
}

impl<S> EtcdMachine<S> {
    /// Runs one compaction step, if a compaction is in progress, and schedules the next step.
    fn compact(&mut self, context: &dyn MachineContext<S>) -> Result<(), S>
    where
        S: From<Fault>,
    {
        let started_at = context.time();
        let base_budget = self.compaction_budget;
        let (budget, priority) = match &mut self.compaction_step_size {
            Some(step_size) => step_size.next_budget(base_budget),
            None => (base_budget, Priority::Background),
        };
        let Some(compacted) = self.machine.compaction_step(budget)? else { return Ok(()) };
        let elapsed = context.time().since(started_at);
        context.execute(Effect::Compacted { step: &compacted, took: elapsed })?;
        context.execute(Effect::Publish(&compacted.published))?;
        if compacted.finished.is_some() {
            context.execute(Effect::MergeFilesSoon)?;
        }
        let ended_at = context.time();
        let step_time = ended_at.since(started_at);
        let next_slice = self.pacer.as_ref().map_or(Turn::FREE, |pacer| {
            pacer.turn(priority.max(pacer.compaction_priority()), step_time)
        });
        if let Some(step_size) = &mut self.compaction_step_size {
            step_size.record_step(step_time, next_slice.stretch);
        }
        let configured_pause = self.compaction_pause.filter(|_| compacted.finished.is_none());
        self.compaction_due = ended_at + configured_pause.unwrap_or(next_slice.rest);
        Ok(())
    }

    /// Publishes a group of entries: notifies watchers, makes the new state visible to reads, and
    /// then completes the group's commands.
    fn publish_entries(
        &mut self,
        context: &dyn MachineContext<S>,
        entries: AppliedEntries,
    ) -> Result<(), S> {
        let AppliedEntries { applied, started_at, triggers_before, repair_mark } = entries;
        let AppliedBatch {
            completions,
            conf_changes: _,
            events,
            large_revision,
            published,
            compacted,
            compacted_before,
            proposals,
            token_changes,
            divergence_risks,
            auth_reports: _,
            stats: _,
        } = applied;
        if let Some(step_size) = &mut self.compaction_step_size {
            let versions = events.iter().filter(|_| published.is_compacting());
            step_size.record_writes(
                versions.flat_map(|changes| &changes.events).map(|event| event.encoded.len()),
            );
        }
        if !events.is_empty() {
            self.watch_hub.handle(started_at, watch::Event::Changed { changes: events });
        }
        if let Some(large_revision) = large_revision {
            let keys = published.snapshot.clone();
            self.watch_hub
                .handle(started_at, watch::Event::ChangedLarge { summary: large_revision, keys });
        }
        if let Some(revision) = compacted {
            self.watch_hub.handle(started_at, watch::Event::Compacted { revision });
        }
        if let Some(previous) = compacted_before {
            let published = &published;
            context.execute(Effect::CompactionScheduled { published, previous })?;
        }
        if !token_changes.is_empty() {
            context.execute(Effect::UpdateTokens(token_changes))?;
        }
        if injected_bug!(AnswerBeforePublish) {
            context.execute(Effect::Completed(completions.clone()))?;
        }
        self.publish_state(context, &published)?;
        self.report_group_to_upkeep(context, repair_mark, &triggers_before);
        if !divergence_risks.is_empty() {
            context.notify_upkeep(upkeep::Event::EtcdMayDiverge);
        }
        // Complete the commands only after publishing, so that a client can read its write as soon
        // as it has the response.
        context.execute(Effect::Completed(completions))?;
        for command in proposals {
            let command = Box::new(command);
            context.execute(Effect::Propose { command, leader_term: None })?;
        }
        self.retry_keep_alives(context)
    }

    /// Publishes the state from a newly installed snapshot, and notifies watchers and upkeep.
    fn publish_snapshot(&mut self, context: &dyn MachineContext<S>) -> Result<(), S> {
        let published = Arc::clone(self.machine.published());
        let revision = published.snapshot.revision();
        let compacted = published.snapshot.compacted();
        self.watch_hub.handle(context.time(), watch::Event::Restored { revision, compacted });
        // Any of the entries that the snapshot skips may have invalidated an auth token.
        context.execute(Effect::UpdateTokens(alloc::vec![TokenChange::AllEnded]))?;
        self.publish_state(context, &published)?;
        context.notify_upkeep(upkeep::Event::Replaced(published));
        self.retry_keep_alives(context)
    }

    /// Completes a repair by switching to the repaired copy, at the same applied index. The context
    /// applies the remaining entries to the copy, atomically replaces the engine's contents with
    /// the copy, and opens a new state.
    ///
    /// The outer error stops the member. A [`TaskError`] means that the repair failed, and that the
    /// state is unchanged.
    fn switch_to_repaired_copy(
        &mut self,
        context: &dyn MachineContext<S>,
    ) -> Result<Result<(), TaskError>, S> {
        let mut machine = match context.install_repaired_copy(&marker(self.machine.published()))? {
            Ok(machine) => machine,
            Err(error) => return Ok(Err(error)),
        };
        machine.continue_term_of(context.time(), &self.machine);
        if let Some(bytes) = self.cache_bytes_max {
            machine.set_cache_limit(bytes);
        }
        let published = Arc::clone(machine.published());
        self.machine = machine;
        self.watch_hub.reset(published.snapshot.revision(), published.snapshot.compacted());
        // The replaced data may have contained a wrong password, so no existing auth token can be
        // trusted.
        context.execute(Effect::UpdateTokens(alloc::vec![TokenChange::AllEnded]))?;
        self.publish_state(context, &published)?;
        context.notify_upkeep(upkeep::Event::Replaced(published));
        self.retry_keep_alives(context).map(Ok)
    }

    /// Notifies upkeep of the new state if the group started or ended a repair, reached the index
    /// that upkeep is waiting for, or changed one of the [`UpkeepTriggers`].
    fn report_group_to_upkeep(
        &mut self,
        context: &dyn MachineContext<S>,
        repair_mark: Option<RepairMark>,
        triggers_before: &UpkeepTriggers,
    ) {
        let state = self.machine.published();
        let is_awaited =
            self.awaited_index.is_some_and(|awaited_index| awaited_index <= state.applied.index);
        if let Some(repair_mark) = repair_mark {
            context.notify_upkeep(upkeep::Event::MarkApplied {
                mark: repair_mark,
                state: Arc::clone(state),
            });
        } else if is_awaited || triggers_before.has_changed_in(state) {
            self.report_state_to_upkeep(context);
        }
    }

    /// Reports the published state to upkeep.
    fn report_state_to_upkeep(&mut self, context: &dyn MachineContext<S>) {
        let published = self.machine.published();
        self.awaited_index.take_if(|awaited_index| *awaited_index <= published.applied.index);
        context.notify_upkeep(upkeep::Event::Applied(Arc::clone(published)));
    }

    /// Sends the pending events to watchers, and then makes the new state visible to reads. In the
    /// opposite order, a client could read a revision, start to watch after it, and miss an event.
    fn publish_state(
        &mut self,
        context: &dyn MachineContext<S>,
        published: &Arc<Published>,
    ) -> Result<(), S> {
        // A member is out of service when its data may be wrong. It must then neither renew nor
        // revoke leases.
        if published.out_of_service().is_some() && self.machine.is_primary() {
            self.machine.demote();
        }
        let reads = self.deliver_watch_responses(context)?;
        // Publish before starting the watchers' engine reads, which may need the new revision.
        context.execute(Effect::Publish(published))?;
        reads.into_iter().try_for_each(|read| context.execute(Effect::ReadChanges(read)))
    }

    fn renew(
        &mut self,
        context: &dyn MachineContext<S>,
        now: Time,
        ticket: Ticket,
        id: LeaseId,
    ) -> Result<(), S> {
        respond_or_block(
            context,
            &mut self.blocked_keep_alives,
            (ticket, id),
            self.machine.keep_alive(now, id),
        )
    }

    /// Retries the blocked keep-alives, because the commands that they wait for may have been
    /// applied, or this member may have lost leadership.
    fn retry_keep_alives(&mut self, context: &dyn MachineContext<S>) -> Result<(), S> {
        let now = context.time();
        for (ticket, id) in mem::take(&mut self.blocked_keep_alives) {
            self.renew(context, now, ticket, id)?;
        }
        Ok(())
    }

    /// Sends the watch hub's pending responses, and starts the engine reads that it has requested.
    fn flush_watch_effects(&mut self, context: &dyn MachineContext<S>) -> Result<(), S> {
        let reads = self.deliver_watch_responses(context)?;
        reads.into_iter().try_for_each(|read| context.execute(Effect::ReadChanges(read)))
    }

    /// Sends the hub's pending responses to their streams. Returns the engine reads that the hub
    /// has requested.
    fn deliver_watch_responses(
        &mut self,
        context: &dyn MachineContext<S>,
    ) -> Result<Vec<watch::ReadRequest>, S> {
        let mut reads = Vec::new();
        while let Some(effect) = self.watch_hub.poll() {
            match effect {
                watch::Effect::Deliver { stream, item } => {
                    context.execute(Effect::Deliver { stream, item })?;
                }
                watch::Effect::Read(read) => reads.push(read),
            }
        }
        Ok(reads)
    }
}

/// A snapshot's records, together with a reference that keeps the state alive for
/// [`MachineContext::snapshot_taken`].
struct PinnedExport {
    records: StateExport,
    _state: Arc<Published>,
}

impl Records for PinnedExport {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        self.records.next()
    }
}

/// Responds to a keep-alive if its outcome is final. Otherwise adds it to `blocked`, where it waits
/// for the command that revokes the lease or clears the lease's checkpoint.
fn respond_or_block<S>(
    context: &dyn MachineContext<S>,
    blocked: &mut Vec<(Ticket, LeaseId)>,
    (ticket, id): (Ticket, LeaseId),
    renewal: RenewalOutcome,
) -> Result<(), S> {
    if matches!(renewal, RenewalOutcome::Expired | RenewalOutcome::NeedsCheckpoint) {
        blocked.push((ticket, id));
        return Ok(());
    }
    context.execute(Effect::Respond { ticket, response: MachineResponse::Renewal(renewal) })
}

/// Returns the verdict that tells the Raft node whether to apply a configuration change.
fn verdict(is_accepted: bool) -> Verdict {
    if is_accepted || injected_bug!(RejectedChangeTaken) {
        Verdict::Accepted
    } else {
        Verdict::Rejected
    }
}

/// Returns the Raft snapshot metadata of this state: its applied position and its membership.
#[must_use]
pub fn marker(published: &Published) -> Marker {
    Marker { position: published.applied, conf_state: (*published.conf_state).clone() }
}
