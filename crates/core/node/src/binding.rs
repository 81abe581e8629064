//! Binds a forwarded proposal to one term: it is appended at most once, and only in that term.
//!
//! A leader offers this in its appends and heartbeats. Its followers then number their frames. A
//! member never leads a term again after a restart, so a leader's table of these numbers lives as
//! long as it can append in that term.

use alloc::collections::{BTreeMap, VecDeque};

use consensus::{Consensus, Leadership, ReadTicket, Refused, Role};
use units::{NodeId, Term, Time, planted};

use crate::frame::{self, TermBinding};
use crate::proposals::{FORWARDED_BYTES_MAX, FORWARDED_MAX, ProposalBatch};
use crate::{Effect, Intake, Lane};

/// The most lives of peers that a leader remembers in a term. Each start of a peer begins a life.
/// None is evicted, because its frames could then be accepted again.
const INCARNATIONS_MAX: usize = 4096;

/// The follower's side: knows whether its leader takes bound proposals, and sends them.
#[derive(Debug)]
pub(crate) struct BoundProposalSender {
    id: NodeId,
    incarnation: u64,
    /// The number of the last frame.
    sequence: u64,
    /// The newest term whose leader takes bound proposals.
    offered_in: Option<Term>,
}

impl BoundProposalSender {
    /// The first read ticket identifies this life, because no start uses it again.
    pub(crate) fn new(id: NodeId, first_read: ReadTicket) -> Self {
        Self { id, incarnation: first_read.0, sequence: 0, offered_in: None }
    }

    /// Records whether a message of a leader contains the offer.
    pub(crate) fn note_offer(&mut self, decoded: &frame::DecodedFrame) {
        let term = decoded.message.term;
        if decoded.offers_binding {
            // A delayed message of an earlier leader must not change what is known of a newer one.
            self.offered_in = self.offered_in.max(term);
        } else if decoded.intake.is_some() && self.offered_in == term {
            self.offered_in = None;
        }
    }

    /// Whether the leader of the term takes bound proposals.
    pub(crate) fn may_bind(&self, term: Term) -> bool {
        self.offered_in == Some(term)
    }

    /// The effect that sends the proposals to the leader of the term.
    pub(crate) fn forward(
        &mut self,
        leader: NodeId,
        term: Term,
        batch: ProposalBatch,
        tag: &[u8],
    ) -> Effect {
        self.sequence += 1;
        let binding = TermBinding::new(term, self.incarnation, self.sequence);
        let frame = frame::encode_tagged_bound(self.id, leader, binding, batch.into_entries(), tag);
        Effect::Send { to: leader, lane: Lane::Bulk, frame }
    }
}

/// The leader's side: appends each bound frame at most once.
#[derive(Debug, Default)]
pub(crate) struct BoundProposalReceiver {
    /// The newest term in which this member, as the leader, has applied an entry of that term.
    ready_term: Term,
    /// The term to which the following fields belong.
    term: Term,
    /// The highest accepted number of each peer and life.
    last_sequence: BTreeMap<(NodeId, u64), u64>,
    /// Accepted frames that consensus cannot append yet, in order of arrival.
    pending: VecDeque<ProposalBatch>,
    pending_bytes: usize,
}

impl BoundProposalReceiver {
    /// Whether this member offers to take bound proposals while it leads the term.
    pub(crate) fn can_offer(&self, term: Option<Term>) -> bool {
        term != Some(self.term) || self.last_sequence.len() < INCARNATIONS_MAX
    }

    /// Whether the group is a configuration change that must wait for [`mark_ready`](Self::mark_ready).
    /// Consensus replaces a change with an empty entry until a new leader has applied the entries
    /// of earlier terms, and the change's client would wait in vain.
    pub(crate) fn must_defer(&self, consensus: &dyn Consensus, batch: &ProposalBatch) -> bool {
        if !matches!(batch, ProposalBatch::Change(_)) {
            return false;
        }
        let status = consensus.status();
        // The entry that opens the term does not count.
        let has_backlog = status.applied.next() < status.last.index;
        status.role == Role::Leader && status.term != self.ready_term && has_backlog
    }

    /// Records that this member leads the term and has applied all entries of earlier terms.
    pub(crate) fn mark_ready(&mut self, term: Term) {
        self.ready_term = term;
    }

    /// Appends the proposals of a bound frame, holds them until consensus can append them, or drops
    /// them. They are never forwarded.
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
            "an empty queue counts {} bytes",
            self.pending_bytes
        );
        let bytes = self.pending_bytes + batch.bytes();
        // A frame that does not fit is lost, as if the network had lost it.
        if self.pending.is_empty()
            || self.pending.len() < FORWARDED_MAX && bytes <= FORWARDED_BYTES_MAX
        {
            self.pending_bytes = bytes;
            self.pending.push_back(batch);
        }
        // The caller has checked the intake for this frame.
        self.append_pending(now, consensus, Intake::Open);
    }

    /// Appends the held frames, unless a transfer continues or the first of them is early. Drops
    /// them if this member has stopped leading their term.
    pub(crate) fn append_pending(
        &mut self,
        now: Time,
        consensus: &mut dyn Consensus,
        intake: Intake,
    ) {
        while let Some(batch) = self.pending.front() {
            let Leadership { term, role, .. } = consensus.leadership();
            let is_admitted = intake == Intake::Open || matches!(batch, ProposalBatch::Change(_));
            // Other refusals lose the frame, because its sender waits only for the entries.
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

    /// Decides whether a frame may be appended, and records its number. A lane keeps the order of
    /// its frames, so one that was overtaken counts as lost.
    fn try_accept(&mut self, leadership: Leadership, from: NodeId, binding: TermBinding) -> bool {
        let is_current = binding.term == leadership.term || planted!(ForwardOutlivesTerm);
        if leadership.role != Role::Leader || !is_current {
            return false;
        }
        if self.term != leadership.term {
            *self = Self { ready_term: self.ready_term, term: leadership.term, ..Self::default() };
        }
        let incarnation = (from, binding.incarnation);
        let is_new = match self.last_sequence.get(&incarnation) {
            Some(highest) => binding.sequence > *highest || planted!(ForwardTakenTwice),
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
        let mut acceptor = BoundProposalReceiver::default();
        let accepts = |acceptor: &mut BoundProposalReceiver, term, incarnation, sequence| {
            let term = Term(term);
            let leadership = Leadership { term, leader: Some(NodeId(1)), role: Role::Leader };
            acceptor.try_accept(
                leadership,
                NodeId(2),
                TermBinding::new(term, incarnation, sequence),
            )
        };
        for incarnation in 0..INCARNATIONS_MAX as u64 {
            assert!(acceptor.can_offer(Some(Term(2))) && accepts(&mut acceptor, 2, incarnation, 1));
        }
        assert!(!acceptor.can_offer(Some(Term(2))) && !accepts(&mut acceptor, 2, u64::MAX, 1));
        assert!(!accepts(&mut acceptor, 2, 0, 1) && accepts(&mut acceptor, 2, 0, 2));
        assert!(acceptor.can_offer(Some(Term(3))) && accepts(&mut acceptor, 3, u64::MAX, 1));
    }
}
