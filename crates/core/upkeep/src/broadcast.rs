//! Asks several members the same question at once.

use alloc::collections::BTreeMap;
use core::mem;
use core::time::Duration;

use state::{Level, Version};
use transport::CallError;
use units::{NodeId, Time};

use crate::effect::{Task, TaskId};
use crate::error::TaskError;
use crate::io::Io;
use crate::question::{Answer, Question};
use crate::request_error::{RequestError, TimeoutCause};

/// How long a member may answer [`Answer::Pending`]. This is enough for a hash of tens of
/// gigabytes, and a member whose disk hangs does not prevent all later checks.
const PATIENCE: Duration = Duration::from_secs(1_800);

/// What each member has answered.
pub(crate) type Answers = BTreeMap<NodeId, Result<Answer, TaskError>>;

/// Whether a member's program does not know the question. A member that fails has another error.
pub(crate) fn is_unknown(answer: &Result<Answer, TaskError>) -> bool {
    matches!(answer, Err(TaskError::Call(CallError::NoAnswer)))
}

/// The version of etcd that a member implements; `None` if it has not answered.
pub(crate) fn version(answers: &Answers, id: NodeId) -> Option<Version> {
    match answers.get(&id)? {
        Ok(Answer::Version(text)) => text.parse().ok(),
        _ => None,
    }
}

/// The highest command level that a member knows; `None` if the question has failed.
pub(crate) fn level(answers: &Answers, id: NodeId) -> Option<Level> {
    match answers.get(&id)? {
        Ok(Answer::Level(level)) => Some(Level(u16::try_from(*level).unwrap_or(u16::MAX))),
        answer => is_unknown(answer).then_some(Level::FIRST),
    }
}

/// A question to several members.
pub(crate) struct Broadcast {
    question: Question,
    until: Time,
    asked: BTreeMap<NodeId, TaskId>,
    answers: Answers,
}

impl Broadcast {
    pub(crate) fn begin(
        io: &mut Io,
        members: impl IntoIterator<Item = NodeId>,
        question: Question,
    ) -> Self {
        let asked = members.into_iter().map(|to| (to, io.run(Task::Ask { to, question })));
        Self { question, asked: asked.collect(), until: io.now + PATIENCE, answers: Answers::new() }
    }

    /// Waits until each member has answered or failed.
    pub(crate) fn wait(&mut self, io: &mut Io) -> Option<Answers> {
        self.asked.retain(|&to, task| {
            let answer = match io.answer(*task) {
                None => return true,
                Some(Ok(Answer::Pending(()))) if io.now < self.until => {
                    *task = io.run(Task::Ask { to, question: self.question });
                    return true;
                }
                Some(Ok(Answer::Pending(()))) => {
                    Err(RequestError::TimedOut(TimeoutCause::Unknown).into())
                }
                Some(answer) => answer,
            };
            self.answers.insert(to, answer);
            false
        });
        self.asked.is_empty().then(|| mem::take(&mut self.answers))
    }
}
