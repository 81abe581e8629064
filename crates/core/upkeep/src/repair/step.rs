//! Sends a step of a repair to a member, and interprets the answer.

use alloc::boxed::Box;

use transport::CallError;
use units::NodeId;

use crate::effect::{Task, TaskId};
use crate::error::{RepairError, TaskError};
use crate::io::Io;
use crate::question::{Answer, Question, RepairAction, RepairStep};

/// One attempt to repair a member.
#[derive(Clone, Copy)]
pub(super) struct Attempt {
    member: NodeId,
    pub(super) id: u64,
}

/// A step that waits for its answer.
#[derive(Clone, Copy)]
pub(super) struct SentStep {
    pub(super) attempt: Attempt,
    pub(super) to: NodeId,
    pub(super) action: RepairAction,
    task: TaskId,
}

impl Attempt {
    pub(super) fn new(io: &mut Io, member: NodeId) -> Self {
        Self { member, id: io.draw_id() }
    }

    pub(super) fn question(self, action: RepairAction) -> Question {
        Question::Repair(RepairStep {
            action: action.into(),
            member: self.member.0,
            repair: self.id,
        })
    }

    pub(super) fn ask(self, io: &mut Io, to: NodeId, action: RepairAction) -> SentStep {
        let task = io.run(Task::Ask { to, question: self.question(action) });
        SentStep { attempt: self, to, action, task }
    }

    /// Chooses at random, so that one broken member does not make every attempt fail.
    pub(super) fn choose(self, members: &[NodeId]) -> NodeId {
        assert!(!members.is_empty(), "repair {} has no member to choose from", self.id);
        members[usize::from(self.id.to_be_bytes()[0]) % members.len()]
    }
}

impl SentStep {
    /// Waits for the answer. An error names the member that was asked.
    pub(super) fn answer(self, io: &mut Io) -> Option<Result<Answer, RepairError>> {
        Some(interpret(self.to, self.action, io.answer(self.task)?))
    }

    /// The error for an answer that does not belong to this step.
    pub(super) fn unexpected(self) -> RepairError {
        RepairError::Member(self.to, Box::new(TaskError::UnexpectedAnswer.into()))
    }
}

/// A member's answer to an action, or an error that names the member.
pub(super) fn interpret(
    from: NodeId,
    action: RepairAction,
    answer: Result<Answer, TaskError>,
) -> Result<Answer, RepairError> {
    let is_first =
        matches!(action, RepairAction::Roster | RepairAction::Prepare | RepairAction::Begin);
    let error = match answer {
        Ok(Answer::RepairFailed(why)) => RepairError::Refused(why),
        Ok(answer) => return Ok(answer),
        Err(TaskError::Call(CallError::NoAnswer)) if is_first => RepairError::Ignored,
        Err(error) => error.into(),
    };
    Err(RepairError::Member(from, Box::new(error)))
}
