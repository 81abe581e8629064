//! The client side of the repair protocol: sends a step to a member as a peer RPC, and converts the
//! response into a result.

use alloc::boxed::Box;

use units::NodeId;

use crate::effect::{Task, TaskId};
use crate::error::{RepairError, TaskError};
use crate::io::TaskIo;
use crate::peer_rpc::{PeerRequest, PeerResponse, RepairAction, RepairStep};

/// One attempt to repair a member.
#[derive(Clone, Copy)]
pub(super) struct RepairAttempt {
    /// The member under repair.
    member: NodeId,
    /// A pseudo-random ID that distinguishes this attempt from others.
    pub(super) id: u64,
}

/// A step that has been sent, and is awaiting its response.
#[derive(Clone, Copy)]
pub(super) struct SentStep {
    pub(super) attempt: RepairAttempt,
    pub(super) to: NodeId,
    pub(super) action: RepairAction,
    task: TaskId,
}

impl RepairAttempt {
    pub(super) fn new(io: &mut TaskIo, member: NodeId) -> Self {
        Self { member, id: io.next_id() }
    }

    pub(super) fn request(self, action: RepairAction) -> PeerRequest {
        PeerRequest::Repair(RepairStep {
            action: action.into(),
            member: self.member.0,
            repair_id: self.id,
        })
    }

    pub(super) fn send(self, io: &mut TaskIo, to: NodeId, action: RepairAction) -> SentStep {
        let task = io.run(Task::Call { to, request: self.request(action) });
        SentStep { attempt: self, to, action, task }
    }

    /// Picks one of the members at random, so that a single broken member cannot fail every
    /// attempt.
    pub(super) fn choose_member(self, members: &[NodeId]) -> NodeId {
        assert!(!members.is_empty(), "repair {} needs at least one member to choose from", self.id);
        members[usize::from(self.id.to_be_bytes()[0]) % members.len()]
    }
}

impl SentStep {
    /// Takes the response, or returns `None` if it has not arrived. An error includes the peer's
    /// ID.
    pub(super) fn response(self, io: &mut TaskIo) -> Option<Result<PeerResponse, RepairError>> {
        Some(check_response(self.to, io.response(self.task)?))
    }

    /// Returns the error for a response that does not match this step.
    pub(super) fn unexpected_response(self) -> RepairError {
        RepairError::Member(self.to, Box::new(TaskError::UnexpectedAnswer.into()))
    }
}

/// Passes a successful response through, and turns any failure into an error with the peer's ID.
pub(super) fn check_response(
    from: NodeId,
    response: Result<PeerResponse, TaskError>,
) -> Result<PeerResponse, RepairError> {
    let error = match response {
        Ok(PeerResponse::RepairFailed(reason)) => RepairError::Refused(reason),
        Ok(response) => return Ok(response),
        Err(error) => error.into(),
    };
    Err(RepairError::Member(from, Box::new(error)))
}
