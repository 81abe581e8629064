//! Simulates members whose log is in a journal: their startup, their journal calls, and the checks
//! of their actions.

use consensus::{JournalEffect, JournalEvent, Loss};
use journal::{Checkpoint, Journal, JournalResponse, Request, RequestTicket};
use units::NodeId;

use super::database::{Database, JournalCall};
use super::{MemberEvent, World, WorldEvent};
use crate::checks::{Violation, ensure};
use crate::member::actions::Action;
use crate::store::Records;

impl World {
    pub(crate) fn database(&mut self) -> &mut Database {
        self.database.as_mut().expect("this world has a journal")
    }

    /// Starts a member that is not running. If it has run before, a member with a new ID replaces
    /// it, and takes over its disk.
    pub(super) fn start_journaled(&mut self, previous: NodeId) -> Result<(), Violation> {
        let id = if self.members[&previous].incarnation == 0 {
            previous
        } else {
            self.replace_with_new_id(previous)
        };
        let started = self.run_start(id);
        self.finish_start(id, started)?;
        let applied = self.applied(id).expect("no fault interrupts this start");
        self.log.add(self.now, || format!("{id} starts at {applied}, in the place of {previous}"));
        self.histories.record_restart(id, previous, applied);
        self.schedule_engine_sync(id);
        self.write_without_client(id)?;
        self.start_registration(id)?;
        self.start_checkpointing(id)?;
        self.send_to_node(id, node::Event::Intake(node::Intake::Open))
    }

    fn replace_with_new_id(&mut self, previous: NodeId) -> NodeId {
        let id = self.unused_id();
        self.create_member(id);
        let mut old = self.members.remove(&previous).expect("the member exists");
        self.member(id).inherit(&mut old);
        old.lost = true;
        self.members.insert(previous, old);
        id
    }

    /// Crashes a member, and deletes its engine and its persisted hard state.
    pub(crate) fn delete_disk(&mut self, id: NodeId) -> Result<(), Violation> {
        self.log.add(self.now, || format!("the disk of {id} is deleted"));
        self.crash(id)?;
        let member = self.member(id);
        member.disk.replace_engine(&Records::default());
        member.record_data_loss();
        Ok(())
    }

    /// Executes a journal effect of a member's consensus implementation.
    pub(super) fn call_journal(&mut self, id: NodeId, effect: JournalEffect) {
        let call = match effect {
            JournalEffect::Call { ticket, request } => JournalCall::Request(ticket, request),
            JournalEffect::Fetch(checkpoint) => JournalCall::Fetch(checkpoint),
            JournalEffect::Stop(_) => unreachable!("this effect ends the member's step"),
        };
        self.send_to_journal(id, call);
    }

    /// Sends a call to the journal. It arrives even if the member stops in the meantime.
    pub(super) fn send_to_journal(&mut self, from: NodeId, call: JournalCall) {
        let delay = self.database().delay();
        self.schedule_after(delay, WorldEvent::Journal { from, call: Box::new(call) });
    }

    pub(super) fn on_journal_call(&mut self, from: NodeId, call: JournalCall) {
        match call {
            JournalCall::Fetch(checkpoint) => self.read_checkpoint(from, checkpoint),
            JournalCall::Request(ticket, request) => self.execute_request(from, ticket, &request),
            JournalCall::Store(call) => self.execute_store_call(from, call),
        }
        self.record_durable();
    }

    fn execute_request(&mut self, from: NodeId, ticket: RequestTicket, request: &Request) {
        let now = self.now;
        let response = request.execute(&mut self.database().connection(now, from));
        self.log
            .add(now, || format!("the journal answers {request:?} of {from} with {response:?}"));
        self.count(match &response {
            JournalResponse::Read(Ok(_)) => "journal: read",
            JournalResponse::Read(Err(_)) => "journal: read fails",
            JournalResponse::Written(Ok(_)) => "journal: write done",
            JournalResponse::Written(Err(journal::Error::Fenced)) => "journal: write fenced",
            JournalResponse::Written(Err(journal::Error::Unknown(_))) => "journal: write unknown",
        });
        self.send_response(from, JournalEvent::Answered { ticket, answer: response }, None);
    }

    /// Records the entries that a call has made durable.
    fn record_durable(&mut self) {
        let first = self.histories.last().next();
        for entry in self.database().take_durable(first) {
            self.histories.record_stored(&entry);
            if !self.histories.has_forked() {
                self.checks.record_durable(&entry);
            }
        }
    }

    fn read_checkpoint(&mut self, from: NodeId, checkpoint: Checkpoint) {
        let now = self.now;
        let chunk = self.database().connection(now, from).piece(checkpoint.id, 0);
        let found = matches!(chunk, Ok(Some(_))).then_some(checkpoint);
        self.count(if found.is_some() { "checkpoint read" } else { "checkpoint not read" });
        self.send_response(from, JournalEvent::Fetched, found);
    }

    fn send_response(&mut self, id: NodeId, event: JournalEvent, found: Option<Checkpoint>) {
        let delay = self.database().delay();
        let incarnation = self.members[&id].incarnation;
        let what = MemberEvent::Journal(Box::new((event, found)));
        self.schedule_after(delay, WorldEvent::Member { node: id, incarnation, what });
    }

    /// Delivers the result of a call to a member. If the call has read a checkpoint, that is
    /// delivered first.
    pub(super) fn on_journal_response(
        &mut self,
        id: NodeId,
        event: JournalEvent,
        found: Option<Checkpoint>,
    ) -> Result<(), Violation> {
        if let Some(checkpoint) = found {
            let stored = self.database().checkpoints[&checkpoint.id].clone();
            self.histories.record_checkpoint(id, stored.prefix);
            let snapshot = (id, node::checkpoint_header(id, &stored.marker), stored.records);
            self.with_member(id, |running, _| running.receive_snapshot(snapshot))?;
        }
        self.with_member(id, |running, _| running.handle_journal(event))
    }

    /// Checks an action against the journal. Returns whether the other checks apply to it, too.
    pub(super) fn check_with_journal(
        &mut self,
        id: NodeId,
        action: &Action,
    ) -> Result<bool, Violation> {
        match action {
            Action::Applied(applied) => {
                applied
                    .entries
                    .iter()
                    .try_for_each(|entry| self.histories.check_applied(id, entry))?;
            }
            Action::InstallStarted(index) => self.histories.check_install(id, *index)?,
            // The other checks of these actions are about quorums and the logs of members.
            Action::Committed { .. } | Action::Appended(_) => return Ok(false),
            Action::Leads(term) => {
                self.count("election");
                self.log.add(self.now, || format!("{id} leads term {term}"));
                self.replay_proposals(id);
                if !self.histories.has_forked() {
                    self.checks.check_sole_leader(id, *term)?;
                }
                return Ok(false);
            }
            Action::Written { hard_state, .. } => {
                self.member(id).durable.buffer(&[], *hard_state);
                return Ok(false);
            }
            Action::Count(_) | Action::Synced | Action::Violates(_) => return Ok(true),
            _ => {}
        }
        // The reference model knows only the history before the loss.
        Ok(!self.histories.has_forked())
    }

    /// Stops a member that has detected lost entries. The operator deletes its disk, but may first
    /// restart it with that disk.
    pub(super) fn stop_after_loss(&mut self, id: NodeId, loss: Loss) -> Result<(), Violation> {
        let has_forked = self.histories.has_forked();
        let saw_old_primary = self.database().saw_old_primary.contains(&id);
        ensure!(has_forked || saw_old_primary, "{id} stops although nothing was lost: {loss}");
        self.log.add(self.now, || format!("{id} stops: {loss}"));
        self.count(if has_forked { "loss found" } else { "deposed primary taken for a loss" });
        let keeps_disk = self.injects_faults && self.nemesis.permille(700);
        if keeps_disk { self.kill(id) } else { self.delete_disk(id) }
    }
}
