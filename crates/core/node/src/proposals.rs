//! Queues of proposals that consensus has not accepted yet.
//!
//! Proposals accumulate until the node is polled, so that proposals that arrive together go to
//! consensus as one batch. As in etcd, they stay queued while no leader is known, until their
//! clients give up.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use consensus::{Consensus, Refused};
use units::{EntryKind, Term, Time};

use crate::{ProposalPriority, Ticket};

/// The maximum number of queued proposals. A busy member receives fewer than this during one second
/// without a leader, and a new leader can process this many quickly.
pub const PROPOSALS_WAITING_MAX: usize = 8192;

/// The maximum total size of queued proposals. It bounds the queue's memory even if every proposal
/// reaches etcd's request size limit (1.5 MiB).
pub const PROPOSALS_WAITING_BYTES_MAX: usize = 64 << 20;

/// The maximum size of one batch, unless a single command is larger. A follower forwards each batch
/// as one message, and this is etcd's message size limit.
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
    /// If set, the proposal is valid only while this member is the leader of this term.
    pub(crate) required_term: Option<Term>,
}

/// The proposals that are passed to consensus in one call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProposalBatch {
    Commands(Vec<Bytes>),
    Change(Bytes),
}

/// The queue of this member's own proposals. [`next_batch`](Self::next_batch) returns the batch at
/// its front, and [`finish_batch`](Self::finish_batch) handles the result of proposing it.
///
/// Invariants:
/// - Proposals leave the queue in arrival order.
/// - Only retried proposals can take the queue beyond its count and size limits.
#[derive(Debug, Default)]
pub(crate) struct ProposalQueue {
    queue: VecDeque<QueuedProposal>,
    bytes: usize,
    /// The lowest ticket queued since the queue was last empty. `withdraw` skips its search for any
    /// lower ticket, which usually belongs to a proposal that has already left the queue.
    lowest_ticket: Option<Ticket>,
    /// Whether consensus is temporarily accepting no proposals. [`resume`](Self::resume) clears
    /// this.
    is_paused: bool,
    /// Set when consensus has rejected a batch as too large. Proposals are then submitted
    /// individually until the queue is empty.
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

    /// Puts lost proposals at the front of the queue, in the given order.
    pub(crate) fn requeue(&mut self, lost: Vec<QueuedProposal>) {
        for proposal in lost.into_iter().rev() {
            self.account_for(&proposal);
            self.queue.push_front(proposal);
        }
    }

    /// Stops returning batches until [`resume`](Self::resume) is called.
    pub(crate) fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Resumes proposing, after a leadership change or a timeout.
    pub(crate) fn resume(&mut self) {
        self.is_paused = false;
    }

    /// Returns whether a batch is available.
    pub(crate) fn is_ready(&self) -> bool {
        !self.is_paused && !self.queue.is_empty()
    }

    /// Returns the next batch, without removing it: one configuration change, or as many commands
    /// as fit.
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

    /// Handles the result of proposing the first `count` proposals. Passes the accepted ones to
    /// `on_accepted`, and returns the tickets of the rejected ones. After a temporary error, the
    /// proposals stay queued.
    pub(crate) fn finish_batch(
        &mut self,
        count: usize,
        result: Result<(), Refused>,
        on_accepted: impl FnMut(QueuedProposal),
    ) -> Vec<Ticket> {
        assert!(
            count <= self.queue.len(),
            "a batch of {count} proposals must not exceed the queue's length {}",
            self.queue.len()
        );
        match result {
            Ok(()) => {
                // `take` is lazy: `bytes` shrinks only while the iterator is consumed.
                self.take(count).for_each(on_accepted);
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
                let rejected = self.take(count).map(|proposal| proposal.ticket).collect();
                self.one_by_one &= !self.queue.is_empty();
                rejected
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

    /// Removes a proposal, and returns whether it was still queued. The linear search is short,
    /// because the oldest proposals are withdrawn first.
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

    /// Returns the number of queued proposals.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Updates `bytes` and `lowest_ticket` for a proposal that is about to be queued.
    fn account_for(&mut self, proposal: &QueuedProposal) {
        debug_assert!(
            self.bytes == 0 || !self.queue.is_empty(),
            "the queue is empty, but its size is recorded as {} bytes",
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

    /// Returns the data for the proposal's log entry.
    pub(crate) fn data(&self) -> &[u8] {
        let (Self::Command(data) | Self::Change(data)) = self;
        data
    }

    fn len(&self) -> usize {
        self.data().len()
    }
}

impl ProposalBatch {
    /// Builds a batch from forwarded entries. Returns `None` unless they are all commands, or are
    /// exactly one configuration change.
    pub(crate) fn from_entries(entries: Vec<(EntryKind, Bytes)>) -> Option<Self> {
        if let [(EntryKind::ConfChange, change)] = &*entries {
            return Some(Self::Change(change.clone()));
        }
        let commands =
            entries.into_iter().map(|(kind, data)| (kind == EntryKind::Normal).then_some(data));
        commands.collect::<Option<Vec<_>>>().map(Self::Commands)
    }

    /// Returns the entry kind and the data of each proposal.
    pub(crate) fn into_entries(self) -> Vec<(EntryKind, Bytes)> {
        match self {
            Self::Commands(commands) => {
                commands.into_iter().map(|command| (EntryKind::Normal, command)).collect()
            }
            Self::Change(change) => Vec::from([(EntryKind::ConfChange, change)]),
        }
    }

    /// Proposes the batch to consensus.
    pub(crate) fn propose(self, now: Time, consensus: &mut dyn Consensus) -> Result<(), Refused> {
        match self {
            Self::Commands(commands) => consensus.propose(now, commands),
            Self::Change(change) => consensus.propose_change(now, EntryKind::ConfChange, change),
        }
    }

    /// Returns the approximate memory usage of the batch.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Commands(commands) => {
                commands.iter().map(|command| size_of::<Bytes>() + command.len()).sum()
            }
            Self::Change(change) => change.len(),
        }
    }

    /// Returns the number of proposals in the batch.
    pub(crate) fn count(&self) -> usize {
        match self {
            Self::Commands(commands) => commands.len(),
            Self::Change(_) => 1,
        }
    }
}

/// The maximum number of queued proposals from peers (etcd's value).
pub(crate) const FORWARDED_MAX: usize = 4096;

/// The maximum total size of queued proposals from peers.
pub(crate) const FORWARDED_BYTES_MAX: usize = 16 << 20;

/// Proposals that peers have forwarded while no leader is known, in arrival order. If the queue is
/// full, proposals are dropped, as if the network had lost them.
#[derive(Debug, Default)]
pub(crate) struct ForwardedQueue {
    queue: VecDeque<(EntryKind, Bytes)>,
    bytes: usize,
}

impl ForwardedQueue {
    /// Adds proposals. Their bytes are copied, because they would otherwise keep a much larger
    /// frame in memory.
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
