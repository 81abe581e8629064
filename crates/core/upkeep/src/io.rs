//! The interface through which the background maintenance state machines start tasks, and wait for
//! task results, deadlines and applied indexes.
//!
//! Nothing here blocks. A method that waits returns `None`, and the state machine calls it again
//! after the next event or timeout.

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

/// The queued effects, and the conditions that the state machines are waiting for.
pub(crate) struct TaskIo {
    /// This member's ID.
    pub(crate) node: NodeId,
    pub(crate) now: Time,
    pub(crate) effects: VecDeque<Effect>,
    /// Peer requests that this member sends to itself. They bypass the transport.
    pub(crate) local_requests: VecDeque<(TaskId, PeerRequest)>,
    /// The task result that has just arrived. It is dropped if no state machine is waiting for it.
    pub(crate) finished_task: Option<(TaskId, Result<TaskOutput, TaskError>)>,
    /// The earliest time that a state machine is waiting for.
    pub(crate) deadline: Option<Time>,
    /// The lowest applied index that a state machine is waiting for.
    pub(crate) awaited_index: Option<Index>,
    last_task_id: u64,
    /// The state of [`next_id`](Self::next_id), initialized with a random seed.
    id_state: u64,
}

impl TaskIo {
    pub(crate) fn new(now: Time, node: NodeId, seed: u64) -> Self {
        let (effects, local_requests) = Default::default();
        let finished_task = None;
        let deadline = None;
        let awaited_index = None;
        Self {
            node,
            now,
            effects,
            local_requests,
            finished_task,
            deadline,
            awaited_index,
            last_task_id: 0,
            id_state: seed,
        }
    }

    /// Starts a task.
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
        self.run(Task::Propose { command, priority: ProposalPriority::Urgent, leader_term: None })
    }

    /// Proposes a command. If `leader_term` is set, the command is proposed only while this member
    /// is the leader in that term.
    pub(crate) fn propose(&mut self, command: Command, leader_term: Option<Term>) -> TaskId {
        let command = Box::new(command);
        self.run(Task::Propose { command, priority: ProposalPriority::Normal, leader_term })
    }

    /// Records a notable cluster event, and its reason, for operators to inspect.
    pub(crate) fn record_incident(&mut self, incident: Incident, reason: impl ToString) {
        self.effects.push_back(Effect::RecordIncident(incident, reason.to_string()));
    }

    /// Takes the result of a task, or returns `None` if it has not arrived.
    pub(crate) fn result(&mut self, task: TaskId) -> Option<Result<TaskOutput, TaskError>> {
        self.finished_task.take_if(|(id, _)| *id == task).map(|(_, result)| result)
    }

    /// Takes the response to a [`Task::Call`], or returns `None` if it has not arrived. A `Refused`
    /// response becomes an error.
    pub(crate) fn response(&mut self, task: TaskId) -> Option<Result<PeerResponse, TaskError>> {
        Some(self.result(task)?.and_then(|output| match output {
            TaskOutput::Response(response) => Ok(response.into_result()?),
            output => unreachable!("expected a peer response, got {output:?}"),
        }))
    }

    /// Returns `Some` if `time` has been reached. Otherwise schedules a timeout for it.
    pub(crate) fn wait_until(&mut self, time: Time) -> Option<()> {
        if time <= self.now {
            return Some(());
        }
        self.deadline = Some(self.deadline.map_or(time, |deadline| deadline.min(time)));
        None
    }

    /// Returns whether `applied` has reached `index`. If not, requests an event for when it does.
    pub(crate) fn has_reached(&mut self, applied: Index, index: Index) -> bool {
        if applied < index {
            self.awaited_index =
                Some(self.awaited_index.map_or(index, |awaited_index| awaited_index.min(index)));
        }
        applied >= index
    }

    /// Returns a new pseudo-random ID, for example for a repair or a corruption check. The
    /// increment is derived from the golden ratio, so the high bits of successive IDs are well
    /// distributed.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.id_state = self.id_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.id_state
    }
}
