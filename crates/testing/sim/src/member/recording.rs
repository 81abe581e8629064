//! Wrappers around a consensus implementation and a Raft log that record their actions for the
//! checks. The member behaves the same with and without them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::{
    Body, Change, Consensus, Effect, FailoverTiming, JournalEffect, JournalEvent, Leadership,
    Marker, Message, ReadTicket, Refused, Role, Status, WriteTicket,
};
use raftlog::{Fault, LogReader, RaftLog};
use units::{ConfState, Entry, EntryKind, HardState, Index, NodeId, Term, Time};

use super::actions::{Action, ActionLog};
use crate::checks::Violation;

/// Records the entries that consensus appends, and what it commits as the leader.
pub(super) struct RecordingConsensus {
    pub(super) machine: Box<dyn Consensus>,
    pub(super) actions: ActionLog,
    /// The last entry that it has appended.
    pub(super) last: Index,
    /// Whether it leads according to its effects.
    pub(super) leads: bool,
    /// The latest term that it led, even if no effect has reported that yet.
    pub(super) last_led_term: Term,
    pub(super) committed: Index,
    /// The last applied index that was reported to it.
    pub(super) applied: Index,
    /// The value of `applied` when `poll` last returned `None`. All pending effects were created
    /// after that.
    pub(super) applied_when_idle: Index,
}

impl RecordingConsensus {
    /// Records when the member becomes the leader, and what it commits. This runs after each call
    /// and does not wait for effects, because the next event can end the leadership before `poll`
    /// is called.
    fn record_status(&mut self) {
        let Status { commit: index, term, conf_state, role, .. } = self.machine.status();
        if role != Role::Leader {
            return;
        }
        if term > self.last_led_term {
            self.last_led_term = term;
            self.actions.record(Action::Leads(term));
        }
        if index > self.committed {
            self.committed = index;
            self.actions.record(Action::Committed { index, term, conf_state });
        }
    }

    fn record_effect(&mut self, effect: &Effect) {
        match effect {
            Effect::Append { entries, .. } => {
                let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
                if first.index <= self.last {
                    self.actions.record(Action::Count("entries replaced"));
                }
                if self.leads && first.index != self.last.next() {
                    let message = format!("a leader appends {} after {}", first.index, self.last);
                    self.actions.record(Action::Violates(Violation(message)));
                }
                self.last = last.index;
                self.actions.record(Action::Appended(entries.clone()));
            }
            Effect::Changed(leadership) => {
                self.leads = leadership.role == Role::Leader;
            }
            Effect::InstallSnapshot { marker } => self.last = marker.position.index,
            Effect::Send(Message {
                term, body: Body::Append { previous, entries, .. }, ..
            }) if !entries.is_empty() && previous.index < self.applied_when_idle => {
                // A deposed leader's messages may have been waiting for its log to sync, so check
                // only those of the current term.
                let status = self.machine.status();
                if status.role == Role::Leader && *term == Some(status.term) {
                    let previous = previous.index;
                    let applied = self.applied_when_idle;
                    self.actions.record(Action::SendsApplied { previous, applied });
                }
            }
            _ => {}
        }
    }
}

impl Consensus for RecordingConsensus {
    fn step(&mut self, now: Time, message: Message) {
        self.machine.step(now, message);
        self.record_status();
    }

    fn propose(&mut self, now: Time, commands: Vec<Bytes>) -> Result<(), Refused> {
        self.machine.propose(now, commands)
    }

    fn propose_change(&mut self, now: Time, kind: EntryKind, data: Bytes) -> Result<(), Refused> {
        self.machine.propose_change(now, kind, data)
    }

    fn apply_change(&mut self, now: Time, change: &Change) -> ConfState {
        let conf_state = self.machine.apply_change(now, change);
        self.record_status();
        conf_state
    }

    fn read_index(&mut self, now: Time, ticket: ReadTicket) -> Result<(), Refused> {
        self.machine.read_index(now, ticket)
    }

    fn transfer(&mut self, now: Time, to: NodeId) -> Result<(), Refused> {
        self.machine.transfer(now, to)
    }

    fn persisted(&mut self, now: Time, ticket: WriteTicket) {
        self.machine.persisted(now, ticket);
        self.record_status();
    }

    fn entries_read(&mut self, now: Time, first: Index, entries: Vec<Entry>) {
        self.machine.entries_read(now, first, entries);
    }

    fn applied(&mut self, now: Time, index: Index) {
        self.applied = index;
        self.machine.applied(now, index);
        self.record_status();
    }

    fn trimmed(&mut self, marker: &Marker) {
        self.machine.trimmed(marker);
    }

    fn snapshot_started(&mut self, to: NodeId, marker: &Marker) {
        self.machine.snapshot_started(to, marker);
    }

    fn snapshot_ended(&mut self, now: Time, to: NodeId, arrived: bool) {
        self.machine.snapshot_ended(now, to, arrived);
    }

    fn snapshot_installed(&mut self, now: Time, marker: &Marker) {
        self.machine.snapshot_installed(now, marker);
    }

    fn unreachable(&mut self, peer: NodeId) {
        self.machine.unreachable(peer);
    }

    fn hasten_election(&mut self, now: Time, by: Duration) {
        self.machine.hasten_election(now, by);
    }

    fn deadline(&self) -> Option<Time> {
        self.machine.deadline()
    }

    fn handle_timeout(&mut self, now: Time) {
        self.machine.handle_timeout(now);
        self.record_status();
    }

    fn poll(&mut self) -> Option<Effect> {
        let effect = self.machine.poll();
        match &effect {
            Some(effect) => self.record_effect(effect),
            None => self.applied_when_idle = self.applied,
        }
        effect
    }

    fn status(&self) -> Status {
        self.machine.status()
    }

    fn leadership(&self) -> Leadership {
        self.machine.leadership()
    }

    fn failover_timing(&self) -> Option<FailoverTiming> {
        self.machine.failover_timing()
    }

    fn peer_is_down(&mut self, peer: NodeId) {
        self.machine.peer_is_down(peer);
    }

    fn forget_leader(&mut self, now: Time) -> bool {
        let has_forgotten = self.machine.forget_leader(now);
        if has_forgotten {
            self.actions.record(Action::Count("leader forgotten"));
        }
        has_forgotten
    }

    fn campaign_early(&mut self, now: Time) {
        self.machine.campaign_early(now);
        self.record_status();
    }

    fn has_journal(&self) -> bool {
        self.machine.has_journal()
    }

    fn poll_journal(&mut self) -> Option<JournalEffect> {
        self.machine.poll_journal()
    }

    fn handle_journal(&mut self, now: Time, event: JournalEvent) {
        self.machine.handle_journal(now, event);
        self.record_status();
    }
}

/// Records what is written to the log, and when it is durable.
pub(super) struct RecordingLog {
    pub(super) log: Box<dyn RaftLog>,
    pub(super) actions: ActionLog,
}

impl RecordingLog {
    /// The term of the entry before this index, if it can still be read.
    fn term_before(&self, index: Index) -> Option<Term> {
        let previous = index.previous();
        if previous == Index(0) {
            return Some(Term(0));
        }
        let reader = self.log.reader();
        let (first, last) = reader.bounds();
        if previous < first || previous > last {
            return None;
        }
        reader.read(previous, previous, 0).ok()?.first().map(|entry| entry.term)
    }
}

impl RaftLog for RecordingLog {
    fn append(&mut self, entries: &[Entry], hard_state: Option<HardState>) -> Result<(), Fault> {
        let previous = entries.first().and_then(|first| self.term_before(first.index));
        self.log.append(entries, hard_state)?;
        self.actions.record(Action::Written { previous, entries: entries.to_vec(), hard_state });
        Ok(())
    }

    fn sync(&mut self) -> Result<(), Fault> {
        self.log.sync()?;
        self.actions.record(Action::Synced);
        Ok(())
    }

    fn trim(&mut self, marker: &Marker) -> Result<(), Fault> {
        self.log.trim(marker)?;
        // A trim also makes everything durable that was appended before it.
        self.actions.record(Action::Synced);
        self.actions.record(Action::LogTrimmed);
        Ok(())
    }

    fn install(&mut self, marker: &Marker) -> Result<(), Fault> {
        self.log.install(marker)?;
        self.actions.record(Action::LogInstalled(marker.position.index));
        Ok(())
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        self.log.reader()
    }
}
