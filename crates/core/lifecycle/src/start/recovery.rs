//! The startup steps that force a new cluster or fence the member. The rules are in
//! [`force`](crate::force) and [`fencing`](crate::fencing).
//!
//! A member is *fenced*, and refuses to start, if a *successor* has replaced its cluster: one that
//! was restored or forced from the same timeline (cluster history).

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use recovery::TimelineId;

use super::{Lifecycle, exit};
use crate::effect::{Effect, ExitAction, FailureCause, StartRefusal};
use crate::facts::{LogSummary, MemberView};
use crate::fencing::{DataExtent, TimelineRecord, TimelineReport, log_conflict};
use crate::force::{ForcePlan, ForceRecord, ForceRefusal, ForceTiming, LastStart, RecoveryInputs};
use crate::stop::StopReason;

impl Lifecycle {
    /// Enables forced starts and fencing. The inputs decide
    /// [`StartFlags::force_new`](crate::StartFlags::force_new).
    #[must_use]
    pub fn with_recovery(mut self, inputs: RecoveryInputs) -> Self {
        // With `--consensus=journal`, the database decides the history, so neither applies.
        if self.flags.has_journal {
            return self;
        }
        let has_autopilot = self.flags.autopilot;
        let (timing, next_record) = match inputs.decide(has_autopilot) {
            Ok(decided) => decided,
            Err(refusal) => {
                self.steps = [exit(Some(StartRefusal::Force(refusal)), ExitAction::Fail)].into();
                return self;
            }
        };
        self.flags.force_new = timing == ForceTiming::Immediately;
        self.flags.autopilot &= !self.flags.force_new;
        self.recovery = Some(ForcePlan {
            facts: inputs,
            timing,
            next_record,
            is_forcing: false,
            has_autopilot,
        });
        let steps = self.check_for_successors();
        steps.into_iter().rev().for_each(|step| self.steps.push_front(step));
        self
    }

    /// Returns the effects that look for a successor. A member with `--force-new-cluster` looks
    /// too, because all members may share that flag.
    fn check_for_successors(&mut self) -> Vec<Effect> {
        let is_forced = self.flags.force_new;
        let inputs = &self.recovery().facts;
        let record = inputs.timeline.clone();
        if !inputs.has_log {
            return self.check_quorum();
        }
        // Only a fence from a restore can be lifted without an operator, so any other needs no new
        // check.
        if record.fence().is_some_and(|fence| fence.restore().is_none()) {
            return self.exit_fenced(record);
        }
        let mut urls = Vec::from_iter(record.member_urls().cloned());
        if is_forced && record.timeline.is_unknown() {
            urls.extend_from_slice(&inputs.initial_peers);
        }
        vec![Effect::FindTimelines(urls)]
    }

    pub(super) fn on_timelines_found(
        &mut self,
        reports: &[(String, TimelineReport)],
        restored: Option<(String, TimelineId)>,
    ) -> Vec<Effect> {
        let stored = self.recovery().facts.timeline.clone();
        let mut record = stored.clone();
        for (url, report) in reports.iter().filter(|(url, it)| record.conflicts_with(url, it)) {
            log_conflict(&record.timeline, url, report);
        }
        let fence = record.evaluate_reports(reports, restored);
        record.lift_if_coexisting();
        if let Some(fence) = fence.filter(|it| record.fence().is_none() || it.restore().is_none()) {
            record.set_fence(fence);
        }
        let mut steps = Vec::new();
        if record != stored {
            steps.push(Effect::SaveTimeline(Box::new(record.clone())));
        }
        // A restore replaces the data directory, which then has no record that the flag is a
        // leftover. So check whether a peer has already recovered the cluster.
        let recovered =
            reports.iter().find(|(_, it)| it.has_leader && !it.timeline.ancestors.is_empty());
        let recovered = recovered.filter(|_| self.flags.force_new && record.timeline.is_unknown());
        steps.extend(match recovered {
            _ if record.fence().is_some() => self.exit_fenced(record),
            Some((url, _)) => self.refuse_force(format!(
                "a restored or forced cluster works at {url}; omit --force-new-cluster, or stop \
                 that cluster first"
            )),
            None => {
                self.recovery().facts.timeline = record;
                self.check_quorum()
            }
        });
        steps
    }

    fn check_quorum(&mut self) -> Vec<Effect> {
        let must_check = self.flags.force_new && self.recovery().has_autopilot;
        Vec::from_iter(must_check.then_some(Effect::CheckQuorumLost))
    }

    /// Refuses to force a cluster that is still working, and records the flag as used. Otherwise a
    /// supervisor would restart the member until the next outage, when its stale data would replace
    /// the cluster's.
    pub(super) fn refuse_force(&mut self, why: String) -> Vec<Effect> {
        let ForcePlan { facts: inputs, next_record, .. } = &*self.recovery();
        let refuse = |why| {
            exit(Some(StartRefusal::Force(ForceRefusal::ClusterIsAlive(why))), ExitAction::Fail)
        };
        let LastStart::WithFlag { token, .. } = &next_record.last_start else {
            return vec![refuse(why)];
        };
        if inputs.force.last_start == LastStart::Unfinished {
            return vec![refuse(why)];
        }
        let later = if inputs.flag.as_ref().is_some_and(|flag| flag.acts_once) {
            format!("later starts ignore it without --force-new-cluster-again={token}")
        } else {
            "later starts force only if no voter on this member's timeline responds".into()
        };
        vec![Effect::SaveForce(next_record.clone()), refuse(format!("{why}; {later}"))]
    }

    /// Makes a fenced member exit. Its data is measured only once, and the result is stored for
    /// later messages.
    fn exit_fenced(&mut self, record: TimelineRecord) -> Vec<Effect> {
        let fence = record.fence().expect("the member is fenced").clone();
        self.recovery().facts.timeline = record;
        vec![match fence.index_to_measure() {
            Some(index) => Effect::MeasureData(index),
            None => exit(Some(StartRefusal::Fenced(Box::new(fence))), ExitAction::Fail),
        }]
    }

    pub(super) fn on_measured(&mut self, extent: Option<DataExtent>) -> Vec<Effect> {
        let mut record = self.recovery().facts.timeline.clone();
        let mut fence = record.fence().expect("only a fenced member is measured").clone();
        extent.into_iter().for_each(|extent| fence.count_writes(extent));
        record.set_fence(fence.clone());
        let refusal = StartRefusal::Fenced(Box::new(fence));
        vec![Effect::SaveTimeline(Box::new(record)), exit(Some(refusal), ExitAction::Fail)]
    }

    /// Returns the effects that run a member with existing data.
    pub(super) fn restart(&mut self, ignores_peers: bool) -> Vec<Effect> {
        let forces = self.flags.force_new;
        let run = Effect::Run {
            peers: Vec::new(),
            is_restarted: true,
            ignores_peers,
            forces_cluster: forces,
        };
        let Some(recovery) = self.recovery.as_mut().filter(|_| forces) else { return vec![run] };
        recovery.is_forcing = true;
        let used_ids = recovery.facts.force.used_ids.clone();
        vec![Effect::SaveForce(ForceRecord { last_start: LastStart::Unfinished, used_ids }), run]
    }

    /// Returns the effects that record the use of `--force-new-cluster`, once the member is
    /// running.
    pub(super) fn record_start(&mut self, view: &MemberView) -> Vec<Effect> {
        let Some(recovery) = self.recovery.as_mut().filter(|_| !self.flags.has_volatile_log) else {
            return Vec::new();
        };
        let save = Effect::SaveForce(recovery.next_record.clone());
        let (true, Some(log)) = (core::mem::take(&mut recovery.is_forcing), self.log) else {
            return vec![save];
        };
        let mut record = recovery.facts.timeline.clone();
        record.update(view, recovery.facts.restore_sites);
        // Skip this after an interrupted forced start, whose log may end with entries that the old
        // cluster never had.
        if recovery.facts.force.last_start != LastStart::Unfinished {
            record.record_force(log.last);
        }
        vec![Effect::FinishForce(Box::new(record)), save, Effect::LogForce(log.hard_state.commit)]
    }

    /// Records the initial revision of a bootstrap member, before its peers can request it.
    pub(super) fn record_first_revision(&self, view: &MemberView) -> Option<Effect> {
        // The autopilot does not need this: it generates new IDs for each bootstrap, so no restored
        // member shares them.
        let stored = &self.recovery.as_ref().filter(|it| !it.has_autopilot)?.facts.timeline;
        let mut record = match self.log {
            Some(log) if log.is_restored() && !self.flags.force_new => stored.clone(),
            log if log.is_none_or(LogSummary::is_unused) && !self.flags.joins => {
                TimelineRecord::default()
            }
            _ => return None,
        };
        record.forks.first_revision = Some(view.revision);
        (!view.has_leader_entry() && record != *stored)
            .then(|| Effect::SaveTimeline(Box::new(record)))
    }

    /// Returns whether an earlier start has recorded that this is a bootstrap member.
    pub(super) fn has_bootstrapped(&self) -> bool {
        self.recovery.as_ref().is_some_and(|it| it.facts.timeline.forks.first_revision.is_some())
    }

    pub(super) fn start_monitor(&self) -> Option<Effect> {
        self.recovery.as_ref().map(|recovery| Effect::StartMonitor(recovery.timing))
    }

    /// Returns the final effects if the timeline monitor has stopped the member.
    pub(super) fn on_monitor_stop(&mut self, cause: &FailureCause) -> Option<Vec<Effect>> {
        match cause {
            FailureCause::Stopped(StopReason::Fenced(record)) => {
                Some(self.exit_fenced(TimelineRecord::clone(record)))
            }
            // Remove the token, so that the next start treats the flag as new and forces. Without
            // the flag, that start is an ordinary one, because nothing else has changed.
            FailureCause::Stopped(StopReason::ForceDue) => {
                let used_ids = self.recovery().next_record.used_ids.clone();
                let record = ForceRecord { last_start: LastStart::WithoutFlag, used_ids };
                Some(vec![Effect::SaveForce(record), exit(None, ExitAction::Force)])
            }
            _ => None,
        }
    }

    /// Restores the previous force record, if the forced start has failed before it changed
    /// anything.
    pub(super) fn undo_force(&mut self, cause: &FailureCause) -> Option<Effect> {
        let recovery = self.recovery.as_mut()?;
        let is_refused = matches!(
            cause,
            FailureCause::Stopped(
                StopReason::Unfit(_) | StopReason::LogAndEngineMismatch(_) | StopReason::Removed
            )
        );
        let was_forcing = core::mem::take(&mut recovery.is_forcing);
        (was_forcing && is_refused).then(|| Effect::SaveForce(recovery.facts.force.clone()))
    }

    fn recovery(&mut self) -> &mut ForcePlan {
        self.recovery.as_mut().expect("only a member with recovery facts takes this step")
    }
}
