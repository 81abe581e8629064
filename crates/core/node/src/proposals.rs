//! Queues of proposals that consensus has not accepted yet.
//!
//! Proposals are collected until the node is polled, so that those that arrive together go into
//! consensus together. While no leader is known they wait, as in etcd, until their requesters give
//! up.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use consensus::{Consensus, Refused};
use units::{EntryKind, Term, Time};

use crate::{ProposalPriority, Ticket};

/// The most proposals that may wait. A busy member receives fewer in a second without a leader, and
/// all of them can be answered quickly when a leader is elected.
pub const PROPOSALS_WAITING_MAX: usize = 8192;

/// The most bytes of proposals that may wait. This limits the queue's memory when each proposal is
/// as large as etcd's request limit (1.5 MiB).
pub const PROPOSALS_WAITING_BYTES_MAX: usize = 64 << 20;

/// The most bytes that are proposed in one call, unless a single command is larger. A follower
/// forwards each call as one message, and this is etcd's limit for one message.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The content of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProposalPayload {
    /// An encoded command.
    Command(Bytes),
    /// An encoded configuration change.
    Change(Bytes),
}

/// A proposal that consensus has not accepted yet.
#[derive(Debug)]
pub(crate) struct QueuedProposal {
    pub(crate) ticket: Ticket,
    pub(crate) payload: ProposalPayload,
    pub(crate) priority: ProposalPriority,
    /// If given, only the leader of this term may propose it.
    pub(crate) term: Option<Term>,
}

/// The proposals for one call of consensus.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProposalBatch {
    Commands(Vec<Bytes>),
    Change(Bytes),
}

/// The queue of this member's proposals. [`next_batch`](Self::next_batch) returns its front for consensus,
/// and [`finish_batch`](Self::finish_batch) receives the result.
///
/// Invariants:
/// - Proposals leave the queue in their order of arrival.
/// - The queue exceeds its two limits only by proposals that are repeated.
#[derive(Debug, Default)]
pub(crate) struct ProposalQueue {
    queue: VecDeque<QueuedProposal>,
    bytes: usize,
    /// The lowest ticket since the queue was empty. A search for a lower one, which is usually an
    /// older one, can end at once.
    lowest_ticket: Option<Ticket>,
    /// Consensus accepts no proposals at present. [`resume`](Self::resume) ends this.
    is_paused: bool,
    /// Consensus has refused a group because of its size. Proposals are offered one by one until
    /// the queue is empty.
    one_by_one: bool,
}

impl ProposalQueue {
    /// Adds a proposal. Returns `false` if the queue is full.
    pub(crate) fn push(&mut self, proposal: QueuedProposal) -> bool {
        let bytes = proposal.payload.len();
        if self.queue.len() >= PROPOSALS_WAITING_MAX
            || self.bytes.saturating_add(bytes) > PROPOSALS_WAITING_BYTES_MAX
        {
            return false;
        }
        self.account_for(&proposal);
        self.queue.push_back(proposal);
        true
    }

    /// Puts lost proposals before all others, in the given order.
    pub(crate) fn requeue(&mut self, lost: Vec<QueuedProposal>) {
        for proposal in lost.into_iter().rev() {
            self.account_for(&proposal);
            self.queue.push_front(proposal);
        }
    }

    /// Offers no proposals until [`resume`](Self::resume).
    pub(crate) fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Allows new attempts, because the leadership has changed or a timeout has expired.
    pub(crate) fn resume(&mut self) {
        self.is_paused = false;
    }

    /// Whether there is a proposal to offer.
    pub(crate) fn is_ready(&self) -> bool {
        !self.is_paused && !self.queue.is_empty()
    }

    /// As many proposals from the front as fit into one call.
    pub(crate) fn next_batch(&self) -> Option<ProposalBatch> {
        if self.is_paused {
            return None;
        }
        let mut commands = Vec::new();
        let mut bytes = 0;
        for proposal in &self.queue {
            match &proposal.payload {
                ProposalPayload::Change(change) if commands.is_empty() => {
                    return Some(ProposalBatch::Change(change.clone()));
                }
                ProposalPayload::Command(command)
                    if commands.is_empty()
                        || !self.one_by_one && bytes + command.len() <= BATCH_BYTES_MAX =>
                {
                    bytes += command.len();
                    commands.push(command.clone());
                }
                ProposalPayload::Change(_) | ProposalPayload::Command(_) => break,
            }
        }
        (!commands.is_empty()).then_some(ProposalBatch::Commands(commands))
    }

    /// Handles the result of proposing the first `count` proposals. Passes those that were
    /// accepted to `accepted`, and returns the tickets of those that are refused.
    pub(crate) fn finish_batch(
        &mut self,
        count: usize,
        result: Result<(), Refused>,
        accepted: impl FnMut(QueuedProposal),
    ) -> Vec<Ticket> {
        assert!(count <= self.queue.len(), "{count} settled of {}", self.queue.len());
        match result {
            Ok(()) => {
                // `take` is lazy: `bytes` shrinks only while the iterator is consumed.
                self.take(count).for_each(accepted);
                self.one_by_one &= !self.queue.is_empty();
                Vec::new()
            }
            Err(Refused::NoLeader | Refused::Transferring) => {
                self.is_paused = true;
                Vec::new()
            }
            Err(Refused::TooMuchUncommitted) if count > 1 => {
                self.one_by_one = true;
                Vec::new()
            }
            Err(_) => {
                let refused = self.take(count).map(|proposal| proposal.ticket).collect();
                self.one_by_one &= !self.queue.is_empty();
                refused
            }
        }
    }

    /// Removes the proposals for which `keep` returns false, and returns their tickets.
    pub(crate) fn reject_unless(&mut self, keep: impl Fn(&QueuedProposal) -> bool) -> Vec<Ticket> {
        let mut rejected = Vec::new();
        let bytes = &mut self.bytes;
        self.queue.retain(|proposal| {
            let keep = keep(proposal);
            if !keep {
                *bytes -= proposal.payload.len();
                rejected.push(proposal.ticket);
            }
            keep
        });
        rejected
    }

    /// Removes a proposal if it still waits. Old proposals are withdrawn first, so it is near the
    /// front.
    pub(crate) fn withdraw(&mut self, ticket: Ticket) -> bool {
        if self.lowest_ticket.is_none_or(|lowest| ticket < lowest) {
            return false;
        }
        let Some(position) = self.queue.iter().position(|proposal| proposal.ticket == ticket)
        else {
            return false;
        };
        if let Some(proposal) = self.queue.remove(position) {
            self.bytes -= proposal.payload.len();
        }
        true
    }

    /// The number of waiting proposals.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Counts a proposal that is about to enter the queue.
    fn account_for(&mut self, proposal: &QueuedProposal) {
        debug_assert!(
            self.bytes == 0 || !self.queue.is_empty(),
            "an empty queue has {} bytes",
            self.bytes
        );
        self.bytes += proposal.payload.len();
        let lowest = self.lowest_ticket.filter(|_| !self.queue.is_empty());
        self.lowest_ticket =
            Some(lowest.map_or(proposal.ticket, |lowest| lowest.min(proposal.ticket)));
    }

    fn take(&mut self, count: usize) -> impl Iterator<Item = QueuedProposal> + '_ {
        let bytes = &mut self.bytes;
        self.queue.drain(..count).inspect(move |proposal| *bytes -= proposal.payload.len())
    }
}

impl ProposalPayload {
    pub(crate) fn is_command(&self) -> bool {
        matches!(self, Self::Command(_))
    }

    /// The data of the proposal's entry.
    pub(crate) fn data(&self) -> &[u8] {
        let (Self::Command(data) | Self::Change(data)) = self;
        data
    }

    fn len(&self) -> usize {
        self.data().len()
    }
}

impl ProposalBatch {
    /// The group with these entries. `None` unless they are all commands, or are one change.
    pub(crate) fn from_entries(entries: Vec<(EntryKind, Bytes)>) -> Option<Self> {
        if let [(EntryKind::ConfChange, change)] = &*entries {
            return Some(Self::Change(change.clone()));
        }
        let commands =
            entries.into_iter().map(|(kind, data)| (kind == EntryKind::Normal).then_some(data));
        commands.collect::<Option<Vec<_>>>().map(Self::Commands)
    }

    /// The kind and the data of each proposal.
    pub(crate) fn into_entries(self) -> Vec<(EntryKind, Bytes)> {
        match self {
            Self::Commands(commands) => {
                commands.into_iter().map(|command| (EntryKind::Normal, command)).collect()
            }
            Self::Change(change) => Vec::from([(EntryKind::ConfChange, change)]),
        }
    }

    /// Offers the group to consensus.
    pub(crate) fn propose(self, now: Time, consensus: &mut dyn Consensus) -> Result<(), Refused> {
        match self {
            Self::Commands(commands) => consensus.propose(now, commands),
            Self::Change(change) => consensus.propose_change(now, EntryKind::ConfChange, change),
        }
    }

    /// The memory that the group needs, roughly.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Commands(commands) => {
                commands.iter().map(|command| size_of::<Bytes>() + command.len()).sum()
            }
            Self::Change(change) => change.len(),
        }
    }

    /// The number of proposals in the group.
    pub(crate) fn count(&self) -> usize {
        match self {
            Self::Commands(commands) => commands.len(),
            Self::Change(_) => 1,
        }
    }
}

/// The most forwarded proposals that may wait (etcd's number).
pub(crate) const FORWARDED_MAX: usize = 4096;

/// The most bytes of forwarded proposals that may wait.
pub(crate) const FORWARDED_BYTES_MAX: usize = 16 << 20;

/// Proposals that peers have forwarded while no leader is known, in order of arrival. Proposals
/// that do not fit are lost, as if the network had lost them.
#[derive(Debug, Default)]
pub(crate) struct ForwardedQueue {
    queue: VecDeque<(EntryKind, Bytes)>,
    bytes: usize,
}

impl ForwardedQueue {
    /// Adds proposals. Copies their bytes, because they share the memory of frames that may be much
    /// larger.
    pub(crate) fn push(&mut self, entries: Vec<(EntryKind, Bytes)>) {
        for (kind, data) in entries {
            let bytes = self.bytes.saturating_add(data.len());
            if self.queue.len() >= FORWARDED_MAX || bytes > FORWARDED_BYTES_MAX {
                return;
            }
            self.bytes = bytes;
            self.queue.push_back((kind, Bytes::copy_from_slice(&data)));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Empties the queue.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = (EntryKind, Bytes)> + use<> {
        self.bytes = 0;
        core::mem::take(&mut self.queue).into_iter()
    }
}
