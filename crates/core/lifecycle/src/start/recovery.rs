//! Step 2 of a start, which forces a new cluster or fences the member. The rules are in
//! [`force`](crate::force) and [`fencing`](crate::fencing). The second half of this file records a
//! forced start once the member runs.
//!
//! A start with the flag stores a token in the [`ForceRecord`]. A later start that finds the token
//! treats the flag as a possible leftover, and does not force immediately.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use recovery::TimelineId;
use tracing::warn;

use super::{Lifecycle, PROBE_INTERVAL, StartDecision, exit};
use crate::effect::{Effect, ExitAction, FailureCause, RunOptions, StartRecord, StartRefusal};
use crate::facts::{LogSummary, MemberView};
use crate::fencing::{DataExtent, TimelineRecord, TimelineReport, log_conflict};
use crate::force::{ForcePlan, ForceRecord, ForceRefusal, ForceTiming, LastStart, RecoveryInputs};
use crate::source_cluster::SourceResponse;
use crate::stop::StopReason;
use crate::wait::WaitReason;

impl Lifecycle {
    /// Decides whether this start forces a new cluster, which sets
    /// [`StartFlags::force_new`](crate::StartFlags::force_new).
    pub(super) fn on_records_loaded(&mut self, inputs: RecoveryInputs) -> StartDecision {
        // A journal holds the only history, so forcing and fencing do not apply.
        if self.flags.has_journal {
            return Ok(Vec::new());
        }
        let has_autopilot = self.flags.autopilot;
        let (timing, next_record) = inputs.decide(has_autopilot).map_err(StartRefusal::Force)?;
        self.flags.force_new = timing == ForceTiming::Immediately;
        self.flags.autopilot &= !self.flags.force_new;
        self.force_plan =
            Some(ForcePlan { inputs, timing, next_record, is_forcing: false, has_autopilot });
        Ok(self.check_for_successors())
    }

    /// Returns the effects that look for a successor. This also runs with `--force-new-cluster`,
    /// because all members may have been started with that flag.
    fn check_for_successors(&mut self) -> Vec<Effect> {
        let is_forced = self.flags.force_new;
        let inputs = &self.force_plan_mut().inputs;
        let record = inputs.timeline.clone();
        if !inputs.has_log {
            return self.check_quorum();
        }
        // If a restore has caused the fence, a new check may lift it. Only an operator can lift any
        // other fence, so exit without checking.
        if record.fence().is_some_and(|fence| fence.restore().is_none()) {
            return self.exit_fenced(record);
        }
        let mut timelines = Vec::from_iter(record.member_urls().cloned());
        if is_forced && record.timeline.is_unknown() {
            timelines.extend_from_slice(&inputs.initial_peers);
        }
        vec![Effect::QueryPeers(timelines)]
    }

    pub(super) fn on_timelines_found(
        &mut self,
        reports: &[(String, TimelineReport)],
        restored: Option<(String, TimelineId)>,
    ) -> Vec<Effect> {
        let stored = self.force_plan_mut().inputs.timeline.clone();
        let mut record = stored.clone();
        for (url, report) in
            reports.iter().filter(|(url, candidate)| record.conflicts_with(url, candidate))
        {
            log_conflict(&record.timeline, url, report);
        }
        let fence = record.evaluate_reports(reports, restored);
        record.lift_if_coexisting();
        if let Some(fence) =
            fence.filter(|candidate| record.fence().is_none() || candidate.restore().is_none())
        {
            record.set_fence(fence);
        }
        let mut effects = Vec::new();
        if record != stored {
            effects.push(Effect::Save(StartRecord::Timeline(Box::new(record.clone()))));
        }
        // A restore replaces the data directory, and with it the token that identifies
        // `--force-new-cluster` as a leftover. So check whether a peer has already recovered the
        // cluster, or was restored and is about to elect its first leader.
        let recovered_peer =
            reports.iter().find(|(_, TimelineReport { has_leader, timeline, .. })| {
                (*has_leader || timeline.id.is_none()) && !timeline.ancestors.is_empty()
            });
        let recovered_peer =
            recovered_peer.filter(|_| self.flags.force_new && record.timeline.is_unknown());
        effects.extend(match recovered_peer {
            _ if record.fence().is_some() => self.exit_fenced(record),
            Some((url, _)) => self.refuse_force(format!(
                "a restored or forced cluster works at {url}; omit --force-new-cluster, or stop \
                 that cluster first"
            )),
            None => {
                self.force_plan_mut().inputs.timeline = record;
                self.check_quorum()
            }
        });
        effects
    }

    fn check_quorum(&mut self) -> Vec<Effect> {
        let must_check = self.flags.force_new && self.force_plan_mut().has_autopilot;
        Vec::from_iter(must_check.then_some(Effect::CheckQuorumLost))
    }

    /// Refuses to force a cluster that is still working, and records the flag as used. Without that
    /// record, a supervisor would keep restarting the member with the flag. At the next outage, the
    /// flag would take effect, and the member's stale data would replace the cluster's.
    pub(super) fn refuse_force(&mut self, reason: String) -> Vec<Effect> {
        let ForcePlan { inputs, next_record, .. } = &*self.force_plan_mut();
        let refuse = |reason| {
            exit(Some(StartRefusal::Force(ForceRefusal::ClusterIsAlive(reason))), ExitAction::Fail)
        };
        let LastStart::WithFlag { token, .. } = &next_record.last_start else {
            return vec![refuse(reason)];
        };
        if inputs.force.last_start == LastStart::Unfinished {
            return vec![refuse(reason)];
        }
        let later_starts = format!(
            "later starts treat it as a leftover without --force-new-cluster-again={token}"
        );
        vec![
            Effect::Save(StartRecord::Force(next_record.clone())),
            refuse(format!("{reason}; {later_starts}")),
        ]
    }

    /// Returns the effects that make a fenced member exit. The error message says how many of the
    /// member's writes the successor lacks. That number is measured on the first exit, and stored
    /// for later ones.
    fn exit_fenced(&mut self, record: TimelineRecord) -> Vec<Effect> {
        let fence = record.fence().expect("the timeline record must contain a fence").clone();
        self.force_plan_mut().inputs.timeline = record;
        vec![match fence.index_to_measure() {
            Some(index) => Effect::MeasureData(index),
            None => exit(Some(StartRefusal::Fenced(Box::new(fence))), ExitAction::Fail),
        }]
    }

    pub(super) fn on_data_measured(&mut self, extent: Option<DataExtent>) -> Vec<Effect> {
        let mut record = self.force_plan_mut().inputs.timeline.clone();
        let mut fence =
            record.fence().expect("data is measured only after the member is fenced").clone();
        extent.into_iter().for_each(|extent| fence.count_writes(extent));
        record.set_fence(fence.clone());
        let refusal = StartRefusal::Fenced(Box::new(fence));
        vec![
            Effect::Save(StartRecord::Timeline(Box::new(record))),
            exit(Some(refusal), ExitAction::Fail),
        ]
    }

    /// Returns the request to the [source cluster](crate::source_cluster), if this member was
    /// restored alone and has not run yet.
    pub(super) fn ask_source_cluster(&self) -> Option<Effect> {
        let inputs = &self.force_plan.as_ref()?.inputs;
        let source = inputs.timeline.source.as_ref()?;
        let urls = source.urls_to_ask(&Vec::from_iter(inputs.peer_urls.split(',')));
        (self.log?.is_restored() && !urls.is_empty()).then_some(Effect::AskSourceCluster(urls))
    }

    pub(super) fn on_source_responded(&mut self, responses: &[SourceResponse]) -> Vec<Effect> {
        let inputs = &mut self.force_plan_mut().inputs;
        let stored = inputs.timeline.clone();
        let own_urls = Vec::from_iter(inputs.peer_urls.split(','));
        let source = inputs.timeline.source.as_mut().expect("the source cluster was asked");
        let Some(url) = source.find_blocker(&own_urls, responses) else {
            return self.restart_from(self.log.expect("the log is open"));
        };
        let save = (inputs.timeline != stored)
            .then(|| Effect::Save(StartRecord::Timeline(Box::new(inputs.timeline.clone()))));
        let wait = WaitReason::SourceCluster(url.clone());
        if !matches!(self.wait_reason, Some(WaitReason::SourceCluster(_))) {
            warn!(
                "remote-peer-url" = url,
                "remedy" = wait.remedy(),
                "this member was restored alone, but the cluster of its snapshot still works"
            );
        }
        self.wait_reason = Some(wait);
        let again = [Some(Effect::Pause(PROBE_INTERVAL)), self.ask_source_cluster()];
        [save].into_iter().chain(again).flatten().collect()
    }

    /// Returns the token for `--force-new-cluster-again`, if this start has a repeated flag.
    pub(super) fn force_token(&self) -> Option<String> {
        let ForcePlan { inputs, next_record, .. } = self.force_plan.as_ref()?;
        match &next_record.last_start {
            kept @ LastStart::WithFlag { token, .. } if *kept == inputs.force.last_start => {
                Some(token.clone())
            }
            _ => None,
        }
    }

    /// Returns the effects that run a member with existing data.
    pub(super) fn restart(&mut self, distrusts_peers: bool) -> Vec<Effect> {
        let is_forced = self.flags.force_new;
        let run = Effect::Run(RunOptions {
            peers: Vec::new(),
            is_restarted: true,
            distrusts_peers,
            forces_cluster: is_forced,
        });
        let Some(plan) = self.force_plan.as_mut().filter(|_| is_forced) else { return vec![run] };
        plan.is_forcing = true;
        let used_ids = plan.inputs.force.used_ids.clone();
        vec![
            Effect::Save(StartRecord::Force(ForceRecord {
                last_start: LastStart::Unfinished,
                used_ids,
            })),
            run,
        ]
    }

    /// Returns the effects that record the use of `--force-new-cluster`, once the member is
    /// running.
    pub(super) fn record_start(&mut self, view: &MemberView) -> Vec<Effect> {
        let Some(plan) = self.force_plan.as_mut().filter(|_| !self.flags.has_volatile_log) else {
            return Vec::new();
        };
        let save = Effect::Save(StartRecord::Force(plan.next_record.clone()));
        let (true, Some(log)) = (core::mem::take(&mut plan.is_forcing), self.log) else {
            return vec![save];
        };
        let mut record = plan.inputs.timeline.clone();
        record.update(view, plan.inputs.restore_scope);
        // Do not record the log position if an earlier forced start was interrupted. The log may
        // then end with entries that the old cluster never had.
        if plan.inputs.force.last_start != LastStart::Unfinished {
            record.record_force(log.last);
        }
        vec![
            Effect::Save(StartRecord::FinishedForce(Box::new(record))),
            save,
            Effect::LogForce(log.hard_state.commit),
        ]
    }

    /// Records the revision at which this member bootstraps its cluster. Peers can request that
    /// revision, so it is saved before the member serves them.
    pub(super) fn record_first_revision(&self, view: &MemberView) -> Option<Effect> {
        // With `--autopilot` this is unnecessary: each bootstrap generates new IDs, so no restored
        // member can have the same ones.
        let stored = &self.force_plan.as_ref().filter(|plan| !plan.has_autopilot)?.inputs.timeline;
        let mut record = match self.log {
            Some(log) if log.is_restored() && !self.flags.force_new => stored.clone(),
            log if log.is_none_or(LogSummary::is_unused) && !self.flags.joins_existing => {
                TimelineRecord::default()
            }
            _ => return None,
        };
        record.forks.first_revision = Some(view.revision);
        (!view.has_leader_entry() && record != *stored)
            .then(|| Effect::Save(StartRecord::Timeline(Box::new(record))))
    }

    /// Returns whether an earlier start has recorded that this is a bootstrap member.
    pub(super) fn has_bootstrapped(&self) -> bool {
        self.force_plan
            .as_ref()
            .is_some_and(|plan| plan.inputs.timeline.forks.first_revision.is_some())
    }

    pub(super) fn start_monitor(&self) -> Option<Effect> {
        self.force_plan.as_ref().map(|plan| Effect::StartMonitor(plan.timing))
    }

    /// Returns the final effects if the member was stopped by the timeline monitor, the background
    /// task that looks for successors.
    pub(super) fn on_monitor_stop(&mut self, cause: &FailureCause) -> Option<Vec<Effect>> {
        match cause {
            FailureCause::Stopped(StopReason::Fenced(record)) => {
                Some(self.exit_fenced(TimelineRecord::clone(record)))
            }
            // Remove the token, so that the next start treats the flag as new, and forces a new
            // cluster. Nothing else has changed yet, so a start without the flag is an ordinary
            // restart.
            FailureCause::Stopped(StopReason::ForceDue) => {
                let used_ids = self.force_plan_mut().next_record.used_ids.clone();
                let record = ForceRecord { last_start: LastStart::WithoutFlag, used_ids };
                Some(vec![Effect::Save(StartRecord::Force(record)), exit(None, ExitAction::Force)])
            }
            _ => None,
        }
    }

    /// Restores the previous force record, if the forced start has failed before it changed
    /// anything.
    pub(super) fn undo_force(&mut self, cause: &FailureCause) -> Option<Effect> {
        let plan = self.force_plan.as_mut()?;
        let is_refused = matches!(
            cause,
            FailureCause::Stopped(
                StopReason::Unfit(_) | StopReason::LogAndEngineMismatch(_) | StopReason::Removed
            )
        );
        let was_forcing = core::mem::take(&mut plan.is_forcing);
        (was_forcing && is_refused)
            .then(|| Effect::Save(StartRecord::Force(plan.inputs.force.clone())))
    }

    fn force_plan_mut(&mut self) -> &mut ForcePlan {
        self.force_plan.as_mut().expect("the records must be loaded")
    }
}
