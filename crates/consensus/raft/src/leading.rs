//! The leader's role: accepting proposals, committing entries, sending heartbeats, and stepping
//! down when it loses its quorum. Each § refers to Ongaro's Raft dissertation.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use consensus::kit::{Log, weight};
use consensus::{Body, ReadPolicy, Refused, Role};
use units::{ConfState, Entry, EntryKind, Index, NodeId, Time, injected_bug};

use crate::election::VoteTally;
use crate::membership;
use crate::progress::PeerProgress;
use crate::quorum;
use crate::raft::Raft;
use crate::reads::ReadIndexQueue;
use crate::transfer::LeaderTransfer;

/// A member's role in its term, with the state that only this role needs.
#[derive(Clone, Debug)]
pub(crate) enum RoleState {
    Follower,
    PreCandidate(VoteTally),
    Candidate(VoteTally),
    Leader(Box<LeaderState>),
}

impl RoleState {
    pub(crate) fn kind(&self) -> Role {
        match self {
            Self::Follower => Role::Follower,
            Self::PreCandidate(_) => Role::PreCandidate,
            Self::Candidate(_) => Role::Candidate,
            Self::Leader(_) => Role::Leader,
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        matches!(self, Self::Leader(_))
    }
}

/// The state of a leader. It is dropped when the leader steps down.
#[derive(Clone, Debug)]
pub(crate) struct LeaderState {
    /// The progress of every other member, learners included.
    pub(crate) peers: BTreeMap<NodeId, PeerProgress>,
    pub(crate) reads: ReadIndexQueue,
    pub(crate) transfer: Option<LeaderTransfer>,
    /// The index of the empty entry that starts the term. Once it is committed, all earlier entries
    /// are committed too (§3.6.2), and the leader knows the true commit index.
    pub(crate) term_start: Index,
    /// A configuration change is accepted only after the entry at this index is applied, so that at
    /// most one change is unapplied.
    pending_conf_index: Index,
    uncommitted_bytes: usize,
    heartbeat_at: Time,
    quorum_check_at: Time,
}

impl LeaderState {
    /// Returns when the leader must act next, or `None` if it has no peers.
    pub(crate) fn deadline(&self, check_quorum: bool) -> Option<Time> {
        if self.peers.is_empty() {
            return None;
        }
        let quorum_check_at = check_quorum.then_some(self.quorum_check_at);
        let transfer_deadline = self.transfer.as_ref().map(|transfer| transfer.deadline);
        [Some(self.heartbeat_at), quorum_check_at, transfer_deadline].into_iter().flatten().min()
    }

    /// Subtracts the newly committed entries of this term from `uncommitted_bytes`.
    pub(crate) fn release_committed(&mut self, log: &Log, first: Index, last: Index) {
        let first = first.max(self.term_start);
        if first <= last {
            // These entries are still cached, because only committed entries are evicted.
            self.uncommitted_bytes -= log.cached(first, last).map(weight).sum::<usize>();
        }
    }
}

impl Raft {
    pub(crate) fn peer_mut(&mut self, id: NodeId) -> Option<&mut PeerProgress> {
        match &mut self.role {
            RoleState::Leader(leading) => leading.peers.get_mut(&id),
            _ => None,
        }
    }

    /// Becomes the leader after winning an election (§3.4). The term starts with an empty entry,
    /// because a leader cannot commit entries from older terms by counting their replicas (§3.6.2).
    pub(crate) fn become_leader(&mut self) {
        let last = self.log.last().index;
        let me = self.config.id;
        let others = membership::members(&self.conf).into_iter().filter(|id| *id != me);
        let peers = others.map(|id| (id, PeerProgress::new(last.next(), false))).collect();
        self.randomize_election_timeout();
        self.leader = Some(me);
        self.role = RoleState::Leader(Box::new(LeaderState {
            peers,
            reads: ReadIndexQueue::new(self.config.reads == ReadPolicy::Lease),
            transfer: None,
            term_start: last.next(),
            // Any entry from an earlier term may be an unapplied configuration change. As in etcd,
            // the leader waits until all of them are applied, instead of searching its log.
            pending_conf_index: last,
            uncommitted_bytes: 0,
            heartbeat_at: self.now + self.config.heartbeat,
            quorum_check_at: self.now + self.config.election_timeout,
        }));
        self.append(EntryKind::Normal, Bytes::new());
    }

    /// Appends proposals if this member leads. Otherwise forwards them to the leader.
    pub(crate) fn propose_entries(
        &mut self,
        entries: Vec<(EntryKind, Bytes)>,
    ) -> Result<(), Refused> {
        let RoleState::Leader(leading) = &self.role else {
            let leader = self.leader.ok_or(Refused::NoLeader)?;
            self.outbox.send(leader, None, Body::Propose { entries });
            return Ok(());
        };
        let uncommitted_max = self.config.limits.uncommitted_bytes_max;
        let bytes: usize = entries.iter().map(|(_, data)| size_of::<Entry>() + data.len()).sum();
        if !self.conf.contains(self.config.id) {
            return Err(Refused::Removed);
        }
        if leading.transfer.is_some() {
            return Err(Refused::Transferring);
        }
        if leading.uncommitted_bytes > 0 && leading.uncommitted_bytes + bytes > uncommitted_max {
            return Err(Refused::TooMuchUncommitted);
        }
        // Followers can commit entries without the leader's disk, but entries stay in memory until
        // they are durable here. So a slow local disk needs its own backpressure.
        let memory_max = uncommitted_max.saturating_add(self.config.limits.cached_bytes_max);
        if self.writes.persisted() < self.state.commit && self.log.cached_bytes() > memory_max {
            return Err(Refused::TooMuchUncommitted);
        }
        for (kind, data) in entries {
            // As in etcd, an empty entry replaces a configuration change that cannot be accepted.
            if kind != EntryKind::Normal && !self.may_change(kind, &data) {
                self.append(EntryKind::Normal, Bytes::new());
            } else {
                self.append(kind, data);
            }
        }
        Ok(())
    }

    /// Handles forwarded proposals. Proposals that cannot be accepted are dropped, as in etcd.
    pub(crate) fn receive_proposals(&mut self, from: NodeId, entries: Vec<(EntryKind, Bytes)>) {
        // A proposal from this member's own leader would only be forwarded back to it, in a loop.
        if !entries.is_empty() && self.leader.is_some_and(|leader| leader != from) {
            self.propose_entries(entries).ok();
        }
    }

    /// Returns whether the leader may append this configuration change. The previous change must
    /// have been applied.
    ///
    /// A joint configuration accepts only a change without steps, which leaves the joint
    /// configuration. A simple configuration accepts only a change with steps.
    ///
    /// This crate cannot decode the change, so the check is approximate: it assumes that only a
    /// `ConfChangeV2` with no data has no steps. If an invalid change passes, all members ignore it
    /// when they apply it; see [`membership::apply_change`].
    fn may_change(&self, kind: EntryKind, data: &Bytes) -> bool {
        let RoleState::Leader(leading) = &self.role else { return false };
        let leaves_joint = kind == EntryKind::ConfChangeV2 && data.is_empty();
        let is_valid_kind =
            if self.conf.is_joint() { kind != EntryKind::ConfChange } else { !leaves_joint };
        let is_applied = leading.pending_conf_index <= self.apply_progress.applied();
        is_valid_kind && (is_applied || injected_bug!(TwoChangesAtOnce))
    }

    /// Appends an entry in this leader's term.
    fn append(&mut self, kind: EntryKind, data: Bytes) {
        let RoleState::Leader(leading) = &mut self.role else {
            unreachable!("only a leader creates new entries")
        };
        let index = self.log.last().index.next();
        let entry = Entry { kind, term: self.state.term, index, data };
        if kind != EntryKind::Normal {
            leading.pending_conf_index = index;
        }
        leading.uncommitted_bytes += weight(&entry);
        self.push_entry(entry);
    }

    /// Commits the entries that are durable on a quorum, if the last of them is from this term
    /// (§3.6.2).
    pub(crate) fn advance_commit(&mut self) {
        let RoleState::Leader(leading) = &self.role else { return };
        // The log is written while the entries are sent (§10.2.1), so the leader counts its own
        // entries only once they are durable.
        let own_matched = if injected_bug!(OwnBeforeSync) {
            self.log.last().index
        } else {
            self.writes.persisted()
        };
        let conf = if injected_bug!(LearnerCounted) {
            &membership::with_learners_as_voters(&self.conf)
        } else {
            &self.conf
        };
        let quorum_index = quorum::quorum_value(conf, |voter| {
            let matched = leading.peers.get(&voter).map_or(Index(0), |peer| peer.matched);
            if voter == self.config.id { own_matched.0 } else { matched.0 }
        });
        let is_current_term = self.log.term(Index(quorum_index)) == Some(self.state.term);
        if (is_current_term || injected_bug!(CommitOfOldTerm))
            && Index(quorum_index) > self.state.commit
        {
            self.commit_to(Index(quorum_index));
            self.complete_reads();
        }
    }

    /// Handles a leader's expired timers: transfer, quorum check and heartbeat.
    pub(crate) fn handle_leader_timeout(&mut self) {
        let now = self.now;
        let RoleState::Leader(leading) = &mut self.role else { return };
        leading.transfer.take_if(|transfer| transfer.deadline <= now);
        if leading.quorum_check_at <= now {
            leading.quorum_check_at = now + self.config.election_timeout;
            if self.config.check_quorum && !self.check_quorum_active() {
                return self.become_follower(self.state.term, None);
            }
        }
        let RoleState::Leader(leading) = &mut self.role else { return };
        if leading.heartbeat_at <= now {
            leading.heartbeat_at = now + self.config.heartbeat;
            for peer in leading.peers.values_mut() {
                peer.read_round_retried_probe = false;
                peer.read_round_forced_send = false;
            }
            self.send_heartbeats();
        }
    }

    /// Returns whether the leader has heard from a quorum since the last check (§6.2), and starts
    /// the next period. A partitioned leader steps down, so that its clients move to other members.
    fn check_quorum_active(&mut self) -> bool {
        let me = self.config.id;
        let RoleState::Leader(leading) = &mut self.role else { return false };
        let peers = &mut leading.peers;
        let is_active = quorum::is_quorum(&self.conf, |voter| {
            voter == me || peers.get(&voter).is_some_and(|peer| peer.active)
        });
        for peer in peers.values_mut() {
            peer.active = false;
        }
        is_active
    }

    /// Sends a heartbeat to every peer. It carries the commit index, capped at the peer's match
    /// index. It also carries the number of the latest read round, which peers echo to confirm
    /// linearizable reads (see `reads.rs`).
    pub(crate) fn send_heartbeats(&mut self) {
        let safe_commit = self.safe_commit();
        let RoleState::Leader(leading) = &mut self.role else { return };
        let term = Some(self.state.term);
        let context = leading.reads.begin_round(self.now, self.config.election_timeout);
        for (id, peer) in &mut leading.peers {
            // A follower commits this index without comparing entries, and its log may differ from
            // the leader's after `matched`.
            let commit = safe_commit.min(peer.matched);
            peer.commit_sent = peer.commit_sent.max(commit);
            self.outbox.send(*id, term, Body::Heartbeat { commit, context: context.clone() });
        }
    }

    /// Switches to a new configuration.
    pub(crate) fn reconfigure(&mut self, conf: ConfState) {
        let me = self.config.id;
        let was_voter = quorum::is_voter(&self.conf, me);
        self.conf = conf;
        let is_voter = quorum::is_voter(&self.conf, me);
        let RoleState::Leader(leading) = &mut self.role else {
            return match (was_voter, is_voter) {
                // A learner's election timer may have expired long ago, so the new voter would
                // campaign immediately.
                (false, true) => self.randomize_election_timeout(),
                // A candidate that is no longer a voter must end its campaign.
                (true, false) => self.become_follower(self.state.term, self.leader),
                _ => {}
            };
        };
        // A removed leader keeps leading until its node stops, so that the other members learn that
        // the removal is committed. A leader that was demoted to a learner is not stopped, so it
        // must step down (§4.2.2).
        if !is_voter && self.conf.contains(me) {
            return self.become_follower(self.state.term, None);
        }
        let members = membership::members(&self.conf);
        leading.peers.retain(|id, _| members.binary_search(id).is_ok());
        for id in members.into_iter().filter(|id| *id != me) {
            let last = self.log.last().index;
            // A new peer counts as active until the next quorum check, because it has had no time
            // to respond.
            leading.peers.entry(id).or_insert_with(|| PeerProgress::new(last, true));
        }
        let conf = &self.conf;
        leading.transfer.take_if(|transfer| conf.voters.binary_search(&transfer.to).is_err());
        leading.reads.expire_lease();
        // The new quorum may be smaller, and may already have stored more entries or confirmed more
        // reads. Check that now, because no further message may arrive to trigger the checks.
        self.advance_commit();
        self.complete_reads();
    }

    /// Appends the entry that leaves a joint configuration (§4.3), if that configuration has
    /// `auto_leave` set and has been applied.
    pub(crate) fn maybe_leave_joint(&mut self) {
        let RoleState::Leader(leading) = &self.role else { return };
        let is_applied = leading.pending_conf_index <= self.apply_progress.applied();
        // `append` sets `pending_conf_index`, so this entry is appended only once.
        if self.conf.is_joint() && self.conf.auto_leave && is_applied {
            self.append(EntryKind::ConfChangeV2, Bytes::new());
        }
    }
}
