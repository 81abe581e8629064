//! Linearizable reads that bypass the log: the read index protocol (§6.4 of the Raft dissertation).
//!
//! The leader records its commit index, confirms that it is still the leader, and then responds
//! with that index. To confirm, it sends a *read round*: heartbeats that carry a round number. Once
//! a quorum has echoed the number, the leader completes every request that arrived before the
//! round. All requests since the last round share the next one.
//!
//! A forwarded request needs no round if the leader and the follower together form a quorum, as
//! they do with three voters. The leader responds only while it is still in its term. The follower
//! ignores the response if it has moved to a later term; every Raft implementation that it may run
//! does this. So if the response is used, neither member had voted in a later term when the read
//! began, and no newer leader can have existed.
//!
//! A leader lease (§6.4.1) is a weaker alternative. After a member has confirmed a round, it
//! ignores candidates for one election timeout. So once a quorum has confirmed a round, the leader
//! can serve reads for that long without another round. This is correct only if no member's clock
//! runs much slower than the others'.
//!
//! The lease starts when the round is sent. A leader gives it up for the rest of its term when it
//! tells another member to campaign. A member that restarts ignores candidates for one election
//! timeout, because it may have confirmed a lease before the restart.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use consensus::{Body, Effect, ReadTicket};
use units::{Index, NodeId, Time, injected_bug};

use crate::leading::RoleState;
use crate::outbox::EffectOutbox;
use crate::quorum;
use crate::raft::Raft;

/// The maximum number of pending requests on a leader. Nodes send few requests, because many reads
/// share one. The limit is reached only if no quorum responds, or if a peer sends too many.
const PENDING_READS_MAX: usize = 65_536;

/// A read index request. `peer` is the member that forwarded it, or `None` if it came from the
/// local node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadIndexRequest {
    pub(crate) ticket: ReadTicket,
    pub(crate) peer: Option<NodeId>,
}

/// A leader's pending read index requests.
///
/// # Invariants
///
/// - The rounds and indexes in `awaiting_round` never decrease. No round there is above `round +
///   1`.
/// - `awaiting_commit` is empty once an entry of the current term is committed.
#[derive(Clone, Debug)]
pub(crate) struct ReadIndexQueue {
    /// Requests received before an entry of the term was committed. Until then the leader does not
    /// know the commit index (§6.4, step 1).
    awaiting_commit: Vec<ReadIndexRequest>,
    /// The requests that wait for confirmation, each with the round that must confirm it and the
    /// commit index at its arrival.
    awaiting_round: VecDeque<(u64, Index, ReadIndexRequest)>,
    /// The newest round that was sent.
    round: u64,
    lease: Option<LeaderLease>,
}

#[derive(Clone, Debug, Default)]
struct LeaderLease {
    /// When each unconfirmed round was sent.
    rounds_sent: VecDeque<(u64, Time)>,
    expires_at: Time,
    is_revoked: bool,
}

impl ReadIndexQueue {
    /// Creates an empty queue. `uses_lease` enables lease-based reads.
    pub(crate) fn new(uses_lease: bool) -> Self {
        let lease = uses_lease.then(LeaderLease::default);
        Self { awaiting_commit: Vec::new(), awaiting_round: VecDeque::new(), round: 0, lease }
    }

    /// Returns whether a request is waiting for a round that has not been sent yet.
    pub(crate) fn needs_round(&self) -> bool {
        self.awaiting_round.back().is_some_and(|(round, ..)| *round > self.round)
    }

    /// Returns the context for the next heartbeats, which is the latest round number. Starts a new
    /// round if a request is waiting for one. With a lease, every heartbeat starts a round.
    pub(crate) fn begin_round(&mut self, now: Time, lease_duration: Duration) -> Bytes {
        if self.needs_round() || self.lease.is_some() {
            self.round += 1;
        }
        if let Some(lease) = &mut self.lease {
            lease.rounds_sent.push_back((self.round, now));
            // Forget rounds that are so old that their lease would already have expired.
            while lease
                .rounds_sent
                .front()
                .is_some_and(|(_, sent_at)| now.since(*sent_at) >= lease_duration)
            {
                lease.rounds_sent.pop_front();
            }
        }
        if self.awaiting_round.is_empty() && self.lease.is_none() {
            return Bytes::new();
        }
        Bytes::copy_from_slice(&self.round.to_le_bytes())
    }

    /// Returns the round in a heartbeat response's context, or `None` if no such round was sent.
    pub(crate) fn parse_round(&self, context: &[u8]) -> Option<u64> {
        let round = u64::from_le_bytes(context.try_into().ok()?);
        (round <= self.round).then_some(round)
    }

    /// Gives up the lease for the rest of the term. A member that was told to campaign gets votes
    /// regardless of the lease.
    pub(crate) fn revoke_lease(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.is_revoked = true;
        }
    }

    /// Expires the lease until a quorum confirms another round. This is needed when the voters
    /// change, because the members that confirmed the lease may not be a quorum of the new voters.
    pub(crate) fn expire_lease(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.expires_at = Time::ZERO;
        }
    }

    /// Reports the local node's requests as lost, when the leader steps down. Requests from peers
    /// are dropped, and their nodes retry them.
    pub(crate) fn report_lost(self, outbox: &mut EffectOutbox) {
        let waiting = self.awaiting_round.into_iter().map(|(_, _, request)| request);
        for request in self.awaiting_commit.into_iter().chain(waiting) {
            if request.peer.is_none() {
                outbox.push(Effect::ReadLost { ticket: request.ticket });
            }
        }
    }

    /// Removes and returns the requests that `round` confirms, each with its read index. Also
    /// extends the lease, if there is one.
    fn take_confirmed(
        &mut self,
        round: u64,
        lease_duration: Duration,
    ) -> Vec<(Index, ReadIndexRequest)> {
        if let Some(lease) = &mut self.lease {
            while lease.rounds_sent.front().is_some_and(|(sent_round, _)| *sent_round <= round) {
                let (_, sent_at) = lease.rounds_sent.pop_front().expect("the queue is not empty");
                // The lease starts when the round was sent. A follower starts ignoring candidates
                // when the round arrives, which is later. So it keeps ignoring them until after the
                // lease has expired.
                lease.expires_at = sent_at + lease_duration;
            }
        }
        let count = self
            .awaiting_round
            .iter()
            .take_while(|(required_round, ..)| *required_round <= round)
            .count();
        self.awaiting_round.drain(..count).map(|(_, index, request)| (index, request)).collect()
    }

    fn is_lease_valid(&self, now: Time) -> bool {
        self.lease.as_ref().is_some_and(|lease| now < lease.expires_at && !lease.is_revoked)
    }
}

impl Raft {
    /// Handles a read index request on the leader.
    pub(crate) fn handle_read_index(&mut self, request: ReadIndexRequest) {
        let RoleState::Leader(leading) = &mut self.role else { return };
        let reads = &mut leading.reads;
        if reads.awaiting_commit.len() + reads.awaiting_round.len() >= PENDING_READS_MAX {
            if request.peer.is_none() {
                self.outbox.push(Effect::ReadLost { ticket: request.ticket });
            }
            return;
        }
        debug_assert!(
            reads.awaiting_round.back().is_none_or(|newest| newest.0 <= reads.round + 1),
            "a read may wait at most for the round after {}",
            reads.round
        );
        let me = self.config.id;
        let commit = self.state.commit;
        if commit < leading.term_start && !injected_bug!(ReadBeforeOpened) {
            reads.awaiting_commit.push(request);
        } else if injected_bug!(StaleRead)
            || reads.is_lease_valid(self.now)
            || quorum::is_quorum(&self.conf, |voter| voter == me || Some(voter) == request.peer)
        {
            self.complete_read(request, commit);
        } else {
            // Wait for the next round. Peers may have confirmed the current one before this request
            // arrived, so it does not prove that this member is still the leader.
            reads.awaiting_round.push_back((reads.round + 1, commit, request));
        }
    }

    /// Completes the requests whose round is confirmed. Called when an entry of the term commits, a
    /// peer confirms a round, or the voters change.
    pub(crate) fn complete_reads(&mut self) {
        let me = self.config.id;
        let lease_duration = self.config.election_timeout;
        let RoleState::Leader(leading) = &mut self.role else { return };
        if self.state.commit < leading.term_start {
            return;
        }
        let awaiting_commit = core::mem::take(&mut leading.reads.awaiting_commit);
        let peers = &leading.peers;
        let confirmed_round = quorum::quorum_value(&self.conf, |voter| {
            if voter == me { u64::MAX } else { peers.get(&voter).map_or(0, |peer| peer.read_round) }
        });
        let ready = leading.reads.take_confirmed(confirmed_round, lease_duration);
        for (index, request) in ready {
            self.complete_read(request, index);
        }
        for request in awaiting_commit {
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
