//! Members whose entries are in a journal: their starts and calls, and the checks of their actions.

use consensus::{JournalEffect, JournalEvent, Loss};
use journal::{Checkpoint, Journal, JournalResponse, Request, RequestTicket};
use units::NodeId;

use super::database::{Database, JournalCall};
use super::{MemberEvent, World, WorldEvent};
use crate::checks::{Violation, ensure};
use crate::machine::Records;
use crate::member::facts::Fact;

impl World {
    pub(crate) fn database(&mut self) -> &mut Database {
        self.database.as_mut().expect("this world has a journal")
    }

    /// Starts a member that does not run. If it has run before, a member with a new ID takes its
    /// place and its disk.
    pub(super) fn start_journaled(&mut self, former: NodeId) -> Result<(), Violation> {
        let id =
            if self.members[&former].incarnation == 0 { former } else { self.renew_id(former) };
        let started = self.run_start(id);
        self.finish_start(id, started)?;
        let applied = self.applied(id).expect("no fault interrupts this start");
        self.log.add(self.now, || format!("{id} starts at {applied}, in the place of {former}"));
        self.histories.inherits(id, former, applied);
        self.next_engine_sync(id);
        self.write_without_client(id)?;
        self.begin_registration(id)?;
        self.begin_checkpoints(id)?;
        self.send_to_node(id, node::Event::Intake(node::Intake::Open))
    }

    fn renew_id(&mut self, former: NodeId) -> NodeId {
        let id = self.unused_id();
        self.make(id);
        let mut ended = self.members.remove(&former).expect("the member exists");
        self.member(id).inherit(&mut ended);
        ended.lost = true;
        self.members.insert(former, ended);
        id
    }

    /// Ends a member, and deletes its engine and its witness.
    pub(crate) fn delete_disk(&mut self, id: NodeId) -> Result<(), Violation> {
        self.log.add(self.now, || format!("the disk of {id} is deleted"));
        self.crash(id)?;
        let member = self.member(id);
        member.disk.adopt(&Records::default());
        member.forget();
        Ok(())
    }

    /// Carries out an effect of a member's consensus machine.
    pub(super) fn call_journal(&mut self, id: NodeId, effect: JournalEffect) {
        let call = match effect {
            JournalEffect::Call { ticket, request } => JournalCall::Request(ticket, request),
            JournalEffect::Fetch(checkpoint) => JournalCall::Fetch(checkpoint),
            JournalEffect::Stop(_) => unreachable!("this effect ends the member's step"),
        };
        self.send_to_journal(id, call);
    }

    /// Sends a call. It arrives even if its member ends before.
    pub(super) fn send_to_journal(&mut self, from: NodeId, call: JournalCall) {
        let delay = self.database().delay();
        self.after(delay, WorldEvent::Journal { from, call: Box::new(call) });
    }

    pub(super) fn journal_receives(&mut self, from: NodeId, call: JournalCall) {
        match call {
            JournalCall::Fetch(checkpoint) => self.read_checkpoint(from, checkpoint),
            JournalCall::Request(ticket, request) => self.execute_request(from, ticket, &request),
            JournalCall::Store(call) => self.store(from, call),
        }
        self.record_durable();
    }

    fn execute_request(&mut self, from: NodeId, ticket: RequestTicket, request: &Request) {
        let now = self.now;
        let answer = request.execute(&mut self.database().connection(now, from));
        self.log.add(now, || format!("the journal answers {request:?} of {from} with {answer:?}"));
        self.note(match &answer {
            JournalResponse::Read(Ok(_)) => "journal: read",
            JournalResponse::Read(Err(_)) => "journal: read fails",
            JournalResponse::Written(Ok(_)) => "journal: write done",
            JournalResponse::Written(Err(journal::Error::Fenced)) => "journal: write fenced",
            JournalResponse::Written(Err(journal::Error::Unknown(_))) => "journal: write unknown",
        });
        self.answer_member(from, JournalEvent::Answered { ticket, answer }, None);
    }

    /// Records the entries that a call has made durable.
    fn record_durable(&mut self) {
        let first = self.histories.last().next();
        for entry in self.database().take_durable(first) {
            self.histories.stored(&entry);
            if !self.histories.has_forked() {
                self.checks.is_durable(&entry);
            }
        }
    }

    fn read_checkpoint(&mut self, from: NodeId, checkpoint: Checkpoint) {
        let now = self.now;
        let piece = self.database().connection(now, from).piece(checkpoint.id, 0);
        let found = matches!(piece, Ok(Some(_))).then_some(checkpoint);
        self.note(if found.is_some() { "checkpoint read" } else { "checkpoint not read" });
        self.answer_member(from, JournalEvent::Fetched, found);
    }

    fn answer_member(&mut self, id: NodeId, event: JournalEvent, found: Option<Checkpoint>) {
        let (delay, incarnation) = (self.database().delay(), self.members[&id].incarnation);
        let what = MemberEvent::Journal(Box::new((event, found)));
        self.after(delay, WorldEvent::Member { node: id, incarnation, what });
    }

    /// A member gets the result of a call, and before that the checkpoint that was read.
    pub(super) fn journal_answers(
        &mut self,
        id: NodeId,
        event: JournalEvent,
        found: Option<Checkpoint>,
    ) -> Result<(), Violation> {
        if let Some(checkpoint) = found {
            let stored = self.database().checkpoints[&checkpoint.id].clone();
            self.histories.receives(id, stored.prefix);
            let snapshot = (id, node::checkpoint_header(id, &stored.marker), stored.records);
            self.with_member(id, |running, _| running.receive_snapshot(snapshot))?;
        }
        self.with_member(id, |running, _| running.handle_journal(event))
    }

    /// Checks an action against the journal. Returns whether the other checks apply to it, too.
    pub(super) fn check_with_journal(
        &mut self,
        id: NodeId,
        fact: &Fact,
    ) -> Result<bool, Violation> {
        match fact {
            Fact::Applied(applied) => {
                applied.entries.iter().try_for_each(|entry| self.histories.applied(id, entry))?;
            }
            Fact::InstallBegins(index) => self.histories.installs(id, *index)?,
            // The other checks of these actions are about quorums and the logs of members.
            Fact::Committed { .. } | Fact::Made(_) => return Ok(false),
            Fact::Leads(term) => {
                self.note("election");
                self.log.add(self.now, || format!("{id} leads term {term}"));
                self.replay_proposals(id);
                if !self.histories.has_forked() {
                    self.checks.leads(id, *term)?;
                }
                return Ok(false);
            }
            Fact::Written { hard_state, .. } => {
                self.member(id).durable.given(&[], *hard_state);
                return Ok(false);
            }
            Fact::Note(_) | Fact::Synced | Fact::Violates(_) => return Ok(true),
            _ => {}
        }
        // The model knows only one history.
        Ok(!self.histories.has_forked())
    }

    /// Ends a member that has found a loss. The operator deletes its disk, but perhaps only after
    /// another start with it.
    pub(super) fn stops_for_loss(&mut self, id: NodeId, loss: Loss) -> Result<(), Violation> {
        let has_forked = self.histories.has_forked();
        let is_misled = self.database().misled.contains(&id);
        ensure!(has_forked || is_misled, "{id} stops although nothing was lost: {loss}");
        self.log.add(self.now, || format!("{id} stops: {loss}"));
        self.note(if has_forked { "loss found" } else { "deposed primary taken for a loss" });
        let is_kept = self.injects_faults && self.nemesis.permille(700);
        if is_kept { self.kill(id) } else { self.delete_disk(id) }
    }
}
