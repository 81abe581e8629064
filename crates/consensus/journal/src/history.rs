//! Compares what a member knows to be committed with a page of the journal.
//!
//! A member's ID is new at each start, and it acquires a term at one position only. So a journal
//! that has a reign also has the entries that preceded that reign when it began.

use consensus::Loss;
use journal::Page;
use units::{Index, NodeId, Position, Term, planted};

/// A leader's statement that it has acquired a term, and has committed entries in it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderClaim {
    pub(crate) term: Term,
    pub(crate) leader: NodeId,
    /// The last committed entry. It has this term.
    pub(crate) commit: Index,
}

/// What a member knew when it requested a read. Later knowledge may be newer than the page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownHistory {
    /// The end of the local log.
    pub(crate) last: Position,
    pub(crate) leader_record: Option<(Term, NodeId)>,
    pub(crate) claim: Option<LeaderClaim>,
}

impl KnownHistory {
    /// The term of the first reign that [`check`](Self::check) needs.
    pub(crate) fn first_term(&self) -> Term {
        let terms = [self.leader_record.map(|(term, _)| term), self.claim.map(|claim| claim.term)];
        terms.into_iter().flatten().fold(self.last.term, Ord::min)
    }

    /// The highest index that is known to be committed.
    pub(crate) fn commit(&self) -> Index {
        self.claim.map_or(self.last.index, |claim| claim.commit.max(self.last.index))
    }

    /// Checks that the page's history contains all that is known.
    pub(crate) fn check(&self, page: &Page) -> Result<(), Loss> {
        let (known, head) = (self.commit(), page.head);
        if head.last < known {
            return Err(Loss::Tail { known, last: head.last, term: head.term });
        }
        if planted!(HistoryUnchecked) {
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

/// Whether the page shows that this leader has acquired the term.
pub(crate) fn has_reign(page: &Page, term: Term, leader: NodeId) -> bool {
    page.reigns.iter().any(|reign| (reign.term, reign.leader) == (term, leader))
}

/// Whether the reigns give the entry at this index this term. The term need not have a reign,
/// because a cluster can begin with a checkpoint.
fn has_position(page: &Page, position: Position) -> bool {
    let Position { term, index } = position;
    term <= page.head.term
        && page.reigns.iter().all(|reign| (reign.term <= term) == (reign.first <= index))
}
