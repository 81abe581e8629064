//! The data that consensus stores and replicates.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::{Index, NodeId, Term};

/// One entry of the Raft log. Consensus, the log and the transport do not interpret its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// What kind of data the entry contains.
    pub kind: EntryKind,
    /// The term of the leader that created it.
    pub term: Term,
    /// Its position in the log.
    pub index: Index,
    /// An encoded command, an encoded configuration change, or nothing. A new leader appends an
    /// empty normal entry at the beginning of its term.
    pub data: Bytes,
}

/// What an entry contains. The numbers are those of raftpb.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum EntryKind {
    /// A command for the state machine, or nothing.
    Normal = 0,
    /// A single-step configuration change (raftpb.ConfChange).
    ConfChange = 1,
    /// A change of several members at once (raftpb.ConfChangeV2).
    ConfChangeV2 = 2,
}

/// The index and the term of an entry. Together they identify it (Log Matching, §5.3 of the Raft
/// paper). Positions are ordered as elections compare logs: by term first, then by index (§5.4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The term of the entry.
    pub term: Term,
    /// The index of the entry.
    pub index: Index,
}

/// The state that a member must persist for elections, in addition to its log. `commit` only speeds
/// up a restart; losing it does not affect safety.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The newest term seen.
    pub term: Term,
    /// The candidate that received this member's vote in that term.
    pub vote: Option<NodeId>,
    /// The highest index that is known to be committed.
    pub commit: Index,
}

/// The members that participate in consensus, as in `raftpb.ConfState`. Each list is sorted and has
/// no duplicates. While `voters_outgoing` is not empty, the configuration is joint: a decision
/// needs a majority of `voters` *and* a majority of `voters_outgoing`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfState {
    /// The members whose votes and acknowledgements count. In a joint configuration, the incoming
    /// half.
    pub voters: Vec<NodeId>,
    /// The members that receive all entries, but whose votes and acknowledgements do not count.
    pub learners: Vec<NodeId>,
    /// The outgoing half of a joint configuration, otherwise empty.
    pub voters_outgoing: Vec<NodeId>,
    /// Voters of the outgoing half that become learners when the joint configuration ends.
    pub learners_next: Vec<NodeId>,
    /// Whether the leader automatically leaves the joint configuration once it is committed.
    pub auto_leave: bool,
}

/// A single-step configuration change, as raftpb.ConfChange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfChange {
    /// The ID of the request for this change. The proposer uses it to recognize the result.
    pub id: u64,
    /// The kind of change.
    pub kind: ConfChangeKind,
    /// The member, or `None` if the change was invalid. An invalid change keeps its index in the
    /// log and has no effect.
    pub node: Option<NodeId>,
    /// Data about the member for the state machine. Consensus does not interpret it.
    pub context: Bytes,
}

/// What a configuration change does. The numbers are those of raftpb.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum ConfChangeKind {
    /// The member is added as a voter, or promoted from learner to voter.
    AddNode = 0,
    /// The member is removed.
    RemoveNode = 1,
    /// The member's context has changed. Its role in consensus stays the same.
    UpdateNode = 2,
    /// The member is added as a learner, or a voter becomes a learner.
    AddLearnerNode = 3,
}

impl ConfState {
    /// Returns whether the configuration is joint, so that a decision needs two majorities.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// Returns whether the member has any role in this configuration.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        [&self.voters, &self.learners, &self.voters_outgoing, &self.learners_next]
            .iter()
            .any(|role| role.binary_search(&node).is_ok())
    }
}
