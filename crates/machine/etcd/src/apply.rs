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
use state::{Applied, Export, Halt, Machine, Published, Renewal, RoutineWrite, TokenChange};
use units::{Entry, Index, LeaseId, NodeId, Position, Term, Time, planted};
use upkeep::{Mark, Output, TaskError};
use watch::Hub;

use crate::context::{Context, Effect};
use crate::reported::ClusterFacts;
use crate::request::{Answer, Request};
use crate::step_size::StepSize;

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
    held: Vec<(Ticket, LeaseId)>,
    /// The limit for one step of a compaction.
    compaction_budget: Budget,
    /// `None` if all steps have that limit.
    compaction_growth: Option<StepSize>,
    /// When the next step may begin.
    compaction_due: Time,
    /// Without it, steps follow each other at once.
    pacer: Option<Arc<dyn Pacer>>,
    compaction_rest: Option<Duration>,
    /// Whether watchers have to catch up.
    is_behind: bool,
    /// The index that upkeep waits for.
    awaited: Option<Index>,
    stop_reason: PhantomData<fn() -> S>,
}

/// Changes that are written to the engine, but not published yet.
pub struct Unpublished {
    /// `None` after a snapshot.
    entries: Option<AppliedEntries>,
}

struct AppliedEntries {
    applied: Applied,
    began: Time,
    /// The facts before the entries.
    former: ClusterFacts,
    /// The mark in the last entry.
    mark: Option<Mark>,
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
            held: Vec::new(),
            compaction_budget,
            compaction_growth: None,
            compaction_due: Time::ZERO,
            pacer: None,
            compaction_rest: None,
            is_behind: true,
            awaited: None,
            stop_reason: PhantomData,
        }
    }

    /// Limits the state's cache of the newest versions of keys, also after a snapshot or a repair.
    #[must_use]
    pub fn with_cache_bytes_max(mut self, cache_bytes_max: usize) -> Self {
        self.machine.limit_cache(cache_bytes_max);
        Self { cache_bytes_max: Some(cache_bytes_max), ..self }
    }

    /// Lets the member's scheduler decide when the steps of a compaction run.
    #[must_use]
    pub fn with_pacer(self, pacer: Arc<dyn Pacer>) -> Self {
        Self { pacer: Some(pacer), ..self }
    }

    /// Sets the rest between two steps of a compaction. With `None`, the scheduler decides it.
    #[must_use]
    pub fn with_compaction_rest(self, compaction_rest: Option<Duration>) -> Self {
        Self { compaction_rest, ..self }
    }

    /// Lets the steps of a compaction exceed their budget under a heavy load, and if they are fast.
    #[must_use]
    pub fn with_growing_steps(self) -> Self {
        Self { compaction_growth: Some(StepSize::new()), ..self }
    }

    /// Whether watchers have to catch up.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Renews a lease without any I/O, and returns its TTL in seconds. After `None`, the caller
    /// must send [`Request::KeepAlive`], which can wait and tells the reasons apart.
    pub fn try_renew(&mut self, now: Time, id: LeaseId) -> Option<i64> {
        let Renewal::Renewed { ttl_s } = self.machine.keep_alive(now, id) else { return None };
        Some(ttl_s)
    }
}

impl<S: From<Fault> + From<Halt> + 'static> StateMachine for EtcdMachine<S> {
    type Context = dyn Context<S>;
    type Error = S;
    type Group = Unpublished;
    type Request = Request;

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
    ) -> Result<Unpublished, S> {
        self.apply_with_urgent(context, entries, verdicts, &mut Vec::new)
    }

    /// A group ends when it takes too much memory, and at a mark, because upkeep needs the state
    /// directly after that entry.
    fn apply_with_urgent(
        &mut self,
        context: &Self::Context,
        entries: &[Entry],
        verdicts: &mut Verdicts,
        take_urgent: &mut dyn FnMut() -> Vec<Request>,
    ) -> Result<Unpublished, S> {
        let marked = entries.iter().position(|entry| Mark::of(entry).is_some());
        let entries = marked.map_or(entries, |place| &entries[..=place]);
        let (began, former) = (context.time(), ClusterFacts::of(self.machine.published()));
        let (is_awaited, mut failure) = (&|id| context.awaits_answer(id), None);
        let applied = self.machine.apply_group_renewing(began, entries, is_awaited, |renew| {
            for request in take_urgent() {
                let Request::KeepAlive { ticket, id } = request else {
                    unreachable!("only keep-alives are urgent")
                };
                let renewal = renew(context.time(), id);
                if let Err(reason) = respond_or_hold(context, &mut self.held, (ticket, id), renewal)
                {
                    failure = Some(reason);
                }
            }
        })?;
        failure.map_or(Ok(()), Err)?;
        let last = applied.published.applied.index;
        let entries = &entries[..entries.partition_point(|entry| entry.index <= last)];
        let ended = context.time();
        let took = ended.since(began);
        context.carry_out(Effect::Applied { entries, applied: &applied, took })?;
        if took >= PAUSE_MIN {
            self.machine.paused(began, ended);
        }
        verdicts.extend(applied.changes.iter().map(|&(at, accepted)| (at, verdict(accepted))));
        let mark = entries.last().and_then(Mark::of);
        Ok(Unpublished { entries: Some(AppliedEntries { applied, began, former, mark }) })
    }

    fn publish(&mut self, context: &Self::Context, group: Unpublished) -> Result<(), S> {
        match group.entries {
            Some(entries) => self.publish_entries(context, entries),
            None => self.publish_snapshot(context),
        }
    }

    fn snapshot(&self) -> Snapshot {
        Box::new(Export::new(self.machine.published()))
    }

    fn snapshot_for(&self, context: &Self::Context, to: NodeId) -> Snapshot {
        let state = self.machine.published();
        context.snapshot_taken(to, state);
        Box::new(PinnedExport { records: Export::new(state), _state: Arc::clone(state) })
    }

    fn install(
        &mut self,
        context: &Self::Context,
        records: &mut dyn Records,
    ) -> Result<Unpublished, S> {
        self.machine = context.install(records)?;
        if let Some(bytes) = self.cache_bytes_max {
            self.machine.limit_cache(bytes);
        }
        Ok(Unpublished { entries: None })
    }

    fn handle(&mut self, context: &Self::Context, request: Request) -> Result<(), S> {
        let now = context.time();
        let answer = |ticket, answer| context.carry_out(Effect::Answer { ticket, answer });
        match request {
            Request::AwaitIndex(index) => {
                self.awaited = Some(index);
                self.report_state(context);
            }
            Request::Barrier { ticket } => answer(ticket, Answer::BarrierReached)?,
            Request::KeepAlive { ticket, id } => self.renew(context, now, ticket, id)?,
            Request::Leases { ticket } => answer(ticket, Answer::Leases(self.machine.leases()))?,
            Request::LeaveService(id, why) => {
                self.machine.leave_service(now, why)?;
                self.publish_state(context, &Arc::clone(self.machine.published()))?;
                self.report_state(context);
                self.renew_again(context)?;
                context.notify_upkeep(upkeep::Event::Finished { id, result: Ok(Output::Done) });
            }
            Request::OpenForFounder(version) => {
                self.machine.open_for_founder(now, version)?;
                self.publish_state(context, &Arc::clone(self.machine.published()))?;
                self.report_state(context);
            }
            Request::Replace(id) => {
                let result = self.replace(context)?.map(|()| Output::Done);
                context.notify_upkeep(upkeep::Event::Finished { id, result });
            }
            Request::ReportState(id) => {
                self.report_state(context);
                context.notify_upkeep(upkeep::Event::Finished { id, result: Ok(Output::Done) });
            }
            Request::TimeToLive { ticket, id } => {
                let known = self.machine.is_primary();
                let left = known.then(|| self.machine.time_to_live(now, id));
                answer(ticket, Answer::Remaining(left))?;
            }
            Request::Watch(event) => {
                self.hub.handle(now, event);
                self.tell_watchers(context)?;
            }
            Request::Watchers { ticket } => answer(ticket, Answer::Watchers(self.hub.counts()))?,
            Request::Withdraw { ticket } => self.held.retain(|(waiting, _)| *waiting != ticket),
        }
        Ok(())
    }

    fn is_urgent(request: &Request) -> bool {
        matches!(request, Request::KeepAlive { .. })
    }

    /// Writes of keys change no lease. A keep-alive must not overtake a revocation, because a
    /// follower may have applied it and answered its client.
    fn can_be_overtaken(entry: &Entry) -> bool {
        use RoutineWrite::{Delete, Put, Txn};
        matches!(RoutineWrite::of(entry), Some(Put | Delete | Txn))
    }

    /// Grants and revocations concern only their own lease.
    fn can_overtake(request: &Request, entry: &Entry) -> bool {
        let Request::KeepAlive { id, .. } = request else { return false };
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
        self.renew_again(context)
    }

    /// Advances one watcher that is behind by one step.
    fn end_batch(&mut self, context: &Self::Context) -> Result<(), S> {
        self.is_behind = self.hub.catch_up();
        self.tell_watchers(context)
    }

    fn deadline(&self) -> Option<Time> {
        if self.is_behind {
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
                context.carry_out(Effect::Propose { command, by_leader_of })?;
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
    fn compact(&mut self, context: &dyn Context<S>) -> Result<(), S>
    where
        S: From<Fault>,
    {
        let (began, least) = (context.time(), self.compaction_budget);
        let (budget, priority) = match &mut self.compaction_growth {
            Some(growth) => growth.next(least),
            None => (least, Priority::Background),
        };
        let Some(compacted) = self.machine.compaction_step(budget)? else { return Ok(()) };
        let took = context.time().since(began);
        context.carry_out(Effect::Compacted { step: &compacted, took })?;
        context.carry_out(Effect::Publish(&compacted.published))?;
        if compacted.finished.is_some() {
            context.carry_out(Effect::MergeSoon)?;
        }
        let ended = context.time();
        let worked = ended.since(began);
        let turn = self.pacer.as_ref().map_or(Turn::FREE, |pacer| {
            pacer.turn(priority.max(pacer.compaction_priority()), worked)
        });
        if let Some(growth) = &mut self.compaction_growth {
            growth.stepped(worked, turn.stretch);
        }
        let configured = self.compaction_rest.filter(|_| compacted.finished.is_none());
        self.compaction_due = ended + configured.unwrap_or(turn.rest);
        Ok(())
    }

    fn publish_entries(
        &mut self,
        context: &dyn Context<S>,
        entries: AppliedEntries,
    ) -> Result<(), S> {
        let AppliedEntries { applied, began, former, mark } = entries;
        let Applied {
            completions,
            changes: _,
            events,
            unlisted,
            published,
            compacted,
            compacted_before,
            proposals,
            tokens,
            doubts,
            managed: _,
            tally: _,
        } = applied;
        if let Some(growth) = &mut self.compaction_growth {
            let versions = events.iter().filter(|_| published.is_compacting());
            growth.applied(versions.flat_map(|all| &all.events).map(|one| one.encoded.len()));
        }
        if !events.is_empty() {
            self.hub.handle(began, watch::Event::Changed { changes: events });
        }
        if let Some(unlisted) = unlisted {
            let snapshot = published.snapshot.clone();
            self.hub.handle(began, watch::Event::Unlisted { unlisted, snapshot });
        }
        if let Some(revision) = compacted {
            self.hub.handle(began, watch::Event::Compacted { revision });
        }
        if let Some(former) = compacted_before {
            let published = &published;
            context.carry_out(Effect::CompactionScheduled { published, former })?;
        }
        if !tokens.is_empty() {
            context.carry_out(Effect::Tokens(tokens))?;
        }
        if planted!(AnswerBeforePublish) {
            context.carry_out(Effect::Completed(completions.clone()))?;
        }
        self.publish_state(context, &published)?;
        self.report_group(context, mark, &former);
        if !doubts.is_empty() {
            context.notify_upkeep(upkeep::Event::Doubted);
        }
        // A client that has its answer must find its write in the published state.
        context.carry_out(Effect::Completed(completions))?;
        for command in proposals {
            let command = Box::new(command);
            context.carry_out(Effect::Propose { command, by_leader_of: None })?;
        }
        self.renew_again(context)
    }

    fn publish_snapshot(&mut self, context: &dyn Context<S>) -> Result<(), S> {
        let published = Arc::clone(self.machine.published());
        let (revision, compacted) = (published.snapshot.revision(), published.snapshot.compacted());
        self.hub.handle(context.time(), watch::Event::Restored { revision, compacted });
        // One of the entries that the snapshot replaces may have ended a token.
        context.carry_out(Effect::Tokens(alloc::vec![TokenChange::AllEnded]))?;
        self.publish_state(context, &published)?;
        context.notify_upkeep(upkeep::Event::Replaced(published));
        self.renew_again(context)
    }

    /// Continues with the copy of a repair, at the same applied position. The context applies
    /// the last entries to the copy, replaces the engine's content with it atomically, and opens a
    /// new state machine. After an inner error, nothing has changed.
    fn replace(&mut self, context: &dyn Context<S>) -> Result<Result<(), TaskError>, S> {
        let mut machine = match context.replace_with_copy(&marker(self.machine.published()))? {
            Ok(machine) => machine,
            Err(error) => return Ok(Err(error)),
        };
        machine.continue_term_of(context.time(), &self.machine);
        if let Some(bytes) = self.cache_bytes_max {
            machine.limit_cache(bytes);
        }
        let published = Arc::clone(machine.published());
        self.machine = machine;
        self.hub.reset(published.snapshot.revision(), published.snapshot.compacted());
        // A token may have been granted by a wrong password.
        context.carry_out(Effect::Tokens(alloc::vec![TokenChange::AllEnded]))?;
        self.publish_state(context, &published)?;
        context.notify_upkeep(upkeep::Event::Replaced(published));
        self.renew_again(context).map(Ok)
    }

    /// Reports the state after a group to upkeep, if that acts on it.
    fn report_group(
        &mut self,
        context: &dyn Context<S>,
        mark: Option<Mark>,
        former: &ClusterFacts,
    ) {
        let state = self.machine.published();
        let is_awaited = self.awaited.is_some_and(|awaited| awaited <= state.applied.index);
        if let Some(mark) = mark {
            context.notify_upkeep(upkeep::Event::Marked { mark, state: Arc::clone(state) });
        } else if is_awaited || former.is_outdated_by(state) {
            self.report_state(context);
        }
    }

    /// Reports the published state to upkeep.
    fn report_state(&mut self, context: &dyn Context<S>) {
        let published = self.machine.published();
        self.awaited.take_if(|awaited| *awaited <= published.applied.index);
        context.notify_upkeep(upkeep::Event::Applied(Arc::clone(published)));
    }

    /// Sends events to watchers before the new state becomes visible to reads. Otherwise a client
    /// could read a revision, start to watch after it, and miss an event.
    fn publish_state(
        &mut self,
        context: &dyn Context<S>,
        published: &Arc<Published>,
    ) -> Result<(), S> {
        // A member with wrong leases must neither renew nor revoke them.
        if published.out_of_service().is_some() && self.machine.is_primary() {
            self.machine.demote();
        }
        let reads = self.deliver(context)?;
        context.carry_out(Effect::Publish(published))?;
        reads.into_iter().try_for_each(|read| context.carry_out(Effect::ReadChanges(read)))
    }

    fn renew(
        &mut self,
        context: &dyn Context<S>,
        now: Time,
        ticket: Ticket,
        id: LeaseId,
    ) -> Result<(), S> {
        respond_or_hold(context, &mut self.held, (ticket, id), self.machine.keep_alive(now, id))
    }

    /// Tries held keep-alives again, because their commands may be applied or this member may not
    /// be the leader any more.
    fn renew_again(&mut self, context: &dyn Context<S>) -> Result<(), S> {
        let now = context.time();
        for (ticket, id) in mem::take(&mut self.held) {
            self.renew(context, now, ticket, id)?;
        }
        Ok(())
    }

    fn tell_watchers(&mut self, context: &dyn Context<S>) -> Result<(), S> {
        let reads = self.deliver(context)?;
        reads.into_iter().try_for_each(|read| context.carry_out(Effect::ReadChanges(read)))
    }

    /// Sends responses to watchers. Returns the reads that other watchers need.
    fn deliver(&mut self, context: &dyn Context<S>) -> Result<Vec<watch::ReadRequest>, S> {
        let mut reads = Vec::new();
        while let Some(effect) = self.hub.poll() {
            match effect {
                watch::Effect::Deliver { stream, item } => {
                    context.carry_out(Effect::Deliver { stream, item })?;
                }
                watch::Effect::Read(read) => reads.push(read),
            }
        }
        Ok(reads)
    }
}

/// The records of a state. They keep the state alive for [`Context::snapshot_taken`].
struct PinnedExport {
    records: Export,
    _state: Arc<Published>,
}

impl Records for PinnedExport {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        self.records.next()
    }
}

/// Responds to a keep-alive, or holds it until a command about its lease is applied.
fn respond_or_hold<S>(
    context: &dyn Context<S>,
    held: &mut Vec<(Ticket, LeaseId)>,
    (ticket, id): (Ticket, LeaseId),
    renewal: Renewal,
) -> Result<(), S> {
    if matches!(renewal, Renewal::Expired | Renewal::NeedsCheckpoint) {
        held.push((ticket, id));
        return Ok(());
    }
    context.carry_out(Effect::Answer { ticket, answer: Answer::Renewal(renewal) })
}

fn verdict(is_accepted: bool) -> Verdict {
    if is_accepted || planted!(RejectedChangeTaken) { Verdict::Accepted } else { Verdict::Rejected }
}

/// The marker from which a log can continue if the engine holds this state.
#[must_use]
pub fn marker(published: &Published) -> Marker {
    Marker { position: published.applied, conf_state: (*published.conf_state).clone() }
}
