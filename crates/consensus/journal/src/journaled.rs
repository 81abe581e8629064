//! The consensus state machine for a cluster whose log is a journal in an external database: its
//! state, its role and its peer messages. The `calls` module schedules the journal calls and
//! handles their results.

mod calls;

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::iter;
use core::time::Duration;

use bytes::Bytes;
use consensus::kit::is_plausible;
use consensus::{
    Body, Change, Config, Consensus, Effect, FailoverTiming, JournalEffect, JournalEvent,
    Leadership, Limits, Loss, Marker, Message, ReadTicket, Refused, Role, Start, Status,
    WriteTicket,
};
use journal::{Checkpoint, Head, RequestTicket};
use units::{
    ClusterId, ConfChangeKind, ConfState, Entry, EntryKind, Index, NodeId, Position, Term, Time,
};

use crate::election::JournalElection;
use crate::feed::LeaderFeed;
use crate::history::{KnownHistory, LeaderClaim};
use crate::leader::JournalLeader;
use crate::local::LocalReplica;
use crate::outbox::JournalOutbox;
use crate::peers::send_heartbeat;
use crate::timing::JournalTiming;

/// An implementation of [`Consensus`] in which a journal orders the entries. See the [crate]
/// documentation.
#[derive(Debug)]
pub struct JournalConsensus {
    id: NodeId,
    cluster: ClusterId,
    limits: Limits,
    timing: JournalTiming,
    /// The latest time that was passed to a call.
    now: Time,
    conf: ConfState,
    /// Whether this member has applied its own removal. It then never leads again.
    is_removed: bool,
    role: JournalRole,
    local: LocalReplica,
    /// The claim and the buffered entries of the newest known leader, which may be this member.
    feed: Option<LeaderFeed>,
    /// The newest term that a journal read or write has confirmed.
    verified_term: Term,
    /// The commit index that the last journal read returned.
    journal_commit: Index,
    election: JournalElection,
    /// The journal call in flight. `ticket` is its ID, and `called_at` is when it was started.
    call_in_flight: Option<InFlightJournalCall>,
    ticket: RequestTicket,
    called_at: Time,
    /// Extra time for the leader's writes, derived from the latency of the last successful journal
    /// call.
    latency_allowance: Duration,
    /// The members of the configuration that are believed to be running, because they have sent a
    /// message. A peer is removed when it is reported as down. The set is cleared when this member
    /// steps down because it may be partitioned.
    running_peers: BTreeSet<NodeId>,
    /// Unless it is the leader, this member makes no journal call before this time.
    paused_until: Time,
    /// The delay before the latest retry of a failed journal call, or zero if the journal has
    /// worked since.
    backoff: Duration,
    /// The data loss that the last read suggested, and the head that the read returned. The read
    /// may have been stale, so the next call is a *probe*: a write that checks whether that head is
    /// current.
    suspected_loss: Option<(Loss, Head)>,
    /// The number of probes that were fenced since the last read that showed no data loss.
    fenced_probes: u32,
    checkpoint_fetch: Option<CheckpointFetch>,
    outbox: JournalOutbox,
    /// The leadership that the last [`Effect::Changed`] reported.
    reported_leadership: Leadership,
}

#[derive(Debug)]
enum JournalRole {
    Following,
    /// This member has acquired a term, and is still reading the entries of earlier terms.
    Elected,
    Leading(Box<JournalLeader>),
    /// The journal has lost entries. The value becomes `None` once the loss is reported.
    Stopped(Option<Loss>),
}

/// A journal call in flight, with the context that is needed to handle its response.
#[derive(Clone, Copy, Debug)]
enum InFlightJournalCall {
    /// An attempt to acquire `term`, which succeeds only if the head is still `seen`.
    Acquire { seen: Head, term: Term },
    /// A leader's write, after which the journal ends at `last`.
    Append { last: Index },
    /// A write that checks whether a suspected data loss is real.
    Probe(Loss),
    /// A read, whose result is checked against `known`.
    Read { known: KnownHistory, bytes_max: usize },
}

/// The progress of fetching a checkpoint that this member needs to catch up.
#[derive(Clone, Copy, Debug)]
enum CheckpointFetch {
    /// The fetch has not started. It waits until the leader record for the checkpoint's term is
    /// durable.
    Pending(Checkpoint),
    /// The caller is fetching the checkpoint at this position.
    Requested(Position),
}

impl JournalConsensus {
    /// Creates a member of the cluster with ID `cluster`. It starts from the state of its storage
    /// engine, with the leader record as its hard state. Its log must contain only committed
    /// entries.
    ///
    /// # Panics
    ///
    /// Panics if `start` or `config` is inconsistent.
    #[must_use]
    pub fn new(now: Time, config: Config, start: Start, cluster: ClusterId) -> Self {
        let id = config.id;
        let timing = JournalTiming::new(&config);
        let conf = start.marker.conf_state.clone();
        let mut machine = Self {
            id,
            cluster,
            limits: config.limits,
            timing,
            now,
            election: JournalElection::new(id, timing, config.seed, conf.voters.len()),
            conf,
            is_removed: false,
            role: JournalRole::Following,
            local: LocalReplica::new(config.limits, start),
            feed: None,
            verified_term: Term(0),
            journal_commit: Index(0),
            call_in_flight: None,
            ticket: RequestTicket(0),
            called_at: now,
            latency_allowance: Duration::ZERO,
            running_peers: BTreeSet::new(),
            paused_until: now,
            backoff: Duration::ZERO,
            suspected_loss: None,
            fenced_probes: 0,
            checkpoint_fetch: None,
            outbox: JournalOutbox::new(id),
            reported_leadership: Leadership { term: Term(0), leader: None, role: Role::Follower },
        };
        machine.reported_leadership = machine.leadership();
        machine
    }

    fn advance_clock(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    /// Returns the newest term that is known to be durable.
    fn term(&self) -> Term {
        let recorded_term = self.local.leader_record().map_or(Term(0), |(term, _)| term);
        self.verified_term.max(recorded_term).max(self.local.last().term)
    }

    fn is_stopped(&self) -> bool {
        matches!(self.role, JournalRole::Stopped(_))
    }

    /// Returns whether a checkpoint is being fetched or installed.
    fn is_restoring(&self) -> bool {
        self.checkpoint_fetch.is_some() || self.local.is_installing()
    }

    /// Returns the peer that this member follows, and when that peer's last message arrived.
    ///
    /// Returns `None` while this member waits for a checkpoint, so that it forwards no proposals.
    /// The checkpoint could cover their entries, and this member would then never see their
    /// results.
    fn current_leader(&self) -> Option<(NodeId, Time)> {
        let feed = self.feed.as_ref()?;
        let received_at = feed
            .received_at
            .filter(|received_at| self.now < *received_at + self.timing.election)?;
        let is_current = feed.is_verified && feed.claim.term == self.term();
        (is_current && !self.is_restoring() && !self.is_stopped())
            .then_some((feed.claim.leader, received_at))
    }

    fn forward(&mut self, term: Option<Term>, body: Body) -> Result<(), Refused> {
        let (leader, _) = self.current_leader().ok_or(Refused::NoLeader)?;
        self.outbox.send(leader, term, body);
        Ok(())
    }

    fn propose_entries(
        &mut self,
        proposals: impl Iterator<Item = (EntryKind, Bytes)>,
    ) -> Result<(), Refused> {
        if let JournalRole::Leading(leader) = &mut self.role {
            return leader.propose(proposals, self.limits.uncommitted_bytes_max);
        }
        if self.is_removed {
            return Err(Refused::Removed);
        }
        self.forward(None, Body::Propose { entries: proposals.collect() })
    }

    /// Becomes a follower, giving up leadership or a newly acquired term.
    fn step_down(&mut self) {
        if let JournalRole::Leading(leader) = &self.role {
            leader.step_down(&mut self.outbox);
        }
        if !self.is_stopped() {
            self.role = JournalRole::Following;
        }
    }

    /// Handles committed entries or a heartbeat from a leader.
    fn receive_append(&mut self, claim: LeaderClaim, entries: Vec<Entry>) {
        let LeaderClaim { term, leader, commit } = claim;
        if term < self.term()
            || entries.iter().any(|entry| entry.term != term || entry.index > commit)
        {
            return;
        }
        if self.feed.as_ref().is_none_or(|feed| feed.claim.term < term) {
            self.step_down();
            self.feed = Some(LeaderFeed::new(claim));
            // A new leader shows that the journal works, so reset the backoff.
            self.paused_until = self.now;
            self.backoff = Duration::ZERO;
        }
        let is_sender =
            |feed: &&mut LeaderFeed| (feed.claim.term, feed.claim.leader) == (term, leader);
        let Some(feed) = self.feed.as_mut().filter(is_sender) else { return };
        // An append without entries is a heartbeat. Only heartbeats are acknowledged.
        if entries.is_empty() {
            let matched = self.local.last().index;
            self.outbox.send(leader, Some(term), Body::AppendAccepted { matched });
        }
        feed.received_at = Some(self.now);
        feed.receive(commit, entries, self.limits.cached_bytes_max / 2);
        self.election.record_leader_message();
        self.append_buffered_entries();
    }

    /// Moves buffered entries from the leader into the local log, while the log's cache has
    /// capacity.
    fn append_buffered_entries(&mut self) {
        let is_restoring = self.is_restoring();
        let Some(feed) = self.feed.as_mut().filter(|_| !is_restoring) else { return };
        while self.local.has_capacity()
            && let Some(entry) = feed.take_after(self.local.last())
        {
            self.local.push(entry);
        }
    }

    /// Handles a message from a member that follows this one, or wants to. A forwarded request that
    /// is rejected is dropped silently, as the `Consensus` trait allows.
    fn handle_follower_message(&mut self, from: NodeId, term: Option<Term>, body: Body) {
        let JournalRole::Leading(leader) = &mut self.role else { return };
        if !leader.peers.record_message(self.now, from) {
            return;
        }
        let is_current = term == Some(leader.fence.term);
        match body {
            Body::AppendAccepted { matched } if is_current => {
                leader.peers.record_ack(self.now, from, matched);
            }
            // The sender has no leader. It has read this leader's ID from the journal, and requests
            // heartbeats with an unsolicited heartbeat response.
            Body::HeartbeatAnswer { .. } => {
                send_heartbeat(from, self.local.last(), &mut self.outbox);
            }
            Body::Propose { entries } => _ = self.propose_entries(entries.into_iter()),
            Body::ReadIndex { ticket } => _ = leader.queue_read(from, ticket, &mut self.outbox),
            Body::TransferLeader { transferee } if is_current => {
                _ = self.transfer(self.now, transferee);
            }
            _ => {}
        }
    }

    /// Installs a checkpoint if it is the requested one.
    fn receive_checkpoint(&mut self, marker: Marker) {
        let is_requested = matches!(
            self.checkpoint_fetch,
            Some(CheckpointFetch::Requested(position)) if position == marker.position
        );
        let is_needed = marker.position.index > self.local.last().index;
        if is_requested && is_needed && !self.local.is_installing() {
            self.local.install(marker, &mut self.outbox);
        }
    }

    /// Applies a new configuration. A leader that is removed by it transfers leadership to a peer,
    /// so that the others need not wait for an election timeout.
    fn reconfigure(&mut self, conf: ConfState) {
        self.is_removed |= self.conf.contains(self.id) && !conf.contains(self.id);
        self.running_peers.retain(|id| conf.contains(*id));
        self.conf = conf;
        if let JournalRole::Leading(leader) = &mut self.role {
            leader.peers.add_members(self.now, &self.conf);
            if self.is_removed
                && let Some(to) = leader.peers.successor(self.now, &self.conf)
            {
                self.outbox.send(to, Some(leader.fence.term), Body::TimeoutNow);
            }
        }
        if self.is_removed {
            self.step_down();
        }
    }

    /// Queues the effects of all state changes since the last call.
    fn collect_effects(&mut self) {
        self.append_buffered_entries();
        let leadership = self.leadership();
        if leadership != self.reported_leadership {
            self.reported_leadership = leadership;
            self.outbox.push(Effect::Changed(leadership));
        }
        if let JournalRole::Leading(leader) = &mut self.role {
            if leader.peers.deadline().is_some_and(|at| at <= self.now) {
                leader.peers.send_heartbeats(
                    self.now,
                    &self.conf,
                    self.local.last(),
                    &mut self.outbox,
                );
            }
            leader.send_timeout_now(self.now, &mut self.outbox);
        }
        self.local.collect_effects(&mut self.outbox);
    }
}

impl Consensus for JournalConsensus {
    fn step(&mut self, now: Time, message: Message) {
        self.advance_clock(now);
        let is_from_peer = is_plausible(&message, self.id);
        if is_from_peer && self.conf.contains(message.from) {
            self.running_peers.insert(message.from);
        }
        let Message { from, term, body, .. } = message;
        match (body, term) {
            _ if self.is_stopped() => {}
            // The caller delivers a fetched checkpoint as a snapshot message from this member.
            (Body::Snapshot { marker }, _) if from == self.id => self.receive_checkpoint(marker),
            _ if !is_from_peer => {}
            (Body::Append { entries, commit, .. }, Some(term)) => {
                self.receive_append(LeaderClaim { term, leader: from, commit }, entries);
            }
            // A journal write confirmed the read index after the request was made, so the message's
            // term does not matter.
            (Body::ReadIndexAnswer { ticket, index }, _) => {
                self.outbox.push(Effect::ReadReady { ticket, index });
            }
            (Body::TimeoutNow, Some(term)) => {
                let claim = self.feed.as_ref().map(|feed| (feed.claim.term, feed.claim.leader));
                if claim == Some((term, from)) {
                    self.election.record_transfer_request(self.now, term);
                }
            }
            (body, _) => self.handle_follower_message(from, term, body),
        }
    }

    fn propose(&mut self, now: Time, commands: Vec<Bytes>) -> Result<(), Refused> {
        self.advance_clock(now);
        self.propose_entries(commands.into_iter().map(|data| (EntryKind::Normal, data)))
    }

    /// No quorum depends on the configuration, so several changes may be pending at once.
    fn propose_change(&mut self, now: Time, kind: EntryKind, data: Bytes) -> Result<(), Refused> {
        self.advance_clock(now);
        self.propose_entries(iter::once((kind, data)))
    }

    fn apply_change(&mut self, now: Time, change: &Change) -> ConfState {
        self.advance_clock(now);
        let mut conf = self.conf.clone();
        for step in change.steps.iter().filter(|step| step.kind != ConfChangeKind::UpdateNode) {
            conf.voters.retain(|id| *id != step.node);
            conf.learners.retain(|id| *id != step.node);
            match step.kind {
                ConfChangeKind::AddNode => conf.voters.push(step.node),
                ConfChangeKind::AddLearnerNode => conf.learners.push(step.node),
                ConfChangeKind::RemoveNode | ConfChangeKind::UpdateNode => {}
            }
        }
        conf.voters.sort_unstable();
        conf.learners.sort_unstable();
        self.reconfigure(conf);
        self.conf.clone()
    }

    fn read_index(&mut self, now: Time, ticket: ReadTicket) -> Result<(), Refused> {
        self.advance_clock(now);
        match &mut self.role {
            JournalRole::Leading(leader) => leader.queue_read(self.id, ticket, &mut self.outbox),
            _ => self.forward(None, Body::ReadIndex { ticket }),
        }
    }

    fn transfer(&mut self, now: Time, to: NodeId) -> Result<(), Refused> {
        self.advance_clock(now);
        let JournalRole::Leading(leader) = &mut self.role else {
            return self.forward(Some(self.term()), Body::TransferLeader { transferee: to });
        };
        if to != self.id && !self.conf.voters.contains(&to) {
            return Err(Refused::BadTransferee);
        }
        leader.transfer(self.now, to);
        Ok(())
    }

    fn persisted(&mut self, now: Time, ticket: WriteTicket) {
        self.advance_clock(now);
        self.local.persisted(ticket);
    }

    fn entries_read(&mut self, now: Time, first: Index, entries: Vec<Entry>) {
        self.advance_clock(now);
        if let Some(effect) = self.local.entries_read(first, &entries) {
            self.outbox.push(effect);
        }
    }

    fn applied(&mut self, now: Time, index: Index) {
        self.advance_clock(now);
        self.local.applied(index);
    }

    fn trimmed(&mut self, marker: &Marker) {
        self.local.trimmed(marker.position.index);
    }

    fn snapshot_started(&mut self, _to: NodeId, _marker: &Marker) {}

    fn snapshot_ended(&mut self, _now: Time, _to: NodeId, _arrived: bool) {}

    fn snapshot_installed(&mut self, now: Time, marker: &Marker) {
        self.advance_clock(now);
        self.local.installed(marker.position);
        self.reconfigure(marker.conf_state.clone());
    }

    fn unreachable(&mut self, peer: NodeId) {
        if let JournalRole::Leading(leader) = &mut self.role {
            leader.peers.mark_unreachable(peer);
        }
    }

    /// Does nothing, because only the journal shows whether a leader is alive.
    fn hasten_election(&mut self, _now: Time, _by: Duration) {}

    fn deadline(&self) -> Option<Time> {
        let timer = match &self.role {
            JournalRole::Leading(leader) => Some(leader.deadline()),
            _ => self.current_leader().map(|(_, received_at)| received_at + self.timing.election),
        };
        timer.into_iter().chain(self.next_call_at()).min()
    }

    fn handle_timeout(&mut self, now: Time) {
        self.advance_clock(now);
        let JournalRole::Leading(leader) = &mut self.role else { return };
        if !leader.handle_timeout(self.now) {
            self.step_down();
        } else if leader.peers.are_all_silent(self.now)
            && self.conf.voters.iter().filter(|id| self.running_peers.contains(id)).count() > 1
        {
            // This leader may be partitioned from several peers, which together could serve more
            // clients than it can. It cannot tell whether they are still running, so it pauses its
            // writes to let one of them take over. If none does, this member becomes the leader
            // again. Clearing `running_peers` prevents a second pause for the same peers.
            self.step_down();
            self.running_peers.clear();
            self.paused_until = self.now + self.timing.isolation_pause;
        }
    }

    fn poll(&mut self) -> Option<Effect> {
        if self.is_stopped() {
            return None;
        }
        if self.outbox.is_empty() {
            self.collect_effects();
        }
        self.outbox.pop()
    }

    fn status(&self) -> Status {
        let Leadership { term, leader, role } = self.leadership();
        let commit = self.local.last().index;
        let leading = match &self.role {
            JournalRole::Leading(leading) => Some(&**leading),
            _ => None,
        };
        let peers = leading.map(|leading| leading.peers.status(self.now, &self.conf, commit));
        Status {
            id: self.id,
            term,
            vote: self
                .local
                .leader_record()
                .filter(|(record_term, _)| *record_term == term)
                .map(|(_, leader)| leader),
            leader,
            role,
            commit,
            applied: self.local.applied_index(),
            last: leading.map_or(self.local.last(), JournalLeader::last),
            persisted: self.local.persisted_index(),
            conf_state: self.conf.clone(),
            transferee: leading.and_then(JournalLeader::transferee),
            peers: peers.unwrap_or_default(),
        }
    }

    fn leadership(&self) -> Leadership {
        let (leader, role) = match self.role {
            JournalRole::Leading(_) => (Some(self.id), Role::Leader),
            _ => (self.current_leader().map(|(leader, _)| leader), Role::Follower),
        };
        Leadership { term: self.term(), leader, role }
    }

    fn failover_timing(&self) -> Option<FailoverTiming> {
        Some(FailoverTiming::new(self.timing.heartbeat, self.timing.election))
    }

    fn peer_is_down(&mut self, peer: NodeId) {
        self.running_peers.remove(&peer);
    }

    /// Marks the leader as down. This follower then polls the head, and acquires a term if the head
    /// stays unchanged for a few heartbeat intervals. A leader that is still alive notices that the
    /// follower has stopped responding, and writes to the journal within that time.
    fn forget_leader(&mut self, now: Time) -> bool {
        self.advance_clock(now);
        let (Some((_, received_at)), Some(feed)) = (self.current_leader(), &mut self.feed) else {
            return false;
        };
        feed.received_at = None;
        self.election.record_leader_down(feed.claim.term, received_at);
        true
    }

    fn has_journal(&self) -> bool {
        true
    }

    fn poll_journal(&mut self) -> Option<JournalEffect> {
        if let JournalRole::Stopped(loss) = &mut self.role {
            return loss.take().map(JournalEffect::Stop);
        }
        if let Some(CheckpointFetch::Pending(checkpoint)) = self.checkpoint_fetch
            && self.local.is_leader_record_durable()
        {
            self.checkpoint_fetch = Some(CheckpointFetch::Requested(checkpoint.position));
            return Some(JournalEffect::Fetch(checkpoint));
        }
        self.start_call()
    }

    fn handle_journal(&mut self, now: Time, event: JournalEvent) {
        self.advance_clock(now);
        match event {
            JournalEvent::Answered { ticket, answer: response } => {
                self.handle_response(ticket, response)
            }
            JournalEvent::Fetched => self.handle_fetch_end(),
        }
    }
}
