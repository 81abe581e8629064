//! etcd's state and the watch hub, as one state machine.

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
    AppliedGroup, Halt, Machine, Published, RenewalOutcome, RoutineWrite, StateExport, TokenChange,
};
use units::{Entry, Index, LeaseId, NodeId, Position, Term, Time, planted};
use upkeep::{RepairMark, TaskError, TaskOutput};
use watch::Hub;

use crate::context::{Effect, MachineContext};
use crate::request::{MachineRequest, MachineResponse};
use crate::step_size::CompactionStepSize;
use crate::upkeep_filter::UpkeepTriggers;

/// If applying a group takes at least this long, leases get more time, because clients could not
/// renew them. This is half of the shortest TTL that clients can get.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// Applies committed entries, sends changes to watchers, and uses idle time for background work.
/// `S` is the reason why a member must stop.
pub struct EtcdMachine<S> {
    machine: Machine,
    cache_bytes_max: Option<usize>,
    hub: Hub,
    /// The latest term in which this member was the leader.
    term: Term,
    /// Keep-alives that wait for the revocation of an expired lease, or for the removal of a
    /// checkpoint. They are answered once that is applied or this member stops being the leader.
    blocked_keep_alives: Vec<(Ticket, LeaseId)>,
    /// The limit for one step of a compaction.
    compaction_budget: Budget,
    /// `None` if all steps have that limit.
    compaction_growth: Option<CompactionStepSize>,
    /// When the next step may begin.
    compaction_due: Time,
    /// Without it, steps follow each other at once.
    pacer: Option<Arc<dyn Pacer>>,
    compaction_pause: Option<Duration>,
    /// Whether watchers have to catch up.
    has_lagging_watchers: bool,
    /// The index that upkeep waits for.
    awaited_index: Option<Index>,
    stop_reason: PhantomData<fn() -> S>,
}

/// Changes that are written to the engine, but not published yet.
pub struct UnpublishedChanges {
    /// `None` after a snapshot.
    entries: Option<AppliedEntries>,
}

struct AppliedEntries {
    applied: AppliedGroup,
    started_at: Time,
    /// The facts before the entries.
    facts_before: UpkeepTriggers,
    /// The mark in the last entry.
    mark: Option<RepairMark>,
}

impl<S> EtcdMachine<S> {
    /// The machine over a newly opened state, with a hub without watchers.
    #[must_use]
    pub fn new(machine: Machine, hub: Hub, compaction_budget: Budget) -> Self {
        Self {
            machine,
            cache_bytes_max: None,
            hub,
            term: Term(0),
            blocked_keep_alives: Vec::new(),
            compaction_budget,
            compaction_growth: None,
            compaction_due: Time::ZERO,
            pacer: None,
            compaction_pause: None,
            has_lagging_watchers: true,
            awaited_index: None,
            stop_reason: PhantomData,
        }
    }

    /// Limits the state's cache of the newest versions of keys, also after a snapshot or a repair.
    #[must_use]
    pub fn with_cache_bytes_max(mut self, cache_bytes_max: usize) -> Self {
        self.machine.set_cache_limit(cache_bytes_max);
        Self { cache_bytes_max: Some(cache_bytes_max), ..self }
    }

    /// Lets the member's scheduler decide when the steps of a compaction run.
    #[must_use]
    pub fn with_pacer(self, pacer: Arc<dyn Pacer>) -> Self {
        Self { pacer: Some(pacer), ..self }
    }

    /// Sets the rest between two steps of a compaction. With `None`, the scheduler decides it.
    #[must_use]
    pub fn with_compaction_pause(self, compaction_pause: Option<Duration>) -> Self {
        Self { compaction_pause, ..self }
    }

    /// Lets the steps of a compaction exceed their budget under a heavy load, and if they are fast.
    #[must_use]
    pub fn with_growing_steps(self) -> Self {
        Self { compaction_growth: Some(CompactionStepSize::new()), ..self }
    }

    /// Whether watchers have to catch up.
    #[must_use]
    pub fn has_lagging_watchers(&self) -> bool {
        self.has_lagging_watchers
    }

    /// Renews a lease without any I/O, and returns its TTL in seconds. After `None`, the caller
    /// must send [`Request::KeepAlive`], which can wait and tells the reasons apart.
    pub fn try_renew(&mut self, now: Time, id: LeaseId) -> Option<i64> {
        let RenewalOutcome::Renewed { ttl_s } = self.machine.keep_alive(now, id) else {
            return None;
        };
        Some(ttl_s)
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

    /// A group ends when it takes too much memory, and at a mark, because upkeep needs the state
    /// directly after that entry.
    fn apply_with_urgent(
        &mut self,
        context: &Self::Context,
        entries: &[Entry],
        verdicts: &mut Verdicts,
        take_urgent: &mut dyn FnMut() -> Vec<MachineRequest>,
    ) -> Result<UnpublishedChanges, S> {
        let mark_position = entries.iter().position(|entry| RepairMark::of(entry).is_some());
        let entries = mark_position.map_or(entries, |position| &entries[..=position]);
        let (started_at, facts_before) =
            (context.time(), UpkeepTriggers::capture(self.machine.published()));
        let (is_awaited, mut failure) = (&|id| context.awaits_response(id), None);
        let applied =
            self.machine.apply_group_renewing(started_at, entries, is_awaited, |renew| {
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
        let last = applied.published.applied.index;
        let entries = &entries[..entries.partition_point(|entry| entry.index <= last)];
        let ended_at = context.time();
        let elapsed = ended_at.since(started_at);
        context.execute(Effect::Applied { entries, applied: &applied, took: elapsed })?;
        if elapsed >= PAUSE_MIN {
            self.machine.record_pause(started_at, ended_at);
        }
        verdicts.extend(applied.conf_changes.iter().map(|&(at, accepted)| (at, verdict(accepted))));
        let mark = entries.last().and_then(RepairMark::of);
        Ok(UnpublishedChanges {
            entries: Some(AppliedEntries { applied, started_at, facts_before, mark }),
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
        let respond =
            |ticket, respond| context.execute(Effect::Respond { ticket, response: respond });
        match request {
            MachineRequest::AwaitIndex(index) => {
                self.awaited_index = Some(index);
                self.report_state(context);
            }
            MachineRequest::Barrier { ticket } => respond(ticket, MachineResponse::BarrierReached)?,
            MachineRequest::KeepAlive { ticket, id } => self.renew(context, now, ticket, id)?,
            MachineRequest::Leases { ticket } => {
                respond(ticket, MachineResponse::Leases(self.machine.leases()))?
            }
            MachineRequest::LeaveService(id, reason) => {
                self.machine.leave_service(now, reason)?;
                self.publish_state(context, &Arc::clone(self.machine.published()))?;
                self.report_state(context);
                self.retry_keep_alives(context)?;
                context.notify_upkeep(upkeep::Event::TaskFinished {
                    id,
                    result: Ok(TaskOutput::Done),
                });
            }
            MachineRequest::BootstrapAsMixed(version) => {
                self.machine.bootstrap_as_mixed(now, version)?;
                self.publish_state(context, &Arc::clone(self.machine.published()))?;
                self.report_state(context);
            }
            MachineRequest::Replace(id) => {
                let result = self.switch_to_repaired_copy(context)?.map(|()| TaskOutput::Done);
                context.notify_upkeep(upkeep::Event::TaskFinished { id, result });
            }
            MachineRequest::ReportState(id) => {
                self.report_state(context);
                context.notify_upkeep(upkeep::Event::TaskFinished {
                    id,
                    result: Ok(TaskOutput::Done),
                });
            }
            MachineRequest::TimeToLive { ticket, id } => {
                let is_leader = self.machine.is_primary();
                let remaining = is_leader.then(|| self.machine.time_to_live(now, id));
                respond(ticket, MachineResponse::Remaining(remaining))?;
            }
            MachineRequest::Watch(event) => {
                self.hub.handle(now, event);
                self.flush_watch_effects(context)?;
            }
            MachineRequest::Watchers { ticket } => {
                respond(ticket, MachineResponse::Watchers(self.hub.counts()))?
            }
            MachineRequest::CancelKeepAlive { ticket } => {
                self.blocked_keep_alives.retain(|(waiting, _)| *waiting != ticket)
            }
        }
        Ok(())
    }

    fn is_urgent(request: &MachineRequest) -> bool {
        matches!(request, MachineRequest::KeepAlive { .. })
    }

    /// Writes of keys change no lease. A keep-alive must not overtake a revocation, because a
    /// follower may have applied it and answered its client.
    fn can_be_overtaken(entry: &Entry) -> bool {
        use RoutineWrite::{Delete, Put, Txn};
        matches!(RoutineWrite::of(entry), Some(Put | Delete | Txn))
    }

    /// Grants and revocations concern only their own lease.
    fn can_overtake(request: &MachineRequest, entry: &Entry) -> bool {
        let MachineRequest::KeepAlive { id, .. } = request else { return false };
        RoutineWrite::of(entry) == Some(RoutineWrite::Lease)
            && state::decode(entry.data.clone()).is_ok_and(|command| {
                command.lease_grant.is_none_or(|grant| grant.id != id.0)
                    && command.lease_revoke.is_none_or(|revoke| revoke.id != id.0)
            })
    }

    /// Only the leader's lease deadlines count.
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

    /// Advances one watcher that is behind by one step.
    fn end_batch(&mut self, context: &Self::Context) -> Result<(), S> {
        self.has_lagging_watchers = self.hub.catch_up();
        self.flush_watch_effects(context)
    }

    fn deadline(&self) -> Option<Time> {
        if self.has_lagging_watchers {
            return Some(Time::ZERO);
        }
        let compaction = self.machine.has_compaction().then_some(self.compaction_due);
        let deadlines = [self.machine.deadline(), self.hub.deadline(), compaction];
        deadlines.into_iter().flatten().min()
    }

    /// Handles timers and does one step of a compaction.
    fn handle_timeout(&mut self, context: &Self::Context) -> Result<(), S> {
        let now = context.time();
        if self.machine.deadline().is_some_and(|deadline| deadline <= now) {
            let by_leader_of = Some(self.term);
            for command in self.machine.handle_timeout(now) {
                let command = Box::new(command);
                context.execute(Effect::Propose { command, leader_term: by_leader_of })?;
            }
        }
        if self.hub.deadline().is_some_and(|deadline| deadline <= now) {
            self.hub.handle_timeout(now);
        }
        if context.time() >= self.compaction_due {
            self.compact(context)?;
        }
        self.end_batch(context)
    }
}

impl<S> EtcdMachine<S> {
    /// Does one step of a compaction, if one is running, and decides when the next step is due.
    fn compact(&mut self, context: &dyn MachineContext<S>) -> Result<(), S>
    where
        S: From<Fault>,
    {
        let (started_at, base_budget) = (context.time(), self.compaction_budget);
        let (budget, priority) = match &mut self.compaction_growth {
            Some(growth) => growth.next_budget(base_budget),
            None => (base_budget, Priority::Background),
        };
        let Some(compacted) = self.machine.compaction_step(budget)? else { return Ok(()) };
        let elapsed = context.time().since(started_at);
        context.execute(Effect::Compacted { step: &compacted, took: elapsed })?;
        context.execute(Effect::Publish(&compacted.published))?;
        if compacted.finished.is_some() {
            context.execute(Effect::MergeSoon)?;
        }
        let ended_at = context.time();
        let step_time = ended_at.since(started_at);
        let slice = self.pacer.as_ref().map_or(Turn::FREE, |pacer| {
            pacer.turn(priority.max(pacer.compaction_priority()), step_time)
        });
        if let Some(growth) = &mut self.compaction_growth {
            growth.record_step(step_time, slice.stretch);
        }
        let configured = self.compaction_pause.filter(|_| compacted.finished.is_none());
        self.compaction_due = ended_at + configured.unwrap_or(slice.rest);
        Ok(())
    }

    fn publish_entries(
        &mut self,
        context: &dyn MachineContext<S>,
        entries: AppliedEntries,
    ) -> Result<(), S> {
        let AppliedEntries { applied, started_at, facts_before, mark } = entries;
        let AppliedGroup {
            completions,
            conf_changes: _,
            events,
            large_revision: unlisted,
            published,
            compacted,
            compacted_before,
            proposals,
            token_changes: tokens,
            divergence_risks: doubts,
            auth_reports: _,
            stats: _,
        } = applied;
        if let Some(growth) = &mut self.compaction_growth {
            let versions = events.iter().filter(|_| published.is_compacting());
            growth.record_writes(
                versions.flat_map(|all| &all.events).map(|event| event.encoded.len()),
            );
        }
        if !events.is_empty() {
            self.hub.handle(started_at, watch::Event::Changed { changes: events });
        }
        if let Some(unlisted) = unlisted {
            let snapshot = published.snapshot.clone();
            self.hub.handle(started_at, watch::Event::ChangedLarge { summary: unlisted, snapshot });
        }
        if let Some(revision) = compacted {
            self.hub.handle(started_at, watch::Event::Compacted { revision });
        }
        if let Some(facts_before) = compacted_before {
            let published = &published;
            context.execute(Effect::CompactionScheduled { published, previous: facts_before })?;
        }
        if !tokens.is_empty() {
            context.execute(Effect::Tokens(tokens))?;
        }
        if planted!(AnswerBeforePublish) {
            context.execute(Effect::Completed(completions.clone()))?;
        }
        self.publish_state(context, &published)?;
        self.report_group(context, mark, &facts_before);
        if !doubts.is_empty() {
            context.notify_upkeep(upkeep::Event::EtcdMayDiverge);
        }
        // A client that has its answer must find its write in the published state.
        context.execute(Effect::Completed(completions))?;
        for command in proposals {
            let command = Box::new(command);
            context.execute(Effect::Propose { command, leader_term: None })?;
        }
        self.retry_keep_alives(context)
    }

    fn publish_snapshot(&mut self, context: &dyn MachineContext<S>) -> Result<(), S> {
        let published = Arc::clone(self.machine.published());
        let (revision, compacted) = (published.snapshot.revision(), published.snapshot.compacted());
        self.hub.handle(context.time(), watch::Event::Restored { revision, compacted });
        // One of the entries that the snapshot replaces may have ended a token.
        context.execute(Effect::Tokens(alloc::vec![TokenChange::AllEnded]))?;
        self.publish_state(context, &published)?;
        context.notify_upkeep(upkeep::Event::Replaced(published));
        self.retry_keep_alives(context)
    }

    /// Continues with the copy of a repair, at the same applied position. The context applies
    /// the last entries to the copy, replaces the engine's content with it atomically, and opens a
    /// new state machine. After an inner error, nothing has changed.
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
        self.hub.reset(published.snapshot.revision(), published.snapshot.compacted());
        // A token may have been granted by a wrong password.
        context.execute(Effect::Tokens(alloc::vec![TokenChange::AllEnded]))?;
        self.publish_state(context, &published)?;
        context.notify_upkeep(upkeep::Event::Replaced(published));
        self.retry_keep_alives(context).map(Ok)
    }

    /// Reports the state after a group to upkeep, if that acts on it.
    fn report_group(
        &mut self,
        context: &dyn MachineContext<S>,
        mark: Option<RepairMark>,
        facts_before: &UpkeepTriggers,
    ) {
        let state = self.machine.published();
        let is_awaited =
            self.awaited_index.is_some_and(|awaited_index| awaited_index <= state.applied.index);
        if let Some(mark) = mark {
            context.notify_upkeep(upkeep::Event::MarkApplied { mark, state: Arc::clone(state) });
        } else if is_awaited || facts_before.has_changed_in(state) {
            self.report_state(context);
        }
    }

    /// Reports the published state to upkeep.
    fn report_state(&mut self, context: &dyn MachineContext<S>) {
        let published = self.machine.published();
        self.awaited_index.take_if(|awaited_index| *awaited_index <= published.applied.index);
        context.notify_upkeep(upkeep::Event::Applied(Arc::clone(published)));
    }

    /// Sends events to watchers before the new state becomes visible to reads. Otherwise a client
    /// could read a revision, start to watch after it, and miss an event.
    fn publish_state(
        &mut self,
        context: &dyn MachineContext<S>,
        published: &Arc<Published>,
    ) -> Result<(), S> {
        // A member with wrong leases must neither renew nor revoke them.
        if published.out_of_service().is_some() && self.machine.is_primary() {
            self.machine.demote();
        }
        let reads = self.deliver_watch_responses(context)?;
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

    /// Tries held keep-alives again, because their commands may be applied or this member may not
    /// be the leader any more.
    fn retry_keep_alives(&mut self, context: &dyn MachineContext<S>) -> Result<(), S> {
        let now = context.time();
        for (ticket, id) in mem::take(&mut self.blocked_keep_alives) {
            self.renew(context, now, ticket, id)?;
        }
        Ok(())
    }

    fn flush_watch_effects(&mut self, context: &dyn MachineContext<S>) -> Result<(), S> {
        let reads = self.deliver_watch_responses(context)?;
        reads.into_iter().try_for_each(|read| context.execute(Effect::ReadChanges(read)))
    }

    /// Sends responses to watchers. Returns the reads that other watchers need.
    fn deliver_watch_responses(
        &mut self,
        context: &dyn MachineContext<S>,
    ) -> Result<Vec<watch::ReadRequest>, S> {
        let mut reads = Vec::new();
        while let Some(effect) = self.hub.poll() {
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

/// The records of a state. They keep the state alive for [`Context::snapshot_taken`].
struct PinnedExport {
    records: StateExport,
    _state: Arc<Published>,
}

impl Records for PinnedExport {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        self.records.next()
    }
}

/// Responds to a keep-alive, or holds it until a command about its lease is applied.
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

fn verdict(is_accepted: bool) -> Verdict {
    if is_accepted || planted!(RejectedChangeTaken) { Verdict::Accepted } else { Verdict::Rejected }
}

/// The marker from which a log can continue if the engine holds this state.
#[must_use]
pub fn marker(published: &Published) -> Marker {
    Marker { position: published.applied, conf_state: (*published.conf_state).clone() }
}
