//! The owner of the upkeep machine, and the steps of a repair that use the log.

use alloc::vec;

use node::Marker;
use raftlog::{LogReader, ReadError};
use state::Machine;
use units::Time;
use upkeep::{Effect, Event, Task, TaskError, Upkeep};

use crate::apply::{Work as StateWork, marker};
use crate::environment::Environment;
use crate::order::Work as OrderWork;
use crate::queue::{Owner, Queue};

/// How many bytes of entries a copy reads and applies at once. This limits the memory of a repair.
const REPLAY_BYTES_MAX: usize = 4 << 20;

impl Owner for Upkeep {
    type Work = Event;

    fn deadline(&self) -> Option<Time> {
        Self::deadline(self)
    }
}

/// Runs on the thread for upkeep. Handles the queued events and the timers, and distributes the
/// effects to the other owners and to the environment.
pub fn run_upkeep<E: Environment>(
    environment: &E,
    upkeep: &mut Upkeep,
    events: impl IntoIterator<Item = Event>,
) {
    for event in events {
        upkeep.handle(environment.now(), event);
    }
    upkeep.handle_timeout(environment.now());
    let order = |work| environment.orderer().push_all(&mut vec![work]);
    let apply = |work| environment.applier().push_all(&mut vec![work]);
    while let Some(effect) = upkeep.poll() {
        match effect {
            Effect::AwaitIndex(index) => apply(StateWork::AwaitIndex(index)),
            Effect::HoldLog => order(OrderWork::HoldLog),
            Effect::ReleaseLog => order(OrderWork::ReleaseLog),
            Effect::Run { id, task: Task::Replace } => apply(StateWork::Replace(id)),
            Effect::Run { id, task: Task::ReportState } => apply(StateWork::ReportState(id)),
            Effect::Run { id, task: Task::Status } => order(OrderWork::ReportStatus(id)),
            effect => environment.perform_upkeep(effect),
        }
    }
}

/// Applies a member's log to the copy of a repair, up to a position that the member has applied.
///
/// # Errors
///
/// When the log lacks entries, or when the copy fails or does not reach that position.
pub fn replay(
    now: Time,
    copy: &mut Machine,
    log: &dyn LogReader,
    to: &Marker,
) -> Result<(), TaskError> {
    let last = to.position.index;
    while copy.published().applied.index < last {
        let first = copy.published().applied.index.next();
        let entries = log.read(first, last, REPLAY_BYTES_MAX).map_err(|error| match error {
            ReadError::Fault(fault) => fault.into(),
            ReadError::Trimmed { .. } | ReadError::Missing { .. } => TaskError::Trimmed(first),
        })?;
        copy.apply(now, &entries)?;
    }
    if marker(copy.published()) == *to { Ok(()) } else { Err(TaskError::Mismatch) }
}
