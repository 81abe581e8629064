//! Tells members to repair themselves, on an operator's request or because of a CORRUPT alarm, and
//! polls them for the outcome. A repair replaces a member's data with a copy that a majority
//! confirms.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use units::{NodeId, Time};

use super::step::{RepairAttempt, SentStep};
use crate::effect::{Effect, Task, TaskId};
use crate::facts::UpkeepFacts;
use crate::incident::Incident;
use crate::io::TaskIo;
use crate::peer_rpc::{PeerResponse, RepairAction};

/// The initial backoff after an automatic repair attempt. It doubles with each failure, because
/// each attempt can make all voters read all their data.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The repairs that this member has requested.
#[derive(Default)]
pub(crate) struct RepairRequests {
    /// The step in flight to each member: first `Begin`, and then `Outcome` until the repair ends.
    requests: BTreeMap<NodeId, SentStep>,
    /// The linearizable read that confirms that this member's alarm is still active.
    alarm_check: Option<TaskId>,
    /// The members in `requests` that had a CORRUPT alarm at some point during their repair. This
    /// determines which cause is recorded for the repair.
    alarmed: BTreeSet<NodeId>,
    backoff: Duration,
    /// The earliest time for this member's next automatic repair.
    retry_at: Time,
}

impl RepairRequests {
    /// Tells a member to repair itself, unless a request for it is already in flight.
    pub(crate) fn request(&mut self, io: &mut TaskIo, member: NodeId) {
        self.requests.entry(member).or_insert_with(|| {
            RepairAttempt::new(io, member).send(io, member, RepairAction::Begin)
        });
    }

    /// Takes one step. Returns `None` if there is nothing to do until the next event.
    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        self.alarmed.extend(self.requests.keys().filter(|id| facts.has_alarm(**id)));
        self.poll_requests(io).or_else(|| self.repair_if_alarmed(io, facts))
    }

    /// Handles one response, if any has arrived: polls the member again, or reports the outcome of
    /// its repair.
    fn poll_requests(&mut self, io: &mut TaskIo) -> Option<()> {
        let mut steps = self.requests.values_mut();
        let (response, step) = steps.find_map(|step| Some((step.response(io)?, step)))?;
        let (member, outcome) = match (step.action, response) {
            (RepairAction::Begin, Ok(_)) | (_, Ok(PeerResponse::Pending(()))) => {
                *step = step.attempt.send(io, step.to, RepairAction::Outcome);
                return Some(());
            }
            (_, Ok(PeerResponse::Done(()))) => (step.to, Ok(())),
            (_, other) => (step.to, Err(other.err().unwrap_or_else(|| step.unexpected_response()))),
        };
        self.requests.remove(&member);
        let had_alarm = self.alarmed.remove(&member);
        if member == io.node {
            let doubled = (self.backoff * 2).clamp(BACKOFF_MIN * 2, BACKOFF_MAX);
            self.backoff = if outcome.is_ok() { BACKOFF_MIN } else { doubled };
            self.retry_at = io.now + self.backoff;
        }
        let cause =
            if had_alarm { "the alarm CORRUPT named it" } else { "an operator requested it" };
        match &outcome {
            Ok(()) => io.record_incident(Incident::Repaired(member), cause),
            Err(error) => io.record_incident(Incident::RepairFailed(member), error),
        }
        io.effects.push_back(Effect::RepairEnded { member, outcome });
        Some(())
    }

    /// Requests this member's own repair whenever it has a CORRUPT alarm, if automatic repair is
    /// enabled.
    fn repair_if_alarmed(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        let needs_repair =
            facts.config.auto_repair && facts.has_alarm(io.node) && facts.policy().allows_repairs;
        if let Some(task) = self.alarm_check {
            if io.result(task)?.is_ok() && needs_repair {
                self.request(io, io.node);
            }
            self.alarm_check = None;
            self.retry_at = io.now + BACKOFF_MIN;
        } else if needs_repair && !self.requests.contains_key(&io.node) {
            io.wait_until(self.retry_at)?;
            // Confirm the alarm with a linearizable read first. A restarted member that is
            // replaying old entries can see an alarm that a later entry clears.
            self.alarm_check = Some(io.run(Task::Linearize));
        } else {
            return None;
        }
        Some(())
    }
}
