//! A voter keeps its state after a mark, and sends it to the member that is repaired.
//!
//! Without TLS, any program can send steps in a member's name. A voter therefore does not answer a
//! step with data. It sends a snapshot, and the transport connects to the URL that the cluster has
//! registered for that member.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use core::time::Duration;

use state::{Published, Refusal};
use units::{NodeId, Time};

use crate::effect::{Output, Task, TaskId};
use crate::error::{RepairError, TaskError};
use crate::facts::Facts;
use crate::io::Io;
use crate::mark::Mark;
use crate::question::{Answer, RepairStep, copy_header};
use crate::request_error::RequestError;

/// A state is dropped if it is not used for this long, because its view keeps old files of the
/// engine open. This is several times the timeout of a question.
const IDLE_MAX: Duration = Duration::from_secs(60);

type Reply = Result<Answer, RepairError>;

/// The states that are kept, at most one for each member of the cluster.
#[derive(Default)]
pub(crate) struct KeptStates(BTreeMap<NodeId, KeptState>);

#[derive(Default)]
struct KeptState {
    repair: u64,
    expires: Time,
    /// `None` before the mark.
    state: Option<Arc<Published>>,
    mark: Job,
    digest: Job,
    copy: Job,
}

/// A task that runs once, however often it is asked for.
#[derive(Default)]
struct Job {
    task: Option<TaskId>,
    result: Option<Result<Answer, TaskError>>,
}

impl KeptStates {
    /// `Prepare`: begins to wait for the mark.
    pub(crate) fn prepare(&mut self, io: &Io, facts: &Facts, step: RepairStep) -> Reply {
        if !facts.state.members.current.contains_key(&NodeId(step.member)) {
            return Err(RequestError::Refused(Refusal::MemberNotFound).into());
        }
        let (repair, expires) = (step.repair, io.now + IDLE_MAX);
        self.0.insert(NodeId(step.member), KeptState { repair, expires, ..KeptState::default() });
        Ok(Answer::Done(()))
    }

    /// `Mark`: proposes the mark, and waits until it is applied.
    pub(crate) fn mark(&mut self, io: &mut Io, step: RepairStep) -> Option<Reply> {
        let Some(kept) = self.find(io, step) else { return Some(Err(RepairError::NoState)) };
        let mark = Mark::Compare(step.repair);
        kept.mark.task.get_or_insert_with(|| io.propose_urgently(mark.command()));
        kept.mark.reply()
    }

    /// Keeps the state after a mark and begins to hash it, if this member waits for that mark.
    /// The state machine ends a group of entries at each mark, and reports that state.
    pub(crate) fn marked(&mut self, io: &mut Io, repair: u64, state: &Arc<Published>) {
        let waiting = |kept: &&mut KeptState| kept.repair == repair && kept.state.is_none();
        if let Some(kept) = self.0.values_mut().find(waiting) {
            kept.state = Some(Arc::clone(state));
            kept.digest.task = Some(io.run(Task::Digest(Arc::clone(state))));
        }
    }

    /// `Digest`: waits for the mark, and for the digest of the state after it.
    pub(crate) fn digest(&mut self, io: &Io, step: RepairStep) -> Option<Reply> {
        self.find(io, step).map_or(Some(Err(RepairError::NoState)), |kept| kept.digest.reply())
    }

    /// `Send`: sends the state, and waits until it has arrived. The transport knows the registered
    /// URLs of the member, because its addition was applied before the mark.
    pub(crate) fn send(&mut self, io: &mut Io, step: RepairStep) -> Option<Reply> {
        let Some(KeptState { state: Some(state), copy, .. }) = self.find(io, step) else {
            return Some(Err(RepairError::NoState));
        };
        copy.task.get_or_insert_with(|| {
            let (to, header) = (NodeId(step.member), copy_header(step.repair));
            io.run(Task::SendCopy { to, header, state: Arc::clone(state) })
        });
        copy.reply()
    }

    /// `Release`: drops the state.
    pub(crate) fn release(&mut self, step: RepairStep) -> Answer {
        self.0.retain(|_, kept| kept.repair != step.repair);
        Answer::Done(())
    }

    /// Collects the results of tasks, and drops the states of members that have stopped asking.
    pub(crate) fn advance(&mut self, io: &mut Io) -> Option<()> {
        self.0.retain(|_, kept| io.wait_until(kept.expires).is_none());
        let jobs =
            self.0.values_mut().map(|kept| [&mut kept.mark, &mut kept.digest, &mut kept.copy]);
        jobs.flatten().find_map(|job| {
            job.result = Some(io.result(job.task?)?.map(|output| match output {
                Output::Digest(digest) => Answer::Digest(digest),
                _ => Answer::Done(()),
            }));
            Some(())
        })
    }

    fn find(&mut self, io: &Io, step: RepairStep) -> Option<&mut KeptState> {
        let kept =
            self.0.get_mut(&NodeId(step.member)).filter(|kept| kept.repair == step.repair)?;
        // A wait for a mark that never arrives must end, for example if a snapshot has skipped it.
        if kept.state.is_some() {
            kept.expires = io.now + IDLE_MAX;
        }
        Some(kept)
    }
}

impl Job {
    fn reply(&self) -> Option<Reply> {
        Some(self.result.clone()?.map_err(Into::into))
    }
}
