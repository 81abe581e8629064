//! The follower's side of log replication: handles the leader's appends and heartbeats (§3.5 of the
//! Raft dissertation). A [`Position`] is an entry's term and index.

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
        if !self.accept_leader(from) || self.installing_snapshot.is_some() {
            return;
        }
        // The append starts inside the committed part of the log, which is known to match the
        // leader's. Acknowledge the commit index, so that the leader continues from there.
        if previous.index < self.state.commit {
            return self.acknowledge(from, self.state.commit);
        }
        if !self.log.matches(previous) {
            // The hint is the last position at which the logs may still match, like etcd's
            // `findConflictByTerm`.
            let hint = self.log.not_above(previous);
            let body = Body::AppendRejected { refused: previous.index, hint };
            return self.outbox.send(from, Some(self.state.term), body);
        }
        let message_end = Index(previous.index.0 + entries.len() as u64);
        // Truncate only at a conflicting entry, never just because the message ends. A delayed
        // message can end before entries that this member has already acknowledged.
        let first_new_offset =
            entries.iter().position(|entry| self.log.term(entry.index) != Some(entry.term));
        if let Some(first_new_offset) = first_new_offset {
            let last_matching = Index(previous.index.0 + first_new_offset as u64);
            if last_matching < self.log.last().index {
                self.truncate(last_matching);
            }
            for entry in entries.drain(first_new_offset..) {
                self.push_entry(entry);
            }
        }
        // Do not commit beyond this message, because later entries in the log may differ from the
        // leader's.
        let commit = commit.min(message_end);
        let ack = Position { term: self.state.term, index: message_end };
        let is_commit_only = previous.index == message_end && self.state.commit < commit;
        self.commit_to(commit);
        // Skip the response if the message only advanced the commit index, and this acknowledgement
        // was already sent. That is safe even if the earlier acknowledgement was lost. The leader
        // then sends another empty append, which does not advance the commit index and so gets a
        // response.
        if !is_commit_only || self.last_ack < ack {
            self.acknowledge(from, message_end);
        }
    }

    /// Handles a heartbeat. Its commit index is ignored in two cases:
    ///
    /// - It lies beyond the end of this member's log. No correct leader sends such an index.
    /// - The entry at that index may differ from the leader's. The leader relies on this member's
    ///   earlier acknowledgements, but this log may since have been restored from an old copy. The
    ///   next append compares the logs.
    pub(crate) fn receive_heartbeat(&mut self, from: NodeId, commit: Index, context: Bytes) {
        if !self.accept_leader(from) {
            return;
        }
        let term = self.state.term;
        let last = self.log.last();
        // The logs match if this one ends in the leader's term, or if this member has acknowledged
        // `commit` to this leader since it started.
        let is_known_to_match =
            last.term == term || Position { term, index: commit } <= self.last_ack;
        if self.installing_snapshot.is_none() && commit <= last.index && is_known_to_match {
            self.commit_to(commit);
        }
        self.outbox.send(from, Some(self.state.term), Body::HeartbeatAnswer { context });
    }

    /// Tells the leader that the logs match up to `matched`, as soon as those entries are durable.
    pub(crate) fn acknowledge(&mut self, leader: NodeId, matched: Index) {
        self.last_ack = self.last_ack.max(Position { term: self.state.term, index: matched });
        assert!(matched <= self.log.last().index, "cannot acknowledge {matched}, beyond the log");
        let body = Body::AppendAccepted { matched };
        let write = if injected_bug!(AckBeforeSync) { None } else { self.pending_write() };
        self.outbox.send_after(write, leader, self.state.term, body);
    }
}
