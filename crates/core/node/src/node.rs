//! The node: connects consensus with clients, the log, the state machine and peers.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;
use consensus::{
    Body, Consensus, JournalEffect, JournalEvent, Leadership, Marker, Message, ReadTicket, Role,
};
use recovery::TimelineGate;
use units::{ConfState, Entry, EntryKind, Index, NodeId, Position, Term, Time, planted};

use crate::acknowledged::Acknowledged;
use crate::attempts::Route;
use crate::failover::Failover;
use crate::history::{Trust, contradiction};
use crate::intake::{Admission, Intake};
use crate::membership::{Membership, decode_change, encode_change};
use crate::policy::Policy;
use crate::proposals::Forwarded;
use crate::proposals::{Group, Payload, Proposal, Proposals};
use crate::reads::Reads;
use crate::snapshots::Snapshots;
use crate::trim::{Trim, TrimPolicy};
use crate::{Effect, Event, Lane, Refusal, SpoolTicket, Ticket, Urgency, Verdict, frame};

/// Ordinary proposals are refused if the state machine is more than this many committed entries
/// behind (etcd's number). Urgent ones are refused beyond twice this number.
pub const LAG_MAX: u64 = 5000;

/// The configuration of a node.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// This member's ID.
    pub id: NodeId,
    /// The ticket of the first read request. Later requests use the following numbers. No member
    /// may use any of them again.
    pub first_read: ReadTicket,
    /// How much of the log is kept.
    pub trim: TrimPolicy,
}

/// The state with which a node starts. Its consensus machine must have started with the same.
#[derive(Clone, Debug, Default)]
pub struct Start {
    /// The last applied position and the configuration there.
    pub applied: Marker,
    /// The position before the log's first entry.
    pub log: Position,
}

/// One member as a state machine without I/O. Its owner passes events to [`handle`](Self::handle),
/// then calls [`poll`](Self::poll) until it returns `None`, and carries out the effects.
///
/// Invariants:
/// - Entries go to the state machine once, in order, without gaps.
/// - `applying` contains the end of each `Apply` that was not answered.
pub struct Node {
    id: NodeId,
    /// The latest time that was passed to a call.
    now: Time,
    consensus: Box<dyn Consensus>,
    leadership: Leadership,
    admission: Admission,
    policy: Policy,
    /// `None` after an effect that stops the member because of its history.
    acknowledged: Option<Acknowledged>,
    /// `None` if all peers are trusted.
    trust: Option<Trust>,
    gate: TimelineGate,
    /// The last position that was handed to the state machine.
    committed: Position,
    /// The newest term whose leader accepts no commands.
    closed_term: Option<Term>,
    proposals: Proposals,
    forwarded: Forwarded,
    /// `None` if the rules for a lost leader do not apply.
    failover: Option<Failover>,
    reads: Reads,
    membership: Membership,
    snapshots: Snapshots,
    trim: Trim,
    /// The index after which the log begins for consensus: the last trim, or a floor above it.
    hidden: Index,
    applied: Index,
    /// The end and the bytes of each group of entries that is being applied.
    applying: VecDeque<(Position, u64)>,
    /// The first entry of the newest term that was handed to the state machine.
    opening: Position,
    /// The received snapshot, while consensus decides whether to install it.
    offered: Option<SpoolTicket>,
    /// The peer of a taken snapshot, while consensus decides whether to send it.
    taken: Option<NodeId>,
    frames_refused: u64,
    /// Writes to the log that must wait until a snapshot is installed. There are few, because a
    /// leader sends little to a peer that does not answer.
    held: VecDeque<Effect>,
    effects: VecDeque<Effect>,
}

/// The state of a node, for reports and metrics.
#[derive(Clone, Debug)]
pub struct Status {
    /// The status of its consensus machine.
    pub consensus: consensus::Status,
    /// The number of proposals that wait for a leader.
    pub proposals_waiting: usize,
    /// The number of unfinished reads.
    pub reads: usize,
    /// The number of snapshots that are being sent or wait to be sent.
    pub snapshots: usize,
    /// The number of invalid frames since the start.
    pub frames_refused: u64,
}

impl Node {
    /// Creates a node with a consensus machine that has just started.
    #[must_use]
    pub fn new(config: Config, start: Start, consensus: Box<dyn Consensus>) -> Self {
        let status = consensus.status();
        assert_eq!(status.id, config.id, "the consensus machine belongs to another member");
        assert_eq!(
            status.applied, start.applied.position.index,
            "the consensus machine starts at another index"
        );
        let leadership = Leadership { term: status.term, leader: status.leader, role: status.role };
        let policy = Policy::of(&*consensus);
        let failover = consensus
            .failover_timing()
            .map(|timing| Failover::new(config.id, config.first_read, timing, policy, &*consensus));
        Self {
            id: config.id,
            now: Time::ZERO,
            leadership,
            consensus,
            admission: Admission::open(),
            policy,
            acknowledged: Some(Acknowledged::before(&status)),
            trust: None,
            gate: TimelineGate::default(),
            committed: start.applied.position,
            closed_term: None,
            proposals: Proposals::default(),
            forwarded: Forwarded::default(),
            failover,
            reads: Reads::new(config.first_read),
            membership: Membership::new(config.id, start.applied.conf_state.clone()),
            snapshots: Snapshots::default(),
            applied: start.applied.position.index,
            hidden: start.log.index,
            trim: Trim::new(config.trim, start.applied, start.log),
            applying: VecDeque::new(),
            opening: Position::default(),
            offered: None,
            taken: None,
            frames_refused: 0,
            held: VecDeque::new(),
            effects: VecDeque::new(),
        }
    }

    /// Lets a new node behave like a program that does not bind proposals to terms, to simulate
    /// mixed clusters. It neither offers, sends nor accepts bound proposals, and repeats none. It
    /// starts no early election, and keeps its leadership when its disk stalls.
    #[must_use]
    pub fn without_binding(self) -> Self {
        Self { failover: None, ..self }
    }

    /// Lets the new node of a founder ignore each peer that has had a leader, until
    /// [`Event::Trust`] names it.
    #[must_use]
    pub fn distrusting(self) -> Self {
        Self { trust: Some(Trust::default()), ..self }
    }

    /// Tells a new node how much disk space its log takes.
    #[must_use]
    pub fn with_log_bytes(mut self, bytes: u64) -> Self {
        self.trim.inherit(bytes);
        self
    }

    /// Handles an event.
    pub fn handle(&mut self, now: Time, event: Event) {
        self.now = self.now.max(now);
        match event {
            Event::Applied { index, changes } => self.applied(index, changes),
            Event::CatchUpLimit { bytes } => self.trim.set_catch_up_limit(bytes),
            Event::Durable { index } => {
                self.admission.allowance.stored(index);
                self.trim.durable(index);
                self.trim();
            }
            Event::EntriesRead { first, entries } => {
                self.consensus.entries_read(self.now, first, entries);
            }
            Event::Floor { position } => self.set_floor(position),
            Event::FreeSpace { bytes, spare_bytes } => self.set_free_space(bytes, spare_bytes),
            Event::HastenElection { by } => self.consensus.hasten_election(self.now, by),
            Event::Intake(intake) => self.set_intake(intake),
            Event::PeerDown { peer } => self.peer_down(peer),
            Event::Persisted { ticket } => self.consensus.persisted(self.now, ticket),
            Event::Propose { ticket, command, urgency, by_leader_of: term } => {
                let payload = Payload::Command(command);
                self.enqueue(Proposal { ticket, payload, urgency, term });
            }
            Event::ProposeChange { ticket, mut change, by_leader_of: term } => {
                change.id = ticket.0;
                let payload = Payload::Change(encode_change(&change));
                let urgency = Urgency::Ordinary;
                self.enqueue(Proposal { ticket, payload, urgency, term });
            }
            Event::Read { ticket } => {
                if !self.reads.push(ticket) {
                    self.refuse([ticket], Refusal::TooManyRequests);
                }
            }
            Event::Receive { from, frame } => self.receive(from, &frame),
            Event::SnapshotInstalled { marker } => self.snapshot_installed(&marker),
            Event::SnapshotReceived { from, header, spool } => {
                self.snapshot_received(from, &header, spool);
            }
            Event::SnapshotSent { to, arrived } => self.snapshot_sent(to, arrived),
            Event::SnapshotTaken { to, marker } => self.snapshot_taken(to, &marker),
            Event::Transfer { ticket, to } => {
                if let Err(why) = self.consensus.transfer(self.now, to) {
                    self.refuse([ticket], why.into());
                }
            }
            Event::Trimmed { marker } => {
                self.trim.trimmed(&marker);
                self.hide(&marker);
            }
            Event::Timeline(timeline) => self.gate = TimelineGate::new(&timeline),
            Event::Trust { peer: Some(peer) } => self.trust.iter_mut().for_each(|it| it.add(peer)),
            Event::Trust { peer: None } => self.trust = None,
            Event::Unreachable { peer } => self.consensus.unreachable(peer),
            Event::Withdraw { ticket } => self.withdraw(ticket),
        }
    }

    /// Handles an expired deadline.
    pub fn handle_timeout(&mut self, now: Time) {
        self.now = self.now.max(now);
        if self.consensus.deadline().is_some_and(|deadline| deadline <= self.now) {
            self.consensus.handle_timeout(self.now);
            // Consensus may have given up a transfer of leadership, so proposals may be accepted
            // again.
            self.proposals.release();
            if let Some(failover) = &mut self.failover {
                let intake = self.admission.intake();
                self.effects.extend(failover.after_timer(self.now, &mut *self.consensus, intake));
            }
        }
        if self.failover.as_ref().is_some_and(|failover| failover.is_step_due(self.now)) {
            // A leader that consensus has not reported yet ends an early election.
            self.drain();
        }
        if let Some(failover) = &mut self.failover {
            failover.elect(self.now, &mut *self.consensus, self.membership.conf_state());
            let overdue = failover.attempts.overdue(self.now);
            self.give_up(&overdue);
        }
    }

    /// When to call [`handle_timeout`](Self::handle_timeout) next.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let failover = self.failover.as_ref().and_then(Failover::deadline);
        let deadlines = [self.consensus.deadline(), self.reads.deadline(), failover];
        deadlines.into_iter().flatten().min()
    }

    /// The next effect to carry out, or `None` if there is none until the next event. Consensus is
    /// called only after the previous effects were taken, so that it handles all events since then
    /// together.
    pub fn poll(&mut self) -> Option<Effect> {
        while self.effects.is_empty() {
            // `|` and not `||`, because all three must run.
            let asked = self.propose() | self.propose_forwarded() | self.ask();
            let drained = self.drain();
            if !asked && !drained {
                return None;
            }
        }
        self.effects.pop_front()
    }

    /// The next effect that concerns the journal. The owner calls this after [`poll`](Self::poll)
    /// has returned `None`, until it returns `None` too.
    pub fn poll_journal(&mut self) -> Option<JournalEffect> {
        self.consensus.poll_journal()
    }

    /// Handles the result of a [`JournalEffect`].
    pub fn handle_journal(&mut self, now: Time, mut event: JournalEvent) {
        self.now = self.now.max(now);
        if let Some(entries) = event.entries_mut() {
            let Leadership { term, leader, .. } = self.leadership;
            self.admission.admit_read(entries, leader.map(|_| term));
        }
        self.consensus.handle_journal(self.now, event);
    }

    /// Lets a node with a journal trim its log up to the applied index, because a start reads the
    /// entries that the engine lacks from the journal. The call has no effect on other nodes.
    pub fn trim_applied(&mut self) {
        if !self.policy.logs_are_durable {
            self.trim.durable(self.applied);
            self.trim();
        }
    }

    /// The term, its leader and this member's role.
    #[must_use]
    pub fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// The configuration as of the applied index.
    #[must_use]
    pub fn conf_state(&self) -> &ConfState {
        self.membership.conf_state()
    }

    /// The node's current state, for reports and metrics.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            consensus: self.consensus.status(),
            proposals_waiting: self.proposals.len(),
            reads: self.reads.len(),
            snapshots: self.snapshots.len(),
            frames_refused: self.frames_refused,
        }
    }

    fn set_intake(&mut self, intake: Intake) {
        self.admission.set(intake);
        if self.admission.is_closed() {
            self.refuse_commands();
        }
    }

    /// Refuses the waiting commands, because a disk has no room for them.
    fn refuse_commands(&mut self) {
        let turned_away = self.proposals.shed(|one| !one.payload.is_command());
        self.refuse(turned_away, Refusal::NoSpace);
    }

    fn peer_down(&mut self, peer: NodeId) {
        // The report may be about a leader that consensus has not reported yet.
        self.drain();
        if !self.policy.peers_elect {
            self.consensus.unreachable(peer);
            self.consensus.peer_is_down(peer);
            if self.leadership.leader == Some(peer) {
                self.consensus.forget_leader(self.now);
            }
        } else if let Some(failover) = &mut self.failover {
            failover.succession.peer_down(self.now, peer);
        }
    }

    fn withdraw(&mut self, ticket: Ticket) {
        if !self.reads.withdraw(ticket)
            && !self.proposals.withdraw(ticket)
            && let Some(failover) = &mut self.failover
        {
            failover.attempts.withdraw(ticket);
        }
    }

    /// Queues proposals again that can never be committed.
    fn repeat(&mut self, lost: Vec<Proposal>) {
        if lost.is_empty() {
            return;
        }
        self.proposals.repeat(lost);
        if self.admission.is_closed() {
            self.refuse_commands();
        }
    }

    /// Refuses proposals that may have been committed.
    fn give_up(&mut self, unknown: &[Proposal]) {
        self.refuse(unknown.iter().map(|proposal| proposal.ticket), Refusal::OutcomeUnknown);
    }

    fn enqueue(&mut self, proposal: Proposal) {
        let ticket = proposal.ticket;
        if self.admission.is_closed() && proposal.payload.is_command() {
            return self.refuse([ticket], Refusal::NoSpace);
        }
        if let Payload::Command(command) = &proposal.payload {
            self.admission.allowance.spend(command);
        }
        if !self.proposals.push(proposal) {
            self.refuse([ticket], Refusal::TooManyRequests);
        }
    }

    /// Whether another member leads and accepts no commands. It would drop forwarded commands, and
    /// their clients would wait in vain.
    fn is_leader_closed(&self) -> bool {
        let leader = self.leadership.leader;
        leader.is_some_and(|leader| leader != self.id)
            && self.closed_term == Some(self.leadership.term)
    }

    /// Offers the waiting proposals to consensus. Returns whether there were any.
    fn propose(&mut self) -> bool {
        if !self.proposals.is_ready() {
            return false;
        }
        if self.is_leader_closed() {
            self.refuse_commands();
        }
        let status = self.consensus.status();
        // A proposal for the leader of one term is refused if this member does not lead that term,
        // even if it leads a later one.
        let led = (status.role == Role::Leader).then_some(status.term);
        let outlived = self.proposals.shed(|one| one.term.is_none() || one.term == led);
        self.refuse(outlived, Refusal::NotLeader);
        let lag = status.commit.0.saturating_sub(status.applied.0);
        let too_many = self.proposals.shed(|one| match one.urgency {
            Urgency::Ordinary => lag <= LAG_MAX,
            Urgency::Urgent => lag <= 2 * LAG_MAX,
        });
        self.refuse(too_many, Refusal::TooManyRequests);
        let route = self.failover.as_ref().map_or(Route::Untracked, |one| one.route(&status));
        while let Some(group) = self.proposals.group() {
            self.propose_group(route, group);
        }
        true
    }

    /// Appends or forwards the front of the queue, and keeps the proposals that were accepted.
    fn propose_group(&mut self, route: Route, group: Group) {
        let consensus = &*self.consensus;
        if self.failover.as_ref().is_some_and(|one| one.acceptor.is_early(consensus, &group)) {
            return self.proposals.hold();
        }
        let count = group.count();
        let result = match (&mut self.failover, route) {
            (Some(failover), Route::Bound { leader, term }) => {
                self.effects.push_back(failover.forwarder.forward(
                    leader,
                    term,
                    group,
                    self.gate.tag(),
                ));
                Ok(())
            }
            _ => group.propose(self.now, &mut *self.consensus),
        };
        let refused = self.proposals.settle(count, result, |proposal| {
            if let Some(failover) = &mut self.failover {
                failover.attempts.keep(route, proposal);
            }
        });
        if let Err(why) = result {
            self.refuse(refused, why.into());
        }
    }

    /// Offers the proposals that peers forwarded before a leader was known. Returns whether there
    /// were any. Refused ones are lost, because the peers wait only for the committed entries.
    fn propose_forwarded(&mut self) -> bool {
        if self.forwarded.is_empty() || self.leadership.leader.is_none() {
            return false;
        }
        let takes_commands = !self.admission.is_closed();
        for (kind, data) in self.forwarded.take() {
            match kind {
                EntryKind::Normal if takes_commands => {
                    self.consensus.propose(self.now, vec![data]).ok();
                }
                EntryKind::Normal => {}
                EntryKind::ConfChange | EntryKind::ConfChangeV2 => {
                    self.consensus.propose_change(self.now, kind, data).ok();
                }
            }
        }
        true
    }

    /// Requests the read index for the waiting reads. Returns whether there was anything to
    /// request.
    fn ask(&mut self) -> bool {
        let Some(question) = self.reads.question(self.now) else { return false };
        let result = self.consensus.read_index(self.now, question);
        let lost = self.reads.asked(self.now, result);
        if let Err(why) = result {
            self.refuse(lost, why.into());
        }
        true
    }

    fn receive(&mut self, from: NodeId, data: &Bytes) {
        let is_valid = |decoded: &frame::Decoded| {
            is_sound(&decoded.message.body)
                && (decoded.binding.is_none() || self.failover.is_some())
        };
        let Some(decoded) = frame::decode_all(from, self.id, data).ok().filter(is_valid) else {
            self.frames_refused += 1;
            return;
        };
        if !self.shares_history(&decoded.message, data) {
            return;
        }
        let term = decoded.message.term;
        match decoded.intake {
            // A delayed message of an earlier leader must not change what is known of a newer one.
            Some(Intake::Closed) => self.closed_term = self.closed_term.max(term),
            Some(Intake::Open) if self.closed_term == term => self.closed_term = None,
            _ => {}
        }
        if let Some(failover) = &mut self.failover {
            failover.forwarder.note_offer(&decoded);
            failover.received(self.now, &decoded.message);
        }
        let Some(message) = self.admission.admit(decoded.message) else { return };
        match (message, decoded.binding) {
            (Message { body: Body::Propose { entries }, .. }, Some(binding)) => {
                self.receive_bound(from, binding, entries);
            }
            (Message { body: Body::Propose { entries }, .. }, None)
                if self.leadership.leader.is_none() =>
            {
                self.forwarded.push(entries);
            }
            (message, _) => self.consensus.step(self.now, message),
        }
    }

    /// Whether consensus may get a peer's message. Stops the member if the message shows that it
    /// has lost entries, or that the leader has.
    fn shares_history(&mut self, message: &Message, frame: &[u8]) -> bool {
        let Some(acknowledged) = &self.acknowledged else { return false };
        if self.trust.as_ref().is_some_and(|trust| !trust.admits(message)) {
            return false;
        }
        let (leader, committed) = (message.from, self.committed);
        let is_current = self.policy.peers_elect && message.term >= Some(self.leadership.term);
        let stop = if !self.gate.admits(frame) {
            // The first member of a cluster bootstraps it again if its disk is emptied.
            let is_emptied = self.membership.is_sole_voter()
                && matches!(message.body, Body::Append { .. } | Body::Heartbeat { .. })
                && self.gate.is_other_bootstrap(frame);
            if !is_emptied {
                return false;
            }
            Effect::RivalLeader { leader }
        } else if self.policy.peers_elect && self.is_from_rival(message) {
            Effect::RivalLeader { leader }
        } else if let Some(index) = acknowledged.exceeded_by(message) {
            Effect::Outdated { leader, index }
        } else if let Some(seen) = contradiction(committed, message)
            && is_current
            && self.membership.conf_state().contains(leader)
        {
            Effect::ForeignHistory { leader, committed, seen }
        } else {
            return true;
        };
        self.acknowledged = None;
        self.effects.push_back(stop);
        false
    }

    /// Whether a message shows that this member is wrong to take itself for the only voter.
    /// No other member could win an election without this member's vote.
    fn is_from_rival(&self, message: &Message) -> bool {
        let Some(term) = message.term.filter(|_| self.membership.is_sole_voter()) else {
            return false;
        };
        match message.body {
            // A learner has entries that this leader has lost.
            Body::AppendAccepted { matched, .. } => {
                term == self.leadership.term
                    && self.membership.was_alone_in(term)
                    && matched > self.committed.index
                    && matched > self.consensus.status().last.index
            }
            // A follower may still be applying the entries that add the other voters.
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. } => {
                let status = self.consensus.status();
                let disagrees = status.role != Role::Follower
                    || contradiction(self.committed, message).is_some();
                term >= status.term && disagrees
                    || self.membership.was_alone_in(term) && status.commit <= self.applied
            }
            _ => false,
        }
    }

    fn receive_bound(
        &mut self,
        from: NodeId,
        binding: frame::Binding,
        entries: Vec<(EntryKind, Bytes)>,
    ) {
        match (&mut self.failover, Group::from_entries(entries)) {
            (Some(failover), Some(group)) => {
                failover.acceptor.receive(self.now, &mut *self.consensus, (from, binding), group);
            }
            _ => self.frames_refused += 1,
        }
    }

    fn applied(&mut self, index: Index, changes: Vec<(Index, Verdict)>) {
        let (mut removed, has_changes) = (false, !changes.is_empty());
        let mut changes = changes.into_iter();
        // Changes take effect before consensus learns of the applied index, because it may then
        // campaign or leave a joint configuration.
        while let Some(change) = self.membership.settle(index, &mut changes) {
            let conf_state = self.consensus.apply_change(self.now, &change);
            removed |= self.membership.update(conf_state);
        }
        assert!(
            changes.next().is_none(),
            "the state machine reported a verdict on an unknown configuration change"
        );
        let mut end = Position::default();
        let mut bytes = 0;
        while let Some(group) = self.applying.pop_front_if(|(end, _)| end.index <= index) {
            end = group.0;
            bytes += group.1;
        }
        assert_eq!(
            end.index, index,
            "applied index {index} is not the end of a group that was handed out"
        );
        assert!(index <= self.committed.index, "applied {index}, committed {:?}", self.committed);
        let was_open = self.is_open();
        self.applied = index;
        self.consensus.applied(self.now, index);
        if !was_open && self.is_open() {
            self.open_term();
        }
        if has_changes {
            // The removal of a successor ends the transfer of leadership to it. No timeout follows
            // if it was the last peer.
            self.resume_proposals();
        }
        self.trim.applied(end, bytes, self.membership.conf_state());
        if planted!(TrimAheadOfEngine) {
            self.trim.durable(index);
            self.trim();
        }
        self.finish_reads();
        if removed {
            self.effects.push_back(Effect::Removed);
        }
    }

    /// Whether this member leads and has applied an entry of its own term.
    fn is_open(&self) -> bool {
        self.leadership.leader == Some(self.id)
            && self.opening.term == self.leadership.term
            && self.opening.index <= self.applied
    }

    /// Reports that this leader is ready, and resumes the proposals that have waited for that.
    fn open_term(&mut self) {
        let term = self.leadership.term;
        self.effects.push_back(Effect::LeaderReady { term });
        let Some(failover) = &mut self.failover else { return };
        failover.acceptor.open(term);
        self.resume_proposals();
    }

    /// Lets consensus try the held proposals again, those of peers and this member's own.
    fn resume_proposals(&mut self) {
        if let Some(failover) = &mut self.failover {
            failover.acceptor.release(self.now, &mut *self.consensus, self.admission.intake());
        }
        self.proposals.release();
    }

    fn read_ready(&mut self, ticket: ReadTicket, index: Index) {
        // The reads would wait until they time out. Their clients can ask another member instead.
        if self.admission.is_stalled() && index > self.consensus.status().last.index {
            let refused = self.reads.give_up(ticket);
            return self.refuse(refused, Refusal::Behind);
        }
        self.reads.confirm(ticket, index);
        self.finish_reads();
    }

    fn finish_reads(&mut self) {
        let done = self.reads.applied(self.applied);
        self.effects.extend(done.into_iter().map(|ticket| Effect::ReadDone { ticket }));
    }

    fn set_free_space(&mut self, bytes: u64, spare_bytes: u64) {
        // The entries that consensus has accepted must be counted first.
        self.drain();
        self.admission.allowance.renew(bytes);
        self.trim.free_bytes = spare_bytes;
        // Without writes, no other event retries a trim that waits for a peer.
        self.trim();
    }

    fn trim(&mut self) {
        if self.snapshots.is_installing() || !self.trim.is_due() {
            return;
        }
        let status = self.consensus.status();
        self.snapshots.settle(self.now, self.applied, &status.peers);
        // The entries of a cache are applied before it has synced them, and no peer needs them.
        let synced = (!self.policy.logs_are_durable).then_some(status.persisted);
        let after_snapshot = self.snapshots.lowest(self.trim.oldest_affordable());
        let needed = after_snapshot.into_iter().chain(self.trim.needed_by(&status.peers)).min();
        if let Some(marker) = self.trim.due(synced.or(needed)) {
            self.effects.push_back(Effect::Trim { marker });
        }
    }

    fn set_floor(&mut self, position: Position) {
        // A higher floor belongs to the snapshot that is being installed, which replaces the log.
        if position.index <= self.applied {
            self.hide(&Marker { position, conf_state: self.membership.conf_state().clone() });
        }
    }

    /// Tells consensus that the log begins after the marker, unless it begins later already.
    fn hide(&mut self, marker: &Marker) {
        if marker.position.index > self.hidden {
            self.hidden = marker.position.index;
            self.consensus.trimmed(marker);
        }
    }

    fn snapshot_received(&mut self, from: NodeId, header: &Bytes, spool: SpoolTicket) {
        debug_assert_eq!(
            self.offered, None,
            "a received snapshot was neither installed nor discarded"
        );
        let decoded = if self.policy.fetches_snapshots && from == self.id {
            frame::decode_checkpoint(self.id, header)
        } else {
            frame::decode(from, self.id, header).map(|(message, _)| message)
        };
        match decoded {
            Ok(message)
                if matches!(message.body, Body::Snapshot { .. })
                    && !self.snapshots.is_installing()
                    && self.shares_history(&message, header) =>
            {
                // If consensus needs the snapshot, `drain` takes it from `offered`.
                self.offered = Some(spool);
                if let Some(failover) = &mut self.failover {
                    failover.received(self.now, &message);
                }
                self.consensus.step(self.now, message);
                self.drain();
                if let Some(spool) = self.offered.take() {
                    self.effects.push_back(Effect::DiscardSnapshot { spool });
                }
            }
            Ok(_) => self.effects.push_back(Effect::DiscardSnapshot { spool }),
            Err(_) => {
                self.frames_refused += 1;
                self.effects.push_back(Effect::DiscardSnapshot { spool });
            }
        }
    }

    fn snapshot_installed(&mut self, marker: &Marker) {
        assert!(
            self.applying.is_empty(),
            "a snapshot was installed before all entries were applied"
        );
        assert!(
            marker.position.index > self.applied,
            "the installed snapshot is not newer than the applied index"
        );
        self.snapshots.installed();
        self.applied = marker.position.index;
        (self.hidden, self.committed) = (marker.position.index, marker.position);
        self.trim.installed(marker);
        let removed = self.membership.update(marker.conf_state.clone());
        // A leader sends snapshots only to members, but a checkpoint can contain a removal.
        assert!(
            !removed || self.policy.fetches_snapshots,
            "the installed snapshot's configuration lacks this member"
        );
        // The held writes precede those that consensus requests from here on.
        self.effects.append(&mut self.held);
        self.consensus.snapshot_installed(self.now, marker);
        self.finish_reads();
        if removed {
            self.effects.push_back(Effect::Removed);
        }
    }

    fn snapshot_taken(&mut self, to: NodeId, marker: &Marker) {
        debug_assert_eq!(self.taken, None, "an earlier snapshot was neither sent nor dropped");
        self.snapshots.taken(self.now, to, marker.position.index);
        // If the peer still needs the snapshot, `drain` sends it and clears `taken`.
        self.taken = Some(to);
        self.consensus.snapshot_started(to, marker);
        self.drain();
        if self.taken.take().is_some() {
            self.effects.push_back(Effect::ForgoSnapshot { to });
            self.snapshot_sent(to, false);
        }
    }

    fn snapshot_sent(&mut self, to: NodeId, arrived: bool) {
        if self.snapshots.ended(self.now, to, arrived) {
            self.consensus.snapshot_ended(self.now, to, arrived);
            self.start_snapshots();
        }
    }

    fn start_snapshots(&mut self) {
        while let Some(to) = self.snapshots.start() {
            self.effects.push_back(Effect::SnapshotWanted { to });
        }
    }

    /// Converts the effects of consensus. Returns whether there were any.
    fn drain(&mut self) -> bool {
        let mut any = false;
        while let Some(effect) = self.consensus.poll() {
            any = true;
            match effect {
                consensus::Effect::Append { ticket, entries, hard_state, sync } => {
                    debug_assert!(
                        self.held.is_empty() || self.snapshots.is_installing(),
                        "{} log writes are deferred, but no snapshot is being installed",
                        self.held.len()
                    );
                    self.admission.allowance.appended(&entries);
                    // Entries must wait until the log continues after the snapshot. Later writes
                    // wait behind them to keep their order.
                    let held = !self.held.is_empty()
                        || self.snapshots.is_installing() && !entries.is_empty();
                    let effects = if held { &mut self.held } else { &mut self.effects };
                    effects.push_back(Effect::Append { ticket, entries, hard_state, sync });
                }
                consensus::Effect::Apply { entries } => self.hand_out(entries),
                consensus::Effect::Changed(leadership) => self.lead(leadership),
                consensus::Effect::InstallSnapshot { marker } => self.install(marker),
                consensus::Effect::ReadLog { first, last, bytes_max } => {
                    self.effects.push_back(Effect::ReadLog { first, last, bytes_max });
                }
                consensus::Effect::ReadReady { ticket, index } => self.read_ready(ticket, index),
                consensus::Effect::ReadLost { ticket } => self.reads.lost(self.now, ticket),
                consensus::Effect::Send(message) => self.send(&message),
                consensus::Effect::SnapshotWanted { to } => {
                    self.snapshots.want(to);
                    self.start_snapshots();
                }
            }
        }
        any
    }

    fn install(&mut self, marker: Marker) {
        let spool =
            self.offered.take().expect("consensus installs only a snapshot that was offered");
        let term = marker.position.term;
        self.snapshots.install(spool);
        self.effects.push_back(Effect::InstallSnapshot { spool, marker });
        let Some(failover) = &mut self.failover else { return };
        let hidden = failover.attempts.hidden_by_snapshot(term);
        if planted!(ReproposedAfterSnapshot) {
            self.repeat(hidden);
        } else {
            self.give_up(&hidden);
        }
    }

    fn send(&mut self, message: &Message) {
        if let Some(acknowledged) = &mut self.acknowledged {
            acknowledged.sent(message);
        }
        if let Some(failover) = &mut self.failover {
            failover.succession.sent(self.now, message);
        }
        let (to, intake) = (message.to, self.admission.intake());
        let frame = match &self.failover {
            Some(failover) if failover.acceptor.offers(message.term) => {
                frame::encode_tagged_offer(message, intake, self.gate.tag())
            }
            _ => frame::encode_tagged(message, intake, self.gate.tag()),
        };
        self.effects.push_back(if matches!(message.body, Body::Snapshot { .. }) {
            assert_eq!(
                self.taken.take(),
                Some(to),
                "a snapshot was sent to {to} that was not taken"
            );
            Effect::SendSnapshot { to, header: frame }
        } else {
            Effect::Send { to, lane: Lane::of(&message.body), frame }
        });
    }

    fn hand_out(&mut self, entries: Vec<Entry>) {
        let (first, last) = match &*entries {
            [first, .., last] => (first, last),
            [only] => (only, only),
            [] => panic!("consensus handed out no entries"),
        };
        let before = self.applying.back().map_or(self.applied, |(end, _)| end.index);
        assert_eq!(first.index, before.next(), "consensus handed out entries with a gap");
        assert_eq!(before, self.committed.index, "the last batch must end at the committed index");
        let bytes = entries.iter().map(|entry| entry.data.len() as u64).sum();
        self.committed = Position { term: last.term, index: last.index };
        self.applying.push_back((self.committed, bytes));
        for entry in &entries {
            if entry.term > self.opening.term {
                self.opening = Position { term: entry.term, index: entry.index };
            }
            self.membership.hand_out(entry);
        }
        let lost = self.failover.as_mut().map(|one| one.attempts.handed_out(self.now, &entries));
        self.effects.push_back(Effect::Apply { entries });
        self.repeat(lost.unwrap_or_default());
    }

    fn lead(&mut self, leadership: Leadership) {
        let before = mem::replace(&mut self.leadership, leadership);
        assert!(before.term <= leadership.term, "the term decreased");
        let changed = (before.term, before.leader) != (leadership.term, leadership.leader);
        if leadership.leader == Some(self.id) {
            self.membership.elected(leadership.term);
            self.trim.elected();
        } else {
            // Consensus requests no other snapshot for a peer before the last one has ended, even
            // if this member leads again.
            for to in self.snapshots.leadership_lost() {
                self.consensus.snapshot_ended(self.now, to, false);
            }
        }
        self.effects.push_back(Effect::Leadership(leadership));
        if changed && leadership.leader.is_some() {
            self.reads.leader_elected(self.now);
        }
        self.proposals.release();
        let Some(failover) = &mut self.failover else { return };
        failover.succession.changed(self.now, leadership);
        failover.acceptor.release(self.now, &mut *self.consensus, self.admission.intake());
        if planted!(ReproposedEarly) && leadership.leader.is_some() {
            let early = failover.attempts.bound_before(leadership.term);
            self.repeat(early);
        }
    }

    fn refuse(&mut self, tickets: impl IntoIterator<Item = Ticket>, why: Refusal) {
        let refusals = tickets.into_iter().map(|ticket| Effect::Refused { ticket, why });
        self.effects.extend(refusals);
    }
}

/// Whether a peer may send this body in a frame. A snapshot needs a separate stream for its
/// content. A configuration change must be valid, because members cannot apply an invalid one.
fn is_sound(body: &Body) -> bool {
    match body {
        Body::Propose { entries } => {
            let mut changes = entries.iter().filter(|(kind, _)| *kind != EntryKind::Normal);
            changes.all(|(kind, data)| decode_change(*kind, data).is_ok())
        }
        Body::Snapshot { .. } => false,
        _ => true,
    }
}
