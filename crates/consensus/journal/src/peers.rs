//! The members to which a leader sends committed entries.
//!
//! The leader waits for none of them and repeats nothing, because a follower reads the entries that
//! it lacks from the journal.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use consensus::kit::fitting;
use consensus::{Body, PeerState, PeerStatus};
use units::{ConfState, Entry, Index, NodeId, Position, Time};

use crate::outbox::JournalOutbox;
use crate::timing::JournalTiming;

/// A leader serves no further unregistered member while it has this many peers. Each peer costs it
/// a copy of each batch, so a cluster has far fewer.
const PEERS_MAX: usize = 1024;

/// The registered members, and the others that have sent a message lately.
#[derive(Debug)]
pub(crate) struct FollowerTracker {
    id: NodeId,
    timing: JournalTiming,
    peers: BTreeMap<NodeId, FollowerProgress>,
    heartbeat_at: Time,
}

#[derive(Debug)]
struct FollowerProgress {
    /// The end of its log, as of its last answer.
    matched: Index,
    /// When it was added, or when its last message arrived.
    contact_at: Time,
    has_made_contact: bool,
    /// When it was added, or when it last answered a heartbeat.
    acked_at: Time,
    ack_state: HeartbeatAckState,
}

/// Whether a peer receives the leader's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HeartbeatAckState {
    Acked,
    /// It has not answered the last heartbeat yet.
    Pending,
    /// It has missed a heartbeat, so it may conclude that the leader is down.
    Missed,
}

impl FollowerTracker {
    /// The peers of a new leader. Its first heartbeat is due.
    pub(crate) fn new(now: Time, id: NodeId, timing: JournalTiming, conf: &ConfState) -> Self {
        let mut peers = Self { id, timing, peers: BTreeMap::new(), heartbeat_at: now };
        peers.register(now, conf);
        peers
    }

    /// Adds the members of the configuration.
    pub(crate) fn register(&mut self, now: Time, conf: &ConfState) {
        for &id in conf.voters.iter().chain(&conf.learners) {
            if id != self.id {
                self.peers.entry(id).or_insert_with(|| FollowerProgress::new(now));
            }
        }
    }

    /// Records any message of a member. Returns whether the leader serves that member.
    pub(crate) fn record_message(&mut self, now: Time, from: NodeId) -> bool {
        if self.peers.len() >= PEERS_MAX && !self.peers.contains_key(&from) {
            return false;
        }
        let peer = self.peers.entry(from).or_insert_with(|| FollowerProgress::new(now));
        (peer.contact_at, peer.has_made_contact) = (now, true);
        true
    }

    /// Records the answer to a heartbeat.
    pub(crate) fn record_ack(&mut self, now: Time, from: NodeId, matched: Index) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.matched = peer.matched.max(matched);
            (peer.acked_at, peer.ack_state) = (now, HeartbeatAckState::Acked);
        }
    }

    pub(crate) fn mark_unreachable(&mut self, id: NodeId) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.ack_state = HeartbeatAckState::Missed;
        }
    }

    /// Whether a peer may be about to take over at this time, unless the head changes soon.
    pub(crate) fn needs_fast_writes(&self, at: Time) -> bool {
        let mut missed =
            self.peers.values().filter(|peer| peer.ack_state == HeartbeatAckState::Missed);
        missed.any(|peer| at < peer.acked_at + self.timing.fast_write_window)
    }

    /// Whether the leader has heard no peer for so long that it may be cut off.
    pub(crate) fn are_all_silent(&self, now: Time) -> bool {
        self.peers.values().all(|peer| now >= peer.contact_at + self.timing.isolation_timeout)
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        (!self.peers.is_empty()).then_some(self.heartbeat_at)
    }

    /// Sends heartbeats, and forgets silent members that are not registered.
    pub(crate) fn send_heartbeats(
        &mut self,
        now: Time,
        conf: &ConfState,
        last: Position,
        out: &mut JournalOutbox,
    ) {
        self.heartbeat_at = now + self.timing.heartbeat;
        let window = self.timing.fast_write_window;
        self.peers.retain(|id, peer| conf.contains(*id) || now < peer.contact_at + window);
        for (id, peer) in &mut self.peers {
            peer.ack_state = if peer.ack_state == HeartbeatAckState::Acked {
                HeartbeatAckState::Pending
            } else {
                HeartbeatAckState::Missed
            };
            send_heartbeat(*id, last, out);
        }
    }

    /// Sends committed entries of the leader's term to the peers that are in contact.
    pub(crate) fn send_entries(
        &self,
        now: Time,
        entries: &[Entry],
        bytes_max: usize,
        out: &mut JournalOutbox,
    ) {
        for (id, _) in self.peers.iter().filter(|(_, peer)| self.is_in_contact(now, peer)) {
            let mut rest = entries;
            while let Some(first) = rest.first() {
                let previous = Position { term: first.term, index: first.index.previous() };
                let (entries, _) = fitting(rest.iter(), bytes_max);
                let commit = rest[entries.len() - 1].index;
                rest = &rest[entries.len()..];
                out.send(*id, Some(previous.term), Body::Append { previous, entries, commit });
            }
        }
    }

    /// The voter in contact whose log is longest.
    pub(crate) fn successor(&self, now: Time, conf: &ConfState) -> Option<NodeId> {
        let candidates = self.peers.iter().filter(|(id, _)| conf.voters.contains(id));
        let candidates = candidates.filter(|(_, peer)| self.is_in_contact(now, peer));
        candidates
            .max_by_key(|(_, peer)| (peer.ack_state != HeartbeatAckState::Missed, peer.matched))
            .map(|(id, _)| *id)
    }

    pub(crate) fn status(&self, now: Time, conf: &ConfState, commit: Index) -> Vec<PeerStatus> {
        let status = |(id, peer): (&NodeId, &FollowerProgress)| {
            let active = peer.has_made_contact && self.is_in_contact(now, peer);
            PeerStatus {
                id: *id,
                matched: peer.matched,
                next: commit.next(),
                state: if active { PeerState::Replicate } else { PeerState::Probe },
                active,
                learner: !conf.voters.contains(id),
            }
        };
        self.peers.iter().map(status).collect()
    }

    fn is_in_contact(&self, now: Time, peer: &FollowerProgress) -> bool {
        now < peer.contact_at + self.timing.election
    }
}

impl FollowerProgress {
    fn new(now: Time) -> Self {
        let ack_state = HeartbeatAckState::Acked;
        Self {
            matched: Index(0),
            contact_at: now,
            has_made_contact: false,
            acked_at: now,
            ack_state,
        }
    }
}

/// A heartbeat is an append without entries. It takes their lane, so it cannot overtake them and
/// show a gap that does not exist.
pub(crate) fn send_heartbeat(to: NodeId, last: Position, out: &mut JournalOutbox) {
    let body = Body::Append { previous: last, entries: Vec::new(), commit: last.index };
    out.send(to, Some(last.term), body);
}
