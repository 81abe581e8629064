//! Binds a forwarded proposal to one term: it is appended at most once, and only in that term.
//!
//! A leader offers this in its appends and heartbeats. Its followers then number their frames. A
//! member never leads a term again after a restart, so a leader's table of these numbers lives as
//! long as it can append in that term.

use alloc::collections::{BTreeMap, VecDeque};

use consensus::{Consensus, Leadership, ReadTicket, Refused, Role};
use units::{NodeId, Term, Time, planted};

use crate::frame::{self, Binding};
use crate::proposals::{FORWARDED_BYTES_MAX, FORWARDED_MAX, Group};
use crate::{Effect, Intake, Lane};

/// The most lives of peers that a leader remembers in a term. Each start of a peer begins a life.
/// None is evicted, because its frames could then be accepted again.
const LIVES_MAX: usize = 4096;

/// The follower's side: knows whether its leader takes bound proposals, and sends them.
#[derive(Debug)]
pub(crate) struct Forwarder {
    id: NodeId,
    life: u64,
    /// The number of the last frame.
    number: u64,
    /// The newest term whose leader takes bound proposals.
    offered: Option<Term>,
}

impl Forwarder {
    /// The first read ticket identifies this life, because no start uses it again.
    pub(crate) fn new(id: NodeId, first_read: ReadTicket) -> Self {
        Self { id, life: first_read.0, number: 0, offered: None }
    }

    /// Records whether a message of a leader contains the offer.
    pub(crate) fn note_offer(&mut self, decoded: &frame::Decoded) {
        let term = decoded.message.term;
        if decoded.offers_binding {
            // A delayed message of an earlier leader must not change what is known of a newer one.
            self.offered = self.offered.max(term);
        } else if decoded.intake.is_some() && self.offered == term {
            self.offered = None;
        }
    }

    /// Whether the leader of the term takes bound proposals.
    pub(crate) fn may_bind(&self, term: Term) -> bool {
        self.offered == Some(term)
    }

    /// The effect that sends the proposals to the leader of the term.
    pub(crate) fn forward(
        &mut self,
        leader: NodeId,
        term: Term,
        group: Group,
        tag: &[u8],
    ) -> Effect {
        self.number += 1;
        let binding = Binding::new(term, self.life, self.number);
        let frame = frame::encode_tagged_bound(self.id, leader, binding, group.into_entries(), tag);
        Effect::Send { to: leader, lane: Lane::Bulk, frame }
    }
}

/// The leader's side: appends each bound frame at most once.
#[derive(Debug, Default)]
pub(crate) struct Acceptor {
    /// The newest term in which this member, as the leader, has applied an entry of that term.
    opened: Term,
    /// The term to which the following fields belong.
    term: Term,
    /// The highest accepted number of each peer and life.
    highest: BTreeMap<(NodeId, u64), u64>,
    /// Accepted frames that consensus cannot append yet, in order of arrival.
    held: VecDeque<Group>,
    held_bytes: usize,
}

impl Acceptor {
    /// Whether this member offers to take bound proposals while it leads the term.
    pub(crate) fn offers(&self, term: Option<Term>) -> bool {
        term != Some(self.term) || self.highest.len() < LIVES_MAX
    }

    /// Whether the group is a configuration change that must wait for [`open`](Self::open).
    /// Consensus replaces a change with an empty entry until a new leader has applied the entries
    /// of earlier terms, and the change's client would wait in vain.
    pub(crate) fn is_early(&self, consensus: &dyn Consensus, group: &Group) -> bool {
        if !matches!(group, Group::Change(_)) {
            return false;
        }
        let status = consensus.status();
        // The entry that opens the term does not count.
        let has_backlog = status.applied.next() < status.last.index;
        status.role == Role::Leader && status.term != self.opened && has_backlog
    }

    /// Records that this member leads the term and has applied all entries of earlier terms.
    pub(crate) fn open(&mut self, term: Term) {
        self.opened = term;
    }

    /// Appends the proposals of a bound frame, holds them until consensus can append them, or drops
    /// them. They are never forwarded.
    pub(crate) fn receive(
        &mut self,
        now: Time,
        consensus: &mut dyn Consensus,
        (from, binding): (NodeId, Binding),
        group: Group,
    ) {
        if !self.accepts(consensus.leadership(), from, binding) {
            return;
        }
        debug_assert!(
            self.held_bytes == 0 || !self.held.is_empty(),
            "an empty queue counts {} bytes",
            self.held_bytes
        );
        let bytes = self.held_bytes + group.bytes();
        // A frame that does not fit is lost, as if the network had lost it.
        if self.held.is_empty() || self.held.len() < FORWARDED_MAX && bytes <= FORWARDED_BYTES_MAX {
            self.held_bytes = bytes;
            self.held.push_back(group);
        }
        // The caller has checked the intake for this frame.
        self.release(now, consensus, Intake::Open);
    }

    /// Appends the held frames, unless a transfer continues or the first of them is early. Drops
    /// them if this member has stopped leading their term.
    pub(crate) fn release(&mut self, now: Time, consensus: &mut dyn Consensus, intake: Intake) {
        while let Some(group) = self.held.front() {
            let Leadership { term, role, .. } = consensus.leadership();
            let may_enter = intake == Intake::Open || matches!(group, Group::Change(_));
            // Other refusals lose the frame, because its sender waits only for the entries.
            if (term, role) == (self.term, Role::Leader)
                && may_enter
                && (self.is_early(&*consensus, group)
                    || group.clone().propose(now, consensus) == Err(Refused::Transferring))
            {
                return;
            }
            self.held_bytes -= group.bytes();
            self.held.pop_front();
        }
    }

    /// Decides whether a frame may be appended, and records its number. A lane keeps the order of
    /// its frames, so one that was overtaken counts as lost.
    fn accepts(&mut self, leadership: Leadership, from: NodeId, binding: Binding) -> bool {
        let is_current = binding.term == leadership.term || planted!(ForwardOutlivesTerm);
        if leadership.role != Role::Leader || !is_current {
            return false;
        }
        if self.term != leadership.term {
            *self = Self { opened: self.opened, term: leadership.term, ..Self::default() };
        }
        let life = (from, binding.life);
        let is_new = match self.highest.get(&life) {
            Some(highest) => binding.number > *highest || planted!(ForwardTakenTwice),
            None => self.highest.len() < LIVES_MAX,
        };
        if is_new {
            self.highest.insert(life, binding.number);
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_with_a_full_table_drops_new_lives_and_withdraws_its_offer() {
        let mut acceptor = Acceptor::default();
        let accepts = |acceptor: &mut Acceptor, term, life, number| {
            let term = Term(term);
            let leadership = Leadership { term, leader: Some(NodeId(1)), role: Role::Leader };
            acceptor.accepts(leadership, NodeId(2), Binding::new(term, life, number))
        };
        for life in 0..LIVES_MAX as u64 {
            assert!(acceptor.offers(Some(Term(2))) && accepts(&mut acceptor, 2, life, 1));
        }
        assert!(!acceptor.offers(Some(Term(2))) && !accepts(&mut acceptor, 2, u64::MAX, 1));
        assert!(!accepts(&mut acceptor, 2, 0, 1) && accepts(&mut acceptor, 2, 0, 2));
        assert!(acceptor.offers(Some(Term(3))) && accepts(&mut acceptor, 3, u64::MAX, 1));
    }
}
