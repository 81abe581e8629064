//! How the machines begin tasks, and wait for results and times.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::ToString;

use node::ProposalPriority;
use state::Command;
use units::{Index, NodeId, Term, Time};

use crate::effect::{Effect, Task, TaskId, TaskOutput};
use crate::error::TaskError;
use crate::incident::Incident;
use crate::peer_rpc::{PeerRequest, PeerResponse};

/// The effects that wait for the owner, and what the machines wait for.
pub(crate) struct TaskIo {
    /// This member.
    pub(crate) node: NodeId,
    pub(crate) now: Time,
    pub(crate) effects: VecDeque<Effect>,
    /// Questions of this member to itself, which do not use the transport.
    pub(crate) local_requests: VecDeque<(TaskId, PeerRequest)>,
    /// The result that has just arrived. It is dropped if no machine waits for it.
    pub(crate) finished: Option<(TaskId, Result<TaskOutput, TaskError>)>,
    /// The earliest time that a machine waits for.
    pub(crate) deadline: Option<Time>,
    /// The lowest index that a machine waits for.
    pub(crate) awaited_index: Option<Index>,
    last_task_id: u64,
    random: u64,
}

impl TaskIo {
    pub(crate) fn new(now: Time, node: NodeId, seed: u64) -> Self {
        let (effects, local_requests) = Default::default();
        let (finished, deadline, awaited_index) = (None, None, None);
        Self {
            node,
            now,
            effects,
            local_requests,
            finished,
            deadline,
            awaited_index,
            last_task_id: 0,
            random: seed,
        }
    }

    /// Begins a task.
    pub(crate) fn run(&mut self, task: Task) -> TaskId {
        self.last_task_id += 1;
        let id = TaskId(self.last_task_id);
        match task {
            Task::Call { to, request } if to == self.node => {
                self.local_requests.push_back((id, request));
            }
            task => self.effects.push_back(Effect::Run { id, task }),
        }
        id
    }

    /// Proposes a command that is accepted even if the state machine lags.
    pub(crate) fn propose_urgently(&mut self, command: Command) -> TaskId {
        let command = Box::new(command);
        self.run(Task::Propose { command, urgency: ProposalPriority::Urgent, by_leader_of: None })
    }

    /// Proposes a command. With a term, it is proposed only while this member leads that term.
    pub(crate) fn propose(&mut self, command: Command, by_leader_of: Option<Term>) -> TaskId {
        let command = Box::new(command);
        self.run(Task::Propose { command, urgency: ProposalPriority::Normal, by_leader_of })
    }

    pub(crate) fn record_incident(&mut self, incident: Incident, reason: impl ToString) {
        self.effects.push_back(Effect::RecordIncident(incident, reason.to_string()));
    }

    /// Waits for the result of a task.
    pub(crate) fn result(&mut self, task: TaskId) -> Option<Result<TaskOutput, TaskError>> {
        self.finished.take_if(|(id, _)| *id == task).map(|(_, result)| result)
    }

    /// Waits for the answer to a [`Task::Call`].
    pub(crate) fn response(&mut self, task: TaskId) -> Option<Result<PeerResponse, TaskError>> {
        Some(self.result(task)?.and_then(|output| match output {
            TaskOutput::Response(response) => Ok(response.into_result()?),
            output => unreachable!("expected an answer, got {output:?}"),
        }))
    }

    /// Waits for a time.
    pub(crate) fn wait_until(&mut self, time: Time) -> Option<()> {
        if time <= self.now {
            return Some(());
        }
        self.deadline = Some(self.deadline.map_or(time, |deadline| deadline.min(time)));
        None
    }

    /// Whether the `applied` index has reached `index`. If not, an event follows when it has.
    pub(crate) fn has_reached(&mut self, applied: Index, index: Index) -> bool {
        if applied < index {
            self.awaited_index =
                Some(self.awaited_index.map_or(index, |awaited_index| awaited_index.min(index)));
        }
        applied >= index
    }

    /// A new id for a repair or a check. The step is the golden ratio, which spreads the high bits.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.random
    }
}
