//! Admits proposals and appends them to raft-rs's log, or forwards them to the leader.

use std::collections::VecDeque;

use bytes::Bytes;
use consensus::{Body, Refused};
use raftrs::eraftpb;
use units::{Entry, EntryKind, Index, NodeId, Term};

use crate::raftrs::Raftrs;
use crate::translate::kind_to_library;

/// The size of a leader's uncommitted proposals, which `Limits::uncommitted_bytes_max` bounds.
#[derive(Default)]
pub(crate) struct UncommittedProposals {
    term: Term,
    /// The last index and size in bytes of each uncommitted batch of proposals.
    batches: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl UncommittedProposals {
    /// Removes the batches up to `commit`, or all batches if the term has changed.
    fn release_committed(&mut self, term: Term, commit: Index) {
        if self.term != term {
            *self = Self { term, ..Self::default() };
        }
        while let Some((_, bytes)) = self.batches.pop_front_if(|(last, _)| *last <= commit) {
            self.bytes -= bytes;
        }
    }

    fn add(&mut self, last: Index, bytes: usize) {
        self.batches.push_back((last, bytes));
        self.bytes += bytes;
    }
}

impl Raftrs {
    /// Appends the proposals if this member is the leader, and otherwise forwards them to the
    /// leader.
    ///
    /// This appends directly to raft-rs's log instead of calling `RawNode::propose`. raft-rs's
    /// proposal path would decode configuration changes in its own format, drop proposals without
    /// giving a reason, and send each call's entries in a separate message.
    pub(crate) fn propose_entries(
        &mut self,
        entries: Vec<(EntryKind, Bytes)>,
    ) -> Result<(), Refused> {
        if !self.is_leader() {
            let leader = self.leader().ok_or(Refused::NoLeader)?;
            self.outbox.send(leader, None, Body::Propose { entries });
            return Ok(());
        }
        if self.is_removed_leader() {
            return Err(Refused::Removed);
        }
        if self.raw.raft.lead_transferee.is_some() {
            return Err(Refused::Transferring);
        }
        let term = self.term();
        let commit = Index(self.raw.raft.raft_log.committed);
        self.uncommitted.release_committed(term, commit);
        let bytes: usize = entries.iter().map(|(_, data)| size_of::<Entry>() + data.len()).sum();
        let uncommitted_bytes = self.uncommitted.bytes;
        if uncommitted_bytes > 0
            && uncommitted_bytes + bytes > self.config.limits.uncommitted_bytes_max
        {
            return Err(Refused::TooMuchUncommitted);
        }
        if !entries.is_empty() {
            self.append(entries);
            self.uncommitted.add(Index(self.raw.raft.raft_log.last_index()), bytes);
        }
        Ok(())
    }

    /// Handles forwarded proposals. Proposals that cannot be accepted are dropped, as in etcd.
    pub(crate) fn receive_proposals(&mut self, from: NodeId, entries: Vec<(EntryKind, Bytes)>) {
        // A proposal from this member's own leader would only be forwarded back to it.
        if !entries.is_empty() && self.leader().is_some_and(|leader| leader != from) {
            self.propose_entries(entries).ok();
        }
    }

    fn append(&mut self, entries: Vec<(EntryKind, Bytes)>) {
        let first = self.raw.raft.raft_log.last_index() + 1;
        let mut batch = Vec::with_capacity(entries.len());
        for (index, (kind, data)) in (first..).zip(entries) {
            let mut entry = eraftpb::Entry::default();
            if kind == EntryKind::Normal {
                entry.data = data;
            // As in etcd, an empty entry replaces a configuration change that cannot be accepted.
            } else if self.may_change(kind, &data) {
                entry.entry_type = kind_to_library(kind);
                entry.data = data;
                self.raw.raft.pending_conf_index = index;
            }
            batch.push(entry);
        }
        let appended = self.raw.raft.append_entry(&mut batch);
        assert!(
            appended,
            "raft-rs must accept the entries, because its limit on uncommitted bytes is disabled"
        );
        self.needs_broadcast = true;
    }

    /// Returns whether the leader may append this configuration change. The previous change must
    /// have been applied.
    ///
    /// A joint configuration accepts only a change without steps, which leaves the joint
    /// configuration. A simple configuration accepts only a change with steps. This crate cannot
    /// decode the change, so the check is approximate: it assumes that only a `ConfChangeV2` with
    /// no data has no steps.
    fn may_change(&self, kind: EntryKind, data: &Bytes) -> bool {
        let leaves_joint = kind == EntryKind::ConfChangeV2 && data.is_empty();
        let is_joint = self.conf_state().is_joint();
        let is_valid_kind = if is_joint { kind != EntryKind::ConfChange } else { !leaves_joint };
        is_valid_kind && !self.raw.raft.has_pending_conf()
    }
}
