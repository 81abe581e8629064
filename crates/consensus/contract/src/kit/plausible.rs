//! Sanity checks for incoming Raft messages. They reject messages that no correct member could have
//! sent.

use units::{ConfState, NodeId, Position};

use crate::{Body, Message};

/// The largest term or index that this member accepts. No real cluster reaches it. Rejecting larger
/// values ensures that incrementing a term or an index cannot overflow.
const TERM_OR_INDEX_MAX: u64 = u64::MAX / 2;

/// Returns whether the message is addressed to this member, comes from a different member, and has
/// terms and indexes that are in range and consistent with each other.
#[must_use]
pub fn is_plausible(message: &Message, local_id: NodeId) -> bool {
    let in_range = |position: &Position| {
        position.index.0 <= TERM_OR_INDEX_MAX && position.term.0 <= TERM_OR_INDEX_MAX
    };
    let body_is_valid = match &message.body {
        Body::Append { previous, entries, .. } => {
            let mut preceding = *previous;
            // Check the range first, so that computing the next index cannot overflow.
            let is_contiguous = in_range(previous)
                && entries.iter().all(|entry| {
                    let follows =
                        entry.index == preceding.index.next() && entry.term >= preceding.term;
                    preceding = Position { term: entry.term, index: entry.index };
                    follows
                });
            is_contiguous && message.term.is_some_and(|term| preceding.term <= term)
        }
        Body::AppendRejected { refused, hint } => in_range(hint) && refused.0 <= TERM_OR_INDEX_MAX,
        Body::PreVote { last, committed, .. } | Body::Vote { last, committed, .. } => {
            in_range(last)
                && in_range(committed)
                && committed <= last
                // A campaign starts a new term, so the candidate's log ends in an earlier one.
                && message.term.is_some_and(|term| last.term < term)
        }
        Body::PreVoteAnswer { committed, .. } | Body::VoteAnswer { committed, .. } => {
            in_range(committed) && message.term.is_some_and(|term| committed.term <= term)
        }
        // The marker is the snapshot's metadata: its log position and its configuration.
        Body::Snapshot { marker } => {
            in_range(&marker.position)
                && is_sound(&marker.conf_state)
                && message.term.is_some_and(|term| marker.position.term <= term)
        }
        _ => true,
    };
    message.to == local_id
        && message.from != local_id
        && message.term.is_none_or(|term| term.0 <= TERM_OR_INDEX_MAX)
        && body_is_valid
}

/// Returns whether a received configuration is valid: it has voters, and its ID lists are sorted
/// and free of duplicates.
#[must_use]
pub fn is_sound(conf: &ConfState) -> bool {
    let id_lists = [&conf.voters, &conf.voters_outgoing, &conf.learners, &conf.learners_next];
    !conf.voters.is_empty() && id_lists.iter().all(|ids| ids.is_sorted_by(|a, b| a < b))
}
