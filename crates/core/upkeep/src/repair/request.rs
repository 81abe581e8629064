//! Asks members to repair themselves, for an operator or because of the alarm CORRUPT.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use units::{NodeId, Time};

use super::step::{Attempt, SentStep};
use crate::effect::{Effect, Task, TaskId};
use crate::facts::Facts;
use crate::incident::Incident;
use crate::io::Io;
use crate::question::{Answer, RepairAction};

/// The pause after an automatic attempt. It doubles with each repair that fails, because each
/// attempt can make all voters read their data.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The repairs that this member has requested.
#[derive(Default)]
pub(crate) struct RepairRequests {
    /// The step that each member was last sent: `Begin`, and then `Outcome` until it has one.
    requests: BTreeMap<NodeId, SentStep>,
    /// The read with which this member makes sure that its alarm is current.
    confirming: Option<TaskId>,
    /// The members in `requests` that the alarm CORRUPT has named.
    named: BTreeSet<NodeId>,
    pause: Duration,
    paused_until: Time,
}

impl RepairRequests {
    /// Asks a member to repair itself, unless it was asked already.
    pub(crate) fn request(&mut self, io: &mut Io, member: NodeId) {
        self.requests
            .entry(member)
            .or_insert_with(|| Attempt::new(io, member).ask(io, member, RepairAction::Begin));
    }

    pub(crate) fn advance(&mut self, io: &mut Io, facts: &Facts) -> Option<()> {
        self.named.extend(self.requests.keys().filter(|id| facts.has_alarm(**id)));
        self.follow_requests(io).or_else(|| self.repair_if_named(io, facts))
    }

    fn follow_requests(&mut self, io: &mut Io) -> Option<()> {
        let mut steps = self.requests.values_mut();
        let (answer, step) = steps.find_map(|step| Some((step.answer(io)?, step)))?;
        let (member, outcome) = match (step.action, answer) {
            (RepairAction::Begin, Ok(_)) | (_, Ok(Answer::Pending(()))) => {
                *step = step.attempt.ask(io, step.to, RepairAction::Outcome);
                return Some(());
            }
            (_, Ok(Answer::Done(()))) => (step.to, Ok(())),
            (_, other) => (step.to, Err(other.err().unwrap_or_else(|| step.unexpected()))),
        };
        self.requests.remove(&member);
        let was_named = self.named.remove(&member);
        if member == io.node {
            let doubled = (self.pause * 2).clamp(PAUSE_MIN * 2, PAUSE_MAX);
            self.pause = if outcome.is_ok() { PAUSE_MIN } else { doubled };
            self.paused_until = io.now + self.pause;
        }
        let cause =
            if was_named { "the alarm CORRUPT named it" } else { "an operator requested it" };
        match &outcome {
            Ok(()) => io.note(Incident::Repaired(member), cause),
            Err(error) => io.note(Incident::NotRepaired(member), error),
        }
        io.effects.push_back(Effect::RepairEnded { member, outcome });
        Some(())
    }

    /// Requests this member's repair whenever the alarm CORRUPT names it, if that is enabled.
    fn repair_if_named(&mut self, io: &mut Io, facts: &Facts) -> Option<()> {
        let is_named =
            facts.config.auto_repair && facts.has_alarm(io.node) && facts.policy().repairs;
        if let Some(task) = self.confirming {
            if io.result(task)?.is_ok() && is_named {
                self.request(io, io.node);
            }
            (self.confirming, self.paused_until) = (None, io.now + PAUSE_MIN);
        } else if is_named && !self.requests.contains_key(&io.node) {
            io.wait_until(self.paused_until)?;
            // A member that applies old entries after a start can have an alarm that is cleared
            // later.
            self.confirming = Some(io.run(Task::Linearize));
        } else {
            return None;
        }
        Some(())
    }
}
