//! Errors of background maintenance tasks, and of repairs.
//!
//! An error is often displayed after a member's ID (`member 1a2b: ...`), so "it" in a message
//! refers to that member.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use thiserror::Error;
use transport::CallError;
use units::{Index, NodeId};

use crate::digest::Digest;
use crate::request_error::RequestError;

/// The error of a [`Task`](crate::Task).
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TaskError {
    /// The copy cannot be sent, because another snapshot is in flight to the same member.
    #[error("it is sending a snapshot to that member already; repeat the repair")]
    Busy,
    /// A peer RPC got no response.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A storage engine reported a disk or data error.
    #[error(transparent)]
    Engine(#[from] backend::Fault),
    /// The state machine halted while it replayed the log on the copy.
    #[error(transparent)]
    Halt(#[from] state::Halt),
    /// The Raft log cannot be read.
    #[error(transparent)]
    Log(#[from] raftlog::Fault),
    /// After replaying the log, the copy has a different membership or last entry than this member.
    #[error("the copy has other members or another last entry")]
    Mismatch,
    /// The disk has too little free space for a copy.
    #[error("the disk has no room for two copies of the data")]
    NoRoom,
    /// The peer did not receive the whole copy at its registered peer URL.
    #[error("the copy has not arrived at the member's peer URL")]
    NotArrived,
    /// This member, or the peer that it called, rejected a request.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The entry at this index must be replayed on the copy, but a snapshot has removed it from the
    /// log.
    #[error("a snapshot has replaced entry {0}; repeat the repair")]
    Trimmed(Index),
    /// A response cannot be decoded, or does not match its request.
    #[error("it has sent an unexpected answer")]
    UnexpectedAnswer,
}

/// The error of a repair.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RepairError {
    /// The data was replaced, but the CORRUPT alarm is still active, because the proposal to clear
    /// it failed.
    #[error("its data is repaired, but its alarm is not cleared: {0}")]
    AlarmStays(TaskError),
    /// The copy's digest differs from the majority's.
    #[error("the copy from member {sender} has {found}; the majority has {confirmed}")]
    CopyDiffers {
        /// The member that sent the copy.
        sender: NodeId,
        /// The digest of the copy.
        found: Digest,
        /// The digest of the majority.
        confirmed: Digest,
    },
    /// A step failed on the given member.
    #[error("member {0}: {1}")]
    Member(NodeId, Box<Self>),
    /// No peer has connected. A member without a usable storage engine does not know the
    /// membership, so it cannot contact a peer itself.
    #[error("no other member has connected")]
    NoContact,
    /// The queried member has no usable storage engine, and is itself being repaired.
    #[error("it has no usable engine, and is fetching a copy")]
    NoEngine,
    /// Too few voters have the same data.
    #[error(
        "no majority, so nothing is changed: {} of the {voters} voters must have the same data, \
         not counting the member that is repaired{}",
        voters / 2 + 1,
        VoterReports(digests, failures)
    )]
    NoMajority {
        /// The total number of voters.
        voters: usize,
        /// The digests that voters reported.
        digests: Vec<(NodeId, Digest)>,
        /// The errors of the voters that reported no digest.
        failures: Vec<Self>,
    },
    /// The queried voter has not retained the state that this repair compares, because it lags or
    /// has restarted.
    #[error("it keeps no state for this repair, because it lags or has restarted")]
    NoState,
    /// The cluster is mixed, and etcd members can neither confirm nor send a copy.
    #[error(
        "a mixed cluster has no repairs; replace the member, or finish the migration \
         with `etcdctl migrate finish`"
    )]
    MixedCluster,
    /// The voters changed during the repair: the copy's membership lists different voters than
    /// those whose digests were compared.
    #[error("the copy has other voters than those that were asked")]
    OtherVoters,
    /// A member rejected a step. The reason is sent as text, because members may run different
    /// releases.
    #[error("{0}")]
    Refused(String),
    /// The member restarted, so the outcome of its repair is lost.
    #[error("it has restarted during the repair; repeat the command")]
    Restarted,
    /// A task failed.
    #[error(transparent)]
    Task(#[from] TaskError),
}

/// Formats the voters' digests and errors, each preceded by a semicolon.
struct VoterReports<'a>(&'a [(NodeId, Digest)], &'a [RepairError]);

impl fmt::Display for VoterReports<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(id, digest)| write!(f, "; member {id}: {digest}"))?;
        self.1.iter().try_for_each(|failure| write!(f, "; {failure}"))
    }
}

impl From<RequestError> for RepairError {
    fn from(error: RequestError) -> Self {
        Self::Task(error.into())
    }
}
