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

use crate::effect::{Task, TaskId, TaskOutput};
use crate::error::{RepairError, TaskError};
use crate::facts::UpkeepFacts;
use crate::io::TaskIo;
use crate::mark::RepairMark;
use crate::peer_rpc::{PeerResponse, RepairStep, copy_header};
use crate::request_error::RequestError;

/// A state is dropped if it is not used for this long, because its view keeps old files of the
/// engine open. This is several times the timeout of a question.
const IDLE_MAX: Duration = Duration::from_secs(60);

type StepResult = Result<PeerResponse, RepairError>;

/// The states that are kept, at most one for each member of the cluster.
#[derive(Default)]
pub(crate) struct RetainedStates(BTreeMap<NodeId, RetainedState>);

#[derive(Default)]
struct RetainedState {
    repair_id: u64,
    expires: Time,
    /// `None` before the mark.
    state: Option<Arc<Published>>,
    mark: OnceTask,
    digest: OnceTask,
    copy: OnceTask,
}

/// A task that runs once, however often it is asked for.
#[derive(Default)]
struct OnceTask {
    task: Option<TaskId>,
    result: Option<Result<PeerResponse, TaskError>>,
}

impl RetainedStates {
    /// `Prepare`: begins to wait for the mark.
    pub(crate) fn prepare(
        &mut self,
        io: &TaskIo,
        facts: &UpkeepFacts,
        step: RepairStep,
    ) -> StepResult {
        if !facts.state.members.current.contains_key(&NodeId(step.member)) {
            return Err(RequestError::Refused(Refusal::MemberNotFound).into());
        }
        let (repair_id, expires) = (step.repair_id, io.now + IDLE_MAX);
        self.0.insert(
            NodeId(step.member),
            RetainedState { repair_id, expires, ..RetainedState::default() },
        );
        Ok(PeerResponse::Done(()))
    }

    /// `Mark`: proposes the mark, and waits until it is applied.
    pub(crate) fn mark(&mut self, io: &mut TaskIo, step: RepairStep) -> Option<StepResult> {
        let Some(retained) = self.find(io, step) else { return Some(Err(RepairError::NoState)) };
        let mark = RepairMark::Compare(step.repair_id);
        retained.mark.task.get_or_insert_with(|| io.propose_urgently(mark.command()));
        retained.mark.reply()
    }

    /// Keeps the state after a mark and begins to hash it, if this member waits for that mark.
    /// The state machine ends a group of entries at each mark, and reports that state.
    pub(crate) fn on_mark_applied(
        &mut self,
        io: &mut TaskIo,
        repair_id: u64,
        state: &Arc<Published>,
    ) {
        let waiting = |retained: &&mut RetainedState| {
            retained.repair_id == repair_id && retained.state.is_none()
        };
        if let Some(retained) = self.0.values_mut().find(waiting) {
            retained.state = Some(Arc::clone(state));
            retained.digest.task = Some(io.run(Task::Digest(Arc::clone(state))));
        }
    }

    /// `Digest`: waits for the mark, and for the digest of the state after it.
    pub(crate) fn digest(&mut self, io: &TaskIo, step: RepairStep) -> Option<StepResult> {
        self.find(io, step)
            .map_or(Some(Err(RepairError::NoState)), |retained| retained.digest.reply())
    }

    /// `Send`: sends the state, and waits until it has arrived. The transport knows the registered
    /// URLs of the member, because its addition was applied before the mark.
    pub(crate) fn send(&mut self, io: &mut TaskIo, step: RepairStep) -> Option<StepResult> {
        let Some(RetainedState { state: Some(state), copy, .. }) = self.find(io, step) else {
            return Some(Err(RepairError::NoState));
        };
        copy.task.get_or_insert_with(|| {
            let (to, header) = (NodeId(step.member), copy_header(step.repair_id));
            io.run(Task::SendCopy { to, header, state: Arc::clone(state) })
        });
        copy.reply()
    }

    /// `Release`: drops the state.
    pub(crate) fn release(&mut self, step: RepairStep) -> PeerResponse {
        self.0.retain(|_, retained| retained.repair_id != step.repair_id);
        PeerResponse::Done(())
    }

    /// Collects the results of tasks, and drops the states of members that have stopped asking.
    pub(crate) fn advance(&mut self, io: &mut TaskIo) -> Option<()> {
        self.0.retain(|_, retained| io.wait_until(retained.expires).is_none());
        let jobs = self
            .0
            .values_mut()
            .map(|retained| [&mut retained.mark, &mut retained.digest, &mut retained.copy]);
        jobs.flatten().find_map(|job| {
            job.result = Some(io.result(job.task?)?.map(|output| match output {
                TaskOutput::Digest(digest) => PeerResponse::Digest(digest),
                _ => PeerResponse::Done(()),
            }));
            Some(())
        })
    }

    fn find(&mut self, io: &TaskIo, step: RepairStep) -> Option<&mut RetainedState> {
        let retained = self
            .0
            .get_mut(&NodeId(step.member))
            .filter(|retained| retained.repair_id == step.repair_id)?;
        // A wait for a mark that never arrives must end, for example if a snapshot has skipped it.
        if retained.state.is_some() {
            retained.expires = io.now + IDLE_MAX;
        }
        Some(retained)
    }
}

impl OnceTask {
    fn reply(&self) -> Option<StepResult> {
        Some(self.result.clone()?.map_err(Into::into))
    }
}
