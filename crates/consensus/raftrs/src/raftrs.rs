//! [`Raftrs`], which wraps raft-rs's `RawNode` and implements the [`Consensus`] trait on top of it.
//! Function names call raft-rs the "library", and each § refers to Ongaro's Raft dissertation.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use consensus::kit::{
    ApplyProgress, Log, Writes, first_state, may_campaign_early, may_forget_leader,
};
use consensus::{
    Body, Change, Config, Consensus, Effect, FailoverTiming, Leadership, Marker, Message,
    PeerState, PeerStatus, ReadPolicy, ReadTicket, Refused, Role, Start, Status, WriteTicket,
};
use raftrs::eraftpb;
use raftrs::{
    INVALID_ID, NO_LIMIT, Progress, ProgressState, ProgressTracker, RaftState, RawNode, StateRole,
};
use units::{ConfState, Entry, EntryKind, HardState, Index, NodeId, Position, Term, Time};

use crate::outbox::RaftrsOutbox;
use crate::proposals::UncommittedProposals;
use crate::reads::PendingReadIndexes;
use crate::snapshots::{PendingSnapshotInstall, SnapshotSendState};
use crate::store::{LogReadRange, RaftrsStorage};
use crate::timer::RaftrsTimers;
use crate::translate::{conf_to_library, entry_from_library, from_library, ticket_from_library};

/// A Raft member that is built on raft-rs's `RawNode`. See the [crate] documentation and
/// [`Consensus`].
///
/// # Invariants
///
/// - `applied <= delivered <= commit <= last`. Entries that are delivered to the state machine are
///   durable on this member.
/// - A message is sent only once the state that it promises is durable. An acknowledgement waits
///   for all entries that it covers, and every other message waits for the newest term and vote.
/// - raft-rs is told that a write is durable only when it really is. It campaigns only while
///   everything is durable.
/// - While a snapshot is being installed, the log does not grow and the member does not campaign.
pub struct Raftrs {
    pub(crate) config: Config,
    /// The latest time that was passed to a call.
    pub(crate) now: Time,
    pub(crate) raw: RawNode<RaftrsStorage>,
    /// Tracks the log writes in flight, and the entries and commit index that are durable.
    pub(crate) writes: Writes,
    /// The ticket and raft-rs `Ready` number of each in-flight write that contains entries.
    ready_numbers: VecDeque<(WriteTicket, u64)>,
    /// The ticket of the newest write that changed the term or vote, and the values that it wrote.
    vote_write: (WriteTicket, (Term, Option<NodeId>)),
    pub(crate) outbox: RaftrsOutbox,
    /// Tracks which entries were delivered to the state machine (`handed`), and which it has
    /// applied.
    pub(crate) apply_progress: ApplyProgress,
    /// The commit index of the on-disk log. It lags behind raft-rs's while a snapshot is being
    /// installed.
    pub(crate) commit: Index,
    pub(crate) pending_install: Option<PendingSnapshotInstall>,
    /// While a snapshot is being installed, the configuration from before it.
    pub(crate) pre_snapshot_tracker: Option<ProgressTracker>,
    /// The peers that need a snapshot or are receiving one.
    pub(crate) outgoing_snapshots: BTreeMap<NodeId, SnapshotSendState>,
    pub(crate) reads: PendingReadIndexes,
    pub(crate) uncommitted: UncommittedProposals,
    pub(crate) timer: RaftrsTimers,
    /// Whether there are new entries or a new commit index to send to the peers.
    pub(crate) needs_broadcast: bool,
    /// The leadership that the last [`Effect::Changed`] reported.
    reported_leadership: Leadership,
}

impl Raftrs {
    /// Creates a member from the stored state of its log and engine. If it is the only voter, it
    /// campaigns immediately.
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
        let initial_state =
            RaftState::new(hard_state_to_library(state), conf_to_library(&start.marker.conf_state));
        let store = RaftrsStorage::new(Log::new(head, start.runs, last), initial_state);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&library_config(&config, start.applied), store, &logger)
            .expect("the configuration is valid, and the in-memory store cannot fail");
        let mut timer = RaftrsTimers::new(now, config.election_timeout, config.seed ^ config.id.0);
        // Before the restart, the member may have confirmed a leader's lease, so it must not vote
        // until that lease has expired.
        if uses_lease_reads {
            timer.record_leader_contact(now);
        }
        let mut raftrs = Self {
            now,
            raw,
            writes: Writes::new(start.hard_state, last.index),
            ready_numbers: VecDeque::new(),
            vote_write: (WriteTicket(0), (start.hard_state.term, start.hard_state.vote)),
            outbox: RaftrsOutbox::new(config.id),
            apply_progress: ApplyProgress::new(start.applied),
            commit: state.commit,
            pending_install: None,
            pre_snapshot_tracker: None,
            outgoing_snapshots: BTreeMap::new(),
            reads: PendingReadIndexes::default(),
            uncommitted: UncommittedProposals::default(),
            timer,
            needs_broadcast: false,
            reported_leadership: Leadership {
                term: state.term,
                leader: None,
                role: Role::Follower,
            },
            config,
        };
        raftrs.sync_election_timer();
        raftrs.campaign_if_alone();
        raftrs
    }

    pub(crate) fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        to_node_id(self.raw.raft.leader_id)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    fn advance_time(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    /// Returns the on-disk log, as it will be once all in-flight appends have finished.
    fn log(&self) -> &Log {
        match &self.pending_install {
            Some(installing) => &installing.old_log,
            None => &self.raw.store().log,
        }
    }

    /// Transfers leadership to `to`, or forwards the request to the leader. A transfer to the
    /// leader itself cancels any transfer in progress.
    pub(crate) fn transfer_leadership(&mut self, to: NodeId) -> Result<(), Refused> {
        if !self.is_leader() {
            let leader = self.leader().ok_or(Refused::NoLeader)?;
            let body = Body::TransferLeader { transferee: to };
            self.outbox.send(leader, Some(self.term()), body);
            return Ok(());
        }
        if to == self.config.id {
            self.raw.raft.abort_leader_transfer();
            return Ok(());
        }
        if self.conf_state().voters.binary_search(&to).is_err() {
            return Err(Refused::BadTransferee);
        }
        self.raw.transfer_leader(to.0);
        Ok(())
    }

    /// Returns whether this member may campaign. It must know the current voters, so it may not
    /// campaign while it installs a snapshot or has a committed but unapplied configuration change.
    /// Its whole state must also be durable, because raft-rs counts the member's own vote
    /// immediately, and assumes that no write is in flight when the member becomes the leader.
    pub(crate) fn may_campaign(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let last = log.last_index();
        let commit = Index(log.committed);
        let is_durable = log.persisted == last && self.writes.persisted().0 == last;
        let knows_voters = !self.raw.store().unapplied.any(self.apply_progress.applied(), commit);
        self.raw.raft.promotable() && !self.is_installing() && is_durable && knows_voters
    }

    fn campaign(&mut self) {
        if self.may_campaign() {
            self.raw.campaign().expect("raft-rs always accepts a campaign request");
        }
    }

    /// Campaigns at once if this member is the only voter, because no other member can lead.
    fn campaign_if_alone(&mut self) {
        let raft = &self.raw.raft;
        let is_leaderless = raft.state == StateRole::Follower && raft.leader_id == INVALID_ID;
        if is_leaderless && raft.prs().is_singleton() {
            self.campaign();
        }
    }

    /// Turns all changes since the last call into effects. This runs only once the previous effects
    /// have been polled, so all inputs since then share one write and one message per peer.
    fn collect_effects(&mut self) {
        self.sync_election_timer();
        self.report_leadership();
        self.submit_queued_reads();
        if std::mem::take(&mut self.needs_broadcast) && self.is_leader() {
            self.raw.raft.bcast_append();
        }
        while self.raw.has_ready() && !self.leads_without_durable_vote() {
            self.take_ready();
        }
        // A sole voter becomes the leader before its vote is durable, and the loop above then takes
        // no `Ready`. So its vote must be written here.
        if let Some(effect) = self.next_log_write() {
            self.outbox.push(effect);
        }
        self.request_snapshots();
        for LogReadRange { first, last, bytes_max } in self.raw.mut_store().take_new_reads() {
            self.outbox.push(Effect::ReadLog { first, last, bytes_max });
        }
        if self.pending_install.is_none() {
            self.deliver_committed();
        }
    }

    /// Restarts this crate's election timer if raft-rs has reset its own. raft-rs counts ticks, so
    /// zero elapsed ticks indicate a reset.
    ///
    /// The tick count is then set to a full timeout. That makes the next reset visible, and also
    /// stops raft-rs from ignoring candidates by its own rules: [`RaftrsTimers`] decides when to
    /// ignore them.
    fn sync_election_timer(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.state != StateRole::Leader && raft.election_elapsed == 0 {
            raft.election_elapsed = raft.election_timeout();
            self.timer.reset_election(self.now);
        }
    }

    /// Queues an [`Effect::Changed`] if the term, leader or role has changed since the last one.
    fn report_leadership(&mut self) {
        let leadership = self.leadership();
        if leadership != self.reported_leadership {
            if leadership.role == Role::Leader {
                self.timer.heartbeat_at = self.now + self.config.heartbeat;
            } else {
                // Keep the unfinished snapshot transfers, because the caller will still report
                // their end with `snapshot_ended`.
                self.outgoing_snapshots
                    .retain(|_, sending| !matches!(sending, SnapshotSendState::Arrived(_)));
            }
            self.reported_leadership = leadership;
            self.outbox.push(Effect::Changed(leadership));
        }
    }

    /// Processes one raft-rs `Ready`. raft-rs continues without waiting for the writes, and is told
    /// later when they are durable.
    fn take_ready(&mut self) {
        let mut ready = self.raw.ready();
        self.start_install(&ready);
        let entries = ready.take_entries();
        let has_entries = !entries.is_empty();
        self.append_to_cache(entries);
        // `send` decides which write each message waits for, so raft-rs's two message lists are
        // merged.
        let mut messages = ready.take_messages();
        messages.append(&mut ready.take_persisted_messages());
        let read_states = ready.take_read_states();
        let ready_number = ready.number();
        self.raw.advance_append_async(ready);
        let effect = self.next_log_write();
        if let Some(Effect::Append { ticket, .. }) = &effect
            && has_entries
        {
            self.ready_numbers.push_back((*ticket, ready_number));
        }
        // Queue the messages before the write, so that network and disk I/O overlap (§10.2.1).
        messages.into_iter().for_each(|message| self.send(message));
        effect.into_iter().for_each(|effect| self.outbox.push(effect));
        for state in read_states {
            if let Some(ticket) = ticket_from_library(&state.request_ctx) {
                self.complete_read(ticket, Index(state.index));
            }
        }
    }

    /// Appends entries to the in-memory log, replacing any existing entries from their first index
    /// on.
    fn append_to_cache(&mut self, entries: Vec<eraftpb::Entry>) {
        let Some(first) = entries.first().map(|entry| Index(entry.index)) else { return };
        let store = self.raw.mut_store();
        if first <= store.log.last().index {
            let last = first.previous();
            assert!(last >= self.commit, "cannot truncate to {last}: {} is committed", self.commit);
            store.log.truncate(last);
            store.unapplied.truncated(last);
            self.writes.truncated(last);
        }
        for entry in entries.into_iter().map(entry_from_library) {
            store.unapplied.pushed(&entry);
            store.log.push(entry);
        }
    }

    /// Returns the next log write, if there is anything to write.
    fn next_log_write(&mut self) -> Option<Effect> {
        if !self.is_installing() {
            self.commit = Index(self.raw.raft.raft_log.committed);
        }
        let raft = &self.raw.raft;
        let state =
            HardState { term: Term(raft.term), vote: to_node_id(raft.vote), commit: self.commit };
        let log = match &self.pending_install {
            Some(installing) => &installing.old_log,
            None => &self.raw.store().log,
        };
        let change = self.raw.store().unapplied.first_after(self.writes.commit());
        let needs_sync = change.is_some_and(|change| change <= self.commit);
        let effect = self.writes.write(&state, log, needs_sync);
        if let Some(Effect::Append { ticket, .. }) = &effect
            && self.vote_write.1 != (state.term, state.vote)
        {
            self.vote_write = (*ticket, (state.term, state.vote));
        }
        effect
    }

    /// Returns the ticket of the write with the newest term and vote, if that write is not durable
    /// yet.
    pub(crate) fn pending_vote_write(&self) -> Option<WriteTicket> {
        let (ticket, _) = self.vote_write;
        (ticket > self.writes.durable()).then_some(ticket)
    }

    /// Returns whether this member is the leader although its own vote is not durable yet. raft-rs
    /// makes the only voter the leader immediately. After a crash, the member would lead the same
    /// term again, so it must not append or send anything in this term yet.
    fn leads_without_durable_vote(&self) -> bool {
        let raft = &self.raw.raft;
        let vote_is_written = self.vote_write.1 == (Term(raft.term), to_node_id(raft.vote));
        self.is_leader() && (!vote_is_written || self.pending_vote_write().is_some())
    }

    /// Sends a message from raft-rs once the state that it promises is durable.
    fn send(&mut self, message: eraftpb::Message) {
        let mut message =
            from_library(message).expect("every message that raft-rs sends has a `Body`");
        self.limit_commit(&mut message.body);
        // An acknowledgement of index 0 covers no entries. It is the response to a message from an
        // older term.
        let is_ack = matches!(message.body, Body::AppendAccepted { matched } if matched > Index(0));
        if is_ack && let Some(installing) = &mut self.pending_install {
            return installing.deferred_acks.push(message);
        }
        let write = if is_ack {
            let raft = &self.raw.raft;
            let state = HardState {
                term: Term(raft.term),
                vote: to_node_id(raft.vote),
                commit: self.commit,
            };
            self.writes.barrier(&state, self.log().last().index)
        } else {
            self.pending_vote_write()
        };
        self.outbox.send_after(write, message);
    }

    /// Caps the commit index in a message at [`Self::safe_commit`].
    fn limit_commit(&self, body: &mut Body) {
        match body {
            Body::Append { commit, .. } | Body::Heartbeat { commit, .. } => {
                *commit = (*commit).min(self.safe_commit());
            }
            Body::PreVote { committed, .. }
            | Body::PreVoteAnswer { committed, .. }
            | Body::Vote { committed, .. }
            | Body::VoteAnswer { committed, .. } => {
                *committed = (*committed).min(self.known_committed());
            }
            _ => {}
        }
    }

    /// Delivers committed entries to the state machine, and trims the entry cache to its limit.
    fn deliver_committed(&mut self) {
        let apply_limit = self.applicable_index();
        let limits = self.config.limits;
        let log = &mut self.raw.mut_store().log;
        while let Some(effect) = self.apply_progress.next(apply_limit, log, limits.apply_bytes_max)
        {
            self.outbox.push(effect);
        }
        log.evict(self.commit.min(self.writes.persisted()), limits.cached_bytes_max);
    }

    /// Returns the index up to which entries may be applied: they are committed, and durable on
    /// this member.
    fn applicable_index(&self) -> Index {
        let persisted = self.writes.persisted().min(Index(self.raw.raft.raft_log.persisted));
        self.safe_commit().min(persisted)
    }

    /// Returns the commit index that this member may act on and announce to its peers. This is
    /// usually the real commit index. But if a configuration change is committed and the durable
    /// commit index does not cover it yet, the result stops just before that change.
    ///
    /// Without this limit, a member could act on the change and then forget in a crash that it is
    /// committed. It would then need votes from members that have left because of this change.
    fn safe_commit(&self) -> Index {
        match self.raw.store().unapplied.first_after(self.writes.commit()) {
            Some(change) => self.commit.min(change.previous()),
            None => self.commit,
        }
    }

    /// Returns the position of the last entry that this member knows to be committed, or index 0 if
    /// that entry's term is unknown.
    pub(crate) fn known_committed(&self) -> Position {
        let index = self.safe_commit();
        self.log().term(index).map_or(Position::default(), |term| Position { term, index })
    }

    /// Handles the leader's heartbeat timer. raft-rs counts ticks, so if the timer fired late, this
    /// also adds the missed ticks.
    fn handle_heartbeat_timeout(&mut self) {
        let delay_ns = self.now.since(self.timer.heartbeat_at).as_nanos();
        let missed_ticks = delay_ns / self.config.heartbeat.as_nanos();
        let raft = &mut self.raw.raft;
        let missed_ticks = usize::try_from(missed_ticks).unwrap_or(raft.election_timeout());
        raft.election_elapsed += missed_ticks.min(raft.election_timeout());
        self.timer.heartbeat_at = self.now + self.config.heartbeat;
        self.raw.tick();
    }

    fn peer_status(&self, id: u64, peer: &Progress, conf: &ConfState) -> PeerStatus {
        let id = NodeId(id);
        let is_voter = |voters: &[NodeId]| voters.binary_search(&id).is_ok();
        let state = match peer.state {
            _ if self.outgoing_snapshots.contains_key(&id) => PeerState::Snapshot,
            ProgressState::Probe => PeerState::Probe,
            ProgressState::Replicate => PeerState::Replicate,
            ProgressState::Snapshot => PeerState::Snapshot,
        };
        PeerStatus {
            id,
            matched: Index(peer.matched),
            next: Index(peer.next_idx),
            state,
            active: peer.recent_active,
            learner: !is_voter(&conf.voters) && !is_voter(&conf.voters_outgoing),
        }
    }
}

impl Consensus for Raftrs {
    fn step(&mut self, now: Time, message: Message) {
        self.advance_time(now);
        self.receive(message);
    }

    fn propose(&mut self, now: Time, commands: Vec<Bytes>) -> Result<(), Refused> {
        self.advance_time(now);
        let entries = commands.into_iter().map(|data| (EntryKind::Normal, data)).collect();
        self.propose_entries(entries)
    }

    fn propose_change(&mut self, now: Time, kind: EntryKind, data: Bytes) -> Result<(), Refused> {
        self.advance_time(now);
        self.propose_entries(Vec::from([(kind, data)]))
    }

    fn apply_change(&mut self, now: Time, change: &Change) -> ConfState {
        self.advance_time(now);
        self.apply_conf_change(change);
        self.conf_state()
    }

    fn read_index(&mut self, now: Time, ticket: ReadTicket) -> Result<(), Refused> {
        self.advance_time(now);
        self.request_read_index(ticket)
    }

    fn transfer(&mut self, now: Time, to: NodeId) -> Result<(), Refused> {
        self.advance_time(now);
        self.transfer_leadership(to)
    }

    fn persisted(&mut self, now: Time, ticket: WriteTicket) {
        self.advance_time(now);
        let old_safe_commit = self.safe_commit();
        self.writes.done(ticket);
        // If the write has raised the commit index that peers may learn, broadcast it.
        self.needs_broadcast |= self.safe_commit() > old_safe_commit;
        let mut newest_ready = None;
        while let Some((_, number)) = self.ready_numbers.pop_front_if(|(write, _)| *write <= ticket)
        {
            newest_ready = Some(number);
        }
        if let Some(number) = newest_ready {
            // To commit these entries, raft-rs would look up the removed leader's own progress, and
            // panic.
            if self.is_removed_leader() {
                self.raw.raft.become_follower(self.raw.raft.term, INVALID_ID);
            }
            self.raw.on_persist_ready(number);
        }
        self.outbox.release(self.writes.durable(), self.term());
        self.campaign_if_alone();
    }

    fn entries_read(&mut self, now: Time, first: Index, entries: Vec<Entry>) {
        self.advance_time(now);
        // `genuine` drops the entries that were trimmed or replaced during the read.
        let still_valid = self.log().still_valid(first, &entries);
        if let Some(effect) = self.apply_progress.read(first, still_valid) {
            self.outbox.push(effect);
        }
        if let Some(context) = self.raw.mut_store().complete_fetch(first, entries) {
            self.raw.on_entries_fetched(context);
        }
    }

    fn applied(&mut self, now: Time, index: Index) {
        self.advance_time(now);
        self.apply_progress.done(index);
        let applied = self.apply_progress.applied();
        self.raw.mut_store().unapplied.applied(applied);
        let last = self.raw.raft.raft_log.last_index();
        if applied.0 > self.raw.raft.raft_log.applied {
            self.raw.advance_apply_to(applied.0);
        }
        // raft-rs may have appended an entry that leaves a joint configuration. On its own, it
        // would not send that entry until the next heartbeat.
        self.needs_broadcast |= self.raw.raft.raft_log.last_index() > last;
        self.campaign_if_alone();
    }

    fn trimmed(&mut self, marker: &Marker) {
        let index = marker.position.index;
        let handed = self.apply_progress.delivered();
        assert!(index <= handed, "trimmed up to {index}, but delivered only up to {handed}");
        self.raw.mut_store().log.trim(index);
    }

    fn snapshot_started(&mut self, to: NodeId, marker: &Marker) {
        self.send_snapshot(to, marker);
    }

    fn snapshot_ended(&mut self, now: Time, to: NodeId, arrived: bool) {
        self.advance_time(now);
        self.end_snapshot(to, arrived);
    }

    fn snapshot_installed(&mut self, now: Time, marker: &Marker) {
        self.advance_time(now);
        self.finish_install(marker);
    }

    fn unreachable(&mut self, peer: NodeId) {
        self.raw.report_unreachable(peer.0);
    }

    fn hasten_election(&mut self, now: Time, by: Duration) {
        self.advance_time(now);
        self.sync_election_timer();
        if self.leader().is_none() {
            self.timer.hasten(self.now, by);
        }
    }

    fn deadline(&self) -> Option<Time> {
        let raft = &self.raw.raft;
        if self.is_leader() {
            let has_no_peers = raft.prs().iter().all(|(id, _)| *id == raft.id);
            (!has_no_peers).then_some(self.timer.heartbeat_at)
        } else {
            raft.promotable().then_some(self.timer.election_at)
        }
    }

    fn handle_timeout(&mut self, now: Time) {
        self.advance_time(now);
        // Messages since the last poll may have changed the role or reset raft-rs's timers, so
        // update the deadline before checking it. A member that has just become the leader has not
        // missed a heartbeat, and one that has just heard from its leader need not campaign.
        self.sync_election_timer();
        self.report_leadership();
        if self.deadline().is_none_or(|at| at > self.now) {
            return;
        }
        if self.is_leader() {
            self.handle_heartbeat_timeout();
        } else {
            // The timer restarts even if this member may not campaign. Otherwise the deadline would
            // stay in the past.
            self.timer.reset_election(self.now);
            self.campaign();
        }
    }

    fn poll(&mut self) -> Option<Effect> {
        if self.outbox.is_empty() {
            self.collect_effects();
        }
        self.outbox.pop()
    }

    fn status(&self) -> Status {
        let raft = &self.raw.raft;
        let conf_state = self.conf_state();
        let mut peers = Vec::new();
        if self.is_leader() {
            let others = raft.prs().iter().filter(|(id, _)| **id != raft.id);
            peers.extend(others.map(|(id, peer)| self.peer_status(*id, peer, &conf_state)));
            peers.sort_unstable_by_key(|peer| peer.id);
        }
        let committed = Index(raft.raft_log.committed);
        Status {
            id: self.config.id,
            term: self.term(),
            vote: to_node_id(raft.vote),
            leader: self.leader(),
            role: to_role(raft.state),
            commit: if self.is_installing() { self.commit } else { committed },
            applied: self.apply_progress.applied(),
            last: self.log().last(),
            persisted: self.writes.persisted(),
            conf_state,
            transferee: raft.lead_transferee.and_then(to_node_id),
            peers,
        }
    }

    fn leadership(&self) -> Leadership {
        Leadership { term: self.term(), leader: self.leader(), role: to_role(self.raw.raft.state) }
    }

    fn failover_timing(&self) -> Option<FailoverTiming> {
        Some(FailoverTiming::new(self.config.heartbeat, self.config.election_timeout))
    }

    fn forget_leader(&mut self, now: Time) -> bool {
        self.advance_time(now);
        let has_leader = self.raw.raft.state == StateRole::Follower && self.leader().is_some();
        if !has_leader || !may_forget_leader(&self.config) {
            return false;
        }
        // Avoid raft-rs's `become_follower`, which would also restart the election timer.
        self.raw.raft.leader_id = INVALID_ID;
        self.timer.ignore_candidates_until = self.now;
        true
    }

    fn campaign_early(&mut self, now: Time) {
        self.advance_time(now);
        // A leader never passes this check. Early campaigns require `check_quorum`, and with that
        // setting a leader always ignores candidates.
        if may_campaign_early(&self.config) && !self.ignores_candidates() {
            self.campaign();
        }
    }
}

/// Builds the raft-rs configuration. Leases are disabled, and so are the limits that raft-rs
/// implements differently from the `Consensus` trait.
fn library_config(config: &Config, applied: Index) -> raftrs::Config {
    let limits = config.limits;
    let messages_in_byte_limit = limits.inflight_bytes_max / limits.message_bytes_max.max(1);
    let election_ticks = config.election_timeout.as_nanos().div_ceil(config.heartbeat.as_nanos());
    raftrs::Config {
        id: config.id.0,
        // raft-rs doubles this value, so the fallback must not overflow when doubled.
        election_tick: usize::try_from(election_ticks).unwrap_or(usize::MAX / 4),
        heartbeat_tick: 1,
        applied: applied.0,
        max_size_per_msg: limits.message_bytes_max as u64,
        max_inflight_msgs: limits.inflight_messages_max.min(messages_in_byte_limit).max(1),
        check_quorum: config.check_quorum,
        pre_vote: config.pre_vote,
        max_uncommitted_size: NO_LIMIT,
        max_committed_size_per_ready: NO_LIMIT,
        ..raftrs::Config::default()
    }
}

fn hard_state_to_library(state: HardState) -> eraftpb::HardState {
    eraftpb::HardState {
        term: state.term.0,
        vote: state.vote.map_or(INVALID_ID, |node| node.0),
        commit: state.commit.0,
        ..eraftpb::HardState::default()
    }
}

fn to_node_id(id: u64) -> Option<NodeId> {
    (id != INVALID_ID).then_some(NodeId(id))
}

fn to_role(state: StateRole) -> Role {
    match state {
        StateRole::Follower => Role::Follower,
        StateRole::PreCandidate => Role::PreCandidate,
        StateRole::Candidate => Role::Candidate,
        StateRole::Leader => Role::Leader,
    }
}
