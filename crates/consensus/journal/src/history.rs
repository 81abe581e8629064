//! Detects data loss in the journal, by comparing each read with what this member knows to be
//! committed.
//!
//! Comparing reigns is enough to compare histories. A member gets a new ID at each start, and
//! acquires a given term at only one log position. So a term and a leader ID identify all entries
//! before that term, much as a term and an index do in Raft's log matching property.

use consensus::Loss;
use journal::Page;
use units::{Index, NodeId, Position, Term, injected_bug};

/// A leader's claim that it has acquired a term, and has committed entries in it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderClaim {
    pub(crate) term: Term,
    pub(crate) leader: NodeId,
    /// The index of the last committed entry, whose term is `term`.
    pub(crate) commit: Index,
}

/// The entries that a member knew to be committed when it requested a read. The read's result is
/// checked against this copy, because the result may predate entries that the member receives
/// later.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownHistory {
    /// The last entry of the local log.
    pub(crate) last: Position,
    /// The term and leader of the newest entry that this member has accepted. They are persisted,
    /// so they survive a restart.
    pub(crate) leader_record: Option<(Term, NodeId)>,
    /// The claim of the newest known leader.
    pub(crate) claim: Option<LeaderClaim>,
}

impl KnownHistory {
    /// Returns the oldest term whose reign the read must return for [`check`](Self::check).
    pub(crate) fn first_term(&self) -> Term {
        let terms = [self.leader_record.map(|(term, _)| term), self.claim.map(|claim| claim.term)];
        terms.into_iter().flatten().fold(self.last.term, Ord::min)
    }

    /// Returns the highest index that is known to be committed.
    pub(crate) fn commit(&self) -> Index {
        self.claim.map_or(self.last.index, |claim| claim.commit.max(self.last.index))
    }

    /// Checks that the history in `page` contains every known entry and leader.
    pub(crate) fn check(&self, page: &Page) -> Result<(), Loss> {
        let known = self.commit();
        let head = page.head;
        if head.last < known {
            return Err(Loss::Tail { known, last: head.last, term: head.term });
        }
        if injected_bug!(HistoryUnchecked) {
            return Ok(());
        }
        let has_recorded_leader =
            self.leader_record.is_none_or(|(term, leader)| has_reign(page, term, leader));
        if !has_recorded_leader || !matches_position(page, self.last) {
            return Err(Loss::History { known: self.last });
        }
        if let Some(LeaderClaim { term, leader, commit }) = self.claim {
            let known = Position { term, index: commit };
            if !has_reign(page, term, leader) || !matches_position(page, known) {
                return Err(Loss::History { known });
            }
        }
        Ok(())
    }
}

/// Returns whether the page records `leader` as the leader of `term`.
pub(crate) fn has_reign(page: &Page, term: Term, leader: NodeId) -> bool {
    page.reigns.iter().any(|reign| (reign.term, reign.leader) == (term, leader))
}

/// Returns whether the page's reigns are consistent with an entry at `position`. The entry's term
/// need not have a reign of its own, because a cluster can be created from a checkpoint, without
/// the earlier reigns.
fn matches_position(page: &Page, position: Position) -> bool {
    let Position { term, index } = position;
    // Reigns up to `term` must start at or before `index`, and later reigns after it.
    term <= page.head.term
        && page.reigns.iter().all(|reign| (reign.term <= term) == (reign.first <= index))
}
