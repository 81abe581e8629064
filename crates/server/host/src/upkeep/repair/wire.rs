//! How the steps of a repair are sent.

use bytes::Bytes;
use transport::CallError;
use units::NodeId;

use super::delivery::Mailbox;
use super::{Action, Step, Unrepaired};
use crate::peers::ask::{Answer, Question};

/// Sends requests to members.
pub(super) trait Calls: Sync {
    fn send(&self, to: NodeId, step: Step)
    -> impl Future<Output = Result<Bytes, CallError>> + Send;

    /// Where the chunks arrive that members send to this one.
    fn mailbox(&self) -> &Mailbox;
}

impl Step {
    pub(super) fn into_wire(self) -> Bytes {
        Question::Repair(self).into_wire()
    }
}

/// One attempt to repair a member.
pub(super) struct Attempt<'a, C> {
    pub(super) calls: &'a C,
    pub(super) member: NodeId,
    /// A random number.
    pub(super) id: u64,
}

impl<C: Calls> Attempt<'_, C> {
    /// Sends a step, and waits for the answer. An error names the member that was asked.
    pub(super) async fn ask(&self, to: NodeId, action: Action) -> Result<Answer, Unrepaired> {
        answer_of(to, action, self.send(to, action).await)
    }

    /// The next bytes of the state that a member keeps. The chunk after the last one is empty.
    pub(super) async fn next_chunk(&self, from: NodeId) -> Result<Bytes, Unrepaired> {
        self.calls.mailbox().open(self.id);
        let pushed = self.send(from, Action::Push).await;
        let delivered = self.calls.mailbox().close();
        let answer = match pushed {
            // An older version does not know this step.
            Err(CallError::NoAnswer) if delivered.is_none() => self.ask(from, Action::Chunk).await,
            pushed => answer_of(from, Action::Push, pushed),
        };
        match (answer?, delivered) {
            (Answer::Done(_), Some(chunk)) | (Answer::Chunk(chunk), None) => Ok(chunk),
            _ => Err(Unrepaired::unexpected(from)),
        }
    }

    async fn send(&self, to: NodeId, action: Action) -> Result<Bytes, CallError> {
        let step = Step { action: action.into(), member: self.member.0, repair: self.id };
        self.calls.send(to, step).await
    }
}

/// Decodes a member's answer to an action. An error names that member.
pub(super) fn answer_of(
    from: NodeId,
    action: Action,
    result: Result<Bytes, CallError>,
) -> Result<Answer, Unrepaired> {
    let is_first = matches!(action, Action::Roster | Action::Prepare | Action::Begin);
    let why = match result.map(|bytes| Answer::from_wire(&bytes)) {
        Ok(Some(Answer::Unrepaired(why))) => why,
        Ok(answer) => return answer.ok_or_else(|| Unrepaired::unexpected(from)),
        Err(error @ CallError::NoAnswer) if is_first => {
            format!("{error}; if it runs a version of etcdd without repairs, upgrade it")
        }
        Err(error) => error.to_string(),
    };
    Err(Unrepaired(format!("member {from}: {why}")))
}
