//! [`Node`] connects consensus with clients, the Raft log, the state machine and peers.

mod snapshot_transfer;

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
use units::{ConfState, Entry, EntryKind, Index, NodeId, Position, Term, Time, injected_bug};

use crate::acknowledged::AckWatermark;
use crate::attempts::ProposalRoute;
use crate::failover::FailoverState;
use crate::history::{TrustedPeers, find_conflict};
use crate::intake::{Intake, LogAdmission};
use crate::membership::{MembershipTracker, decode_change, encode_change};
use crate::policy::ConsensusProperties;
use crate::proposals::ForwardedQueue;
use crate::proposals::{ProposalBatch, ProposalPayload, ProposalQueue, QueuedProposal};
use crate::reads::ReadBatcher;
use crate::snapshots::SnapshotTracker;
use crate::trim::{LogTrimmer, TrimPolicy};
use crate::{
    Effect, Event, Lane, NodeRejection, ProposalPriority, SpoolTicket, Ticket, Verdict, frame,
};

/// The backpressure limit (etcd's value): a normal proposal is rejected if the state machine lags
/// the commit index by more than this many entries. Urgent proposals have twice the limit.
pub const LAG_MAX: u64 = 5000;

/// The configuration of a node.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// This member's ID.
    pub id: NodeId,
    /// The ID of the first read index request. Later requests count up from it. The IDs must be
    /// unique across all members and restarts.
    pub first_read: ReadTicket,
    /// How much of the log is retained.
    pub trim: TrimPolicy,
}

/// The positions at which a node starts. Consensus must have been started with the same ones.
#[derive(Clone, Debug, Default)]
pub struct StartPositions {
    /// The last applied position, and the configuration at that position.
    pub applied: Marker,
    /// The position before the log's first entry.
    pub log: Position,
}

/// One cluster member, as a state machine without I/O. The caller passes events to
/// [`handle`](Self::handle), then calls [`poll`](Self::poll) until it returns `None`, and performs
/// the effects.
///
/// Invariants:
/// - Entries are delivered to the state machine exactly once, in order, without gaps.
/// - `applying` has one element for each `Apply` effect that has not completed.
pub struct Node {
    id: NodeId,
    /// The latest time passed to any call, so that time never goes backwards.
    now: Time,
    consensus: Box<dyn Consensus>,
    leadership: Leadership,
    admission: LogAdmission,
    properties: ConsensusProperties,
    /// An upper bound on the entries that this member has acknowledged. It becomes `None` when the
    /// node tells the member to stop because of lost or diverged entries. All peer messages are
    /// then ignored.
    ack_watermark: Option<AckWatermark>,
    /// `None` if all peers are trusted.
    trusted_peers: Option<TrustedPeers>,
    /// Tags outgoing frames with this member's timeline, and rejects frames from other timelines.
    timeline_gate: TimelineGate,
    /// The position of the last entry delivered to the state machine.
    committed: Position,
    /// The highest term whose leader has reported that its disk is too full to accept commands.
    leader_disk_full_term: Option<Term>,
    proposals: ProposalQueue,
    forwarded: ForwardedQueue,
    /// `None` if failover handling is disabled.
    failover: Option<FailoverState>,
    reads: ReadBatcher,
    membership: MembershipTracker,
    snapshots: SnapshotTracker,
    trim: LogTrimmer,
    /// Consensus treats the log as starting after this index: the last trim, or a higher
    /// [`Event::ReplicationFloor`].
    log_floor: Index,
    /// The index up to which the state machine has applied entries.
    applied_index: Index,
    /// The last position and the size in bytes of each batch that is being applied.
    applying: VecDeque<(Position, u64)>,
    /// The first entry of the highest term that was delivered to the state machine.
    term_start: Position,
    /// A received snapshot, while consensus decides whether to install it.
    incoming_snapshot: Option<SpoolTicket>,
    /// The peer for which a snapshot was just taken, while consensus decides whether to send it.
    outgoing_snapshot: Option<NodeId>,
    invalid_frames: u64,
    /// Log writes that must wait until a snapshot is installed. The queue stays short, because a
    /// leader sends few entries to a peer that has not responded.
    deferred_writes: VecDeque<Effect>,
    effects: VecDeque<Effect>,
}

/// The state of a node, for reports and metrics.
#[derive(Clone, Debug)]
pub struct Status {
    /// The status of consensus.
    pub consensus: consensus::Status,
    /// The number of queued proposals, which are usually waiting for a leader.
    pub proposals_waiting: usize,
    /// The number of pending reads.
    pub reads: usize,
    /// The number of outgoing snapshots, in progress or queued.
    pub snapshots: usize,
    /// The number of invalid frames received since startup.
    pub frames_refused: u64,
}

impl Node {
    /// Creates a node around a newly started consensus instance.
    #[must_use]
    pub fn new(config: Config, start: StartPositions, consensus: Box<dyn Consensus>) -> Self {
        let status = consensus.status();
        assert_eq!(status.id, config.id, "consensus and the node must have the same member ID");
        assert_eq!(
            status.applied, start.applied.position.index,
            "consensus and the node must start at the same applied index"
        );
        let leadership = Leadership { term: status.term, leader: status.leader, role: status.role };
        let properties = ConsensusProperties::of(&*consensus);
        let failover = consensus.failover_timing().map(|timing| {
            FailoverState::new(config.id, config.first_read, timing, properties, &*consensus)
        });
        Self {
            id: config.id,
            now: Time::ZERO,
            leadership,
            consensus,
            admission: LogAdmission::open(),
            properties,
            ack_watermark: Some(AckWatermark::at_startup(&status)),
            trusted_peers: None,
            timeline_gate: TimelineGate::default(),
            committed: start.applied.position,
            leader_disk_full_term: None,
            proposals: ProposalQueue::default(),
            forwarded: ForwardedQueue::default(),
            failover,
            reads: ReadBatcher::new(config.first_read),
            membership: MembershipTracker::new(config.id, start.applied.conf_state.clone()),
            snapshots: SnapshotTracker::default(),
            applied_index: start.applied.position.index,
            log_floor: start.log.index,
            trim: LogTrimmer::new(config.trim, start.applied, start.log),
            applying: VecDeque::new(),
            term_start: Position::default(),
            incoming_snapshot: None,
            outgoing_snapshot: None,
            invalid_frames: 0,
            deferred_writes: VecDeque::new(),
            effects: VecDeque::new(),
        }
    }

    /// Disables failover handling, so that the simulator can model members that lack it, such as
    /// etcd. The node then does not advertise, send or accept bound proposals, and does not retry
    /// proposals. It starts no early elections, and stays leader when its disk stalls.
    #[must_use]
    pub fn without_binding(self) -> Self {
        Self { failover: None, ..self }
    }

    /// Makes a newly bootstrapped member ignore every peer that has had a leader, until it receives
    /// [`Event::Trust`] for that peer. This protects the cluster if the member is bootstrapping
    /// again because it has lost its data.
    #[must_use]
    pub fn distrusting(self) -> Self {
        Self { trusted_peers: Some(TrustedPeers::default()), ..self }
    }

    /// Passes a new node the entries between its [`StartPositions`], so that it can trim them. The
    /// calls must cover all of these entries, in order.
    pub fn record_retained(&mut self, entries: &[Entry]) {
        self.trim.record_retained(entries);
    }

    /// Handles an event.
    pub fn handle(&mut self, now: Time, event: Event) {
        self.now = self.now.max(now);
        match event {
            Event::Applied { index, changes } => self.handle_applied(index, changes),
            Event::CatchUpLimit { bytes } => self.trim.set_catch_up_limit(bytes),
            Event::Durable { index } => {
                self.admission.budget.record_flush(index);
                self.trim.durable(index);
                self.trim();
            }
            Event::EntriesRead { first, entries } => {
                self.consensus.entries_read(self.now, first, entries);
            }
            Event::ReplicationFloor { position } => self.set_replication_floor(position),
            Event::FreeSpace { bytes, spare_bytes } => self.set_free_space(bytes, spare_bytes),
            Event::HastenElection { by } => self.consensus.hasten_election(self.now, by),
            Event::Intake(intake) => self.set_intake(intake),
            Event::LogRoom { bytes } => self.set_log_room(bytes),
            Event::PeerDown { peer } => self.handle_peer_down(peer),
            Event::Persisted { ticket } => self.consensus.persisted(self.now, ticket),
            Event::Propose { ticket, command, priority, required_term: term } => {
                let payload = ProposalPayload::Command(command);
                self.enqueue(QueuedProposal { ticket, payload, priority, required_term: term });
            }
            Event::ProposeChange { ticket, mut change, required_term: term } => {
                change.id = ticket.0;
                let payload = ProposalPayload::Change(encode_change(&change));
                let priority = ProposalPriority::Normal;
                self.enqueue(QueuedProposal { ticket, payload, priority, required_term: term });
            }
            Event::Read { ticket } => {
                if !self.reads.push(ticket) {
                    self.reject([ticket], NodeRejection::TooManyRequests);
                }
            }
            Event::Receive { from, frame } => self.receive(from, &frame),
            Event::SnapshotInstalled { marker } => self.handle_snapshot_installed(&marker),
            Event::SnapshotReceived { from, header, spool } => {
                self.handle_snapshot_received(from, &header, spool);
            }
            Event::SnapshotSent { to, arrived } => self.handle_snapshot_sent(to, arrived),
            Event::SnapshotTaken { to, marker } => self.handle_snapshot_taken(to, &marker),
            Event::Transfer { ticket, to } => {
                if let Err(reason) = self.consensus.transfer(self.now, to) {
                    self.reject([ticket], reason.into());
                }
            }
            Event::Trimmed { marker } => {
                self.trim.trimmed(&marker);
                self.hide_log_up_to(&marker);
            }
            Event::Timeline(timeline) => self.timeline_gate = TimelineGate::new(&timeline),
            Event::Trust { peer: Some(peer) } => {
                self.trusted_peers.iter_mut().for_each(|peers| peers.add(peer))
            }
            Event::Trust { peer: None } => self.trusted_peers = None,
            Event::Unreachable { peer } => self.consensus.unreachable(peer),
            Event::Withdraw { ticket } => self.withdraw(ticket),
        }
    }

    /// Handles an expired deadline.
    pub fn handle_timeout(&mut self, now: Time) {
        self.now = self.now.max(now);
        if self.consensus.deadline().is_some_and(|deadline| deadline <= self.now) {
            self.consensus.handle_timeout(self.now);
            // Consensus may have aborted a leadership transfer, which unblocks proposals.
            self.proposals.resume();
            if let Some(failover) = &mut self.failover {
                let intake = self.admission.intake();
                self.effects.extend(failover.after_consensus_timeout(
                    self.now,
                    &mut *self.consensus,
                    intake,
                ));
            }
        }
        if self.failover.as_ref().is_some_and(|failover| failover.is_election_step_due(self.now)) {
            // Consensus may know of a new leader that it has not reported yet. That would cancel
            // the early election.
            self.drain_consensus();
        }
        if let Some(failover) = &mut self.failover {
            failover.run_election_steps(
                self.now,
                &mut *self.consensus,
                self.membership.conf_state(),
            );
            let overdue = failover.inflight.take_overdue(self.now);
            self.fail_as_unknown(&overdue);
        }
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) next.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let failover = self.failover.as_ref().and_then(FailoverState::deadline);
        let deadlines = [self.consensus.deadline(), self.reads.deadline(), failover];
        deadlines.into_iter().flatten().min()
    }

    /// Returns the next effect to perform, or `None` if there is none until the next event.
    /// Consensus is called only after all previous effects have been taken, so that it handles the
    /// events since then as one batch.
    pub fn poll(&mut self) -> Option<Effect> {
        while self.effects.is_empty() {
            // `|` instead of `||`, because all three calls must run.
            let has_submitted =
                self.propose_queued() | self.propose_forwarded() | self.request_read_index();
            let drained = self.drain_consensus();
            if !has_submitted && !drained {
                return None;
            }
        }
        self.effects.pop_front()
    }

    /// Returns the next request to the journal. After [`poll`](Self::poll) returns `None`, call
    /// this until it returns `None` too.
    pub fn poll_journal(&mut self) -> Option<JournalEffect> {
        self.consensus.poll_journal()
    }

    /// Handles the result of a [`JournalEffect`].
    pub fn handle_journal(&mut self, now: Time, mut event: JournalEvent) {
        self.now = self.now.max(now);
        if let Some(entries) = event.entries_mut() {
            let Leadership { term, leader, .. } = self.leadership;
            self.admission.admit_journal_entries(entries, leader.map(|_| term));
        }
        self.consensus.handle_journal(self.now, event);
    }

    /// Trims the log up to the applied index, if the node uses a journal. That is safe, because
    /// after a restart the entries that the engine lacks are read from the journal. On other nodes,
    /// this does nothing.
    pub fn trim_applied(&mut self) {
        if !self.properties.logs_are_durable {
            self.trim.durable(self.applied_index);
            self.trim();
        }
    }

    /// Returns the current term, its leader and this member's role.
    #[must_use]
    pub fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// Returns the configuration as of the applied index.
    #[must_use]
    pub fn conf_state(&self) -> &ConfState {
        self.membership.conf_state()
    }

    /// Returns the node's current state, for reports and metrics.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            consensus: self.consensus.status(),
            proposals_waiting: self.proposals.len(),
            reads: self.reads.len(),
            snapshots: self.snapshots.len(),
            frames_refused: self.invalid_frames,
        }
    }

    fn set_intake(&mut self, intake: Intake) {
        self.admission.set_intake(intake);
        if self.admission.is_closed() {
            self.reject_queued_commands();
        }
    }

    /// Rejects the queued commands, because this member or the leader is out of disk space.
    /// Configuration changes stay queued.
    fn reject_queued_commands(&mut self) {
        let rejected = self.proposals.reject_unless(|proposal| !proposal.payload.is_command());
        self.reject(rejected, NodeRejection::NoSpace);
    }

    fn handle_peer_down(&mut self, peer: NodeId) {
        // The peer may be a new leader that consensus has not reported yet.
        self.drain_consensus();
        if !self.properties.has_peer_elections {
            self.consensus.unreachable(peer);
            self.consensus.peer_is_down(peer);
            if self.leadership.leader == Some(peer) {
                self.consensus.forget_leader(self.now);
            }
        } else if let Some(failover) = &mut self.failover {
            failover.early_election.handle_peer_down(self.now, peer);
        }
    }

    fn withdraw(&mut self, ticket: Ticket) {
        if !self.reads.withdraw(ticket)
            && !self.proposals.withdraw(ticket)
            && let Some(failover) = &mut self.failover
        {
            failover.inflight.withdraw(ticket);
        }
    }

    /// Requeues proposals whose earlier attempts can never commit.
    fn retry(&mut self, lost: Vec<QueuedProposal>) {
        if lost.is_empty() {
            return;
        }
        self.proposals.requeue(lost);
        if self.admission.is_closed() {
            self.reject_queued_commands();
        }
    }

    /// Fails proposals that may or may not have committed.
    fn fail_as_unknown(&mut self, unknown: &[QueuedProposal]) {
        self.reject(unknown.iter().map(|proposal| proposal.ticket), NodeRejection::OutcomeUnknown);
    }

    fn enqueue(&mut self, proposal: QueuedProposal) {
        let ticket = proposal.ticket;
        if self.admission.is_closed() && proposal.payload.is_command() {
            return self.reject([ticket], NodeRejection::NoSpace);
        }
        if let ProposalPayload::Command(command) = &proposal.payload {
            self.admission.budget.spend(command);
        }
        if !self.proposals.push(proposal) {
            self.reject([ticket], NodeRejection::TooManyRequests);
        }
    }

    /// Returns whether another member is the leader, and its disk is too full to accept commands.
    /// That leader would silently drop forwarded commands, and their clients would wait until they
    /// time out.
    fn is_leader_out_of_space(&self) -> bool {
        let leader = self.leadership.leader;
        leader.is_some_and(|leader| leader != self.id)
            && self.leader_disk_full_term == Some(self.leadership.term)
    }

    /// Passes the queued proposals to consensus. Returns whether there were any.
    fn propose_queued(&mut self) -> bool {
        if !self.proposals.is_ready() {
            return false;
        }
        if self.is_leader_out_of_space() {
            self.reject_queued_commands();
        }
        let status = self.consensus.status();
        // A proposal that requires a term is rejected unless this member leads exactly that term.
        // Leading a later term is not enough.
        let led_term = (status.role == Role::Leader).then_some(status.term);
        let wrong_term = self.proposals.reject_unless(|proposal| {
            proposal.required_term.is_none() || proposal.required_term == led_term
        });
        self.reject(wrong_term, NodeRejection::NotLeader);
        let lag = status.commit.0.saturating_sub(status.applied.0);
        let over_lag_limit = self.proposals.reject_unless(|proposal| match proposal.priority {
            ProposalPriority::Normal => lag <= LAG_MAX,
            ProposalPriority::Urgent => lag <= 2 * LAG_MAX,
        });
        self.reject(over_lag_limit, NodeRejection::TooManyRequests);
        let route = self
            .failover
            .as_ref()
            .map_or(ProposalRoute::Untracked, |proposal| proposal.route(&status));
        while let Some(batch) = self.proposals.next_batch() {
            self.propose_batch(route, batch);
        }
        true
    }

    /// Appends or forwards the batch at the front of the queue, and tracks the accepted proposals
    /// for retries.
    fn propose_batch(&mut self, route: ProposalRoute, batch: ProposalBatch) {
        let consensus = &*self.consensus;
        if self.failover.as_ref().is_some_and(|state| state.receiver.must_defer(consensus, &batch))
        {
            return self.proposals.pause();
        }
        let count = batch.count();
        let result = match (&mut self.failover, route) {
            (Some(failover), ProposalRoute::Bound { leader, term }) => {
                self.effects.push_back(failover.sender.forward(
                    leader,
                    term,
                    batch,
                    self.timeline_gate.tag(),
                ));
                Ok(())
            }
            _ => batch.propose(self.now, &mut *self.consensus),
        };
        let rejected = self.proposals.finish_batch(count, result, |proposal| {
            if let Some(failover) = &mut self.failover {
                failover.inflight.track(route, proposal);
            }
        });
        if let Err(reason) = result {
            self.reject(rejected, reason.into());
        }
    }

    /// Passes on the proposals that peers forwarded while no leader was known. Returns whether
    /// there were any. Rejected ones are dropped silently, because the peers expect no response and
    /// only watch the committed entries.
    fn propose_forwarded(&mut self) -> bool {
        if self.forwarded.is_empty() || self.leadership.leader.is_none() {
            return false;
        }
        let accepts_commands = !self.admission.is_closed();
        for (kind, data) in self.forwarded.take() {
            match kind {
                EntryKind::Normal if accepts_commands => {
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

    /// Requests a read index for the waiting reads. Returns whether a request was due.
    fn request_read_index(&mut self) -> bool {
        let Some(request) = self.reads.next_request(self.now) else { return false };
        let result = self.consensus.read_index(self.now, request);
        let rejected = self.reads.record_request(self.now, result);
        if let Err(reason) = result {
            self.reject(rejected, reason.into());
        }
        true
    }

    fn receive(&mut self, from: NodeId, data: &Bytes) {
        let is_valid = |decoded: &frame::DecodedFrame| {
            is_valid_body(&decoded.message.body)
                && (decoded.binding.is_none() || self.failover.is_some())
        };
        let Some(decoded) = frame::decode_all(from, self.id, data).ok().filter(is_valid) else {
            self.invalid_frames += 1;
            return;
        };
        if !self.check_history(&decoded.message, data) {
            return;
        }
        let term = decoded.message.term;
        match decoded.intake {
            // A delayed message from an earlier leader must not overwrite a newer leader's state.
            Some(Intake::Closed) => {
                self.leader_disk_full_term = self.leader_disk_full_term.max(term)
            }
            Some(Intake::Open) if self.leader_disk_full_term == term => {
                self.leader_disk_full_term = None
            }
            _ => {}
        }
        if let Some(failover) = &mut self.failover {
            failover.sender.record_offer(&decoded);
            failover.observe_received(self.now, &decoded.message);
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

    /// Returns whether a peer's message may be passed to consensus. Tells the member to stop if the
    /// message proves that this member or the leader has lost entries.
    fn check_history(&mut self, message: &Message, frame: &[u8]) -> bool {
        let Some(watermark) = &self.ack_watermark else { return false };
        if self.trusted_peers.as_ref().is_some_and(|trusted| !trusted.admits(message)) {
            return false;
        }
        let leader = message.from;
        let committed = self.committed;
        let is_current =
            self.properties.has_peer_elections && message.term >= Some(self.leadership.term);
        let stop_effect = if !self.timeline_gate.accepts(frame) {
            // Messages from another timeline are normally just dropped. But if the first member of
            // a cluster loses its disk, it bootstraps a second cluster, and then hears from the
            // leader of the original one.
            let was_wiped = self.membership.is_sole_voter()
                && matches!(message.body, Body::Append { .. } | Body::Heartbeat { .. })
                && self.timeline_gate.is_other_bootstrap(frame);
            if !was_wiped {
                return false;
            }
            Effect::RivalLeader { leader }
        } else if self.properties.has_peer_elections && self.is_from_rival(message) {
            Effect::RivalLeader { leader }
        } else if let Some(index) = watermark.find_lost_ack(message) {
            Effect::Outdated { leader, index }
        } else if let Some(seen) = find_conflict(committed, message)
            && is_current
            && self.membership.conf_state().contains(leader)
        {
            Effect::ForeignHistory { leader, committed, seen }
        } else {
            return true;
        };
        self.ack_watermark = None;
        self.effects.push_back(stop_effect);
        false
    }

    /// Returns whether this member believes that it is the sole voter, although the message proves
    /// that another leader exists. If it really were the sole voter, no other member could have won
    /// an election.
    fn is_from_rival(&self, message: &Message) -> bool {
        let Some(term) = message.term.filter(|_| self.membership.is_sole_voter()) else {
            return false;
        };
        match message.body {
            // A learner acknowledges entries that this leader does not have.
            Body::AppendAccepted { matched, .. } => {
                term == self.leadership.term
                    && self.membership.was_sole_voter_in(term)
                    && matched > self.committed.index
                    && matched > self.consensus.status().last.index
            }
            // A message from another leader is not enough proof: this member may be a follower that
            // has not yet applied the entries that add the other voters.
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. } => {
                let status = self.consensus.status();
                let disagrees = status.role != Role::Follower
                    || find_conflict(self.committed, message).is_some();
                term >= status.term && disagrees
                    || self.membership.was_sole_voter_in(term)
                        && status.commit <= self.applied_index
            }
            _ => false,
        }
    }

    fn receive_bound(
        &mut self,
        from: NodeId,
        binding: frame::TermBinding,
        entries: Vec<(EntryKind, Bytes)>,
    ) {
        match (&mut self.failover, ProposalBatch::from_entries(entries)) {
            (Some(failover), Some(batch)) => {
                failover.receiver.receive(self.now, &mut *self.consensus, (from, binding), batch);
            }
            _ => self.invalid_frames += 1,
        }
    }

    fn handle_applied(&mut self, index: Index, changes: Vec<(Index, Verdict)>) {
        let mut removed = false;
        let has_changes = !changes.is_empty();
        let mut changes = changes.into_iter();
        // Apply the changes before reporting the applied index, because consensus may react to that
        // index by campaigning or by leaving a joint configuration.
        while let Some(change) = self.membership.pop_applied_change(index, &mut changes) {
            let conf_state = self.consensus.apply_change(self.now, &change);
            removed |= self.membership.update(conf_state);
        }
        assert!(
            changes.next().is_none(),
            "the state machine reported a verdict on an unknown configuration change"
        );
        let mut end = Position::default();
        let mut bytes = 0;
        while let Some(batch) = self.applying.pop_front_if(|(end, _)| end.index <= index) {
            end = batch.0;
            bytes += batch.1;
        }
        assert_eq!(
            end.index, index,
            "the applied index {index} must be the last index of an `Apply` effect"
        );
        assert!(
            index <= self.committed.index,
            "the applied index {index} must not exceed the committed position {:?}",
            self.committed
        );
        let was_ready = self.is_ready_leader();
        self.applied_index = index;
        self.consensus.applied(self.now, index);
        if !was_ready && self.is_ready_leader() {
            self.report_leader_ready();
        }
        if has_changes {
            // Removing the target of a leadership transfer aborts the transfer. Resume the
            // proposals here, because no later timeout does so if the target was the last peer.
            self.resume_proposals();
        }
        self.trim.record_applied(end, bytes, self.membership.conf_state());
        if injected_bug!(TrimAheadOfEngine) {
            self.trim.durable(index);
            self.trim();
        }
        self.finish_reads();
        if removed {
            self.effects.push_back(Effect::Removed);
        }
    }

    /// Returns whether this member is the leader and has applied an entry of its own term.
    fn is_ready_leader(&self) -> bool {
        self.leadership.leader == Some(self.id)
            && self.term_start.term == self.leadership.term
            && self.term_start.index <= self.applied_index
    }

    /// Reports that this leader is ready, and resumes the proposals that were waiting for that.
    fn report_leader_ready(&mut self) {
        let term = self.leadership.term;
        self.effects.push_back(Effect::LeaderReady { term });
        let Some(failover) = &mut self.failover else { return };
        failover.receiver.mark_ready(term);
        self.resume_proposals();
    }

    /// Retries the blocked proposals, both forwarded and local.
    fn resume_proposals(&mut self) {
        if let Some(failover) = &mut self.failover {
            failover.receiver.append_pending(
                self.now,
                &mut *self.consensus,
                self.admission.intake(),
            );
        }
        self.proposals.resume();
    }

    fn handle_read_index(&mut self, ticket: ReadTicket, index: Index) {
        // With a full disk, this member cannot reach the read index, and the reads would time out.
        // Fail them now, so that their clients can try another member.
        if self.admission.is_stalled() && index > self.consensus.status().last.index {
            let rejected = self.reads.fail_round(ticket);
            return self.reject(rejected, NodeRejection::Behind);
        }
        self.reads.confirm(ticket, index);
        self.finish_reads();
    }

    fn finish_reads(&mut self) {
        let done = self.reads.take_ready(self.applied_index);
        self.effects.extend(done.into_iter().map(|ticket| Effect::ReadDone { ticket }));
    }

    fn set_log_room(&mut self, bytes: u64) {
        let status = self.consensus.status();
        self.admission.set_log_room(bytes, status.last, status.persisted);
    }

    fn set_free_space(&mut self, bytes: u64, spare_bytes: u64) {
        // Drain first, so that the new budget accounts for every entry that consensus has accepted.
        self.drain_consensus();
        self.admission.budget.renew(bytes);
        self.trim.free_bytes = spare_bytes;
        // On an idle member, no other event would retry a trim that a lagging peer has blocked.
        self.trim();
    }

    fn trim(&mut self) {
        if self.snapshots.is_installing() || !self.trim.is_due() {
            return;
        }
        let status = self.consensus.status();
        self.snapshots.update_catch_up(self.now, self.applied_index, &status.peers);
        // With a journal, the log is only a cache. No peer needs its entries, but they can be
        // applied before they are synced, so the trim must stop at the synced index.
        let synced = (!self.properties.logs_are_durable).then_some(status.persisted);
        let after_snapshot = self.snapshots.lowest_needed(self.trim.oldest_retainable());
        let needed =
            after_snapshot.into_iter().chain(self.trim.lowest_needed_by(&status.peers)).min();
        if let Some(marker) = self.trim.start_trim(synced.or(needed)) {
            self.effects.push_back(Effect::Trim { marker });
        }
    }

    fn set_replication_floor(&mut self, position: Position) {
        // A floor above the applied index comes from the snapshot that is being installed. It can
        // be ignored, because that snapshot replaces the log anyway.
        if position.index <= self.applied_index {
            self.hide_log_up_to(&Marker {
                position,
                conf_state: self.membership.conf_state().clone(),
            });
        }
    }

    /// Tells consensus that the log starts after the marker, unless it already starts later.
    fn hide_log_up_to(&mut self, marker: &Marker) {
        if marker.position.index > self.log_floor {
            self.log_floor = marker.position.index;
            self.consensus.trimmed(marker);
        }
    }

    /// Handles all pending effects of consensus. Returns whether there were any.
    fn drain_consensus(&mut self) -> bool {
        let mut has_effects = false;
        while let Some(effect) = self.consensus.poll() {
            has_effects = true;
            match effect {
                consensus::Effect::Append { ticket, entries, hard_state, sync } => {
                    debug_assert!(
                        self.deferred_writes.is_empty() || self.snapshots.is_installing(),
                        "{} log writes are deferred, but no snapshot is being installed",
                        self.deferred_writes.len()
                    );
                    self.admission.budget.record_append(&entries);
                    // Entries cannot be written until the log has been reset to follow the
                    // snapshot. Later writes queue behind them, to preserve the order.
                    let must_defer = !self.deferred_writes.is_empty()
                        || self.snapshots.is_installing() && !entries.is_empty();
                    let effects =
                        if must_defer { &mut self.deferred_writes } else { &mut self.effects };
                    effects.push_back(Effect::Append { ticket, entries, hard_state, sync });
                }
                consensus::Effect::Apply { entries } => self.deliver_committed(entries),
                consensus::Effect::Changed(leadership) => self.update_leadership(leadership),
                consensus::Effect::InstallSnapshot { marker } => self.begin_install(marker),
                consensus::Effect::ReadLog { first, last, bytes_max } => {
                    self.effects.push_back(Effect::ReadLog { first, last, bytes_max });
                }
                consensus::Effect::ReadReady { ticket, index } => {
                    self.handle_read_index(ticket, index)
                }
                consensus::Effect::ReadLost { ticket } => self.reads.request_lost(self.now, ticket),
                consensus::Effect::Send(message) => self.send(&message),
                consensus::Effect::SnapshotWanted { to } => {
                    self.snapshots.enqueue(to);
                    self.start_snapshots();
                }
            }
        }
        has_effects
    }

    fn begin_install(&mut self, marker: Marker) {
        let spool = self
            .incoming_snapshot
            .take()
            .expect("consensus must install only a snapshot that the node has received");
        let term = marker.position.term;
        self.snapshots.begin_install(spool);
        self.effects.push_back(Effect::InstallSnapshot { spool, marker });
        let Some(failover) = &mut self.failover else { return };
        let uncertain = failover.inflight.take_covered_by_snapshot(term);
        if injected_bug!(ReproposedAfterSnapshot) {
            self.retry(uncertain);
        } else {
            self.fail_as_unknown(&uncertain);
        }
    }

    fn send(&mut self, message: &Message) {
        if let Some(watermark) = &mut self.ack_watermark {
            watermark.record_sent(message);
        }
        if let Some(failover) = &mut self.failover {
            failover.early_election.observe_sent(self.now, message);
        }
        let to = message.to;
        let intake = self.admission.intake();
        let frame = match &self.failover {
            Some(failover) if failover.receiver.can_offer(message.term) => {
                frame::encode_tagged_offer(message, intake, self.timeline_gate.tag())
            }
            _ => frame::encode_tagged(message, intake, self.timeline_gate.tag()),
        };
        self.effects.push_back(if matches!(message.body, Body::Snapshot { .. }) {
            assert_eq!(
                self.outgoing_snapshot.take(),
                Some(to),
                "consensus must send {to} only a snapshot that was just taken for that peer"
            );
            Effect::SendSnapshot { to, header: frame }
        } else {
            Effect::Send { to, lane: Lane::of(&message.body), frame }
        });
    }

    fn deliver_committed(&mut self, entries: Vec<Entry>) {
        let (first, last) = match &*entries {
            [first, .., last] => (first, last),
            [only] => (only, only),
            [] => panic!("consensus must not deliver an empty batch of entries"),
        };
        let previous_index = self.applying.back().map_or(self.applied_index, |(end, _)| end.index);
        assert_eq!(
            first.index,
            previous_index.next(),
            "consensus must deliver entries without gaps"
        );
        assert_eq!(
            previous_index, self.committed.index,
            "the last batch must end at the committed index"
        );
        let bytes = entries.iter().map(|entry| entry.data.len() as u64).sum();
        self.committed = Position { term: last.term, index: last.index };
        self.applying.push_back((self.committed, bytes));
        for entry in &entries {
            if entry.term > self.term_start.term {
                self.term_start = Position { term: entry.term, index: entry.index };
            }
            self.membership.track_entry(entry);
        }
        let lost = self
            .failover
            .as_mut()
            .map(|failover| failover.inflight.observe_committed(self.now, &entries));
        self.effects.push_back(Effect::Apply { entries });
        self.retry(lost.unwrap_or_default());
    }

    fn update_leadership(&mut self, leadership: Leadership) {
        let previous = mem::replace(&mut self.leadership, leadership);
        assert!(previous.term <= leadership.term, "the term must not decrease");
        let has_leader_changed =
            (previous.term, previous.leader) != (leadership.term, leadership.leader);
        if leadership.leader == Some(self.id) {
            self.membership.record_election(leadership.term);
            self.trim.record_election();
        } else {
            // Report the queued snapshots as failed. Otherwise consensus would never request
            // another one for these peers, even if this member becomes the leader again.
            for to in self.snapshots.leadership_lost() {
                self.consensus.snapshot_ended(self.now, to, false);
            }
        }
        self.effects.push_back(Effect::Leadership(leadership));
        if has_leader_changed && leadership.leader.is_some() {
            self.reads.leader_elected(self.now);
        }
        self.proposals.resume();
        let Some(failover) = &mut self.failover else { return };
        failover.early_election.observe_leadership(self.now, leadership);
        failover.receiver.append_pending(self.now, &mut *self.consensus, self.admission.intake());
        if injected_bug!(ReproposedEarly) && leadership.leader.is_some() {
            let early = failover.inflight.take_bound_before(leadership.term);
            self.retry(early);
        }
    }

    fn reject(&mut self, tickets: impl IntoIterator<Item = Ticket>, reason: NodeRejection) {
        let rejections = tickets.into_iter().map(|ticket| Effect::Refused { ticket, why: reason });
        self.effects.extend(rejections);
    }
}

/// Returns whether a peer may send this body in an ordinary frame. A snapshot must arrive on its
/// own stream, with its content. A configuration change must decode, because members could not
/// apply it otherwise.
fn is_valid_body(body: &Body) -> bool {
    match body {
        Body::Propose { entries } => {
            let mut changes = entries.iter().filter(|(kind, _)| *kind != EntryKind::Normal);
            changes.all(|(kind, data)| decode_change(*kind, data).is_ok())
        }
        Body::Snapshot { .. } => false,
        _ => true,
    }
}
