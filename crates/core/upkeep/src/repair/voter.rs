//! A voter's side of a repair. The voter retains its state at the mark, hashes that state, and
//! sends it to the member under repair. That member drives the repair with the steps `Prepare`,
//! `Mark`, `Digest`, `Send` and `Release`.
//!
//! Without TLS, any process can impersonate a member and send repair steps. So a voter never puts
//! data into a response. It sends a snapshot instead, for which the transport connects to the peer
//! URL that the cluster has registered for that member.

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

/// A retained state is dropped after being unused for this long, because it keeps old storage
/// engine files open. This is several times the peer RPC timeout.
const IDLE_MAX: Duration = Duration::from_secs(60);

type StepResult = Result<PeerResponse, RepairError>;

/// The states retained for repairs, at most one for each member under repair.
#[derive(Default)]
pub(crate) struct RetainedStates(BTreeMap<NodeId, RetainedState>);

#[derive(Default)]
struct RetainedState {
    repair_id: u64,
    expires_at: Time,
    /// The snapshot of the applied state at the mark; `None` until the mark is applied.
    state: Option<Arc<Published>>,
    propose_mark: OnceTask,
    compute_digest: OnceTask,
    send_copy: OnceTask,
}

/// A task that runs only once, even if its step is resent.
#[derive(Default)]
struct OnceTask {
    id: Option<TaskId>,
    result: Option<Result<PeerResponse, TaskError>>,
}

impl RetainedStates {
    /// Serves `Prepare`: starts waiting for the mark.
    pub(crate) fn prepare(
        &mut self,
        io: &TaskIo,
        facts: &UpkeepFacts,
        step: RepairStep,
    ) -> StepResult {
        if !facts.state.members.current.contains_key(&NodeId(step.member)) {
            return Err(RequestError::Refused(Refusal::MemberNotFound).into());
        }
        let repair_id = step.repair_id;
        let expires_at = io.now + IDLE_MAX;
        self.0.insert(
            NodeId(step.member),
            RetainedState { repair_id, expires_at, ..RetainedState::default() },
        );
        Ok(PeerResponse::Done(()))
    }

    /// Serves `Mark`: proposes the mark. Returns `None` until it is applied.
    pub(crate) fn mark(&mut self, io: &mut TaskIo, step: RepairStep) -> Option<StepResult> {
        let Some(retained) = self.find(io, step) else { return Some(Err(RepairError::NoState)) };
        let mark = RepairMark::Compare(step.repair_id);
        retained.propose_mark.id.get_or_insert_with(|| io.propose_urgently(mark.command()));
        retained.propose_mark.response()
    }

    /// Retains `state` and starts hashing it, if this member is waiting for that mark. The state
    /// machine ends its apply batch at each mark, so `state` is exactly the state at the mark.
    pub(crate) fn on_mark_applied(
        &mut self,
        io: &mut TaskIo,
        repair_id: u64,
        state: &Arc<Published>,
    ) {
        let is_waiting = |retained: &&mut RetainedState| {
            retained.repair_id == repair_id && retained.state.is_none()
        };
        if let Some(retained) = self.0.values_mut().find(is_waiting) {
            retained.state = Some(Arc::clone(state));
            retained.compute_digest.id = Some(io.run(Task::Digest(Arc::clone(state))));
        }
    }

    /// Serves `Digest`. Returns `None` until the mark is applied and its state is hashed.
    pub(crate) fn digest(&mut self, io: &TaskIo, step: RepairStep) -> Option<StepResult> {
        self.find(io, step)
            .map_or(Some(Err(RepairError::NoState)), |retained| retained.compute_digest.response())
    }

    /// Serves `Send`: sends the state, and returns `None` until it has arrived. The transport knows
    /// the member's registered URLs, because the member was added before the mark.
    pub(crate) fn send(&mut self, io: &mut TaskIo, step: RepairStep) -> Option<StepResult> {
        let Some(RetainedState { state: Some(state), send_copy, .. }) = self.find(io, step) else {
            return Some(Err(RepairError::NoState));
        };
        send_copy.id.get_or_insert_with(|| {
            let to = NodeId(step.member);
            let header = copy_header(step.repair_id);
            io.run(Task::SendCopy { to, header, state: Arc::clone(state) })
        });
        send_copy.response()
    }

    /// Serves `Release`: drops the state.
    pub(crate) fn release(&mut self, step: RepairStep) -> PeerResponse {
        self.0.retain(|_, retained| retained.repair_id != step.repair_id);
        PeerResponse::Done(())
    }

    /// Collects task results, and drops the states that have expired.
    pub(crate) fn advance(&mut self, io: &mut TaskIo) -> Option<()> {
        self.0.retain(|_, retained| io.wait_until(retained.expires_at).is_none());
        let tasks = self.0.values_mut().map(|retained| {
            [&mut retained.propose_mark, &mut retained.compute_digest, &mut retained.send_copy]
        });
        tasks.flatten().find_map(|task| {
            task.result = Some(io.result(task.id?)?.map(|output| match output {
                TaskOutput::Digest(digest) => PeerResponse::Digest(digest),
                _ => PeerResponse::Done(()),
            }));
            Some(())
        })
    }

    /// Returns the state retained for the step's repair attempt, and extends its expiry.
    fn find(&mut self, io: &TaskIo, step: RepairStep) -> Option<&mut RetainedState> {
        let retained = self
            .0
            .get_mut(&NodeId(step.member))
            .filter(|retained| retained.repair_id == step.repair_id)?;
        // Extend the expiry only once the mark is applied. This member may never apply the mark,
        // for example if it installs a snapshot that includes that entry.
        if retained.state.is_some() {
            retained.expires_at = io.now + IDLE_MAX;
        }
        Some(retained)
    }
}

impl OnceTask {
    /// Returns the response to the step, or `None` until the task has finished.
    fn response(&self) -> Option<StepResult> {
        Some(self.result.clone()?.map_err(Into::into))
    }
}
