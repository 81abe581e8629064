//! Sends a step of a repair to a member, and interprets the answer.

use alloc::boxed::Box;

use transport::CallError;
use units::NodeId;

use crate::effect::{Task, TaskId};
use crate::error::{RepairError, TaskError};
use crate::io::TaskIo;
use crate::peer_rpc::{PeerRequest, PeerResponse, RepairAction, RepairStep};

/// One attempt to repair a member.
#[derive(Clone, Copy)]
pub(super) struct RepairAttempt {
    member: NodeId,
    pub(super) id: u64,
}

/// A step that waits for its answer.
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

    /// Chooses at random, so that one broken member does not make every attempt fail.
    pub(super) fn choose_member(self, members: &[NodeId]) -> NodeId {
        assert!(!members.is_empty(), "repair {} has no member to choose from", self.id);
        members[usize::from(self.id.to_be_bytes()[0]) % members.len()]
    }
}

impl SentStep {
    /// Waits for the answer. An error names the member that was asked.
    pub(super) fn response(self, io: &mut TaskIo) -> Option<Result<PeerResponse, RepairError>> {
        Some(check_response(self.to, self.action, io.response(self.task)?))
    }

    /// The error for an answer that does not belong to this step.
    pub(super) fn unexpected_response(self) -> RepairError {
        RepairError::Member(self.to, Box::new(TaskError::UnexpectedAnswer.into()))
    }
}

/// A member's answer to an action, or an error that names the member.
pub(super) fn check_response(
    from: NodeId,
    action: RepairAction,
    response: Result<PeerResponse, TaskError>,
) -> Result<PeerResponse, RepairError> {
    let is_first =
        matches!(action, RepairAction::ListVoters | RepairAction::Prepare | RepairAction::Begin);
    let error = match response {
        Ok(PeerResponse::RepairFailed(reason)) => RepairError::Refused(reason),
        Ok(response) => return Ok(response),
        Err(TaskError::Call(CallError::NoAnswer)) if is_first => RepairError::Ignored,
        Err(error) => error.into(),
    };
    Err(RepairError::Member(from, Box::new(error)))
}
