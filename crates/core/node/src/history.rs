//! Keeps a member away from the messages of a cluster with another history than its own.
//!
//! Raft assumes that no member forgets its log. If one does, its vote can elect a leader that lacks
//! committed entries. The emptied member then [distrusts](TrustedPeers) that leader, and a member that has
//! those entries [notices](find_conflict) it.

use alloc::collections::BTreeSet;

use consensus::{Body, Message};
use units::{NodeId, Position, Term, planted};

/// The term of the entries that add the founders.
const BOOTSTRAP_TERM: Term = Term(1);

/// The peers that a founder may vote for and follow. The owner checks that they do not know the
/// founder from an earlier run.
#[derive(Debug, Default)]
pub(crate) struct TrustedPeers(BTreeSet<NodeId>);

impl TrustedPeers {
    pub(crate) fn add(&mut self, peer: NodeId) {
        self.0.insert(peer);
    }

    /// A candidate that has never had a leader knows no earlier run, so it needs no check. Nor does
    /// an answer: a peer that has no entries yet could not list any members.
    pub(crate) fn admits(&self, message: &Message) -> bool {
        let is_harmless = match &message.body {
            Body::PreVote { last, .. } | Body::Vote { last, .. } => last.term <= BOOTSTRAP_TERM,
            Body::AppendAccepted { .. }
            | Body::AppendRejected { .. }
            | Body::HeartbeatAnswer { .. }
            | Body::PreVoteAnswer { .. }
            | Body::VoteAnswer { .. } => true,
            _ => false,
        };
        is_harmless || self.0.contains(&message.from) || planted!(StrangerTrusted)
    }
}

/// A position in a current leader's message that a log with the `committed` position cannot have.
/// Such a leader has all committed entries (§3.6.3), and the terms in a log never fall.
pub(crate) fn find_conflict(committed: Position, message: &Message) -> Option<Position> {
    let conflicts = |seen: &Position| {
        seen.index <= committed.index && seen.term > committed.term
            || seen.index >= committed.index && seen.term < committed.term
    };
    match &message.body {
        Body::Append { previous, entries, .. } => {
            let overlapping = entries.iter().take_while(|entry| entry.index <= committed.index);
            let overlapping =
                overlapping.map(|entry| Position { term: entry.term, index: entry.index });
            // etcd names the term 0 for an entry that it has trimmed.
            [*previous]
                .into_iter()
                .filter(|at| at.term > Term(0))
                .chain(overlapping)
                .find(conflicts)
        }
        Body::Snapshot { marker, .. } => Some(marker.position).filter(conflicts),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use bytes::Bytes;
    use units::{Entry, EntryKind, Index};

    use super::*;

    fn at(index: u64, term: u64) -> Position {
        Position { term: Term(term), index: Index(index) }
    }

    #[test]
    fn only_positions_incompatible_with_the_committed_entries_conflict() {
        let conflict = |previous: Position, term: u64| {
            let (kind, index) = (EntryKind::Normal, previous.index.next());
            let entries = vec![Entry { kind, term: Term(term), index, data: Bytes::new() }];
            let body = Body::Append { previous, entries, commit: Index(0) };
            let message = Message { from: NodeId(1), to: NodeId(2), term: Some(Term(9)), body };
            find_conflict(at(100, 3), &message)
        };
        assert_eq!(
            [conflict(at(10, 2), 3), conflict(at(100, 3), 9), conflict(at(200, 9), 9)],
            [None; 3]
        );
        assert_eq!(conflict(at(10, 2), 9), Some(at(11, 9)));
        assert_eq!(conflict(at(100, 2), 9), Some(at(100, 2)));
    }
}
