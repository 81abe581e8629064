//! The [`Raft`] state machine: dispatches messages by term and type, and collects the resulting
//! effects. Each § refers to Ongaro's Raft dissertation.

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use consensus::kit::{ApplyProgress, Log, Random, Unapplied, Writes, first_state, is_plausible};
use consensus::{
    Body, Change, Config, Consensus, Effect, FailoverTiming, Leadership, Marker, Message,
    PeerStatus, ReadPolicy, ReadTicket, Refused, Role, Start, Status, WriteTicket,
};
use units::{ConfState, Entry, EntryKind, HardState, Index, NodeId, Position, Term, Time};

use crate::leading::RoleState;
use crate::membership;
use crate::outbox::EffectOutbox;
use crate::quorum;
use crate::reads::ReadIndexRequest;
use crate::replication::PendingReplicationIo;

/// Entries that are no longer needed stay cached up to this size, so that a new leader can send
/// recent entries without reading its log.
const SPARE_CACHED_BYTES: usize = 1 << 20;

/// The Raft state of one member. See the [crate] documentation and [`Consensus`].
///
/// # Invariants
///
/// - `applied <= delivered to the state machine <= commit <= last`. Delivered entries are durable
///   on this member.
/// - The term, the commit index and the applied index never decrease. A member votes for at most
///   one candidate per term.
/// - Entries up to `commit` never change.
/// - While a snapshot is being installed, the log does not grow and the member does not campaign.
#[derive(Clone, Debug)]
pub struct Raft {
    pub(crate) config: Config,
    /// The latest time passed to any call, so that time never goes backwards.
    pub(crate) now: Time,
    pub(crate) state: HardState,
    pub(crate) leader: Option<NodeId>,
    pub(crate) role: RoleState,
    pub(crate) conf: ConfState,
    /// The indexes of the configuration changes that are not applied yet.
    pub(crate) unapplied_changes: Unapplied,
    pub(crate) log: Log,
    /// Tracks the log writes in flight, and the entries and commit index that are durable.
    pub(crate) writes: Writes,
    pub(crate) outbox: EffectOutbox,
    /// Tracks which entries were delivered to the state machine (`handed`), and which it has
    /// applied.
    pub(crate) apply_progress: ApplyProgress,
    /// The snapshot that is being installed.
    pub(crate) installing_snapshot: Option<Marker>,
    pub(crate) pending_io: PendingReplicationIo,
    pub(crate) timer: ElectionTimer,
    /// The highest acknowledgement that this member has issued: the leader's term, and the
    /// acknowledged index. The message may still be waiting for its log write.
    pub(crate) last_ack: Position,
    /// The leadership that the last [`Effect::Changed`] reported.
    reported_leadership: Leadership,
}

/// When to campaign, and until when to ignore other candidates.
#[derive(Clone, Debug)]
pub(crate) struct ElectionTimer {
    random: Random,
    /// The randomized election timeout, between one and two configured timeouts. It is chosen again
    /// on each role change, so that split votes are rare (§3.4).
    timeout: Duration,
    pub(crate) deadline: Time,
    /// Candidates are ignored until one election timeout after the leader's last message (§4.2.3).
    pub(crate) ignore_candidates_until: Time,
}

impl Raft {
    /// Creates a member from the state of its log and engine. A sole voter campaigns immediately.
    ///
    /// # Panics
    ///
    /// Panics if `start` or `config` is inconsistent.
    #[must_use]
    pub fn new(now: Time, config: Config, start: Start) -> Self {
        let state = first_state(&config, &start);
        let head = start.marker.position;
        let last = start.last;
        let uses_lease_reads = config.reads == ReadPolicy::Lease;
        // Mix in the ID, so that members with the same seed still choose different timeouts.
        let random = Random::new(config.seed ^ config.id.0);
        // The member may have confirmed a leader's lease just before it restarted, so it must not
        // vote until that lease has expired.
        let ignore_candidates_until =
            if uses_lease_reads { now + config.election_timeout } else { now };
        let mut raft = Self {
            now,
            state,
            leader: None,
            role: RoleState::Follower,
            conf: start.marker.conf_state,
            unapplied_changes: Unapplied::new(last.index),
            log: Log::new(head, start.runs, last),
            writes: Writes::new(start.hard_state, last.index),
            outbox: EffectOutbox::new(config.id),
            apply_progress: ApplyProgress::new(start.applied),
            installing_snapshot: None,
            pending_io: PendingReplicationIo::default(),
            last_ack: Position::default(),
            timer: ElectionTimer {
                random,
                timeout: Duration::ZERO,
                deadline: now,
                ignore_candidates_until,
            },
            reported_leadership: Leadership {
                term: state.term,
                leader: None,
                role: Role::Follower,
            },
            config,
        };
        raft.randomize_election_timeout();
        raft.campaign_if_alone();
        raft
    }

    pub(crate) fn advance_clock(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    pub(crate) fn randomize_election_timeout(&mut self) {
        self.timer.timeout = self.timer.random.one_to_two(self.config.election_timeout);
        self.reset_election_timer();
    }

    pub(crate) fn reset_election_timer(&mut self) {
        self.timer.deadline = self.now + self.timer.timeout;
    }

    /// Appends an entry to the in-memory log. The next poll writes it to disk.
    pub(crate) fn push_entry(&mut self, entry: Entry) {
        assert_eq!(self.installing_snapshot, None, "cannot append while installing a snapshot");
        self.unapplied_changes.pushed(&entry);
        self.log.push(entry);
    }

    /// Removes the entries after `last`, which conflict with the leader's log, along with any
    /// deferred acknowledgements of them.
    pub(crate) fn truncate(&mut self, last: Index) {
        let commit = self.state.commit;
        assert!(last >= commit, "cannot truncate to {last}: {commit} is committed");
        assert!(!self.role.is_leader(), "a leader must not truncate its log (to {last})");
        self.log.truncate(last);
        self.writes.truncated(last);
        self.unapplied_changes.truncated(last);
        self.outbox.drop_acks_after(last);
    }

    /// Returns the log write that will make this member's term, vote and entries durable, or `None`
    /// if they are durable already.
    pub(crate) fn pending_write(&self) -> Option<WriteTicket> {
        self.writes.barrier(&self.state, self.log.last().index)
    }

    /// Advances the commit index to `index`.
    pub(crate) fn commit_to(&mut self, index: Index) {
        let last = self.log.last().index;
        assert!(index <= last, "cannot commit {index}: the log ends at {last}");
        if index <= self.state.commit {
            return;
        }
        if let RoleState::Leader(leading) = &mut self.role {
            leading.release_committed(&self.log, self.state.commit.next(), index);
        }
        self.state.commit = index;
    }

    /// Emits a write for all unwritten changes. A committed configuration change forces an fsync,
    /// because a member acts on the change only after its commit index is durable.
    pub(crate) fn write_log(&mut self) {
        let change = self.unapplied_changes.first_after(self.writes.commit());
        let needs_sync = change.is_some_and(|change| change <= self.state.commit);
        if let Some(effect) = self.writes.write(&self.state, &self.log, needs_sync) {
            self.outbox.push(effect);
        }
    }

    /// Creates the effects of all changes since the last call. It runs only after the previous
    /// effects were taken, so all calls since then share one write and one message per peer.
    fn collect_effects(&mut self) {
        let leadership = self.leadership();
        if leadership != self.reported_leadership {
            self.reported_leadership = leadership;
            self.outbox.push(Effect::Changed(leadership));
        }
        // Send before writing, so that the network and the disk work in parallel (§10.2.1).
        self.replicate();
        self.write_log();
        if self.installing_snapshot.is_none() {
            let limit = self.apply_limit();
            let bytes_max = self.config.limits.apply_bytes_max;
            while let Some(effect) = self.apply_progress.next(limit, &self.log, bytes_max) {
                self.outbox.push(effect);
            }
        }
        assert!(
            self.apply_progress.delivered() <= self.state.commit,
            "entry {} was delivered, but only {} is committed",
            self.apply_progress.delivered(),
            self.state.commit
        );
        let bytes_max = self.config.limits.cached_bytes_max;
        if self.log.cached_bytes() > bytes_max.min(SPARE_CACHED_BYTES) {
            // Entries may be evicted only when they are both committed and durable.
            let evictable = self.state.commit.min(self.writes.persisted());
            self.log.evict(evictable, bytes_max);
            // Also evict entries that are no longer needed. Go an eighth below the threshold, so
            // that most calls have nothing to evict.
            self.log.evict(evictable.min(self.last_unneeded_index()), SPARE_CACHED_BYTES / 8 * 7);
        }
    }

    /// Returns the index up to which cached entries are no longer needed. They have reached the
    /// state machine and, on a leader, every peer.
    fn last_unneeded_index(&self) -> Index {
        let handed = self.apply_progress.delivered();
        let RoleState::Leader(leading) = &self.role else { return handed };
        leading.peers.values().fold(handed, |lowest, peer| lowest.min(peer.matched))
    }

    /// Returns the index up to which entries may be applied: they are committed, and durable on
    /// this member.
    fn apply_limit(&self) -> Index {
        self.safe_commit().min(self.writes.persisted())
    }

    /// Returns the commit index that this member may act on and announce to peers. This is usually
    /// the real commit index. But if a configuration change is committed and the durable commit
    /// index does not cover it yet, the result stops just before that change.
    ///
    /// Without this limit, a member could act on the change, crash, and forget that the change is
    /// committed. It would then need votes from members that the change has removed.
    pub(crate) fn safe_commit(&self) -> Index {
        let commit = self.state.commit;
        match self.unapplied_changes.first_after(self.writes.commit()) {
            Some(change) => commit.min(change.previous()),
            None => commit,
        }
    }

    /// Handles a message with a newer term, which usually makes this member a follower in that term
    /// (§3.3). Returns whether to process the message further.
    fn handle_newer_term(&mut self, from: NodeId, term: Term, body: &Body) -> bool {
        match body {
            // A member with a live leader ignores candidates and does not adopt their term
            // (§4.2.3), unless the campaign is a leadership transfer.
            Body::Vote { transfer: false, .. } | Body::PreVote { transfer: false, .. }
                if self.ignores_candidates() =>
            {
                return false;
            }
            // A pre-vote contains a term that may never begin (§9.6).
            Body::PreVote { .. } | Body::PreVoteAnswer { granted: true, .. } => {}
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. } => {
                self.become_follower(term, Some(from));
            }
            _ => self.become_follower(term, None),
        }
        true
    }

    /// Responds to a message from an older term, so that its sender learns the current one (figure
    /// 3.1).
    ///
    /// etcd omits some of these responses. In etcd, a member can therefore stay in an old term
    /// forever: either the current candidates do not know about that member, or it campaigns as
    /// often as they do.
    fn handle_older_term(&mut self, from: NodeId, body: &Body) {
        let response = match body {
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. } => {
                // Only the term of this response matters. Index 0 claims nothing about this
                // member's log.
                Body::AppendAccepted { matched: Index(0) }
            }
            Body::PreVote { .. } => {
                Body::PreVoteAnswer { granted: false, committed: self.committed_position() }
            }
            Body::Vote { .. } => {
                Body::VoteAnswer { granted: false, committed: self.committed_position() }
            }
            _ => return,
        };
        self.outbox.send(from, Some(self.state.term), response);
    }

    /// Dispatches a message of the current term, or one whose term does not matter.
    fn dispatch(&mut self, from: NodeId, term: Term, body: Body) {
        match body {
            Body::Append { previous, entries, commit } => {
                self.receive_entries(from, previous, entries, commit);
            }
            Body::AppendAccepted { matched } => self.receive_append_accepted(from, matched),
            Body::AppendRejected { refused, hint } => {
                self.receive_append_rejected(from, refused, hint)
            }
            Body::Heartbeat { commit, context } => self.receive_heartbeat(from, commit, context),
            Body::HeartbeatAnswer { context } => self.receive_heartbeat_response(from, &context),
            Body::PreVote { last, committed, .. } => {
                self.learn_committed(committed);
                self.receive_pre_vote(from, term, last);
            }
            Body::PreVoteAnswer { granted, committed } => {
                self.learn_committed(committed);
                self.receive_pre_vote_response(from, term, granted);
            }
            Body::Propose { entries } => self.receive_proposals(from, entries),
            Body::ReadIndex { ticket } => self.receive_read_index(from, ticket),
            Body::ReadIndexAnswer { ticket, index } => {
                self.outbox.push(Effect::ReadReady { ticket, index });
            }
            Body::Snapshot { marker } => self.receive_snapshot(from, marker),
            Body::TimeoutNow => self.receive_timeout_now(from),
            Body::TransferLeader { transferee } => self.receive_transfer(from, transferee),
            Body::Vote { last, committed, .. } => {
                self.learn_committed(committed);
                self.receive_vote(from, last);
            }
            Body::VoteAnswer { granted, committed } => {
                self.learn_committed(committed);
                self.receive_vote_response(from, granted);
            }
        }
    }

    fn receive_read_index(&mut self, from: NodeId, ticket: ReadTicket) {
        // The contract allows a forwarded read request to be lost, so a non-leader drops it.
        if self.role.is_leader() {
            self.handle_read_index(ReadIndexRequest { ticket, peer: Some(from) });
        }
    }
}

impl Consensus for Raft {
    fn step(&mut self, now: Time, message: Message) {
        self.advance_clock(now);
        if !is_plausible(&message, self.config.id) {
            return;
        }
        let Message { from, term, body, .. } = message;
        // Forwarded requests carry no term. If one does, the term is ignored.
        let has_no_term = matches!(body, Body::Propose { .. } | Body::ReadIndex { .. });
        let term = match term {
            _ if has_no_term => self.state.term,
            Some(term) => term,
            None => return,
        };
        if term < self.state.term {
            self.handle_older_term(from, &body);
        } else if term == self.state.term || self.handle_newer_term(from, term, &body) {
            self.dispatch(from, term, body);
        }
    }

    fn propose(&mut self, now: Time, commands: Vec<Bytes>) -> Result<(), Refused> {
        self.advance_clock(now);
        let entries = commands.into_iter().map(|data| (EntryKind::Normal, data)).collect();
        self.propose_entries(entries)
    }

    fn propose_change(&mut self, now: Time, kind: EntryKind, data: Bytes) -> Result<(), Refused> {
        self.advance_clock(now);
        self.propose_entries(Vec::from([(kind, data)]))
    }

    fn apply_change(&mut self, now: Time, change: &Change) -> ConfState {
        self.advance_clock(now);
        self.reconfigure(membership::apply_change(&self.conf, change));
        self.conf.clone()
    }

    fn read_index(&mut self, now: Time, ticket: ReadTicket) -> Result<(), Refused> {
        self.advance_clock(now);
        if self.role.is_leader() {
            self.handle_read_index(ReadIndexRequest { ticket, peer: None });
            return Ok(());
        }
        let leader = self.leader.ok_or(Refused::NoLeader)?;
        self.outbox.send(leader, None, Body::ReadIndex { ticket });
        Ok(())
    }

    fn transfer(&mut self, now: Time, to: NodeId) -> Result<(), Refused> {
        self.advance_clock(now);
        self.transfer_leadership(to)
    }

    fn persisted(&mut self, now: Time, ticket: WriteTicket) {
        self.advance_clock(now);
        self.writes.done(ticket);
        self.outbox.release(self.writes.durable());
        self.count_own_vote();
        self.advance_commit();
    }

    fn entries_read(&mut self, now: Time, first: Index, entries: Vec<Entry>) {
        self.advance_clock(now);
        // The log may have changed during the read. `genuine` drops the entries that were trimmed
        // or replaced.
        let still_valid = self.log.still_valid(first, &entries);
        if let Some(effect) = self.apply_progress.read(first, still_valid) {
            self.outbox.push(effect);
        }
        self.send_read_entries(first, &entries);
    }

    fn applied(&mut self, now: Time, index: Index) {
        self.advance_clock(now);
        self.apply_progress.done(index);
        self.unapplied_changes.applied(self.apply_progress.applied());
        self.maybe_leave_joint();
        // A sole voter may have been waiting for a committed configuration change to be applied.
        self.campaign_if_alone();
    }

    fn trimmed(&mut self, marker: &Marker) {
        let index = marker.position.index;
        let handed = self.apply_progress.delivered();
        assert!(index <= handed, "trimmed up to {index}, but delivered only up to {handed}");
        self.log.trim(index);
    }

    fn snapshot_started(&mut self, to: NodeId, marker: &Marker) {
        self.send_snapshot(to, marker);
    }

    fn snapshot_ended(&mut self, now: Time, to: NodeId, arrived: bool) {
        self.advance_clock(now);
        self.pending_io.snapshots.remove(&to);
        if let Some(peer) = self.peer_mut(to) {
            peer.snapshot_ended(arrived);
        }
    }

    fn snapshot_installed(&mut self, now: Time, marker: &Marker) {
        self.advance_clock(now);
        self.finish_snapshot_install(marker);
    }

    fn unreachable(&mut self, peer: NodeId) {
        if let Some(peer) = self.peer_mut(peer) {
            peer.handle_unreachable();
        }
    }

    fn hasten_election(&mut self, now: Time, by: Duration) {
        self.advance_clock(now);
        if self.leader.is_none() {
            // The randomized timeout is one to two times the configured one, so scale the reduction
            // by the same factor.
            let timeout = self.config.election_timeout.as_nanos();
            let reduction = by.as_nanos() * self.timer.timeout.as_nanos() / timeout;
            let reduction = u64::try_from(reduction).map_or(Duration::MAX, Duration::from_nanos);
            self.timer.deadline = self.now.max(self.timer.deadline - reduction);
        }
    }

    fn deadline(&self) -> Option<Time> {
        match &self.role {
            RoleState::Leader(leading) => leading.deadline(self.config.check_quorum),
            _ => quorum::is_voter(&self.conf, self.config.id).then_some(self.timer.deadline),
        }
    }

    fn handle_timeout(&mut self, now: Time) {
        self.advance_clock(now);
        if self.role.is_leader() {
            self.handle_leader_timeout();
        } else if self.deadline().is_some_and(|at| at <= self.now) {
            self.campaign_at_timeout();
        }
    }

    fn poll(&mut self) -> Option<Effect> {
        if self.outbox.is_empty() {
            self.collect_effects();
        }
        self.outbox.pop()
    }

    fn status(&self) -> Status {
        let mut peers = Vec::new();
        let mut transferee = None;
        if let RoleState::Leader(leading) = &self.role {
            transferee = leading.transfer.as_ref().map(|transfer| transfer.to);
            peers.extend(leading.peers.iter().map(|(id, peer)| PeerStatus {
                id: *id,
                matched: peer.matched,
                next: peer.next,
                state: peer.reported_state(),
                active: peer.active,
                learner: !quorum::is_voter(&self.conf, *id),
            }));
        }
        Status {
            id: self.config.id,
            term: self.state.term,
            vote: self.state.vote,
            leader: self.leader,
            role: self.role.kind(),
            commit: self.state.commit,
            applied: self.apply_progress.applied(),
            last: self.log.last(),
            persisted: self.writes.persisted(),
            conf_state: self.conf.clone(),
            transferee,
            peers,
        }
    }

    fn leadership(&self) -> Leadership {
        Leadership { term: self.state.term, leader: self.leader, role: self.role.kind() }
    }

    fn failover_timing(&self) -> Option<FailoverTiming> {
        Some(FailoverTiming::new(self.config.heartbeat, self.config.election_timeout))
    }

    fn forget_leader(&mut self, now: Time) -> bool {
        self.advance_clock(now);
        self.stop_following()
    }

    fn campaign_early(&mut self, now: Time) {
        self.advance_clock(now);
        self.campaign_before_timeout();
    }
}

#[cfg(test)]
mod tests;
