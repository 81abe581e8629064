//! Linearizable reads without the log (§6.4).
//!
//! A leader records its commit index, makes sure that it still leads, and then answers with this
//! index. To make sure, it sends a round of heartbeats with the round's number. When a quorum has
//! returned the number, the leader answers every request that was received before the round. All
//! requests since the last round share the next one.
//!
//! A forwarded request needs no round if the leader and the follower are a quorum together, as with
//! three voters. The leader is in its term when it answers, and the follower ignores the answer
//! unless it is still in that term or an earlier one. So neither had voted in a later term when the
//! read began, and no later leader existed then. The answer's term is checked by every program.
//!
//! A weaker method is a lease (§6.4.1). A quorum that has answered a round does not elect another
//! leader for an election timeout after the round was sent, so the leader need not ask again before
//! that. This is correct only if no member's clock runs much slower than the others'.
//!
//! The lease starts when the round is sent. A leader gives it up for good when it tells another
//! member to campaign. A member that restarts ignores candidates for an election timeout, because
//! it may have confirmed a lease before.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use consensus::{Body, Effect, ReadTicket};
use units::{Index, NodeId, Time, planted};

use crate::leading::RoleState;
use crate::outbox::EffectOutbox;
use crate::quorum;
use crate::raft::Raft;

/// The number of requests that may wait on a leader. A node sends few requests, because many reads
/// share one. This limit is reached only if no quorum answers or if a peer sends too many.
const WAITING_MAX: usize = 65_536;

/// A read request. `peer` is the member that forwarded it, or `None` if it came from this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadIndexRequest {
    pub(crate) ticket: ReadTicket,
    pub(crate) peer: Option<NodeId>,
}

/// The read requests that a leader has not answered.
///
/// # Invariants
///
/// - Rounds and indexes in `waiting` ascend. No round there is above `round + 1`.
/// - `early` is empty once an entry of the term is committed.
#[derive(Clone, Debug)]
pub(crate) struct ReadIndexQueue {
    /// Requests received before an entry of the term was committed. Until then the leader does not
    /// know the commit index (§6.4, step 1).
    early: Vec<ReadIndexRequest>,
    /// Each request with the round that confirms it and the commit index at its arrival.
    waiting: VecDeque<(u64, Index, ReadIndexRequest)>,
    /// The newest round that was sent.
    round: u64,
    lease: Option<LeaderLease>,
}

#[derive(Clone, Debug, Default)]
struct LeaderLease {
    /// When each unconfirmed round was sent.
    rounds_sent: VecDeque<(u64, Time)>,
    until: Time,
    is_revoked: bool,
}

impl ReadIndexQueue {
    /// No request waits.
    pub(crate) fn new(by_lease: bool) -> Self {
        let lease = by_lease.then(LeaderLease::default);
        Self { early: Vec::new(), waiting: VecDeque::new(), round: 0, lease }
    }

    /// Whether a request waits for a round that was not sent yet.
    pub(crate) fn needs_round(&self) -> bool {
        self.waiting.back().is_some_and(|(round, ..)| *round > self.round)
    }

    /// The context of the next heartbeats: the number of the newest round. Starts a new round if a
    /// request waits for it. With a lease, every heartbeat starts a round.
    pub(crate) fn begin_round(&mut self, now: Time, lease_duration: Duration) -> Bytes {
        if self.needs_round() || self.lease.is_some() {
            self.round += 1;
        }
        if let Some(lease) = &mut self.lease {
            lease.rounds_sent.push_back((self.round, now));
            // If such an old round were confirmed, its lease would already be over.
            while lease.rounds_sent.front().is_some_and(|(_, at)| now.since(*at) >= lease_duration)
            {
                lease.rounds_sent.pop_front();
            }
        }
        if self.waiting.is_empty() && self.lease.is_none() {
            return Bytes::new();
        }
        Bytes::copy_from_slice(&self.round.to_le_bytes())
    }

    /// The round in the context of an answer; `None` if no such round was sent.
    pub(crate) fn parse_round(&self, context: &[u8]) -> Option<u64> {
        let round = u64::from_le_bytes(context.try_into().ok()?);
        (round <= self.round).then_some(round)
    }

    /// Gives up the lease for the rest of the term, because another member was told to campaign and
    /// voters ignore the lease then.
    pub(crate) fn revoke_lease(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.is_revoked = true;
        }
    }

    /// Ends the lease until it is confirmed again, because the voters changed and those that
    /// confirmed it may not be a quorum.
    pub(crate) fn expire_lease(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.until = Time::ZERO;
        }
    }

    /// Reports the requests of this node as lost when the leader steps down. Requests from peers
    /// are dropped; their nodes repeat them.
    pub(crate) fn report_lost(self, outbox: &mut EffectOutbox) {
        let waiting = self.waiting.into_iter().map(|(_, _, request)| request);
        for request in self.early.into_iter().chain(waiting) {
            if request.peer.is_none() {
                outbox.push(Effect::ReadLost { ticket: request.ticket });
            }
        }
    }

    fn take_confirmed(
        &mut self,
        round: u64,
        lease_duration: Duration,
    ) -> Vec<(Index, ReadIndexRequest)> {
        if let Some(lease) = &mut self.lease {
            while lease.rounds_sent.front().is_some_and(|(sent_round, _)| *sent_round <= round) {
                let (_, at) =
                    lease.rounds_sent.pop_front().expect("the loop has checked the front");
                // The lease counts from the sending of the round. Followers ignore candidates from
                // its arrival on, so they do that for longer than the lease lasts.
                lease.until = at + lease_duration;
            }
        }
        let count = self.waiting.iter().take_while(|(needed, ..)| *needed <= round).count();
        self.waiting.drain(..count).map(|(_, index, request)| (index, request)).collect()
    }

    fn is_lease_valid(&self, now: Time) -> bool {
        self.lease.as_ref().is_some_and(|lease| now < lease.until && !lease.is_revoked)
    }
}

impl Raft {
    /// Handles a read request on the leader.
    pub(crate) fn handle_read_index(&mut self, request: ReadIndexRequest) {
        let RoleState::Leader(leading) = &mut self.role else { return };
        let reads = &mut leading.reads;
        if reads.early.len() + reads.waiting.len() >= WAITING_MAX {
            if request.peer.is_none() {
                self.outbox.push(Effect::ReadLost { ticket: request.ticket });
            }
            return;
        }
        debug_assert!(
            reads.waiting.back().is_none_or(|newest| newest.0 <= reads.round + 1),
            "a read waits for a round beyond the one after {}",
            reads.round
        );
        let (me, commit) = (self.config.id, self.state.commit);
        if commit < leading.term_start && !planted!(ReadBeforeOpened) {
            reads.early.push(request);
        } else if planted!(StaleRead)
            || reads.is_lease_valid(self.now)
            || quorum::is_quorum(&self.conf, |voter| voter == me || Some(voter) == request.peer)
        {
            self.complete_read(request, commit);
        } else {
            // Peers may have answered the current round before this request arrived, so it does not
            // prove that this member still leads.
            reads.waiting.push_back((reads.round + 1, commit, request));
        }
    }

    /// Answers the requests that can be answered. Called after an entry of the term was committed,
    /// a peer has confirmed a round, or the voters have changed.
    pub(crate) fn complete_reads(&mut self) {
        let me = self.config.id;
        let lease_duration = self.config.election_timeout;
        let RoleState::Leader(leading) = &mut self.role else { return };
        if self.state.commit < leading.term_start {
            return;
        }
        let early = core::mem::take(&mut leading.reads.early);
        let peers = &leading.peers;
        let confirmed = quorum::quorum_value(&self.conf, |voter| {
            if voter == me { u64::MAX } else { peers.get(&voter).map_or(0, |peer| peer.read_round) }
        });
        let ready = leading.reads.take_confirmed(confirmed, lease_duration);
        for (index, request) in ready {
            self.complete_read(request, index);
        }
        for request in early {
            self.handle_read_index(request);
        }
    }

    fn complete_read(&mut self, request: ReadIndexRequest, index: Index) {
        let ticket = request.ticket;
        match request.peer {
            None => self.outbox.push(Effect::ReadReady { ticket, index }),
            Some(peer) => {
                let body = Body::ReadIndexAnswer { ticket, index };
                self.outbox.send(peer, Some(self.state.term), body);
            }
        }
    }
}
