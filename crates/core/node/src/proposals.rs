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

use crate::{Ticket, Urgency};

/// The most proposals that may wait. A busy member receives fewer in a second without a leader, and
/// all of them can be answered quickly when a leader is elected.
pub const PROPOSALS_WAITING_MAX: usize = 8192;

/// The most bytes of proposals that may wait. This limits the queue's memory when each proposal is
/// as large as etcd's request limit (1.5 MiB).
pub const PROPOSALS_WAITING_BYTES_MAX: usize = 64 << 20;

/// The most bytes that are proposed in one call, unless a single command is larger. A follower
/// forwards each call as one message, and this is etcd's limit for one message.
const GROUP_BYTES_MAX: usize = 1 << 20;

/// The content of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Payload {
    /// An encoded command.
    Command(Bytes),
    /// An encoded configuration change.
    Change(Bytes),
}

/// A proposal that consensus has not accepted yet.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) ticket: Ticket,
    pub(crate) payload: Payload,
    pub(crate) urgency: Urgency,
    /// If given, only the leader of this term may propose it.
    pub(crate) term: Option<Term>,
}

/// The proposals for one call of consensus.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    Commands(Vec<Bytes>),
    Change(Bytes),
}

/// The queue of this member's proposals. [`group`](Self::group) returns its front for consensus,
/// and [`settle`](Self::settle) receives the result.
///
/// Invariants:
/// - Proposals leave the queue in their order of arrival.
/// - The queue exceeds its two limits only by proposals that are repeated.
#[derive(Debug, Default)]
pub(crate) struct Proposals {
    queue: VecDeque<Proposal>,
    bytes: usize,
    /// The lowest ticket since the queue was empty. A search for a lower one, which is usually an
    /// older one, can end at once.
    lowest: Option<Ticket>,
    /// Consensus accepts no proposals at present. [`release`](Self::release) ends this.
    held: bool,
    /// Consensus has refused a group because of its size. Proposals are offered one by one until
    /// the queue is empty.
    one_by_one: bool,
}

impl Proposals {
    /// Adds a proposal. Returns `false` if the queue is full.
    pub(crate) fn push(&mut self, proposal: Proposal) -> bool {
        let bytes = proposal.payload.len();
        if self.queue.len() >= PROPOSALS_WAITING_MAX
            || self.bytes.saturating_add(bytes) > PROPOSALS_WAITING_BYTES_MAX
        {
            return false;
        }
        self.count_in(&proposal);
        self.queue.push_back(proposal);
        true
    }

    /// Puts lost proposals before all others, in the given order.
    pub(crate) fn repeat(&mut self, lost: Vec<Proposal>) {
        for proposal in lost.into_iter().rev() {
            self.count_in(&proposal);
            self.queue.push_front(proposal);
        }
    }

    /// Offers no proposals until [`release`](Self::release).
    pub(crate) fn hold(&mut self) {
        self.held = true;
    }

    /// Allows new attempts, because the leadership has changed or a timeout has expired.
    pub(crate) fn release(&mut self) {
        self.held = false;
    }

    /// Whether there is a proposal to offer.
    pub(crate) fn is_ready(&self) -> bool {
        !self.held && !self.queue.is_empty()
    }

    /// As many proposals from the front as fit into one call.
    pub(crate) fn group(&self) -> Option<Group> {
        if self.held {
            return None;
        }
        let mut commands = Vec::new();
        let mut bytes = 0;
        for proposal in &self.queue {
            match &proposal.payload {
                Payload::Change(change) if commands.is_empty() => {
                    return Some(Group::Change(change.clone()));
                }
                Payload::Command(command)
                    if commands.is_empty()
                        || !self.one_by_one && bytes + command.len() <= GROUP_BYTES_MAX =>
                {
                    bytes += command.len();
                    commands.push(command.clone());
                }
                Payload::Change(_) | Payload::Command(_) => break,
            }
        }
        (!commands.is_empty()).then_some(Group::Commands(commands))
    }

    /// Handles the result of proposing the first `count` proposals. Passes those that were
    /// accepted to `accepted`, and returns the tickets of those that are refused.
    pub(crate) fn settle(
        &mut self,
        count: usize,
        result: Result<(), Refused>,
        accepted: impl FnMut(Proposal),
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
                self.held = true;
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

    /// Removes the proposals for which `stays` returns false, and returns their tickets.
    pub(crate) fn shed(&mut self, stays: impl Fn(&Proposal) -> bool) -> Vec<Ticket> {
        let mut shed = Vec::new();
        let bytes = &mut self.bytes;
        self.queue.retain(|proposal| {
            let stays = stays(proposal);
            if !stays {
                *bytes -= proposal.payload.len();
                shed.push(proposal.ticket);
            }
            stays
        });
        shed
    }

    /// Removes a proposal if it still waits. Old proposals are withdrawn first, so it is near the
    /// front.
    pub(crate) fn withdraw(&mut self, ticket: Ticket) -> bool {
        if self.lowest.is_none_or(|lowest| ticket < lowest) {
            return false;
        }
        let Some(place) = self.queue.iter().position(|proposal| proposal.ticket == ticket) else {
            return false;
        };
        if let Some(proposal) = self.queue.remove(place) {
            self.bytes -= proposal.payload.len();
        }
        true
    }

    /// The number of waiting proposals.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Counts a proposal that is about to enter the queue.
    fn count_in(&mut self, proposal: &Proposal) {
        debug_assert!(
            self.bytes == 0 || !self.queue.is_empty(),
            "an empty queue has {} bytes",
            self.bytes
        );
        self.bytes += proposal.payload.len();
        let lowest = self.lowest.filter(|_| !self.queue.is_empty());
        self.lowest = Some(lowest.map_or(proposal.ticket, |lowest| lowest.min(proposal.ticket)));
    }

    fn take(&mut self, count: usize) -> impl Iterator<Item = Proposal> + '_ {
        let bytes = &mut self.bytes;
        self.queue.drain(..count).inspect(move |proposal| *bytes -= proposal.payload.len())
    }
}

impl Payload {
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

impl Group {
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
pub(crate) struct Forwarded {
    queue: VecDeque<(EntryKind, Bytes)>,
    bytes: usize,
}

impl Forwarded {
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
