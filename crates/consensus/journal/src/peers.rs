//! The leader's view of its followers, when the log is a journal in an external database: sends
//! them heartbeats and committed entries.
//!
//! The leader never waits for a follower and never retransmits, because a follower reads any
//! missing entries from the journal.
//!
//! A peer is *registered* once it is in the cluster's configuration. A new member already follows
//! the leader before that, so the leader also tracks unregistered peers.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use consensus::kit::fitting;
use consensus::{Body, PeerState, PeerStatus};
use units::{ConfState, Entry, Index, NodeId, Position, Time};

use crate::outbox::JournalOutbox;
use crate::timing::JournalTiming;

/// A leader accepts no further unregistered members once it has this many peers. The leader sends
/// each peer a copy of every batch, so real clusters have far fewer.
const PEERS_MAX: usize = 1024;

/// The members in the configuration, and unregistered members that have recently sent a message.
#[derive(Debug)]
pub(crate) struct FollowerTracker {
    id: NodeId,
    timing: JournalTiming,
    peers: BTreeMap<NodeId, FollowerProgress>,
    heartbeat_at: Time,
}

#[derive(Debug)]
struct FollowerProgress {
    /// The peer's last index, as of its last heartbeat response.
    matched: Index,
    /// When the peer's last message arrived, or when it was added.
    contact_at: Time,
    has_made_contact: bool,
    /// When the peer last acknowledged a heartbeat, or when it was added.
    acked_at: Time,
    ack_state: HeartbeatAckState,
}

/// Whether a peer is acknowledging the leader's heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HeartbeatAckState {
    Acked,
    /// The peer has not acknowledged the last heartbeat yet.
    Pending,
    /// The peer has missed a heartbeat, so it may conclude that the leader is down.
    Missed,
}

impl FollowerTracker {
    /// Creates the tracker for a new leader. The first heartbeat is due immediately.
    pub(crate) fn new(now: Time, id: NodeId, timing: JournalTiming, conf: &ConfState) -> Self {
        let mut tracker = Self { id, timing, peers: BTreeMap::new(), heartbeat_at: now };
        tracker.add_members(now, conf);
        tracker
    }

    /// Adds the members of the configuration.
    pub(crate) fn add_members(&mut self, now: Time, conf: &ConfState) {
        for &id in conf.voters.iter().chain(&conf.learners) {
            if id != self.id {
                self.peers.entry(id).or_insert_with(|| FollowerProgress::new(now));
            }
        }
    }

    /// Records any message from a member. Returns `false` if the member is unknown and the peer
    /// limit is reached.
    pub(crate) fn record_message(&mut self, now: Time, from: NodeId) -> bool {
        if self.peers.len() >= PEERS_MAX && !self.peers.contains_key(&from) {
            return false;
        }
        let peer = self.peers.entry(from).or_insert_with(|| FollowerProgress::new(now));
        peer.contact_at = now;
        peer.has_made_contact = true;
        true
    }

    /// Records a heartbeat response.
    pub(crate) fn record_ack(&mut self, now: Time, from: NodeId, matched: Index) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.matched = peer.matched.max(matched);
            peer.acked_at = now;
            peer.ack_state = HeartbeatAckState::Acked;
        }
    }

    pub(crate) fn mark_unreachable(&mut self, id: NodeId) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.ack_state = HeartbeatAckState::Missed;
        }
    }

    /// Returns whether the leader must write to the journal at every heartbeat, as of time `at`.
    /// This is the case if a peer has recently stopped acknowledging heartbeats. That peer may
    /// consider the leader down, and takes over unless it sees the journal change.
    pub(crate) fn needs_fast_writes(&self, at: Time) -> bool {
        let mut missed =
            self.peers.values().filter(|peer| peer.ack_state == HeartbeatAckState::Missed);
        missed.any(|peer| at < peer.acked_at + self.timing.fast_write_window)
    }

    /// Returns whether all peers have been silent for so long that the leader may be partitioned.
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
            let mut unsent = entries;
            while let Some(first) = unsent.first() {
                let previous = Position { term: first.term, index: first.index.previous() };
                let (entries, _) = fitting(unsent.iter(), bytes_max);
                let commit = unsent[entries.len() - 1].index;
                unsent = &unsent[entries.len()..];
                out.send(*id, Some(previous.term), Body::Append { previous, entries, commit });
            }
        }
    }

    /// Returns the best voter to take over: one that is in contact, preferably has missed no
    /// heartbeat, and has the longest log.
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

/// Sends a heartbeat, as an append without entries. It thus uses the same ordered transport channel
/// as other appends. A heartbeat that overtook them would make the follower think that it had
/// missed entries.
pub(crate) fn send_heartbeat(to: NodeId, last: Position, out: &mut JournalOutbox) {
    let body = Body::Append { previous: last, entries: Vec::new(), commit: last.index };
    out.send(to, Some(last.term), body);
}
