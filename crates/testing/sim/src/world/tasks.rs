//! Executes the tasks of `upkeep` (background maintenance, such as hashes, repairs and promotions)
//! in the simulation, as `host` does with threads and sockets.
//!
//! A task reads the member's data when it starts. Its result arrives after the simulated duration
//! of the work.

use std::time::Duration;

use machine_etcd::MachineContext;
use node::{Event, Ticket};
use scheduler::{Pacer, Priority};
use state::read::{HashKvFn, hash_kv, legacy_hash_kv};
use state::{MemberChange, Refusal};
use units::{NodeId, Revision, Term};
use upkeep::{Digest, Effect, RequestError, Task, TaskError, TaskId, TaskOutput, TimeoutCause};

use super::pending::{PendingTasks, TaskResult};
use super::{MemberEvent, World};
use crate::checks::Violation;
use crate::member::running::RunningMember;
use crate::parameters::UpkeepParameters;
use crate::stop::{MemberStop, or_stop};

impl World {
    /// Executes an effect of a member's upkeep, unless the member has stopped.
    pub(super) fn perform_upkeep(&mut self, id: NodeId, effect: Effect) -> Result<(), Violation> {
        if !self.members[&id].is_up() {
            return Ok(());
        }
        match effect {
            Effect::Respond { id: request_id, response } => self.respond(id, request_id, response),
            Effect::RepairEnded { member, outcome } => {
                self.count(if outcome.is_ok() { "repair succeeded" } else { "repair failed" });
                self.log.add(self.now, || format!("{id} learns of {member}'s repair: {outcome:?}"));
            }
            Effect::Run { id: task, task: what } => {
                self.log.add(self.now, || format!("{id} begins {task:?}: {}", describe(&what)));
                self.tasks_of(id).in_flight.insert(task);
                self.check_reconciler(id, task, &what)?;
                self.crash_in_repair(id, &what);
                return self.run_task(id, task, what);
            }
            Effect::RecordIncident(what, reason) => {
                self.log.add(self.now, || format!("{id}: {what}: {reason}"))
            }
            // The simulated network knows all members.
            Effect::SetPeers(_) => {}
            effect => unreachable!("the pipeline carries out {effect:?}"),
        }
        Ok(())
    }

    fn run_task(&mut self, id: NodeId, task: TaskId, what: Task) -> Result<(), Violation> {
        match what {
            Task::Call { to, request } => self.send_peer_request((id, task), to, request),
            Task::Digest(state) => {
                let digest = self.read_member(id, |_| or_stop(Digest::of(&state)))?;
                if let Some(digest) = digest {
                    self.upkeep_checks.record_digest(id, digest);
                    self.finish_after_work(id, task, Ok(TaskOutput::Digest(digest)));
                }
            }
            Task::DiscardCopy => self.discard_copy(id, task),
            Task::Hash(at) => self.run_hash((id, task), at, legacy_hash_kv)?,
            Task::HashAsEtcd(at) => self.run_hash((id, task), at, hash_kv)?,
            Task::HashOfCompaction(revision) => {
                let running = self.members[&id].running.as_ref().and_then(|it| it.upkeep.as_ref());
                let hashed = running.and_then(|it| it.compactions.borrow().get(&revision).copied());
                let result = hashed.map(TaskOutput::HashReport).ok_or(refused(Refusal::Compacted));
                self.finish_after_work(id, task, result);
            }
            Task::Linearize => self.wait_for_node((id, task), |ticket| Event::Read { ticket })?,
            Task::Promote(learner, term) => self.promote(id, task, learner, term)?,
            Task::Propose { mut command, priority: urgency, leader_term: by_leader_of } => {
                let Some(state) = self.published_at(id) else { return Ok(()) };
                // A leader can blame itself without a hash, because it also compares its revisions
                // after the hashes.
                let blames_itself = command.alarm.as_ref().is_some_and(|it| it.member_id == id.0);
                if blames_itself && self.members[&id].is_suspect {
                    self.upkeep_checks.record_suspect_hash(id);
                }
                self.wait_for_node((id, task), |ticket| {
                    command.header.get_or_insert_default().id = ticket.0;
                    let command = state.encode(&command);
                    Event::Propose {
                        ticket,
                        command,
                        priority: urgency,
                        required_term: by_leader_of,
                    }
                })?;
            }
            Task::ReceiveCopy { from, header } => {
                self.tasks_of(id).receiving = Some((task, from, header));
            }
            Task::Remove(member, term) => self.propose_removal(id, task, member, term)?,
            Task::ReplayOnCopy => {
                if let Some(result) =
                    self.read_member(id, |it| Ok(it.replay(&it.store.applied())))?
                {
                    self.finish_after_work(id, task, result.map(|()| TaskOutput::Done));
                }
            }
            Task::SendCopy { to, header, state } => {
                self.send_copy((id, task), to, header, &state)?
            }
            Task::EndCopy => {
                if let Some((receiving, ..)) = self.tasks_of(id).receiving.take() {
                    let file = "the copy".into();
                    let what = "it ends early".into();
                    let truncated = backend::Fault::Corrupt { file, what };
                    self.finish_after_work(id, receiving, Err(truncated.into()));
                }
                self.finish_after(id, task, Duration::ZERO, Ok(TaskOutput::Done));
            }
            Task::TransferLeader(to) => {
                // The repair continues whether the transfer has succeeded or not.
                self.finish_after_work(id, task, Ok(TaskOutput::Done));
                let ticket = self.clients.next_ticket();
                self.send_to_node(id, Event::Transfer { ticket, to })?;
            }
            task => unreachable!("the pipeline carries out {task:?}"),
        }
        Ok(())
    }

    fn run_hash(
        &mut self,
        (id, task): (NodeId, TaskId),
        revision: Revision,
        hash: HashKvFn,
    ) -> Result<(), Violation> {
        let hashed = self.read_member(id, |running| {
            let state = running.store.published();
            Ok((or_stop(hash(&state, revision.min(state.snapshot.revision())))?, state))
        })?;
        let Some((hashed, state)) = hashed else { return Ok(()) };
        let is_suspect = self.members[&id].is_suspect;
        if is_suspect {
            self.upkeep_checks.record_suspect_hash(id);
        }
        let index = state.applied.index;
        let checks = &mut self.upkeep_checks;
        let is_correct =
            |hashed| !is_suspect || checks.is_hash_correct(&self.checks, index, hashed);
        if hashed.as_ref().is_ok_and(is_correct) {
            checks.record_correct_hash(id, index);
        }
        self.count("keyspace hashed for a check");
        let result = hashed.map(|hashed| TaskOutput::HashReport(hashed.into())).map_err(refused);
        self.finish_after_work(id, task, result);
        Ok(())
    }

    fn promote(
        &mut self,
        id: NodeId,
        task: TaskId,
        learner: NodeId,
        term: Term,
    ) -> Result<(), Violation> {
        let tasks = self.tasks_of(id);
        let chosen_at = tasks.reconciler.chosen_at.unwrap_or(tasks.chosen_at);
        self.upkeep_checks.check_promotion(learner, chosen_at)?;
        if !self.members[&id].running.as_ref().is_some_and(RunningMember::is_leader) {
            self.finish_after(id, task, Duration::ZERO, Err(RequestError::NotLeader.into()));
            return Ok(());
        }
        self.count("automatic promotion");
        self.wait_for_node((id, task), |ticket| {
            let change = MemberChange::Promote { id: learner }.to_conf_change(ticket.0);
            Event::ProposeChange { ticket, change, required_term: Some(term) }
        })
    }

    fn discard_copy(&mut self, id: NodeId, task: TaskId) {
        self.tasks_of(id).copy = None;
        if let Some((receiving, ..)) = self.tasks_of(id).receiving.take() {
            self.finish_after(id, receiving, Duration::ZERO, Err(TaskError::NotArrived));
        }
        if let Some(upkeep) = self.members[&id].running.as_ref().and_then(|it| it.upkeep.as_ref()) {
            upkeep.copy.take();
        }
        self.finish_after(id, task, Duration::ZERO, Ok(TaskOutput::Done));
    }

    /// Sends a request to the node. The task completes with the response, or fails after the
    /// request timeout.
    pub(super) fn wait_for_node(
        &mut self,
        (id, task): (NodeId, TaskId),
        request: impl FnOnce(Ticket) -> Event,
    ) -> Result<(), Violation> {
        let ticket = self.clients.next_ticket();
        let timeout = self.upkeep().request_timeout;
        self.tasks_of(id).tickets.insert(ticket, task);
        self.schedule_for(id, timeout..=timeout, MemberEvent::Timeout(ticket));
        self.send_to_node(id, request(ticket))
    }

    /// Completes the task that waits for this response from the node, if there is one.
    pub(super) fn on_node_response(
        &mut self,
        id: NodeId,
        ticket: Ticket,
        result: Result<(), RequestError>,
    ) -> Result<(), Violation> {
        let task = self.tasks.get_mut(&id).and_then(|tasks| tasks.tickets.remove(&ticket));
        let result = result.map(|()| TaskOutput::Done).map_err(TaskError::from);
        task.map_or(Ok(()), |task| self.finish_task(id, task, result))
    }

    pub(super) fn time_out(&mut self, id: NodeId, ticket: Ticket) -> Result<(), Violation> {
        if !self.tasks_of(id).tickets.contains_key(&ticket) {
            return Ok(());
        }
        self.on_node_response(id, ticket, Err(RequestError::TimedOut(TimeoutCause::Unknown)))?;
        self.send_to_node(id, Event::Withdraw { ticket })
    }

    /// Reports the first result of a task to the member's upkeep.
    pub(super) fn finish_task(
        &mut self,
        id: NodeId,
        task: TaskId,
        result: TaskResult,
    ) -> Result<(), Violation> {
        if !self.tasks_of(id).in_flight.remove(&task) {
            return Ok(());
        }
        self.log.add(self.now, || format!("{id} ends {task:?}: {result:?}"));
        self.record_response(id, task, &result);
        if self.members[&id].offline.is_some() {
            return self
                .with_offline_repair(id, |repair, now| repair.task_finished(now, task, result));
        }
        self.send_to_upkeep(id, upkeep::Event::TaskFinished { id: task, result })
    }

    pub(super) fn finish_after(
        &mut self,
        id: NodeId,
        task: TaskId,
        delay: Duration,
        result: TaskResult,
    ) {
        self.schedule_for(id, delay..=delay, MemberEvent::TaskFinished(task, Box::new(result)));
    }

    pub(super) fn finish_after_work(&mut self, id: NodeId, task: TaskId, result: TaskResult) {
        let pause = self.members[&id].running.as_ref().map_or(Duration::ZERO, |running| {
            running.pacer.turn(Priority::Awaited, Duration::ZERO).rest
        });
        let (min, max) = self.upkeep().work.clone().into_inner();
        let finished = MemberEvent::TaskFinished(task, Box::new(result));
        self.schedule_for(id, min + pause..=max + pause, finished);
    }

    /// Adds an event to the queue of a member's upkeep, if the member runs.
    pub(crate) fn send_to_upkeep(
        &mut self,
        id: NodeId,
        event: upkeep::Event,
    ) -> Result<(), Violation> {
        self.with_member(id, |running, _| {
            running.notify_upkeep(event);
            Ok(())
        })
    }

    /// Reads a member's data. Returns `None` if the member is not running, or if the read makes it
    /// stop.
    pub(crate) fn read_member<T>(
        &mut self,
        id: NodeId,
        read: impl FnOnce(&RunningMember) -> Result<T, MemberStop>,
    ) -> Result<Option<T>, Violation> {
        let mut found = None;
        self.with_member(id, |running, _| read(running).map(|read| found = Some(read)))?;
        Ok(found)
    }

    pub(super) fn tasks_of(&mut self, id: NodeId) -> &mut PendingTasks {
        self.tasks.entry(id).or_default()
    }

    pub(crate) fn upkeep(&self) -> &UpkeepParameters {
        self.parameters.upkeep.as_ref().expect("the members run their upkeep")
    }
}

fn refused(refusal: Refusal) -> TaskError {
    RequestError::Refused(refusal).into()
}

/// Describes a task for the run's log, without the state or the empty fields that it may contain.
fn describe(task: &Task) -> String {
    match task {
        Task::Digest(state) => format!("Digest at {}", state.applied.index),
        Task::Propose { command, .. } => format!("Propose {:?}", state::encode(command)),
        Task::SendCopy { to, state, .. } => format!("SendCopy at {} to {to}", state.applied.index),
        task => format!("{task:?}"),
    }
}
