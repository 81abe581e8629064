//! The owner of the state machine and of the watch hub.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use mvcc::Budget;
use node::{Event, Marker, SpoolTicket, Ticket, Verdict};
use state::{Applied, Export, Machine, Published, Renewal, TokenChange};
use units::{Entry, Index, LeaseId, NodeId, Term, Time, planted};
use upkeep::{Mark, Output, TaskError, TaskId};
use watch::Hub;

use crate::effect::{Answer, Effect};
use crate::environment::Environment;
use crate::order;
use crate::pace::{Growth, Pace, StepRest};
use crate::queue::Owner;
use crate::reported::ClusterFacts;

/// The orderer's thread applies at most this many bytes of commands itself. That takes a fraction
/// of a millisecond.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// If applying a group takes at least this long, leases get more time, because clients could not
/// renew them. This is half of the shortest TTL that clients can get.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// Applies committed entries, sends changes to watchers, and uses idle time for background work.
pub struct Applier {
    machine: Machine,
    hub: Hub,
    /// The latest term in which this member was the leader.
    term: Term,
    /// Keep-alives for leases that had already expired. They are answered once the lease is revoked
    /// or this member stops being the leader.
    too_late: Vec<(Ticket, LeaseId)>,
    /// The limit for one step of a compaction.
    compaction_budget: Budget,
    /// `None` if all steps have that limit.
    compaction_growth: Option<Growth>,
    compaction_pace: Pace,
    compaction_rest: Option<Duration>,
    /// Whether watchers have to catch up.
    is_behind: bool,
    /// The index that upkeep waits for.
    awaited: Option<Index>,
}

/// Work for the state machine.
#[derive(Debug)]
pub enum Work {
    /// See [`upkeep::Effect::AwaitIndex`].
    AwaitIndex(Index),
    /// Apply committed entries.
    Entries(Vec<Entry>),
    /// This member is not the leader.
    Follow,
    /// Replace the state with a received snapshot.
    Install {
        /// The snapshot.
        spool: SpoolTicket,
        /// Where it ends.
        marker: Marker,
    },
    /// Renew a lease.
    KeepAlive {
        /// The request.
        ticket: Ticket,
        /// The lease.
        id: LeaseId,
    },
    /// This member leads the term, so its lease deadlines count.
    Lead {
        /// The term.
        term: Term,
    },
    /// List all leases.
    Leases {
        /// The request.
        ticket: Ticket,
    },
    /// See [`upkeep::Task::Replace`].
    Replace(TaskId),
    /// See [`upkeep::Task::ReportState`].
    ReportState(TaskId),
    /// Take a snapshot for a peer.
    TakeSnapshot {
        /// The peer.
        to: NodeId,
    },
    /// Return the remaining time of a lease.
    TimeToLive {
        /// The request.
        ticket: Ticket,
        /// The lease.
        id: LeaseId,
    },
    /// An event for the watch hub.
    Watch(watch::Event),
    /// Count the watchers.
    Watchers {
        /// The request.
        ticket: Ticket,
    },
    /// Forget the keep-alive with this ticket, because the request has ended.
    Withdraw {
        /// The request.
        ticket: Ticket,
    },
}

impl Work {
    /// Whether all this work is short enough for the orderer's thread.
    pub(crate) fn is_short(all: &[Self]) -> bool {
        let bytes = all.iter().map(|work| match work {
            Self::Entries(entries) => Some(entries.iter().map(|one| one.data.len()).sum::<usize>()),
            Self::TakeSnapshot { .. } => Some(0),
            _ => None,
        });
        bytes.sum::<Option<usize>>().is_some_and(|bytes| bytes <= INLINE_BYTES_MAX)
    }
}

impl Applier {
    /// The owner of a newly opened state machine.
    #[must_use]
    pub fn new(machine: Machine, hub: Hub, compaction_budget: Budget) -> Self {
        Self {
            machine,
            hub,
            term: Term(0),
            too_late: Vec::new(),
            compaction_budget,
            compaction_growth: None,
            compaction_pace: Pace::new(),
            compaction_rest: None,
            is_behind: true,
            awaited: None,
        }
    }

    /// Sets the rest between two steps of a compaction. With `None`, it follows from their length.
    #[must_use]
    pub fn with_compaction_rest(self, compaction_rest: Option<Duration>) -> Self {
        Self { compaction_rest, ..self }
    }

    /// Lets the steps of a compaction exceed their budget under a heavy load, and without writes.
    #[must_use]
    pub fn with_growing_steps(self) -> Self {
        Self { compaction_growth: Some(Growth::new()), ..self }
    }

    /// Whether watchers have to catch up.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Does the work, and applies adjacent entries as one group. Returns reports for the node.
    pub(crate) fn run<E: Environment>(
        &mut self,
        environment: &E,
        work: impl IntoIterator<Item = Work>,
    ) -> Result<Vec<order::Work>, E::StopReason> {
        let mut reports = Vec::new();
        let mut group = Vec::new();
        for one in work {
            if let Work::Entries(mut entries) = one {
                group.append(&mut entries);
                continue;
            }
            reports.extend(self.apply(environment, &mem::take(&mut group))?);
            reports.extend(self.take(environment, one)?);
        }
        reports.extend(self.apply(environment, &group)?);
        self.catch_up(environment)?;
        Ok(reports)
    }

    /// Handles timers and does one step of a compaction.
    pub(crate) fn rest<E: Environment>(&mut self, environment: &E) -> Result<(), E::StopReason> {
        let now = environment.now();
        if self.machine.deadline().is_some_and(|deadline| deadline <= now) {
            let by_leader_of = Some(self.term);
            for command in self.machine.handle_timeout(now) {
                let command = Box::new(command);
                environment.perform(Effect::Propose { command, by_leader_of })?;
            }
        }
        if self.hub.deadline().is_some_and(|deadline| deadline <= now) {
            self.hub.handle_timeout(now);
        }
        let began = environment.now();
        if began >= self.compaction_pace.due()
            && let (budget, step_rest) = self.next_step(began)
            && let Some(compacted) = self.machine.compaction_step(budget)?
        {
            let took = environment.now().since(began);
            environment.perform(Effect::Compacted { step: &compacted, took })?;
            environment.perform(Effect::Publish(&compacted.published))?;
            if compacted.finished.is_some() {
                environment.perform(Effect::MergeSoon)?;
            }
            self.compaction_pace.stepped(began, environment.now(), step_rest);
            if let (Some(rest), None) = (self.compaction_rest, compacted.finished) {
                self.compaction_pace.rest_until(environment.now() + rest);
            }
        }
        self.catch_up(environment)
    }

    fn next_step(&mut self, now: Time) -> (Budget, StepRest) {
        let least = self.compaction_budget;
        self.compaction_growth
            .as_mut()
            .map_or((least, StepRest::Normal), |growth| growth.next(now, least))
    }

    /// Advances one watcher that is behind by one step.
    fn catch_up<E: Environment>(&mut self, environment: &E) -> Result<(), E::StopReason> {
        self.is_behind = self.hub.catch_up();
        self.tell_watchers(environment)
    }

    fn take<E: Environment>(
        &mut self,
        environment: &E,
        work: Work,
    ) -> Result<Option<order::Work>, E::StopReason> {
        let now = environment.now();
        let answer = |ticket, answer| environment.perform(Effect::Answer { ticket, answer });
        match work {
            Work::AwaitIndex(index) => {
                self.awaited = Some(index);
                self.report_state(environment);
            }
            Work::Entries(entries) => return self.apply(environment, &entries),
            Work::Follow => {
                // This work follows every change of leadership. Only the former leader has to do
                // something.
                if self.machine.is_primary() {
                    self.machine.demote();
                    self.renew_again(environment)?;
                }
            }
            Work::Install { spool, marker } => {
                return self.install(environment, spool, marker).map(Some);
            }
            Work::KeepAlive { ticket, id } => match self.machine.keep_alive(now, id) {
                Renewal::Expired => self.too_late.push((ticket, id)),
                renewal => answer(ticket, Answer::Renewal(renewal))?,
            },
            Work::Lead { term } => {
                self.term = term;
                self.machine.promote(now);
                self.renew_again(environment)?;
            }
            Work::Leases { ticket } => answer(ticket, Answer::Leases(self.machine.leases()))?,
            Work::Replace(id) => {
                let result = self.replace(environment)?.map(|()| Output::Done);
                environment.notify_upkeep(upkeep::Event::Finished { id, result });
            }
            Work::ReportState(id) => {
                self.report_state(environment);
                environment.notify_upkeep(upkeep::Event::Finished { id, result: Ok(Output::Done) });
            }
            Work::TakeSnapshot { to } => {
                let published = self.machine.published();
                let (marker, records) = (marker(published), Export::new(published));
                return Ok(Some(order::Work::SnapshotTaken { to, marker, records }));
            }
            Work::TimeToLive { ticket, id } => {
                let known = self.machine.is_primary();
                let left = known.then(|| self.machine.time_to_live(now, id));
                answer(ticket, Answer::Remaining(left))?;
            }
            Work::Watch(event) => {
                self.hub.handle(now, event);
                self.tell_watchers(environment)?;
            }
            Work::Watchers { ticket } => answer(ticket, Answer::Watchers(self.hub.counts()))?,
            Work::Withdraw { ticket } => self.too_late.retain(|(waiting, _)| *waiting != ticket),
        }
        Ok(None)
    }

    /// Applies entries in as few groups as marks and their memory allow. There is one
    /// report for all, because consensus accepts none for a part of the entries that it has handed
    /// out together.
    fn apply<E: Environment>(
        &mut self,
        environment: &E,
        entries: &[Entry],
    ) -> Result<Option<order::Work>, E::StopReason> {
        let Some(last) = entries.last() else { return Ok(None) };
        let mut changes = Vec::new();
        for mut rest in entries.split_inclusive(|entry| Mark::of(entry).is_some()) {
            while !rest.is_empty() {
                changes.extend(self.apply_group(environment, &mut rest)?);
            }
        }
        let index = self.machine.published().applied.index;
        assert_eq!(index, last.index, "the state machine applies everything");
        Ok(Some(order::Work::Event(Event::Applied { index, changes })))
    }

    /// Takes a group from the first entries, and applies it. Returns which of its membership
    /// changes take effect.
    fn apply_group<E: Environment>(
        &mut self,
        environment: &E,
        rest: &mut &[Entry],
    ) -> Result<Vec<(Index, Verdict)>, E::StopReason> {
        let (began, former) = (environment.now(), ClusterFacts::of(self.machine.published()));
        let applied = self.machine.apply_group(began, rest, &|id| environment.awaits_answer(id))?;
        let last = applied.published.applied.index;
        let entries;
        (entries, *rest) = rest.split_at(rest.partition_point(|entry| entry.index <= last));
        let ended = environment.now();
        let took = ended.since(began);
        environment.perform(Effect::Applied { entries, applied: &applied, took })?;
        if took >= PAUSE_MIN {
            self.machine.paused(began, ended);
        }
        let Applied {
            completions,
            changes,
            events,
            unlisted,
            published,
            compacted,
            compacted_before,
            proposals,
            tokens,
            managed: _,
            tally: _,
        } = applied;
        if let Some(growth) = &mut self.compaction_growth {
            let versions = events.iter().filter(|_| published.is_compacting());
            growth
                .applied(ended, versions.flat_map(|all| &all.events).map(|one| one.encoded.len()));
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
            environment.perform(Effect::CompactionScheduled { published, former })?;
        }
        if !tokens.is_empty() {
            environment.perform(Effect::Tokens(tokens))?;
        }
        if planted!(AnswerBeforePublish) {
            environment.perform(Effect::Completed(completions.clone()))?;
        }
        self.publish(environment, &published)?;
        self.report_group(environment, entries, &former);
        // A client that has its answer must find its write in the published state.
        environment.perform(Effect::Completed(completions))?;
        for command in proposals {
            let command = Box::new(command);
            environment.perform(Effect::Propose { command, by_leader_of: None })?;
        }
        self.renew_again(environment)?;
        Ok(changes.into_iter().map(|(at, accepted)| (at, verdict(accepted))).collect())
    }

    /// Durably replaces the state with a snapshot and continues from there.
    fn install<E: Environment>(
        &mut self,
        environment: &E,
        spool: SpoolTicket,
        wanted: Marker,
    ) -> Result<order::Work, E::StopReason> {
        self.machine = environment.install(spool, &wanted)?;
        let published = Arc::clone(self.machine.published());
        if marker(&published) != wanted {
            let what = "its last entry or its members differ from the leader's marker".into();
            return Err(backend::Fault::Corrupt { file: "a received snapshot".into(), what }.into());
        }
        let (revision, compacted) = (published.snapshot.revision(), published.snapshot.compacted());
        self.hub.handle(environment.now(), watch::Event::Restored { revision, compacted });
        // One of the entries that the snapshot replaces may have ended a token.
        environment.perform(Effect::Tokens(alloc::vec![TokenChange::AllEnded]))?;
        self.publish(environment, &published)?;
        environment.notify_upkeep(upkeep::Event::Replaced(published));
        self.renew_again(environment)?;
        Ok(order::Work::Installed { marker: wanted })
    }

    /// Continues with the copy of a repair, at the same applied position. The environment applies
    /// the last entries to the copy, replaces the engine's content with it atomically, and opens a
    /// new state machine. After an inner error, nothing has changed.
    fn replace<E: Environment>(
        &mut self,
        environment: &E,
    ) -> Result<Result<(), TaskError>, E::StopReason> {
        let mut machine = match environment.replace_with_copy(&marker(self.machine.published()))? {
            Ok(machine) => machine,
            Err(error) => return Ok(Err(error)),
        };
        if self.machine.is_primary() {
            machine.promote(environment.now());
        }
        let published = Arc::clone(machine.published());
        self.machine = machine;
        self.hub.reset(published.snapshot.revision(), published.snapshot.compacted());
        // A token may have been granted by a wrong password.
        environment.perform(Effect::Tokens(alloc::vec![TokenChange::AllEnded]))?;
        self.publish(environment, &published)?;
        environment.notify_upkeep(upkeep::Event::Replaced(published));
        self.renew_again(environment).map(Ok)
    }

    /// Reports the state after a group to upkeep, if that acts on it.
    fn report_group<E: Environment>(
        &mut self,
        environment: &E,
        group: &[Entry],
        former: &ClusterFacts,
    ) {
        let state = self.machine.published();
        let is_awaited = self.awaited.is_some_and(|awaited| awaited <= state.applied.index);
        if let Some(mark) = group.last().and_then(Mark::of) {
            environment.notify_upkeep(upkeep::Event::Marked { mark, state: Arc::clone(state) });
        } else if is_awaited || former.is_outdated_by(state) {
            self.report_state(environment);
        }
    }

    /// Reports the published state to upkeep.
    fn report_state<E: Environment>(&mut self, environment: &E) {
        let published = self.machine.published();
        self.awaited.take_if(|awaited| *awaited <= published.applied.index);
        environment.notify_upkeep(upkeep::Event::Applied(Arc::clone(published)));
    }

    /// Sends events to watchers before the new state becomes visible to reads. Otherwise a client
    /// could read a revision, start to watch after it, and miss an event.
    fn publish<E: Environment>(
        &mut self,
        environment: &E,
        published: &Arc<Published>,
    ) -> Result<(), E::StopReason> {
        let reads = self.deliver(environment)?;
        environment.perform(Effect::Publish(published))?;
        reads.into_iter().try_for_each(|read| environment.perform(Effect::ReadChanges(read)))
    }

    /// Tries late keep-alives again, because the lease may be revoked by now or this member may not
    /// be the leader any more.
    fn renew_again<E: Environment>(&mut self, environment: &E) -> Result<(), E::StopReason> {
        let now = environment.now();
        for (ticket, id) in mem::take(&mut self.too_late) {
            match self.machine.keep_alive(now, id) {
                Renewal::Expired => self.too_late.push((ticket, id)),
                renewal => {
                    let answer = Answer::Renewal(renewal);
                    environment.perform(Effect::Answer { ticket, answer })?;
                }
            }
        }
        Ok(())
    }

    fn tell_watchers<E: Environment>(&mut self, environment: &E) -> Result<(), E::StopReason> {
        let reads = self.deliver(environment)?;
        reads.into_iter().try_for_each(|read| environment.perform(Effect::ReadChanges(read)))
    }

    /// Sends responses to watchers. Returns the reads that other watchers need.
    fn deliver<E: Environment>(
        &mut self,
        environment: &E,
    ) -> Result<Vec<watch::ReadRequest>, E::StopReason> {
        let mut reads = Vec::new();
        while let Some(effect) = self.hub.poll() {
            match effect {
                watch::Effect::Deliver { stream, response } => {
                    environment.perform(Effect::Deliver { stream, response })?;
                }
                watch::Effect::Read(read) => reads.push(read),
            }
        }
        Ok(reads)
    }
}

impl Owner for Applier {
    type Work = Work;

    fn deadline(&self) -> Option<Time> {
        if self.is_behind {
            return Some(Time::ZERO);
        }
        let compaction = self.machine.has_compaction().then(|| self.compaction_pace.due());
        let deadlines = [self.machine.deadline(), self.hub.deadline(), compaction];
        deadlines.into_iter().flatten().min()
    }
}

fn verdict(is_accepted: bool) -> Verdict {
    if is_accepted || planted!(RejectedChangeTaken) { Verdict::Accepted } else { Verdict::Rejected }
}

/// The marker from which a log can continue if the engine holds this state.
#[must_use]
pub fn marker(published: &Published) -> Marker {
    Marker { position: published.applied, conf_state: (*published.conf_state).clone() }
}
