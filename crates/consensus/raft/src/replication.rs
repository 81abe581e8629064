//! How a leader replicates its log to its peers (§3.5).

use alloc::collections::{BTreeSet, btree_map};

use consensus::kit::{Log, fitting};
use consensus::{Body, Effect, Limits};
use units::{Entry, Index, NodeId, Position, Term};

use crate::leading::RoleState;
use crate::outbox::EffectOutbox;
use crate::progress::{Progress, ReplicationState};
use crate::raft::Raft;

type PeerProgressIter<'a> = btree_map::IterMut<'a, NodeId, Progress>;

/// The fields of [`Raft`] that sending entries to a peer needs.
struct AppendSender<'a> {
    term: Term,
    commit: Index,
    log: &'a Log,
    limits: &'a Limits,
    outbox: &'a mut EffectOutbox,
    pending_io: &'a mut PendingReplicationIo,
}

/// Requests to the node that are not answered yet. They belong to the member and not to its term as
/// leader, because answers also arrive after it has stepped down.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingReplicationIo {
    /// The first index of each read of the log for a peer.
    log_reads: BTreeSet<Index>,
    pub(crate) snapshots: BTreeSet<NodeId>,
}

impl Raft {
    /// Sends each peer the entries that it lacks and may receive, and starts a round of reads if a
    /// request waits for one.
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

    /// Sends entries that were read from the log to the peers that wait for them. If there are
    /// none, the log no longer contains them, and the peers need a snapshot.
    pub(crate) fn send_read_entries(&mut self, first: Index, entries: &[Entry]) {
        self.pending_io.log_reads.remove(&first);
        self.with_peers(|peers, sender| {
            let current = sender.log.genuine(first, entries);
            for (id, peer) in peers.filter(|(_, peer)| peer.log_read == Some(first)) {
                peer.log_read = None;
                // If the log was trimmed during the read, the term of the entry before `first` is
                // unknown. The peer could not check whether the entries follow its log.
                if entries.is_empty() || sender.previous(peer).is_none() {
                    sender.request_snapshot(*id, peer);
                } else if peer.next == first && sender.may_send(peer) && !current.is_empty() {
                    sender.send(*id, peer, current.iter());
                }
            }
        });
    }

    fn with_peers(&mut self, act: impl FnOnce(PeerProgressIter<'_>, &mut AppendSender<'_>)) {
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
        act(leading.peers.iter_mut(), &mut sender);
    }

    /// Handles a peer's acknowledgement that its log durably matches up to `matched`.
    pub(crate) fn receive_append_accepted(&mut self, from: NodeId, matched: Index) {
        let last = self.log.last().index;
        let head = self.log.head().index;
        let Some(peer) = self.peer_mut(from) else { return };
        // No peer matches entries that this leader does not have, so the message is invalid.
        if matched > last {
            return;
        }
        peer.active = true;
        if peer.handle_accepted(matched, head) {
            self.advance_commit();
        }
        self.maybe_send_timeout_now(from);
    }

    /// Handles a rejection: the peer does not hold the entry before the sent ones.
    pub(crate) fn receive_append_rejected(&mut self, from: NodeId, refused: Index, hint: Position) {
        let common = self.log.not_above(hint);
        let Some(peer) = self.peer_mut(from) else { return };
        peer.active = true;
        peer.handle_rejected(refused, common.index.min(hint.index));
    }

    /// Handles an answer to a heartbeat. It may confirm a round of reads.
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
        // A successor ignores `TimeoutNow` while it may not campaign, so the leader repeats it.
        self.maybe_send_timeout_now(from);
    }
}

impl AppendSender<'_> {
    fn may_send(&self, peer: &Progress) -> bool {
        match peer.mode {
            ReplicationState::Probe { waiting } => !waiting,
            ReplicationState::Replicate => !peer.inflight.is_full(self.limits),
            ReplicationState::Snapshot(_) | ReplicationState::Installing { .. } => false,
        }
    }

    /// Sends the peer as many entries as it may receive. They come from memory or from the log on
    /// disk. If the log was trimmed, the peer needs a snapshot.
    fn send_entries(&mut self, id: NodeId, peer: &mut Progress) {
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

    /// Sends an empty message if it is useful. It tells the peer the commit index, finds the end of
    /// its log, asks whether it has installed its snapshot, or finds out that all messages in
    /// flight were lost.
    fn maybe_send_empty(&mut self, id: NodeId, peer: &mut Progress) {
        let all_sent = peer.next > self.log.last().index;
        let should_send = match peer.mode {
            ReplicationState::Probe { waiting } => !waiting && all_sent,
            ReplicationState::Replicate => {
                peer.force_send || (all_sent && peer.needs_commit_update(self.commit))
            }
            ReplicationState::Snapshot(_) => false,
            ReplicationState::Installing { waiting, .. } => !waiting,
        };
        if should_send && self.previous(peer).is_none() {
            self.request_snapshot(id, peer);
        } else if should_send {
            self.send(id, peer, [].iter());
        }
    }

    /// The position after which the next message continues, if its term is known.
    fn previous(&self, peer: &Progress) -> Option<Position> {
        let index = peer.next.previous();
        match peer.mode {
            ReplicationState::Installing { at, .. } => Some(at),
            _ => self.log.term(index).map(|term| Position { term, index }),
        }
    }

    fn send<'e>(
        &mut self,
        id: NodeId,
        peer: &mut Progress,
        entries: impl Iterator<Item = &'e Entry>,
    ) {
        let previous =
            self.previous(peer).expect("callers have checked that the previous entry is known");
        let (entries, bytes) = fitting(entries, self.limits.message_bytes_max);
        assert_eq!(previous.index.next(), peer.next, "an append to {id} must start at `next`");
        let commit = self.commit;
        peer.record_sent(entries.len(), bytes, commit);
        self.outbox.send(id, Some(self.term), Body::Append { previous, entries, commit });
    }

    /// Reads entries from the log for the peer. Peers that need the same first entry share one
    /// read.
    fn read_log(&mut self, peer: &mut Progress) {
        let first = peer.next;
        peer.log_read = Some(first);
        if self.pending_io.log_reads.insert(first) {
            let last = self.log.cache_first().previous();
            let bytes_max = self.limits.message_bytes_max;
            self.outbox.push(Effect::ReadLog { first, last, bytes_max });
        }
    }

    /// Requests a snapshot for the peer, because the log does not contain the entries that it
    /// needs. An inactive peer gets none, because it could not receive it.
    fn request_snapshot(&mut self, id: NodeId, peer: &mut Progress) {
        if !peer.active {
            return;
        }
        peer.need_snapshot();
        if self.pending_io.snapshots.insert(id) {
            self.outbox.push(Effect::SnapshotWanted { to: id });
        }
    }
}
