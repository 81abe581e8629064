//! The leader's side of log replication (§3.5 of the Raft dissertation). Recent entries come from
//! an in-memory cache, and older ones are read from disk asynchronously.

use alloc::collections::{BTreeSet, btree_map};

use consensus::kit::{Log, fitting};
use consensus::{Body, Effect, Limits};
use units::{Entry, Index, NodeId, Position, Term};

use crate::leading::RoleState;
use crate::outbox::EffectOutbox;
use crate::progress::{PeerProgress, ReplicationState};
use crate::raft::Raft;

type PeerProgressIter<'a> = btree_map::IterMut<'a, NodeId, PeerProgress>;

/// The fields of [`Raft`] that are needed to send appends, borrowed separately from the peers.
struct AppendSender<'a> {
    term: Term,
    commit: Index,
    log: &'a Log,
    limits: &'a Limits,
    outbox: &'a mut EffectOutbox,
    pending_io: &'a mut PendingReplicationIo,
}

/// The log reads and snapshots that were requested for peers and have not completed. They are not
/// part of the leader state, because their results can arrive after the leader has stepped down.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingReplicationIo {
    /// The first index of each pending log read.
    log_reads: BTreeSet<Index>,
    /// The peers for which a snapshot has been requested.
    pub(crate) snapshots: BTreeSet<NodeId>,
}

impl Raft {
    /// Sends each peer the entries that it lacks, as far as flow control allows. Also starts a read
    /// round if a read index request is waiting for one.
    pub(crate) fn replicate(&mut self) {
        let RoleState::Leader(leading) = &self.role else { return };
        if leading.reads.needs_round() {
            self.send_heartbeats();
        }
        self.with_peers(|peers, sender| {
            for (id, peer) in peers {
                sender.send_entries(*id, peer);
            }
        });
    }

    /// Sends entries that were read from the log to the peers that are waiting for them. An empty
    /// result means that the entries were trimmed, so those peers need a snapshot.
    pub(crate) fn send_read_entries(&mut self, first: Index, entries: &[Entry]) {
        self.pending_io.log_reads.remove(&first);
        self.with_peers(|peers, sender| {
            // `genuine` drops the entries that were trimmed or replaced during the read.
            let still_valid = sender.log.still_valid(first, entries);
            for (id, peer) in peers.filter(|(_, peer)| peer.log_read == Some(first)) {
                peer.log_read = None;
                // If the log was trimmed during the read, the term of the entry before `first` is
                // unknown, and the peer could not check that the entries follow its log.
                if entries.is_empty() || sender.previous_position(peer).is_none() {
                    sender.request_snapshot(*id, peer);
                } else if peer.next == first && sender.may_send(peer) && !still_valid.is_empty() {
                    sender.send(*id, peer, still_valid.iter());
                }
            }
        });
    }

    fn with_peers(&mut self, action: impl FnOnce(PeerProgressIter<'_>, &mut AppendSender<'_>)) {
        let commit = self.safe_commit();
        let RoleState::Leader(leading) = &mut self.role else { return };
        let mut sender = AppendSender {
            term: self.state.term,
            commit,
            log: &self.log,
            limits: &self.config.limits,
            outbox: &mut self.outbox,
            pending_io: &mut self.pending_io,
        };
        action(leading.peers.iter_mut(), &mut sender);
    }

    /// Handles a peer's acknowledgement that its log durably matches up to `matched`.
    pub(crate) fn receive_append_accepted(&mut self, from: NodeId, matched: Index) {
        let last = self.log.last().index;
        let head = self.log.head().index;
        let Some(peer) = self.peer_mut(from) else { return };
        // A peer cannot match entries that this leader does not have, so the message is invalid.
        if matched > last {
            return;
        }
        peer.active = true;
        if peer.handle_accepted(matched, head) {
            self.advance_commit();
        }
        self.maybe_send_timeout_now(from);
    }

    /// Handles a rejected append: the peer does not have the entry that precedes the sent ones.
    pub(crate) fn receive_append_rejected(&mut self, from: NodeId, refused: Index, hint: Position) {
        // Find the last position at which the logs may match, like etcd's `findConflictByTerm`.
        let possible_match = self.log.not_above(hint);
        let Some(peer) = self.peer_mut(from) else { return };
        peer.active = true;
        peer.handle_rejected(refused, possible_match.index.min(hint.index));
    }

    /// Handles a heartbeat response, which may confirm a read round.
    pub(crate) fn receive_heartbeat_response(&mut self, from: NodeId, context: &[u8]) {
        let last = self.log.last().index;
        let RoleState::Leader(leading) = &mut self.role else { return };
        let Some(peer) = leading.peers.get_mut(&from) else { return };
        peer.active = true;
        let round = leading.reads.parse_round(context);
        peer.handle_heartbeat_response(last, round);
        if let Some(round) = round {
            peer.read_round = peer.read_round.max(round);
            self.complete_reads();
        }
        // A transferee ignores `TimeoutNow` while it may not campaign, so the leader resends it.
        self.maybe_send_timeout_now(from);
    }
}

impl AppendSender<'_> {
    fn may_send(&self, peer: &PeerProgress) -> bool {
        match peer.state {
            ReplicationState::Probe { waiting } => !waiting,
            ReplicationState::Replicate => !peer.inflight.is_full(self.limits),
            ReplicationState::Snapshot(_) | ReplicationState::Installing { .. } => false,
        }
    }

    /// Sends the peer as many entries as flow control allows, from the cache or from the log on
    /// disk. Requests a snapshot if the entries were trimmed.
    fn send_entries(&mut self, id: NodeId, peer: &mut PeerProgress) {
        while self.may_send(peer) && peer.log_read.is_none() && peer.next <= self.log.last().index {
            if peer.next <= self.log.head().index {
                return self.request_snapshot(id, peer);
            }
            if peer.next < self.log.cache_first() {
                return self.read_log(peer);
            }
            self.send(id, peer, self.log.cached(peer.next, self.log.last().index));
        }
        self.maybe_send_empty(id, peer);
    }

    /// Sends an empty append if it serves a purpose: to announce the commit index, to probe for the
    /// end of the peer's log, to check whether the peer has installed its snapshot, or to detect
    /// that all appends in flight were lost.
    fn maybe_send_empty(&mut self, id: NodeId, peer: &mut PeerProgress) {
        let all_sent = peer.next > self.log.last().index;
        let should_send = match peer.state {
            ReplicationState::Probe { waiting } => !waiting && all_sent,
            ReplicationState::Replicate => {
                peer.force_send || (all_sent && peer.needs_commit_update(self.commit))
            }
            ReplicationState::Snapshot(_) => false,
            ReplicationState::Installing { waiting, .. } => !waiting,
        };
        if should_send && self.previous_position(peer).is_none() {
            self.request_snapshot(id, peer);
        } else if should_send {
            self.send(id, peer, [].iter());
        }
    }

    /// Returns the position that precedes the next append's entries, if its term is known.
    fn previous_position(&self, peer: &PeerProgress) -> Option<Position> {
        let index = peer.next.previous();
        match peer.state {
            ReplicationState::Installing { at, .. } => Some(at),
            _ => self.log.term(index).map(|term| Position { term, index }),
        }
    }

    /// Sends one append, with as many of `entries` as fit in a message.
    fn send<'e>(
        &mut self,
        id: NodeId,
        peer: &mut PeerProgress,
        entries: impl Iterator<Item = &'e Entry>,
    ) {
        let previous = self
            .previous_position(peer)
            .expect("the caller has checked that the previous term is known");
        let (entries, bytes) = fitting(entries, self.limits.message_bytes_max);
        assert_eq!(previous.index.next(), peer.next, "an append to {id} must start at `next`");
        let commit = self.commit;
        peer.record_sent(entries.len(), bytes, commit);
        self.outbox.send(id, Some(self.term), Body::Append { previous, entries, commit });
    }

    /// Reads entries from the log for the peer. Peers that need the same first entry share one
    /// read.
    fn read_log(&mut self, peer: &mut PeerProgress) {
        let first = peer.next;
        peer.log_read = Some(first);
        if self.pending_io.log_reads.insert(first) {
            let last = self.log.cache_first().previous();
            let bytes_max = self.limits.message_bytes_max;
            self.outbox.push(Effect::ReadLog { first, last, bytes_max });
        }
    }

    /// Requests a snapshot for a peer that needs trimmed entries. Does nothing if the peer is
    /// inactive, because it could not receive the snapshot.
    fn request_snapshot(&mut self, id: NodeId, peer: &mut PeerProgress) {
        if !peer.active {
            return;
        }
        peer.need_snapshot();
        if self.pending_io.snapshots.insert(id) {
            self.outbox.push(Effect::SnapshotWanted { to: id });
        }
    }
}
