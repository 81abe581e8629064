//! The output of [`Upkeep`](crate::Upkeep). Its owner performs the effects and tasks defined here,
//! and reports the results of the tasks.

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
use crate::peer_rpc::{HashReport, PeerRequest, PeerResponse, VoterList};

/// Identifies a task until its result arrives. IDs are reused after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId(pub u64);

/// Identifies a peer request until its response is sent. The owner assigns the ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerRequestId(pub u64);

/// An action for the owner to perform. Effects must be performed in order.
#[derive(Debug)]
pub enum Effect {
    /// Respond to a peer request, or to a local one such as
    /// [`Event::Migrate`](crate::Event::Migrate).
    Respond {
        /// The request's ID.
        id: PeerRequestId,
        /// The response; `None` completes the request without one.
        response: Option<PeerResponse>,
    },
    /// Report [`Event::Applied`](crate::Event::Applied) once this index is applied. This supersedes
    /// any earlier `AwaitIndex`.
    AwaitIndex(Index),
    /// Pin the log until [`UnpinLog`](Self::UnpinLog): retain the entries that are not yet durable
    /// in the storage engine, even after they become durable.
    PinLog,
    /// Record a notable cluster event that this member caused, and its reason, for operators to
    /// inspect.
    RecordIncident(Incident, String),
    /// Allow the log to be trimmed again.
    UnpinLog,
    /// Respond to all operators that are waiting for the repair of `member`.
    RepairEnded {
        /// The member under repair.
        member: NodeId,
        /// The outcome of its repair.
        outcome: Result<(), RepairError>,
    },
    /// Start a task. [`Event::TaskFinished`](crate::Event::TaskFinished) must follow exactly once.
    Run {
        /// Identifies the task.
        id: TaskId,
        /// The task.
        task: Task,
    },
    /// Connect the transport to these peers. Only [`OfflineRepair`](crate::OfflineRepair) needs it.
    SetPeers(Vec<Peer>),
}

/// An asynchronous operation that the owner runs. Its output is [`TaskOutput::Done`], unless the
/// variant says otherwise.
#[derive(Debug)]
pub enum Task {
    /// Send a request to a peer, and wait for its [`TaskOutput::Response`] until the transport's
    /// timeout.
    Call {
        /// The peer.
        to: NodeId,
        /// The request.
        request: PeerRequest,
    },
    /// Compute the [`TaskOutput::Digest`] of this state. The work is not throttled, because an
    /// alarm may block all writes until the repair finishes.
    Digest(Arc<Published>),
    /// Cancel [`ReceiveCopy`](Self::ReceiveCopy) if it is running. Close and delete the second
    /// engine.
    DiscardCopy,
    /// Hash the published keyspace in the background, up to this revision or the latest one,
    /// whichever is lower. The output is [`TaskOutput::HashReport`], computed as by
    /// [`legacy_hash_kv`](state::read::legacy_hash_kv).
    Hash(Revision),
    /// Like [`Hash`](Self::Hash), but compute the hash exactly as etcd does.
    HashAsEtcd(Revision),
    /// Wait for the hash that the compaction to this revision produces. The output is
    /// [`TaskOutput::HashReport`].
    HashOfCompaction(Revision),
    /// Stop serving this member's data, and record the given reason. The task runs on the thread
    /// that applies entries.
    LeaveService(String),
    /// Wait until the published state contains every completed write, as a linearizable read does.
    Linearize,
    /// Promote this learner to a voter, if this member is still the leader in this term.
    Promote(NodeId, Term),
    /// Propose a command, and wait until it is applied, or until the request timeout has passed.
    Propose {
        /// The command.
        command: Box<Command>,
        /// The proposal's priority. A higher priority is accepted despite a larger backlog of
        /// unapplied entries.
        priority: ProposalPriority,
        /// If set, propose the command only while this member is the leader in this term.
        leader_term: Option<Term>,
    },
    /// Create a second storage engine, and durably store a repair's copy of the state in it. The
    /// data arrives as a snapshot with this sender and header. The output is [`TaskOutput::Copy`].
    ReceiveCopy {
        /// The member that sends the copy.
        from: NodeId,
        /// The snapshot header that identifies the copy.
        header: Bytes,
    },
    /// Remove the given member if that is safe, and if the local member is still the leader in this
    /// term.
    Remove(NodeId, Term),
    /// Replay the log on the copy up to the applied index, and replace the engine's content with
    /// the copy, atomically and durably. The task runs on the thread that applies entries.
    ReplaceData,
    /// Replay the log on the copy up to the index of the published state, without blocking the
    /// state machine.
    ReplayOnCopy,
    /// Report the newest state as [`Event::Applied`](crate::Event::Applied).
    ReportState,
    /// Send a state's records as a snapshot, and wait until the peer has received them. This fails
    /// while another snapshot is in flight to that peer.
    SendCopy {
        /// The peer.
        to: NodeId,
        /// The snapshot header. It is not a valid Raft frame, so the receiver can distinguish a
        /// copy from a Raft snapshot.
        header: Bytes,
        /// The state to send.
        state: Arc<Published>,
    },
    /// Read the [`TaskOutput::ConsensusStatus`].
    ConsensusStatus,
    /// Tell [`ReceiveCopy`](Self::ReceiveCopy) that no more data arrives, so that it finishes even
    /// if data is missing.
    EndCopy,
    /// Transfer leadership to this voter, and wait until it is the leader.
    TransferLeader(NodeId),
}

/// The result of a successful [`Task`].
#[derive(Debug)]
pub enum TaskOutput {
    /// A peer's response.
    Response(PeerResponse),
    /// A summary of the copy in the second engine.
    Copy(ReceivedCopy),
    /// The digest of a state.
    Digest(Digest),
    /// The task succeeded, and has no result value.
    Done,
    /// The hash of a keyspace.
    HashReport(HashReport),
    /// The consensus status, including each peer's progress.
    ConsensusStatus(Box<consensus::Status>),
}

impl TaskOutput {
    /// Converts the result of a transport call into the result of [`Task::Call`].
    ///
    /// # Errors
    ///
    /// Fails if the call failed, or if the response cannot be decoded.
    pub fn from_call(result: Result<Bytes, CallError>) -> Result<Self, TaskError> {
        PeerResponse::from_wire(&result?).map(Self::Response).ok_or(TaskError::UnexpectedAnswer)
    }
}

/// A summary of a repair's copy, read back from the engine that stores it.
#[derive(Clone, Debug)]
pub struct ReceivedCopy {
    /// The copy's digest.
    pub digest: Digest,
    /// The voters in the copy's membership.
    pub voters: Vec<NodeId>,
    /// The copy's Raft snapshot metadata: the term and index of its last applied entry, and the
    /// configuration at that entry.
    pub snapshot_metadata: Marker,
}

impl ReceivedCopy {
    /// Computes the summary by reading the whole copy.
    ///
    /// # Errors
    ///
    /// Returns a `Fault` if the copy's engine cannot be read.
    pub fn of(copy: &Published) -> Result<Self, Fault> {
        let snapshot_metadata =
            Marker { position: copy.applied, conf_state: (*copy.conf_state).clone() };
        Ok(Self {
            digest: Digest::of(copy)?,
            voters: VoterList::of(&copy.members).ids(),
            snapshot_metadata,
        })
    }
}
