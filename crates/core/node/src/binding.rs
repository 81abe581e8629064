//! Binds forwarded proposals to a term: the leader appends them at most once, and only in that
//! term. A follower can therefore tell when a proposal is lost, and retry it safely
//! (`attempts.rs`).
//!
//! A leader advertises support for this (the *offer*) in its appends and heartbeats. Its followers
//! then put a sequence number on each frame of proposals, and the leader drops duplicates. The
//! table of sequence numbers need not be durable, because a member that restarts never leads the
//! same term again.

use alloc::collections::{BTreeMap, VecDeque};

use consensus::{Consensus, Leadership, ReadTicket, Refused, Role};
use units::{NodeId, Term, Time, injected_bug};

use crate::frame::{self, TermBinding};
use crate::proposals::{FORWARDED_BYTES_MAX, FORWARDED_MAX, ProposalBatch};
use crate::{Effect, Intake, Lane};

/// The maximum number of peer incarnations that a leader tracks in one term. An incarnation is one
/// run of a peer's process. Entries are never evicted, because the leader would then accept
/// duplicate frames from that incarnation.
const INCARNATIONS_MAX: usize = 4096;

/// The follower's side: tracks whether the leader supports bound proposals, and sends them.
#[derive(Debug)]
pub(crate) struct BoundProposalSender {
    id: NodeId,
    incarnation: u64,
    /// The sequence number of the last frame sent.
    sequence: u64,
    /// The highest term whose leader supports bound proposals.
    offered_in: Option<Term>,
}

impl BoundProposalSender {
    /// Creates a sender. `first_read`, the ID of the first read index request, differs for each
    /// start of the process, so it also serves as the incarnation ID.
    pub(crate) fn new(id: NodeId, first_read: ReadTicket) -> Self {
        Self { id, incarnation: first_read.0, sequence: 0, offered_in: None }
    }

    /// Records whether a leader's message contains the offer.
    pub(crate) fn record_offer(&mut self, decoded: &frame::DecodedFrame) {
        let term = decoded.message.term;
        if decoded.offers_binding {
            // A delayed message from an earlier leader must not overwrite a newer leader's offer.
            self.offered_in = self.offered_in.max(term);
        } else if decoded.intake.is_some() && self.offered_in == term {
            self.offered_in = None;
        }
    }

    /// Returns whether the leader of `term` supports bound proposals.
    pub(crate) fn may_bind(&self, term: Term) -> bool {
        self.offered_in == Some(term)
    }

    /// Returns the effect that sends the batch to the leader, bound to `term`. `timeline_tag`
    /// identifies this member's timeline.
    pub(crate) fn forward(
        &mut self,
        leader: NodeId,
        term: Term,
        batch: ProposalBatch,
        timeline_tag: &[u8],
    ) -> Effect {
        self.sequence += 1;
        let binding = TermBinding::new(term, self.incarnation, self.sequence);
        let frame = frame::encode_tagged_bound(
            self.id,
            leader,
            binding,
            batch.into_entries(),
            timeline_tag,
        );
        Effect::Send { to: leader, lane: Lane::Bulk, frame }
    }
}

/// The leader's side: appends the proposals of each bound frame at most once.
#[derive(Debug, Default)]
pub(crate) struct BoundProposalReceiver {
    /// The latest term in which this member was the leader and applied an entry of its own term.
    ready_term: Term,
    /// The term to which the following fields belong.
    term: Term,
    /// The highest accepted sequence number for each peer and incarnation.
    last_sequence: BTreeMap<(NodeId, u64), u64>,
    /// Accepted batches that consensus cannot append yet, in arrival order.
    pending: VecDeque<ProposalBatch>,
    pending_bytes: usize,
}

impl BoundProposalReceiver {
    /// Returns whether this member may advertise bound proposals as the leader of `term`. It may
    /// not once `last_sequence` is full.
    pub(crate) fn can_offer(&self, term: Option<Term>) -> bool {
        term != Some(self.term) || self.last_sequence.len() < INCARNATIONS_MAX
    }

    /// Returns whether the batch is a configuration change that must wait for
    /// [`mark_ready`](Self::mark_ready). Until a new leader has applied the entries of earlier
    /// terms, consensus replaces any change with an empty entry, and the client would get no
    /// response.
    pub(crate) fn must_defer(&self, consensus: &dyn Consensus, batch: &ProposalBatch) -> bool {
        if !matches!(batch, ProposalBatch::Change(_)) {
            return false;
        }
        let status = consensus.status();
        // The backlog is the unapplied entries, except for the empty entry that a new leader
        // appends.
        let has_backlog = status.applied.next() < status.last.index;
        status.role == Role::Leader && status.term != self.ready_term && has_backlog
    }

    /// Records that this member leads `term`, and has applied all entries of earlier terms.
    pub(crate) fn mark_ready(&mut self, term: Term) {
        self.ready_term = term;
    }

    /// Handles the proposals of a bound frame: appends them, queues them until consensus can append
    /// them, or drops them. They are never forwarded, because another leader would append them in a
    /// different term.
    pub(crate) fn receive(
        &mut self,
        now: Time,
        consensus: &mut dyn Consensus,
        (from, binding): (NodeId, TermBinding),
        batch: ProposalBatch,
    ) {
        if !self.try_accept(consensus.leadership(), from, binding) {
            return;
        }
        debug_assert!(
            self.pending_bytes == 0 || !self.pending.is_empty(),
            "the queue is empty, but its size is recorded as {} bytes",
            self.pending_bytes
        );
        let bytes = self.pending_bytes + batch.bytes();
        // If the queue is full, the frame is dropped, as if the network had lost it.
        if self.pending.is_empty()
            || self.pending.len() < FORWARDED_MAX && bytes <= FORWARDED_BYTES_MAX
        {
            self.pending_bytes = bytes;
            self.pending.push_back(batch);
        }
        // The caller has already checked that this frame may enter the log.
        self.append_pending(now, consensus, Intake::Open);
    }

    /// Appends the queued batches. Stops while a leadership transfer is in progress, or at a batch
    /// that must be deferred. Drops the batches if this member is not the leader of their term, and
    /// drops commands while the intake is closed.
    pub(crate) fn append_pending(
        &mut self,
        now: Time,
        consensus: &mut dyn Consensus,
        intake: Intake,
    ) {
        while let Some(batch) = self.pending.front() {
            let Leadership { term, role, .. } = consensus.leadership();
            let is_admitted = intake == Intake::Open || matches!(batch, ProposalBatch::Change(_));
            // Keep a batch that is only temporarily blocked. In all other cases it is removed
            // below, whether it was appended or not. Its sender expects no response, and only
            // watches the committed entries.
            if (term, role) == (self.term, Role::Leader)
                && is_admitted
                && (self.must_defer(&*consensus, batch)
                    || batch.clone().propose(now, consensus) == Err(Refused::Transferring))
            {
                return;
            }
            self.pending_bytes -= batch.bytes();
            self.pending.pop_front();
        }
    }

    /// Returns whether a frame may be appended, and records its sequence number if so. The
    /// transport delivers a peer's proposals in order, so a frame that arrives out of order is
    /// treated as lost.
    fn try_accept(&mut self, leadership: Leadership, from: NodeId, binding: TermBinding) -> bool {
        let is_current = binding.term == leadership.term || injected_bug!(ForwardOutlivesTerm);
        if leadership.role != Role::Leader || !is_current {
            return false;
        }
        if self.term != leadership.term {
            *self = Self { ready_term: self.ready_term, term: leadership.term, ..Self::default() };
        }
        let incarnation = (from, binding.incarnation);
        let is_new = match self.last_sequence.get(&incarnation) {
            Some(highest) => binding.sequence > *highest || injected_bug!(ForwardTakenTwice),
            None => self.last_sequence.len() < INCARNATIONS_MAX,
        };
        if is_new {
            self.last_sequence.insert(incarnation, binding.sequence);
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_with_a_full_table_rejects_new_incarnations_and_withdraws_its_offer() {
        let mut receiver = BoundProposalReceiver::default();
        let accepts = |receiver: &mut BoundProposalReceiver, term, incarnation, sequence| {
            let term = Term(term);
            let leadership = Leadership { term, leader: Some(NodeId(1)), role: Role::Leader };
            receiver.try_accept(
                leadership,
                NodeId(2),
                TermBinding::new(term, incarnation, sequence),
            )
        };
        for incarnation in 0..INCARNATIONS_MAX as u64 {
            assert!(receiver.can_offer(Some(Term(2))) && accepts(&mut receiver, 2, incarnation, 1));
        }
        assert!(!receiver.can_offer(Some(Term(2))) && !accepts(&mut receiver, 2, u64::MAX, 1));
        assert!(!accepts(&mut receiver, 2, 0, 1) && accepts(&mut receiver, 2, 0, 2));
        assert!(receiver.can_offer(Some(Term(3))) && accepts(&mut receiver, 3, u64::MAX, 1));
    }
}
