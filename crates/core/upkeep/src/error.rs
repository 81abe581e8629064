//! Why a task or a repair has failed.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use thiserror::Error;
use transport::CallError;
use units::{Index, NodeId};

use crate::digest::Digest;
use crate::request_error::RequestError;

/// Why a [`Task`](crate::Task) has failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TaskError {
    /// A copy cannot be sent yet.
    #[error("it is sending a snapshot to that member already; repeat the repair")]
    Busy,
    /// A question has no answer.
    #[error(transparent)]
    Call(#[from] CallError),
    /// An engine has failed.
    #[error(transparent)]
    Engine(#[from] backend::Fault),
    /// The state machine of a copy cannot continue.
    #[error(transparent)]
    Halt(#[from] state::Halt),
    /// The log cannot be read.
    #[error(transparent)]
    Log(#[from] raftlog::Fault),
    /// A copy does not reach this member's position, although it has applied the same log.
    #[error("the copy has other members or another last entry")]
    Mismatch,
    /// The disk is too small for a copy.
    #[error("the disk has no room for two copies of the data")]
    NoRoom,
    /// The peer has not received a copy completely.
    #[error("the copy has not arrived at the member's peer URL")]
    NotArrived,
    /// The member, or the peer that it has asked, has refused a request.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The log lacks this entry, which a copy needs.
    #[error("a snapshot has replaced entry {0}; repeat the repair")]
    Trimmed(Index),
    /// An answer cannot be decoded, or does not belong to its question.
    #[error("it has sent an unexpected answer")]
    UnexpectedAnswer,
}

/// Why a repair has failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RepairError {
    /// The data was replaced, but the proposal that clears the alarm has failed.
    #[error("its data is repaired, but its alarm is not cleared: {0}")]
    AlarmStays(TaskError),
    /// The copy is not what the majority has.
    #[error("the copy from member {sender} has {found}; the majority has {confirmed}")]
    CopyDiffers {
        /// The member that has sent it.
        sender: NodeId,
        /// The digest of the copy.
        found: Digest,
        /// The digest of the majority.
        confirmed: Digest,
    },
    /// A member has not answered the first step.
    #[error("the peer gave no answer; if it runs a version of etcdd without repairs, upgrade it")]
    Ignored,
    /// A step has failed at this member.
    #[error("member {0}: {1}")]
    Member(NodeId, Box<Self>),
    /// A member without an engine does not know whom to ask.
    #[error("no other member has connected")]
    NoContact,
    /// The member that was asked has no engine.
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
        /// The number of all voters.
        voters: usize,
        /// What the voters have reported.
        digests: Vec<(NodeId, Digest)>,
        /// Why the others have not reported anything.
        failures: Vec<Self>,
    },
    /// The voter that was asked does not know this repair.
    #[error("it keeps no state for this repair, because it lags or has restarted")]
    NoState,
    /// The repaired member asks for the copy in answers, which any program could get.
    #[error("it sends a copy only to a peer URL; upgrade the member that is repaired")]
    OldProtocol,
    /// etcd cannot confirm or send a copy.
    #[error(
        "a cluster that is open for etcd has no repairs; replace the member, or close the cluster \
         with `etcdctl migrate finish`"
    )]
    OpenCluster,
    /// The members have changed during the repair.
    #[error("the copy has other voters than those that were asked")]
    OtherVoters,
    /// A member has refused a step. Members send the reason as text, because their versions differ.
    #[error("{0}")]
    Refused(String),
    /// The outcome of a repair was lost.
    #[error("it has restarted during the repair; repeat the command")]
    Restarted,
    /// A task has failed.
    #[error(transparent)]
    Task(#[from] TaskError),
}

/// Shows the digests and failures of voters, each after a semicolon.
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
