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
use crate::outbox::Outbox;
use crate::quorum;
use crate::raft::Raft;

/// The number of requests that may wait on a leader. A node sends few requests, because many reads
/// share one. This limit is reached only if no quorum answers or if a peer sends too many.
const WAITING_MAX: usize = 65_536;

/// A read request. `peer` is the member that forwarded it, or `None` if it came from this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingRead {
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
pub(crate) struct Reads {
    /// Requests received before an entry of the term was committed. Until then the leader does not
    /// know the commit index (§6.4, step 1).
    early: Vec<PendingRead>,
    /// Each request with the round that confirms it and the commit index at its arrival.
    waiting: VecDeque<(u64, Index, PendingRead)>,
    /// The newest round that was sent.
    round: u64,
    lease: Option<Lease>,
}

#[derive(Clone, Debug, Default)]
struct Lease {
    /// When each unconfirmed round was sent.
    begun: VecDeque<(u64, Time)>,
    until: Time,
    void: bool,
}

impl Reads {
    /// No request waits.
    pub(crate) fn new(by_lease: bool) -> Self {
        let lease = by_lease.then(Lease::default);
        Self { early: Vec::new(), waiting: VecDeque::new(), round: 0, lease }
    }

    /// Whether a request waits for a round that was not sent yet.
    pub(crate) fn wants_round(&self) -> bool {
        self.waiting.back().is_some_and(|(round, ..)| *round > self.round)
    }

    /// The context of the next heartbeats: the number of the newest round. Starts a new round if a
    /// request waits for it. With a lease, every heartbeat starts a round.
    pub(crate) fn begin_round(&mut self, now: Time, span: Duration) -> Bytes {
        if self.wants_round() || self.lease.is_some() {
            self.round += 1;
        }
        if let Some(lease) = &mut self.lease {
            lease.begun.push_back((self.round, now));
            // If such an old round were confirmed, its lease would already be over.
            while lease.begun.front().is_some_and(|(_, at)| now.since(*at) >= span) {
                lease.begun.pop_front();
            }
        }
        if self.waiting.is_empty() && self.lease.is_none() {
            return Bytes::new();
        }
        Bytes::copy_from_slice(&self.round.to_le_bytes())
    }

    /// The round in the context of an answer; `None` if no such round was sent.
    pub(crate) fn echoed(&self, context: &[u8]) -> Option<u64> {
        let round = u64::from_le_bytes(context.try_into().ok()?);
        (round <= self.round).then_some(round)
    }

    /// Gives up the lease for the rest of the term, because another member was told to campaign and
    /// voters ignore the lease then.
    pub(crate) fn forfeit_lease(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.void = true;
        }
    }

    /// Ends the lease until it is confirmed again, because the voters changed and those that
    /// confirmed it may not be a quorum.
    pub(crate) fn doubt_lease(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.until = Time::ZERO;
        }
    }

    /// Reports the requests of this node as lost when the leader steps down. Requests from peers
    /// are dropped; their nodes repeat them.
    pub(crate) fn lost(self, outbox: &mut Outbox) {
        let waiting = self.waiting.into_iter().map(|(_, _, question)| question);
        for question in self.early.into_iter().chain(waiting) {
            if question.peer.is_none() {
                outbox.push(Effect::ReadLost { ticket: question.ticket });
            }
        }
    }

    fn confirmed(&mut self, round: u64, span: Duration) -> Vec<(Index, PendingRead)> {
        if let Some(lease) = &mut self.lease {
            while lease.begun.front().is_some_and(|(begun, _)| *begun <= round) {
                let (_, at) = lease.begun.pop_front().expect("the loop has checked the front");
                // The lease counts from the sending of the round. Followers ignore candidates from
                // its arrival on, so they do that for longer than the lease lasts.
                lease.until = at + span;
            }
        }
        let count = self.waiting.iter().take_while(|(wanted, ..)| *wanted <= round).count();
        self.waiting.drain(..count).map(|(_, index, question)| (index, question)).collect()
    }

    fn lease_holds(&self, now: Time) -> bool {
        self.lease.as_ref().is_some_and(|lease| now < lease.until && !lease.void)
    }
}

impl Raft {
    /// Handles a read request on the leader.
    pub(crate) fn ask(&mut self, question: PendingRead) {
        let RoleState::Leader(leading) = &mut self.role else { return };
        let reads = &mut leading.reads;
        if reads.early.len() + reads.waiting.len() >= WAITING_MAX {
            if question.peer.is_none() {
                self.outbox.push(Effect::ReadLost { ticket: question.ticket });
            }
            return;
        }
        debug_assert!(
            reads.waiting.back().is_none_or(|newest| newest.0 <= reads.round + 1),
            "a read waits for a round beyond the one after {}",
            reads.round
        );
        let (me, commit) = (self.config.id, self.state.commit);
        if commit < leading.opened && !planted!(ReadBeforeOpened) {
            reads.early.push(question);
        } else if planted!(StaleRead)
            || reads.lease_holds(self.now)
            || quorum::holds(&self.conf, |voter| voter == me || Some(voter) == question.peer)
        {
            self.answer(question, commit);
        } else {
            // Peers may have answered the current round before this request arrived, so it does not
            // prove that this member still leads.
            reads.waiting.push_back((reads.round + 1, commit, question));
        }
    }

    /// Answers the requests that can be answered. Called after an entry of the term was committed,
    /// a peer has confirmed a round, or the voters have changed.
    pub(crate) fn answer_reads(&mut self) {
        let me = self.config.id;
        let span = self.config.election_timeout;
        let RoleState::Leader(leading) = &mut self.role else { return };
        if self.state.commit < leading.opened {
            return;
        }
        let early = core::mem::take(&mut leading.reads.early);
        let peers = &leading.peers;
        let confirmed = quorum::reached(&self.conf, |voter| {
            if voter == me { u64::MAX } else { peers.get(&voter).map_or(0, |peer| peer.round) }
        });
        let answered = leading.reads.confirmed(confirmed, span);
        for (index, question) in answered {
            self.answer(question, index);
        }
        for question in early {
            self.ask(question);
        }
    }

    fn answer(&mut self, question: PendingRead, index: Index) {
        let ticket = question.ticket;
        match question.peer {
            None => self.outbox.push(Effect::ReadReady { ticket, index }),
            Some(peer) => {
                let body = Body::ReadIndexAnswer { ticket, index };
                self.outbox.send(peer, Some(self.state.term), body);
            }
        }
    }
}
