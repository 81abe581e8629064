//! The operator's routine in runs with `upkeep` (background maintenance): requests repairs, disarms
//! alarms, and finishes upgrades and downgrades. This file also defines what `upkeep` must have
//! achieved by the end of a run.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use state::Command;
use state::Level;
use state::read::hash_kv;
use units::NodeId;

use crate::checks::Violation;
use crate::checks::upkeep::StateMatch;
use crate::member::running::RunningMember;
use crate::world::{World, WorldEvent};

impl World {
    pub(crate) fn schedule_inspection(&mut self) {
        let pause = self.nemesis.duration(&super::millis(300, 2_000));
        self.schedule_after(pause, WorldEvent::Inspection);
    }

    /// Performs the tasks that the documentation leaves to an operator, and schedules the next
    /// inspection.
    pub(crate) fn inspect(&mut self) -> Result<(), Violation> {
        self.schedule_inspection();
        self.provide_machines()?;
        let mut running = self.live_ids();
        running.retain(|id| self.running(*id).is_some());
        if running.is_empty() {
            return Ok(());
        }
        let by = *self.nemesis.pick(&running);
        for alarmed in self.checks.model.corrupt.clone() {
            if alarmed != 0 && !self.upkeep().auto_repair {
                self.request_repair(by, NodeId(alarmed))?;
            } else if alarmed == 0 && self.diverged_member().is_none() {
                // An alarm for member 0, which blames no specific member, can outlast the
                // divergence.
                self.count("alarm disarmed");
                let action = AlarmAction::Deactivate.into();
                let alarm = AlarmType::Corrupt.into();
                let alarm = Some(AlarmRequest { action, member_id: 0, alarm });
                self.propose(by, Command { alarm, ..Command::default() }, None)?;
            }
        }
        let may_finish =
            self.finishes_upgrades && (self.parameters.mixed_versions || !self.injects_faults);
        if may_finish && self.level_at(by) < Level::NEWEST {
            self.finish_upgrade(by)?;
        }
        if self.injects_faults {
            return if self.parameters.mixed_versions { self.propose_at_level(by) } else { Ok(()) };
        }
        running.retain(|id| self.awaits_downgrade(*id));
        running.into_iter().try_for_each(|id| self.downgrade(id).map(drop))
    }

    /// Sends `etcdctl member repair` to a member.
    pub(crate) fn request_repair(&mut self, by: NodeId, id: NodeId) -> Result<(), Violation> {
        self.log.add(self.now, || format!("{by} is asked to repair {id}"));
        self.send_to_upkeep(by, upkeep::Event::Repair(id))
    }

    /// Describes a task that `upkeep` still has to finish after the faults have ended, or returns
    /// `None` if there is none.
    pub(crate) fn pending_upkeep(&mut self) -> Option<&'static str> {
        let checks = self.parameters.upkeep.as_ref()?.checks;
        let Some(state) = self.newest_state.clone() else { return Some("apply an entry") };
        if state.members.current.keys().any(|id| self.members[id].disk.needs_repair()) {
            return self.has_correct_majority().then_some("repair a member that cannot run");
        }
        if !self.checks.model.corrupt.is_empty() {
            // A learner's data can diverge between its check and its promotion. If no majority has
            // correct data then, the alarm must stay. A check needs that majority to identify the
            // corrupt member, and a repair needs it to confirm a copy.
            let voters = &state.conf_state.voters;
            let differs =
                |id: &&NodeId| self.has_diverged(**id) || self.differs_at_leader_revision(**id);
            let wrong = voters.iter().filter(differs).count();
            let can_clear = 2 * wrong < voters.len() && self.has_correct_majority();
            return can_clear.then_some("clear an alarm");
        }
        if self.parameters.autopilot.is_some() {
            return self.pending_reconciliation(&state);
        }
        // The remaining tasks need a response from every member.
        let members = || state.members.current.keys().map(|id| &self.members[id]);
        if members().any(|member| member.lost || member.removed) {
            return None;
        }
        let lowest_version = members().map(|member| member.release.version).min();
        // An operator can finish an upgrade only when all members run the same release.
        let levels = || members().map(|member| member.release.level);
        let due_level = levels().min().filter(|lowest| levels().all(|level| level == *lowest));
        let is_behind = |id: NodeId| self.applied(id) != Some(state.applied.index);
        if state.members.current.values().any(|member| member.name.is_empty()) {
            Some("publish a name")
        } else if state.downgrade.is_some() {
            Some("end the downgrade")
        } else if state.mixed_version().is_none()
            && (state.cluster_version, state.level)
                != (lowest_version, due_level.unwrap_or(state.level))
        {
            Some("raise the version and the level")
        } else if checks.learners.is_some() && !state.conf_state.learners.is_empty() {
            Some("promote a learner")
        } else if members()
            .any(|it| (it.is_impaired() || !it.lost_data.is_empty()) && is_behind(it.id))
        {
            Some("let a member catch up")
        } else {
            self.diverged_member().map(|_| "find and repair a member with wrong data")
        }
    }

    /// Returns whether a majority of the voters can confirm a repair copy. Faults are confined to a
    /// minority, but a learner can be promoted with damage that only a repair's digest reveals.
    pub(crate) fn has_correct_majority(&mut self) -> bool {
        let voters = self.configuration.1.voters.clone();
        let confirms = |id: &&NodeId| {
            let Some(member) = self.members.get(id) else { return true };
            let is_correct = |running: &RunningMember| {
                let state = running.store.published();
                self.upkeep_checks.compare(&self.checks, &state) > StateMatch::DigestDiffers
            };
            !member.disk.needs_repair()
                && (!member.is_suspect || member.running.as_ref().is_none_or(is_correct))
        };
        2 * voters.iter().filter(confirms).count() > voters.len()
    }

    /// Returns a suspect (a member whose data a fault may have changed) that is down or has a wrong
    /// keyspace.
    pub(crate) fn diverged_member(&mut self) -> Option<NodeId> {
        let ids: Vec<NodeId> = self.members.keys().copied().collect();
        ids.into_iter().find(|id| self.has_diverged(*id))
    }

    fn has_diverged(&mut self, id: NodeId) -> bool {
        let member = &self.members[&id];
        member.is_suspect
            && member.running.as_ref().is_none_or(|running| {
                let state = running.store.published();
                self.upkeep_checks.compare(&self.checks, &state) == StateMatch::KeyspaceDiffers
            })
    }

    /// Returns whether a suspect has a wrong hash at the leader's revision, at which the corruption
    /// checks compare. If the leader has lost a write, that hash can cover a version that the
    /// suspect's newest hash omits.
    fn differs_at_leader_revision(&mut self, id: NodeId) -> bool {
        let member = &self.members[&id];
        let Some(suspect) = member.running.as_ref().filter(|_| member.is_suspect) else {
            return false;
        };
        let state = suspect.store.published();
        let running = self.members.values().filter_map(|member| member.running.as_ref());
        running.filter(|running| running.is_leader()).any(|leader| {
            let revision = leader.store.published().snapshot.revision();
            let revision = revision.max(state.snapshot.compacted());
            let Ok(Ok(hashed)) = hash_kv(&state, revision) else { return false };
            !self.upkeep_checks.is_hash_correct(&self.checks, state.applied.index, &hashed)
        })
    }
}
