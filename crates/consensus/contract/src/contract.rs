//! The [`Consensus`] trait, and the configuration changes and errors that its methods use.
//!
//! A [`Marker`] is Raft's snapshot metadata: a log position and the configuration at that position.
//! A ticket ([`ReadTicket`], [`WriteTicket`]) is a request ID, which matches a completion to its
//! request.

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use units::{ConfChangeKind, ConfState, Entry, EntryKind, Index, NodeId, Time};

use crate::{
    Effect, JournalEffect, JournalEvent, Leadership, Marker, Message, ReadTicket, Status,
    WriteTicket,
};

/// A sans-I/O consensus protocol, such as Raft, which orders log entries among members.
///
/// An instance has a single owner. After one or more calls, the owner calls [`poll`](Self::poll)
/// until it returns `None`, and executes the effects in the order in which they were returned.
pub trait Consensus: Send {
    /// Handles a message from a peer. Messages may be lost, duplicated, delayed and reordered. No
    /// message may break an invariant.
    fn step(&mut self, now: Time, message: Message);

    /// Proposes commands. A leader appends them to its log. A follower forwards them to its leader;
    /// forwarded commands may be lost, and no effect reports that.
    ///
    /// # Errors
    ///
    /// Returns [`Refused`] if the commands were not accepted.
    fn propose(&mut self, now: Time, commands: Vec<Bytes>) -> Result<(), Refused>;

    /// Proposes a configuration change. `data` is the encoded change and `kind` names its encoding.
    ///
    /// If another change may still be unapplied, the leader appends an empty normal entry instead,
    /// as etcd does. The change then never takes effect, and no effect reports that.
    ///
    /// # Errors
    ///
    /// Returns [`Refused`] if the change was not accepted.
    fn propose_change(&mut self, now: Time, kind: EntryKind, data: Bytes) -> Result<(), Refused>;

    /// Applies a committed configuration change, and returns the new configuration. The owner calls
    /// this when it applies the entry that contains the change. If the state machine rejected the
    /// change, the owner passes a change without steps.
    fn apply_change(&mut self, now: Time, change: &Change) -> ConfState;

    /// Requests a read index for a linearizable read. A state machine that has applied that index
    /// reflects every write that completed before this call. The result is an [`Effect::ReadReady`]
    /// or [`Effect::ReadLost`] with the same ticket. A request that was forwarded to the leader may
    /// be lost, and then neither effect follows.
    ///
    /// # Errors
    ///
    /// Returns [`Refused`] if the request was not accepted.
    fn read_index(&mut self, now: Time, ticket: ReadTicket) -> Result<(), Refused>;

    /// Transfers leadership to a voter. The leader brings the voter's log up to date and then tells
    /// it to campaign at once. Until then the leader rejects proposals. It gives up after an
    /// election timeout. A follower forwards the request to its leader, as in etcd; a forwarded
    /// request may be lost, and no effect reports that.
    ///
    /// # Errors
    ///
    /// Returns [`Refused`] if the transfer was not started.
    fn transfer(&mut self, now: Time, to: NodeId) -> Result<(), Refused>;

    /// Reports that the write with this ticket and all earlier ones are durable, see
    /// [`Effect::Append`].
    fn persisted(&mut self, now: Time, ticket: WriteTicket);

    /// Completes the oldest pending [`Effect::ReadLog`] that starts at `first`. `entries` starts at
    /// that index, and may end before the last requested entry. It is empty if the log was trimmed
    /// in the meantime.
    fn entries_read(&mut self, now: Time, first: Index, entries: Vec<Entry>);

    /// Reports that the state machine has applied all entries up to `index`.
    fn applied(&mut self, now: Time, index: Index);

    /// Reports that the entries up to `marker` were removed from the start of the log. A peer that
    /// needs one of them must be sent a snapshot.
    fn trimmed(&mut self, marker: &Marker);

    /// Reports that the snapshot requested by [`Effect::SnapshotWanted`] was taken at the marker.
    ///
    /// If the peer still needs the snapshot, the next effects include an [`Effect::Send`] of
    /// [`Body::Snapshot`](crate::Body::Snapshot), and the owner sends the snapshot's data with that
    /// message. Otherwise the owner discards the snapshot. In both cases, the owner then calls
    /// [`snapshot_ended`](Self::snapshot_ended).
    fn snapshot_started(&mut self, to: NodeId, marker: &Marker);

    /// Reports that the snapshot transfer to the peer has finished. `arrived` is false if the peer
    /// did not receive the whole snapshot, or if the transfer could not be started.
    fn snapshot_ended(&mut self, now: Time, to: NodeId, arrived: bool);

    /// Reports that the snapshot of [`Effect::InstallSnapshot`] is durable in both the storage
    /// engine and the log.
    fn snapshot_installed(&mut self, now: Time, marker: &Marker);

    /// Reports that the transport lost a message to the peer.
    fn unreachable(&mut self, peer: NodeId);

    /// Shortens the first election timeout after startup.
    ///
    /// A member that has just started has not lost a leader, so it need not wait for a full
    /// election timeout once it can reach its peers. This call moves the current deadline earlier,
    /// as if the election timeout were shorter by `by`. The next timer reset uses the full timeout
    /// again. The call has no effect if a leader is known.
    fn hasten_election(&mut self, now: Time, by: Duration);

    /// Returns the time at which the owner must next call [`handle_timeout`](Self::handle_timeout).
    fn deadline(&self) -> Option<Time>;

    /// Reports that the deadline has passed.
    fn handle_timeout(&mut self, now: Time);

    /// Returns the next effect to execute, or `None` if there is none.
    fn poll(&mut self) -> Option<Effect>;

    /// Returns the current state, for status reports and metrics.
    fn status(&self) -> Status;

    /// Returns the current term, its leader and this member's role, including changes that
    /// [`poll`](Self::poll) has not reported yet.
    fn leadership(&self) -> Leadership {
        let Status { term, leader, role, .. } = self.status();
        Leadership { term, leader, role }
    }

    /// Returns the heartbeat interval and election timeout if this implementation supports fast
    /// failover. The owner may then retry proposals after a leader change, start elections early,
    /// and transfer leadership away from a member whose disk has stalled.
    ///
    /// An implementation that returns `Some` guarantees that the terms of committed entries never
    /// decrease. It also guarantees that a leader appends each accepted proposal immediately and
    /// exactly once, unchanged, as one entry of its current term at the end of its log.
    fn failover_timing(&self) -> Option<FailoverTiming> {
        None
    }

    /// Reports that a peer's process has probably exited, because its URLs refuse connections. This
    /// is only called if [`has_journal`](Self::has_journal) returns true.
    fn peer_is_down(&mut self, _peer: NodeId) {}

    /// Reports that the leader's process has probably exited. A follower normally ignores vote
    /// requests while it has a leader. After this call it forgets its leader, and considers vote
    /// requests until it hears from a leader again. Returns whether the leader was forgotten.
    ///
    /// The report may be wrong, so the call has no effect unless both pre-vote and `check_quorum`
    /// are enabled, which protect a live leader. It also has no effect if leaders serve lease-based
    /// reads.
    fn forget_leader(&mut self, _now: Time) -> bool {
        false
    }

    /// Requests pre-votes before the election timeout expires. The call has no effect if pre-vote
    /// or `check_quorum` is disabled. It also has no effect on a leader, on a member that may not
    /// campaign, or on a member that still ignores vote requests because it has a leader.
    fn campaign_early(&mut self, _now: Time) {}

    /// Returns whether a journal orders and stores the entries. Such an implementation has no
    /// quorum: a member may lead and propose without being in the configuration. A delivered entry
    /// is durable in the journal, and need not be durable on this member.
    fn has_journal(&self) -> bool {
        false
    }

    /// Returns the next journal effect. After [`poll`](Self::poll) has returned `None`, the owner
    /// calls this until it returns `None` too.
    fn poll_journal(&mut self) -> Option<JournalEffect> {
        None
    }

    /// Reports the result of a [`JournalEffect`].
    fn handle_journal(&mut self, _now: Time, _event: JournalEvent) {}
}

/// The timer settings from which the owner derives its failover delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailoverTiming {
    /// The leader's heartbeat interval.
    pub heartbeat: Duration,
    /// The minimum election timeout.
    pub election_timeout: Duration,
}

impl FailoverTiming {
    /// Creates the settings from a heartbeat interval and an election timeout.
    #[must_use]
    pub const fn new(heartbeat: Duration, election_timeout: Duration) -> Self {
        Self { heartbeat, election_timeout }
    }
}

/// A decoded configuration change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// How to get from the old configuration to the new one.
    pub transition: Transition,
    /// The single-member changes, in order. A change with no steps and [`Transition::Auto`] exits a
    /// joint configuration, and does nothing in a simple configuration.
    pub steps: Vec<ChangeStep>,
}

/// A change to a single member, such as adding or removing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeStep {
    /// The kind of change.
    pub kind: ConfChangeKind,
    /// The affected member.
    pub node: NodeId,
}

/// Whether a configuration change uses joint consensus (§4.3 of the Raft dissertation). The
/// discriminants match raftpb's `ConfChangeTransition`.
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

/// The reason why a proposal, read request or leadership transfer was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The target of the leadership transfer is not a voter.
    #[error("the member cannot become leader")]
    BadTransferee,
    /// This member knows no leader.
    #[error("no leader is known")]
    NoLeader,
    /// Only the leader can do this.
    #[error("this member does not lead")]
    NotLeader,
    /// This member is not in the configuration.
    #[error("this member is not part of the cluster")]
    Removed,
    /// The uncommitted proposals have reached their size limit.
    #[error("too many bytes wait for a quorum")]
    TooMuchUncommitted,
    /// The leader is transferring its leadership.
    #[error("leadership is being handed over")]
    Transferring,
}
