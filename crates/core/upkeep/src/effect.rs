//! The effects that [`Upkeep`](crate::Upkeep) requests from its owner.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use node::{Marker, ProposalPriority};
use state::{Command, Fault, Published};
use transport::{CallError, Peer};
use units::{Index, NodeId, Revision, Term};

use crate::digest::Digest;
use crate::error::{RepairError, TaskError};
use crate::incident::Incident;
use crate::peer_rpc::{Hashed, PeerRequest, PeerResponse, VoterList};

/// Identifies a task until its result has arrived. A restarted machine uses the same ids again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId(pub u64);

/// Identifies a question of a peer until it is answered. The owner chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerRequestId(pub u64);

/// Something that the owner must do, in the order of the effects.
#[derive(Debug)]
pub enum Effect {
    /// Answer a peer's question, or an operator's [`Event::Migrate`](crate::Event::Migrate).
    Respond {
        /// The question.
        id: PeerRequestId,
        /// The answer; `None` if the peer gets none.
        response: Option<PeerResponse>,
    },
    /// Report [`Event::Applied`](crate::Event::Applied) once this index is applied. It replaces the
    /// index of an earlier effect.
    AwaitIndex(Index),
    /// Do not trim entries that become durable in the engine from now on, until
    /// [`UnpinLog`](Self::UnpinLog).
    PinLog,
    /// Remember for operators that this member has caused the incident, for this reason.
    RecordIncident(Incident, String),
    /// The log may be trimmed again.
    UnpinLog,
    /// Answer all operators that wait for the repair of this member.
    RepairEnded {
        /// The member.
        member: NodeId,
        /// The outcome of its repair.
        outcome: Result<(), RepairError>,
    },
    /// Begin a task. [`Event::TaskFinished`](crate::Event::TaskFinished) must follow exactly once.
    Run {
        /// Identifies the task.
        id: TaskId,
        /// The task.
        task: Task,
    },
    /// Connect the transport to these peers. Only [`OfflineRepair`](crate::OfflineRepair) needs it.
    SetPeers(Vec<Peer>),
}

/// Work that takes time. Its output is [`TaskOutput::Done`], unless a variant names another one.
#[derive(Debug)]
pub enum Task {
    /// Send a question to a peer, and wait for [`TaskOutput::Response`] until the transport's timeout.
    Call {
        /// The peer.
        to: NodeId,
        /// The question.
        request: PeerRequest,
    },
    /// Compute the [`TaskOutput::Digest`] of this state at full speed, because an alarm can stop all
    /// writes until the repair has ended.
    Digest(Arc<Published>),
    /// End [`ReceiveCopy`](Self::ReceiveCopy) if it runs. Close and remove the second engine.
    DiscardCopy,
    /// Hash the published keyspace in the background, up to this revision or up to its newest one
    /// if that is lower. The output is [`TaskOutput::Hashed`], by the rules of
    /// [`legacy_hash_kv`](state::read::legacy_hash_kv).
    Hash(Revision),
    /// The same by etcd's rules.
    HashAsEtcd(Revision),
    /// Wait for the [`TaskOutput::Hashed`] that the compaction to this revision has left.
    HashOfCompaction(Revision),
    /// With the state machine's owner: take the state out of service for this reason.
    LeaveService(String),
    /// Wait until the published state contains every write that is complete.
    Linearize,
    /// Make this learner a voter, if this member still leads in this term.
    Promote(NodeId, Term),
    /// Propose a command, and wait until it is applied, or until the request timeout has passed.
    Propose {
        /// The command.
        command: Box<Command>,
        /// How many unapplied entries are acceptable.
        urgency: ProposalPriority,
        /// If set, propose the command only while this member leads that term.
        by_leader_of: Option<Term>,
    },
    /// Create a second engine, and store a copy in it durably. The content is that of the snapshot
    /// with this sender and header, or comes from [`StoreChunk`](Self::StoreChunk). The output is
    /// [`TaskOutput::Copy`].
    ReceiveCopy {
        /// The member that sends the copy.
        from: NodeId,
        /// The header of the copy.
        header: Bytes,
    },
    /// Remove this member if that is safe, and if this one still leads in this term.
    Remove(NodeId, Term),
    /// With the state machine's owner: apply the log to the copy up to the applied index, and
    /// replace the engine's content with it, atomically and durably.
    ReplaceData,
    /// Apply the log to the copy, up to the published index, while the state machine continues.
    ReplayOnCopy,
    /// Report the newest state as [`Event::Applied`](crate::Event::Applied).
    ReportState,
    /// Send the records of a state as a snapshot, and wait until they have arrived. This fails
    /// while another snapshot is sent to that peer.
    SendCopy {
        /// The peer.
        to: NodeId,
        /// The header of the snapshot. It is no valid frame.
        header: Bytes,
        /// The state.
        state: Arc<Published>,
    },
    /// Get the [`TaskOutput::ConsensusStatus`] of consensus.
    ConsensusStatus,
    /// Pass the next bytes of content to [`ReceiveCopy`](Self::ReceiveCopy). An empty chunk ends
    /// the content.
    StoreChunk(Bytes),
    /// Transfer the leadership to this voter, and wait until it leads.
    TransferLeader(NodeId),
}

/// The result of a [`Task`] that has succeeded.
#[derive(Debug)]
pub enum TaskOutput {
    /// A member's answer.
    Response(PeerResponse),
    /// What the second engine contains.
    Copy(ReceivedCopy),
    /// The digest of a state.
    Digest(Digest),
    /// The task has no other result.
    Done,
    /// The hash of a keyspace.
    Hashed(Hashed),
    /// The status of consensus.
    ConsensusStatus(Box<consensus::Status>),
}

impl TaskOutput {
    /// The result of [`Task::Call`], from that of the transport's call.
    ///
    /// # Errors
    ///
    /// When there is no answer, or it cannot be decoded.
    pub fn from_call(result: Result<Bytes, CallError>) -> Result<Self, TaskError> {
        PeerResponse::from_wire(&result?).map(Self::Response).ok_or(TaskError::UnexpectedAnswer)
    }
}

/// What was read back from the engine that stores a copy.
#[derive(Clone, Debug)]
pub struct ReceivedCopy {
    /// Its digest.
    pub digest: Digest,
    /// Its voters.
    pub voters: Vec<NodeId>,
    /// Its last entry.
    pub marker: Marker,
}

impl ReceivedCopy {
    /// Reads the whole copy.
    ///
    /// # Errors
    ///
    /// A fault of its engine.
    pub fn of(copy: &Published) -> Result<Self, Fault> {
        let marker = Marker { position: copy.applied, conf_state: (*copy.conf_state).clone() };
        Ok(Self { digest: Digest::of(copy)?, voters: VoterList::of(&copy.members).ids(), marker })
    }
}
