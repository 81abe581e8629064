//! Encodes and decodes Raft configuration changes, and tracks them until the state machine has
//! applied them. The state machine accepts or rejects each change, and reports that as a
//! [`Verdict`].

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use consensus::{Change, ChangeStep, Transition};
use prost::Message as _;
use proto::raftpb;
use units::{ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, Index, NodeId, Term};

use crate::Verdict;

/// The maximum number of steps in one change. A cluster has at most about a dozen members, so a
/// change with thousands of steps is invalid.
const CHANGE_STEPS_MAX: usize = 128;

/// The error for an entry whose data is not a configuration change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the entry does not hold a configuration change")]
pub struct MalformedChange;

/// Encodes the data of an entry of kind [`EntryKind::ConfChange`].
#[must_use]
pub fn encode_change(change: &ConfChange) -> Bytes {
    let wire = raftpb::ConfChange {
        id: Some(change.id),
        r#type: Some(change.kind as i32),
        node_id: Some(change.node.map_or(0, |node| node.0)),
        context: (!change.context.is_empty()).then(|| change.context.clone()),
    };
    wire.encode_to_vec().into()
}

/// Decodes the data of an entry with a configuration change of either kind.
///
/// # Errors
///
/// Fails if the data is invalid, or if `kind` is not a configuration change.
pub fn decode_change(kind: EntryKind, data: &[u8]) -> Result<Change, MalformedChange> {
    let (transition, steps) = match kind {
        EntryKind::Normal => return Err(MalformedChange),
        EntryKind::ConfChange => {
            let wire = raftpb::ConfChange::decode(data).map_err(|_| MalformedChange)?;
            let step = raftpb::ConfChangeSingle { r#type: wire.r#type, node_id: wire.node_id };
            (Transition::Auto, [step].to_vec())
        }
        EntryKind::ConfChangeV2 => {
            // Check the size first: a decoded step can take about a hundred times as much memory as
            // its shortest encoding.
            if data.len() > 64 * CHANGE_STEPS_MAX {
                return Err(MalformedChange);
            }
            let wire = raftpb::ConfChangeV2::decode(data).map_err(|_| MalformedChange)?;
            let transition = match wire.transition() {
                raftpb::ConfChangeTransition::Auto => Transition::Auto,
                raftpb::ConfChangeTransition::JointImplicit => Transition::JointImplicit,
                raftpb::ConfChangeTransition::JointExplicit => Transition::JointExplicit,
            };
            (transition, wire.changes)
        }
    };
    if steps.len() > CHANGE_STEPS_MAX {
        return Err(MalformedChange);
    }
    let steps = steps.iter().map(decode_step).collect::<Result<Vec<_>, _>>()?;
    Ok(Change { transition, steps })
}

fn decode_step(wire: &raftpb::ConfChangeSingle) -> Result<ChangeStep, MalformedChange> {
    let kind = match raftpb::ConfChangeType::try_from(wire.r#type.unwrap_or_default()) {
        Ok(raftpb::ConfChangeType::ConfChangeAddNode) => ConfChangeKind::AddNode,
        Ok(raftpb::ConfChangeType::ConfChangeRemoveNode) => ConfChangeKind::RemoveNode,
        Ok(raftpb::ConfChangeType::ConfChangeUpdateNode) => ConfChangeKind::UpdateNode,
        Ok(raftpb::ConfChangeType::ConfChangeAddLearnerNode) => ConfChangeKind::AddLearnerNode,
        Err(_) => return Err(MalformedChange),
    };
    match wire.node_id() {
        0 => Err(MalformedChange),
        node => Ok(ChangeStep { kind, node: NodeId(node) }),
    }
}

/// Returns whether the voters for which `is_counted` returns true are a majority. A joint
/// configuration needs a majority of both the incoming and the outgoing voters.
pub(crate) fn is_quorum(conf: &ConfState, is_counted: impl Fn(NodeId) -> bool) -> bool {
    [&conf.voters, &conf.voters_outgoing].into_iter().all(|voters| {
        let counted = voters.iter().filter(|voter| is_counted(**voter)).count();
        voters.is_empty() || counted * 2 > voters.len()
    })
}

/// The configuration as of the applied index, and the changes that the state machine has not
/// applied yet.
#[derive(Debug)]
pub(crate) struct MembershipTracker {
    id: NodeId,
    conf_state: ConfState,
    /// The changes that were passed to the state machine. The limit on unapplied entries bounds
    /// this queue.
    pending_changes: VecDeque<(Index, Result<Change, MalformedChange>)>,
    /// The first term in which this member was elected as the sole voter. It is cleared when the
    /// member stops being the sole voter.
    sole_voter_since: Option<Term>,
}

impl MembershipTracker {
    pub(crate) fn new(id: NodeId, conf_state: ConfState) -> Self {
        Self { id, conf_state, pending_changes: VecDeque::new(), sole_voter_since: None }
    }

    /// Records an entry that is passed to the state machine, if it is a configuration change.
    pub(crate) fn track_entry(&mut self, entry: &Entry) {
        if entry.kind != EntryKind::Normal {
            self.pending_changes.push_back((entry.index, decode_change(entry.kind, &entry.data)));
        }
    }

    /// Removes the next change at or below `applied`, and returns it for consensus to apply. A
    /// rejected or invalid change is returned as a change without steps.
    ///
    /// # Panics
    ///
    /// Panics if the state machine did not report a verdict on the change.
    pub(crate) fn pop_applied_change(
        &mut self,
        applied: Index,
        verdicts: &mut impl Iterator<Item = (Index, Verdict)>,
    ) -> Option<Change> {
        let (index, change) = self.pending_changes.pop_front_if(|(index, _)| *index <= applied)?;
        let Some((verdict_index, verdict)) = verdicts.next() else {
            panic!("the state machine reported no verdict on the configuration change at {index}");
        };
        assert_eq!(
            verdict_index, index,
            "the verdict's index must be that of the next pending configuration change"
        );
        Some(match (change, verdict) {
            // A change without steps exits a joint configuration. It names no members, so the state
            // machine has nothing to reject.
            (Ok(change), _) if change.steps.is_empty() => change,
            (Ok(change), Verdict::Accepted) => change,
            (Ok(_), Verdict::Rejected) | (Err(MalformedChange), _) => Change::default(),
        })
    }

    /// Sets the configuration. Returns whether the new configuration removes this member.
    pub(crate) fn update(&mut self, conf_state: ConfState) -> bool {
        let was_member = self.conf_state.contains(self.id);
        self.conf_state = conf_state;
        self.sole_voter_since = self.sole_voter_since.filter(|_| self.is_sole_voter());
        was_member && !self.conf_state.contains(self.id)
    }

    pub(crate) fn is_sole_voter(&self) -> bool {
        self.conf_state.voters == [self.id] && !self.conf_state.is_joint()
    }

    /// Records that this member has won an election.
    pub(crate) fn record_election(&mut self, term: Term) {
        if self.is_sole_voter() {
            self.sole_voter_since.get_or_insert(term);
        }
    }

    /// Returns whether this member has been the sole voter since an election in `term` or earlier.
    pub(crate) fn was_sole_voter_in(&self, term: Term) -> bool {
        self.sole_voter_since.is_some_and(|since| since <= term)
    }

    /// Returns the configuration as of the applied index.
    pub(crate) fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }
}
