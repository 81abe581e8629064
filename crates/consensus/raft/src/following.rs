//! How a follower handles its leader's messages (§3.5).

use alloc::vec::Vec;

use bytes::Bytes;
use consensus::Body;
use units::{Entry, Index, NodeId, Position, planted};

use crate::raft::Raft;

impl Raft {
    /// Handles entries from the leader. [`is_plausible`](consensus::kit::is_plausible) has checked
    /// that they are contiguous.
    pub(crate) fn receive_entries(
        &mut self,
        from: NodeId,
        previous: Position,
        mut entries: Vec<Entry>,
        commit: Index,
    ) {
        // `follow` runs first, because the leader is alive even if this member cannot take its
        // entries.
        if !self.accept_leader(from) || self.installing.is_some() {
            return;
        }
        // Committed entries match already. The answer tells the leader from where to continue.
        if previous.index < self.state.commit {
            return self.acknowledge(from, self.state.commit);
        }
        if !self.log.matches(previous) {
            let hint = self.log.not_above(previous);
            let body = Body::AppendRejected { refused: previous.index, hint };
            return self.outbox.send(from, Some(self.state.term), body);
        }
        let last_new = Index(previous.index.0 + entries.len() as u64);
        // Only an entry that differs truncates the log. A delayed message can end before entries
        // that this member has already acknowledged.
        let first_new =
            entries.iter().position(|entry| self.log.term(entry.index) != Some(entry.term));
        if let Some(first_new) = first_new {
            let common = Index(previous.index.0 + first_new as u64);
            if common < self.log.last().index {
                self.truncate(common);
            }
            for entry in entries.drain(first_new..) {
                self.push_entry(entry);
            }
        }
        // After the last entry of this message, the log may contain entries that the leader does
        // not have.
        let commit = commit.min(last_new);
        let ack = Position { term: self.state.term, index: last_new };
        let is_commit_only = previous.index == last_new && self.state.commit < commit;
        self.commit_to(commit);
        // The leader already knows what the answer to a new commit index alone would say. If the
        // leader missed the earlier answer, it sends another empty message, and that one contains
        // no new commit index.
        if !is_commit_only || self.last_ack < ack {
            self.acknowledge(from, last_new);
        }
    }

    /// Handles a heartbeat. No leader sends a commit index beyond this member's log, so such an
    /// index is ignored. So is one of an entry that may differ from the leader's: the leader counts
    /// on earlier acknowledgements, but the log may be an old copy. The next append compares it.
    pub(crate) fn receive_heartbeat(&mut self, from: NodeId, commit: Index, context: Bytes) {
        if !self.accept_leader(from) {
            return;
        }
        let (term, last) = (self.state.term, self.log.last());
        let matches = last.term == term || Position { term, index: commit } <= self.last_ack;
        if self.installing.is_none() && commit <= last.index && matches {
            self.commit_to(commit);
        }
        self.outbox.send(from, Some(self.state.term), Body::HeartbeatAnswer { context });
    }

    /// Tells the leader that the logs match up to `matched`, once these entries are durable.
    pub(crate) fn acknowledge(&mut self, leader: NodeId, matched: Index) {
        self.last_ack = self.last_ack.max(Position { term: self.state.term, index: matched });
        assert!(matched <= self.log.last().index, "acknowledging {matched} beyond the log's end");
        let body = Body::AppendAccepted { matched };
        let write = if planted!(AckBeforeSync) { None } else { self.barrier() };
        self.outbox.send_after(write, leader, self.state.term, body);
    }
}
