//! How a follower handles its leader's messages (§3.5).

use alloc::vec::Vec;

use bytes::Bytes;
use consensus::Body;
use units::{Entry, Index, NodeId, Position, injected_bug};

use crate::raft::Raft;

impl Raft {
    /// Handles an append from the leader. [`is_plausible`](consensus::kit::is_plausible) has
    /// already checked that the entries are contiguous.
    pub(crate) fn receive_entries(
        &mut self,
        from: NodeId,
        previous: Position,
        mut entries: Vec<Entry>,
        commit: Index,
    ) {
        // Record the leader first, because it is alive even if this member cannot accept its
        // entries.
        if !self.accept_leader(from) || self.installing.is_some() {
            return;
        }
        // Committed entries are known to match. The response tells the leader where to continue.
        if previous.index < self.state.commit {
            return self.acknowledge(from, self.state.commit);
        }
        if !self.log.matches(previous) {
            let hint = self.log.not_above(previous);
            let body = Body::AppendRejected { refused: previous.index, hint };
            return self.outbox.send(from, Some(self.state.term), body);
        }
        let last_new = Index(previous.index.0 + entries.len() as u64);
        // Truncate only at a conflicting entry, never just because the message ends. A delayed
        // message can end before entries that this member has already acknowledged.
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
        // Do not commit beyond this message, because later entries in the log may differ from the
        // leader's.
        let commit = commit.min(last_new);
        let ack = Position { term: self.state.term, index: last_new };
        let is_commit_only = previous.index == last_new && self.state.commit < commit;
        self.commit_to(commit);
        // A message that only advances the commit index needs no response if the same
        // acknowledgement was already sent. If the leader missed that one, it sends another empty
        // message, which has no new commit index and is therefore acknowledged.
        if !is_commit_only || self.last_ack < ack {
            self.acknowledge(from, last_new);
        }
    }

    /// Handles a heartbeat. Its commit index is ignored if it is beyond this member's log, which no
    /// correct leader causes. It is also ignored if the entry at that index may differ from the
    /// leader's: the leader relies on earlier acknowledgements, but this log may have been restored
    /// from an old copy. The next append compares the logs.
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

    /// Tells the leader that the logs match up to `matched`, as soon as those entries are durable.
    pub(crate) fn acknowledge(&mut self, leader: NodeId, matched: Index) {
        self.last_ack = self.last_ack.max(Position { term: self.state.term, index: matched });
        assert!(matched <= self.log.last().index, "acknowledging {matched} beyond the log's end");
        let body = Body::AppendAccepted { matched };
        let write = if injected_bug!(AckBeforeSync) { None } else { self.barrier() };
        self.outbox.send_after(write, leader, self.state.term, body);
    }
}
