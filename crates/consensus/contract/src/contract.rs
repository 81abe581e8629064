//! The trait that every consensus part implements, and the errors and changes that it names.

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use units::{ConfChangeKind, ConfState, Entry, EntryKind, Index, NodeId, Time};

use crate::{
    Effect, JournalEffect, JournalEvent, Leadership, Marker, Message, ReadTicket, Status,
    WriteTicket,
};

/// Orders entries among members.
///
/// A machine has one owner. After one or more calls, the owner calls [`poll`](Self::poll) until it
/// returns `None`, and carries out the effects in the order in which they were returned.
pub trait Consensus: Send {
    /// Receives a message from a peer. Messages may be lost, duplicated, delayed and reordered. No
    /// message may break an invariant.
    fn step(&mut self, now: Time, message: Message);

    /// Proposes commands. A leader appends them to its log. A follower forwards them to its leader;
    /// forwarded commands may be lost, and no effect reports that.
    ///
    /// # Errors
    ///
    /// If the commands were not accepted, see [`Refused`].
    fn propose(&mut self, now: Time, commands: Vec<Bytes>) -> Result<(), Refused>;

    /// Proposes a configuration change. `data` is the encoded change and `kind` names its encoding.
    ///
    /// If another change may still be unapplied, the leader appends an empty normal entry instead,
    /// as etcd does. The change then never takes effect, and no effect reports that.
    ///
    /// # Errors
    ///
    /// If the change was not accepted, see [`Refused`].
    fn propose_change(&mut self, now: Time, kind: EntryKind, data: Bytes) -> Result<(), Refused>;

    /// Makes a committed configuration change take effect. The node calls this when it applies the
    /// entry that contains the change. For a change that the state machine rejected, it passes a
    /// change without steps.
    fn apply_change(&mut self, now: Time, change: &Change) -> ConfState;

    /// Requests a read index: a state machine that has applied this index shows every write that
    /// completed before this call. The answer is [`Effect::ReadReady`] or [`Effect::ReadLost`] with
    /// the same ticket. A request that was forwarded to the leader may be lost, and then there is
    /// no answer.
    ///
    /// # Errors
    ///
    /// If the request was not accepted, see [`Refused`].
    fn read_index(&mut self, now: Time, ticket: ReadTicket) -> Result<(), Refused>;

    /// Transfers leadership to a voter. The leader brings the voter's log up to date and then tells
    /// it to campaign at once. Until then the leader rejects proposals. It gives up after an
    /// election timeout. A follower forwards the request to its leader, as in etcd; a forwarded
    /// request may be lost, and no effect reports that.
    ///
    /// # Errors
    ///
    /// If the transfer was not started, see [`Refused`].
    fn transfer(&mut self, now: Time, to: NodeId) -> Result<(), Refused>;

    /// Reports that the write with this ticket and all earlier ones are durable, see
    /// [`Effect::Append`].
    fn persisted(&mut self, now: Time, ticket: WriteTicket);

    /// Answers the oldest unanswered [`Effect::ReadLog`] that begins at `first`. `entries` begins
    /// there and may end before the requested last entry. It is empty if the log was trimmed in the
    /// meantime.
    fn entries_read(&mut self, now: Time, first: Index, entries: Vec<Entry>);

    /// Reports that the state machine has applied all entries up to `index`.
    fn applied(&mut self, now: Time, index: Index);

    /// Reports that the log was trimmed up to the marker. A peer that needs an earlier entry needs
    /// a snapshot.
    fn trimmed(&mut self, marker: &Marker);

    /// Reports that the snapshot requested by [`Effect::SnapshotWanted`] was taken at the marker.
    ///
    /// If the peer still needs it, the next effects contain an [`Effect::Send`] of
    /// [`Body::Snapshot`](crate::Body::Snapshot), and the snapshot's content is sent with that
    /// message. Otherwise the caller discards the snapshot. In both cases the caller reports
    /// `snapshot_ended` last.
    fn snapshot_started(&mut self, to: NodeId, marker: &Marker);

    /// Reports how the snapshot for the peer ended. `arrived` is false if it was not received
    /// completely, or if it could not be started.
    fn snapshot_ended(&mut self, now: Time, to: NodeId, arrived: bool);

    /// Reports that engine and log durably hold the snapshot of [`Effect::InstallSnapshot`].
    fn snapshot_installed(&mut self, now: Time, marker: &Marker);

    /// Reports that the transport lost a message to the peer.
    fn unreachable(&mut self, peer: NodeId);

    /// Shortens the wait for the first election after a start.
    ///
    /// A member that has just started has not lost a leader, so it need not wait for a whole
    /// election timeout once it can reach its peers. This call makes the current deadline earlier,
    /// as if the election timeout were shorter by `by`. The next restart of the timer uses the
    /// whole timeout again. The call has no effect if a leader is known.
    fn hasten_election(&mut self, now: Time, by: Duration);

    /// When to call [`handle_timeout`](Self::handle_timeout) next.
    fn deadline(&self) -> Option<Time>;

    /// Reports that the deadline has passed.
    fn handle_timeout(&mut self, now: Time);

    /// Returns the next effect to carry out, or `None` if there is none.
    fn poll(&mut self) -> Option<Effect>;

    /// The machine's current state, for reports and metrics.
    fn status(&self) -> Status;

    /// The term, its leader and this member's role, including changes that
    /// [`poll`](Self::poll) has not reported yet.
    fn leadership(&self) -> Leadership {
        let Status { term, leader, role, .. } = self.status();
        Leadership { term, leader, role }
    }

    /// The machine's timers, if its node may apply the rules for a lost leader: repeat proposals,
    /// elect early, and transfer leadership away from a stalled disk.
    ///
    /// A machine that returns them promises that the terms of committed entries never decrease,
    /// and that a leader appends accepted proposals at once to the end of its log, in its current
    /// term, unchanged, one entry each, and never again.
    fn failover_timing(&self) -> Option<FailoverTiming> {
        None
    }

    /// Reports that a peer's process has probably ended, because its URLs refuse connections. Only
    /// a machine with a journal gets this call.
    fn peer_is_down(&mut self, _peer: NodeId) {}

    /// Reports that the leader's process has probably ended. A follower forgets its leader and
    /// stops ignoring candidates, until the next message of a leader. Returns whether it did.
    ///
    /// The report may be wrong. So the call has no effect without pre-votes or without
    /// `check_quorum`, which protect a live leader, or if leaders answer reads by their lease.
    fn forget_leader(&mut self, _now: Time) -> bool {
        false
    }

    /// Asks for pre-votes before the election timeout. The call has no effect on a leader, on a
    /// member that ignores candidates or may not campaign, and without pre-votes or without
    /// `check_quorum`.
    fn campaign_early(&mut self, _now: Time) {}

    /// Whether a journal orders and stores the entries. Such a machine has no quorum: it may lead
    /// and propose without being in the configuration. An entry that it hands out is durable in the
    /// journal, and need not be durable on this member.
    fn has_journal(&self) -> bool {
        false
    }

    /// Returns the next effect that concerns the journal. The owner calls this after
    /// [`poll`](Self::poll) has returned `None`, until it returns `None` too.
    fn poll_journal(&mut self) -> Option<JournalEffect> {
        None
    }

    /// Reports the result of a [`JournalEffect`].
    fn handle_journal(&mut self, _now: Time, _event: JournalEvent) {}
}

/// The timers from which a node derives its delays when a leader is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailoverTiming {
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// The shortest election timeout.
    pub election_timeout: Duration,
}

impl FailoverTiming {
    /// The timers of a machine with this heartbeat interval and election timeout.
    #[must_use]
    pub const fn new(heartbeat: Duration, election_timeout: Duration) -> Self {
        Self { heartbeat, election_timeout }
    }
}

/// A configuration change, decoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// How to get from the old configuration to the new one.
    pub transition: Transition,
    /// The changes of single members, in order. A change without steps and with
    /// [`Transition::Auto`] leaves a joint configuration. In a simple configuration it does
    /// nothing.
    pub steps: Vec<ChangeStep>,
}

/// The change of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeStep {
    /// What changes.
    pub kind: ConfChangeKind,
    /// The member that changes.
    pub node: NodeId,
}

/// How a configuration change is carried out (§4.3 of the Raft dissertation). The numbers are
/// raftpb's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Transition {
    /// In one step if at most one voter changes. Otherwise through a joint configuration, which the
    /// leader leaves automatically.
    #[default]
    Auto = 0,
    /// Through a joint configuration, which the leader leaves automatically.
    JointImplicit = 1,
    /// Through a joint configuration, which is left by a later change without steps.
    JointExplicit = 2,
}

/// Why a machine did not accept a proposal or a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The member that should become leader is not a voter.
    #[error("the member cannot become leader")]
    BadTransferee,
    /// This member knows no leader.
    #[error("no leader is known")]
    NoLeader,
    /// Only the leader can do this.
    #[error("this member does not lead")]
    NotLeader,
    /// This member is not part of the configuration.
    #[error("this member is not part of the cluster")]
    Removed,
    /// Too many bytes of proposals wait to be committed.
    #[error("too many bytes wait for a quorum")]
    TooMuchUncommitted,
    /// The leader is transferring its leadership.
    #[error("leadership is being handed over")]
    Transferring,
}
