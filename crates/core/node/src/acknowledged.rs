//! Detects that this member has lost log entries that it once acknowledged.
//!
//! That happens if a member starts from an old copy of its data, or with none. Raft is then unsafe:
//! the member may vote twice in a term, or vote for a candidate that lacks committed entries.

use consensus::{Body, Message, Status};
use units::{Index, Position};

/// An upper bound on the log entries that this member may have acknowledged. It consists of a
/// leader's term and an index in that leader's log.
#[derive(Debug)]
pub(crate) struct AckWatermark {
    /// The bound for acknowledgements sent before this process started.
    before_start: Position,
    /// The highest acknowledgement that this process has sent.
    since_start: Position,
}

impl AckWatermark {
    /// Derives the bound from the state on disk. A member sends an acknowledgement only after the
    /// term and the entries are durable. So the stored term and the last log index bound all
    /// acknowledgements from earlier runs.
    pub(crate) fn at_startup(status: &Status) -> Self {
        let before_start = Position { term: status.term, index: status.last.index };
        Self { before_start, since_start: Position::default() }
    }

    /// Updates the bound for an outgoing message.
    pub(crate) fn record_sent(&mut self, message: &Message) {
        match (&message.body, message.term) {
            (Body::AppendAccepted { matched }, Some(term)) => {
                self.since_start = self.since_start.max(Position { term, index: *matched });
            }
            // The log lacks the leader's entry at this index, so this member cannot have
            // acknowledged that entry, even if its log is long enough.
            (Body::AppendRejected { refused, .. }, Some(term))
                if term == self.before_start.term =>
            {
                let index = Index(refused.0.saturating_sub(1));
                self.before_start = self.before_start.min(Position { term, index });
            }
            _ => {}
        }
    }

    /// Checks a heartbeat for proof that this member has lost entries, and returns its commit index
    /// if so.
    ///
    /// A leader never sends a heartbeat whose commit index is higher than what the receiver has
    /// acknowledged in that term. So a commit index above the bound proves that acknowledged
    /// entries are missing.
    pub(crate) fn find_lost_ack(&self, message: &Message) -> Option<Index> {
        let (Body::Heartbeat { commit, .. }, Some(term)) = (&message.body, message.term) else {
            return None;
        };
        let watermark = self.before_start.max(self.since_start);
        (*commit > Index(0) && Position { term, index: *commit } > watermark).then_some(*commit)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use units::{NodeId, Term};

    use super::*;

    fn message(term: u64, body: Body) -> Message {
        Message { from: NodeId(1), to: NodeId(2), term: Some(Term(term)), body }
    }

    fn proves_data_loss(watermark: &AckWatermark, term: u64, commit: u64) -> bool {
        let heartbeat = Body::Heartbeat { commit: Index(commit), context: Bytes::new() };
        watermark.find_lost_ack(&message(term, heartbeat)).is_some()
    }

    /// Returns the watermark of a member that started in term 3 with ten entries.
    fn watermark_after_restart() -> AckWatermark {
        let before_start = Position { term: Term(3), index: Index(10) };
        AckWatermark { before_start, since_start: Position::default() }
    }

    #[test]
    fn a_heartbeat_may_commit_only_what_was_acknowledged_in_its_term() {
        let mut watermark = watermark_after_restart();
        assert!(
            !proves_data_loss(&watermark, 2, 20)
                && !proves_data_loss(&watermark, 3, 10)
                && !proves_data_loss(&watermark, 4, 0)
        );
        assert!(proves_data_loss(&watermark, 3, 11));
        assert!(
            proves_data_loss(&watermark, 4, 5),
            "nothing was acknowledged in term 4, although the log is long enough"
        );
        watermark.record_sent(&message(4, Body::AppendAccepted { matched: Index(5) }));
        assert!(!proves_data_loss(&watermark, 4, 5) && proves_data_loss(&watermark, 4, 6));
    }

    #[test]
    fn an_entry_that_differs_from_the_leaders_was_not_acknowledged() {
        let mut watermark = watermark_after_restart();
        let rejection = Body::AppendRejected { refused: Index(8), hint: Position::default() };
        watermark.record_sent(&message(2, rejection.clone()));
        assert!(
            !proves_data_loss(&watermark, 3, 10),
            "rejecting an earlier leader's entry must not lower the bound"
        );
        watermark.record_sent(&message(3, rejection));
        assert!(!proves_data_loss(&watermark, 3, 7) && proves_data_loss(&watermark, 3, 8));
        watermark.record_sent(&message(3, Body::AppendAccepted { matched: Index(9) }));
        assert!(!proves_data_loss(&watermark, 3, 9) && proves_data_loss(&watermark, 3, 10));
    }
}
