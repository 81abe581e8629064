//! Detects data loss in the journal (the cluster's log in an external database), by comparing each
//! read with what this member knows to be committed.
//!
//! The journal records each term's leader and first index as a *reign*. A member gets a new ID at
//! each start, and acquires a given term at only one position. So a journal that contains a reign
//! also contains the entries that preceded that reign when it started.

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

/// What a member knew to be committed when it requested a read. Anything that it learns later may
/// be newer than the read's result, so it cannot be checked against it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownHistory {
    /// The last entry of the local log.
    pub(crate) last: Position,
    /// The persisted term and leader of the newest reign from which this member accepted an entry.
    pub(crate) leader_record: Option<(Term, NodeId)>,
    pub(crate) claim: Option<LeaderClaim>,
}

impl KnownHistory {
    /// Returns the first term whose reign [`check`](Self::check) needs.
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
        let (known, head) = (self.commit(), page.head);
        if head.last < known {
            return Err(Loss::Tail { known, last: head.last, term: head.term });
        }
        if injected_bug!(HistoryUnchecked) {
            return Ok(());
        }
        let has_recorded_leader =
            self.leader_record.is_none_or(|(term, leader)| has_reign(page, term, leader));
        if !has_recorded_leader || !has_position(page, self.last) {
            return Err(Loss::History { known: self.last });
        }
        if let Some(LeaderClaim { term, leader, commit }) = self.claim {
            let known = Position { term, index: commit };
            if !has_reign(page, term, leader) || !has_position(page, known) {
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

/// Returns whether the page's reigns agree that the entry at `position.index` has `position.term`.
/// That term need not have a reign of its own, because a cluster can be created from a checkpoint.
fn has_position(page: &Page, position: Position) -> bool {
    let Position { term, index } = position;
    term <= page.head.term
        && page.reigns.iter().all(|reign| (reign.term <= term) == (reign.first <= index))
}
