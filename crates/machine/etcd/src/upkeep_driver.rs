//! Connects upkeep to the request pipeline.
//!
//! A repair builds a good copy of the data while the member keeps applying entries. This module
//! also replays the Raft log on that copy, so that it catches up before it replaces the member's
//! data.

use alloc::boxed::Box;
use alloc::vec;

use backend::Fault;
use node::Marker;
use pipeline::{Environment, OrderWork, OwnerQueue, StateWork};
use raftlog::{LogReader, ReadError};
use state::{Halt, ReplicatedState};
use units::Time;
use upkeep::{Effect, Event, Task, TaskError, TaskId, TaskOutput, Upkeep};

use crate::apply::{EtcdMachine, marker};
use crate::request::MachineRequest;

/// The maximum size of the entries that a replay reads and applies at once. This limits a repair's
/// memory use.
const REPLAY_BYTES_MAX: usize = 4 << 20;

/// Returns the event, if any, that upkeep must receive before this pipeline effect is executed.
#[must_use]
pub fn upkeep_event(effect: &pipeline::Effect<'_>) -> Option<Event> {
    match *effect {
        pipeline::Effect::LeaderReady { term } => Some(Event::LeadershipChanged(Some(term))),
        pipeline::Effect::Leadership(_) => Some(Event::LeadershipChanged(None)),
        pipeline::Effect::StatusReported { id, status } => {
            let result = Ok(TaskOutput::ConsensusStatus(Box::new(status.clone())));
            Some(Event::TaskFinished { id: TaskId(id), result })
        }
        _ => None,
    }
}

/// Runs one iteration of the upkeep thread. Handles the queued events and the timers, and routes
/// the resulting effects to the pipeline's queues or to the environment.
pub fn run_upkeep<S, E>(
    environment: &E,
    upkeep: &mut Upkeep,
    events: impl IntoIterator<Item = Event>,
) where
    S: From<Fault> + From<Halt> + 'static,
    E: Environment<Machine = EtcdMachine<S>>,
{
    for event in events {
        upkeep.handle(environment.now(), event);
    }
    upkeep.handle_timeout(environment.now());
    let send_to_orderer = |work| environment.orderer().push_all(&mut vec![work]);
    let send_to_applier = |request: MachineRequest| {
        environment.applier().push_all(&mut vec![StateWork::Request(request)])
    };
    while let Some(effect) = upkeep.poll() {
        match effect {
            Effect::AwaitIndex(index) => send_to_applier(MachineRequest::AwaitIndex(index)),
            Effect::PinLog => send_to_orderer(OrderWork::HoldLog),
            Effect::UnpinLog => send_to_orderer(OrderWork::ReleaseLog),
            Effect::Run { id, task: Task::LeaveService(reason) } => {
                send_to_applier(MachineRequest::LeaveService(id, reason))
            }
            Effect::Run { id, task: Task::ReplaceData } => {
                send_to_applier(MachineRequest::ReplaceData(id))
            }
            Effect::Run { id, task: Task::ReportState } => {
                send_to_applier(MachineRequest::ReportState(id))
            }
            Effect::Run { id, task: Task::ConsensusStatus } => {
                send_to_orderer(OrderWork::ReportStatus(id.0))
            }
            effect => environment.machine_context().perform_upkeep(effect),
        }
    }
}

/// Applies the member's Raft log to a repaired copy of its state, up to `target`. The member must
/// already have applied that position.
///
/// # Errors
///
/// Returns an error if the log lacks entries, if applying them fails, or if the copy does not end
/// at `target`.
pub fn replay(
    now: Time,
    copy: &mut ReplicatedState,
    log: &dyn LogReader,
    target: &Marker,
) -> Result<(), TaskError> {
    let last = target.position.index;
    while copy.published().applied.index < last {
        let first = copy.published().applied.index.next();
        let entries = log.read(first, last, REPLAY_BYTES_MAX).map_err(|error| match error {
            ReadError::Fault(fault) => fault.into(),
            ReadError::Trimmed { .. } | ReadError::Missing { .. } => TaskError::Trimmed(first),
        })?;
        copy.apply(now, &entries)?;
    }
    if marker(copy.published()) == *target { Ok(()) } else { Err(TaskError::Mismatch) }
}
