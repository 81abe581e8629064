//! Protects a member from peers whose log history has diverged from its own.
//!
//! Raft assumes that no member loses its log. If one does, its vote can elect a leader that lacks
//! committed entries. There are two defenses: a member that starts with an empty disk follows only
//! [trusted peers](TrustedPeers), and a member that has the committed entries [detects the
//! conflict](find_conflict).

use alloc::collections::BTreeSet;

use consensus::{Body, Message};
use units::{NodeId, Position, Term, injected_bug};

/// The term of the initial entries, which add the bootstrap members.
const BOOTSTRAP_TERM: Term = Term(1);

/// The peers that a newly bootstrapped member may vote for and follow.
///
/// If a peer knows this member from an earlier run, this member has lost its data, and must not
/// take part. So the node's caller adds a peer only after it has checked that this is not the case.
#[derive(Debug, Default)]
pub(crate) struct TrustedPeers(BTreeSet<NodeId>);

impl TrustedPeers {
    pub(crate) fn add(&mut self, peer: NodeId) {
        self.0.insert(peer);
    }

    /// Returns whether the message may be processed. Two kinds of message are accepted even from an
    /// untrusted peer:
    ///
    /// - Vote requests from a candidate that has never had a leader. It cannot know this member
    ///   from an earlier run.
    /// - Responses, because a peer without entries has no member list that could be checked yet.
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
        is_harmless || self.0.contains(&message.from) || injected_bug!(StrangerTrusted)
    }
}

/// Looks for proof that the leader's log lacks the entry at `committed`. Returns the first position
/// in the leader's message that contradicts that entry, given that the terms in a log never
/// decrease. A legitimate leader has all committed entries (Raft dissertation, §3.6.3), so it never
/// sends such a position.
pub(crate) fn find_conflict(committed: Position, message: &Message) -> Option<Position> {
    let conflicts = |position: &Position| {
        position.index <= committed.index && position.term > committed.term
            || position.index >= committed.index && position.term < committed.term
    };
    match &message.body {
        Body::Append { previous, entries, .. } => {
            let overlapping = entries.iter().take_while(|entry| entry.index <= committed.index);
            let overlapping =
                overlapping.map(|entry| Position { term: entry.term, index: entry.index });
            // etcd sends term 0 for an entry that it has trimmed.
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
            let kind = EntryKind::Normal;
            let index = previous.index.next();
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
