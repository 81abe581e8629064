//! The startup steps of a member with `--autopilot`, which queries other machines to decide whether
//! to bootstrap, join or restore a cluster. The rules are in [`discovery`](crate::discovery).

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use tracing::info;

use super::{Lifecycle, StartDecision, StartStage, exit};
use crate::discovery::{DataDirState, DiscoveryRound, JoinDecision};
use crate::effect::{Effect, ExitAction, SetAsideReason, StartRefusal};
use crate::facts::{DataDirContents, MemberView, RepairNote};
use crate::wait::WaitReason;

/// The delay between discovery rounds. It delays a bootstrap less than an election does.
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(500);

/// A member without a leader runs a discovery round after this many observations, which take longer
/// than a few elections.
const REMOVAL_CHECK_EVERY: u32 = 20;

const HAS_BACKUPS: &str = "an operator: all founders are empty, but --backup-target has backups; \
     set --autopilot-restore to continue from them, or choose another target for a new cluster";

impl Lifecycle {
    /// Returns whether discovery must run before the data is opened, because the member may have
    /// been replaced. A repair would then wait for its peers forever.
    pub(super) fn needs_discovery(&self, contents: &DataDirContents) -> bool {
        self.flags.autopilot
            && contents.has_log
            && !matches!(contents.note, Some((RepairNote::Forked, _)))
            && (contents.note.is_some() || !contents.has_engine)
    }

    /// Returns the first effects for a member without data.
    pub(super) fn first_start(&mut self) -> Vec<Effect> {
        if !self.flags.autopilot {
            vec![Effect::Discover]
        } else if self.contents == DataDirContents::default() {
            self.discover(DataDirState::Nothing)
        } else {
            self.set_aside(SetAsideReason::Unused)
        }
    }

    pub(super) fn discover(&mut self, dir_state: DataDirState) -> Vec<Effect> {
        self.stage = StartStage::Discovering(dir_state, Vec::new());
        vec![Effect::FindCluster(dir_state)]
    }

    /// Schedules another discovery round. Like a member without a quorum, this waits indefinitely.
    pub(super) fn retry_discovery(&mut self, reason: String) -> Vec<Effect> {
        self.wait_reason = Some(WaitReason::Autopilot(reason));
        self.steps.clear();
        vec![Effect::Pause(DISCOVERY_INTERVAL), Effect::FindCluster(self.dir_state())]
    }

    /// Starts a discovery round periodically while the member has no leader. A member that knows
    /// none of the current members would otherwise never learn of its removal.
    pub(super) fn check_removal(&mut self, view: &MemberView) -> Option<Effect> {
        let (count, identity) = self.leaderless.get_or_insert((0, view.identity));
        *count = if view.has_leader { 0 } else { *count % REMOVAL_CHECK_EVERY + 1 };
        (self.flags.autopilot && *count == REMOVAL_CHECK_EVERY)
            .then_some(Effect::FindCluster(DataDirState::Log(*identity)))
    }

    pub(super) fn on_round_finished(&mut self, round: &DiscoveryRound) -> StartDecision {
        if let Some((_, identity)) = self.leaderless {
            return Ok(Vec::from_iter(round.excludes(identity).then_some(Effect::StopAsRemoved)));
        }
        let (dir_state, note) =
            (self.dir_state(), self.contents.note.as_ref().map(|(note, _)| *note));
        Ok(match round.decide(dir_state) {
            JoinDecision::Continue => return self.on_inspected(self.contents.clone()),
            // Do not wait, because a quorum may need this member. If the repair fails, it tries its
            // old engine.
            JoinDecision::Wait(_)
                if note == Some(RepairNote::Damaged) && dir_state != DataDirState::Engine =>
            {
                return self.on_inspected(self.contents.clone());
            }
            JoinDecision::Wait(reason) => self.retry_discovery(reason),
            JoinDecision::Enlist(address) => {
                vec![Effect::RequestJoin(address), Effect::FindCluster(dir_state)]
            }
            JoinDecision::Bootstrap(members) => {
                self.stage = StartStage::Discovering(dir_state, members);
                vec![Effect::ListBackups]
            }
            // A forced start has removed this wiped member before it received any data.
            JoinDecision::Retire
                if note == Some(RepairNote::Outdated) && round.has_missed_recovery() =>
            {
                self.set_aside(SetAsideReason::Replaced)
            }
            JoinDecision::Retire => vec![exit(Some(StartRefusal::Removed), ExitAction::Retire)],
            JoinDecision::SetAside => self.set_aside(SetAsideReason::Replaced),
            JoinDecision::TakePlace(known, own) => {
                info!("cluster-id" = %known.cluster, "local-member-id" = %own, "joining a cluster");
                self.flags.joins = true;
                return self.on_matched(known, Some(own), None);
            }
        })
    }

    /// Bootstraps an empty cluster if there is no backup. Otherwise restores the backup if
    /// `--autopilot-restore` allows that, or waits for an operator.
    pub(super) fn bootstrap_or_restore(&mut self, has_backups: bool) -> Vec<Effect> {
        let StartStage::Discovering(_, members) = &mut self.stage else {
            unreachable!("all are empty")
        };
        let members = mem::take(members);
        if !has_backups {
            info!(
                "reason" = "all founders are empty, and there is no backup",
                "founding a cluster"
            );
            vec![Effect::GenerateIds(members)]
        } else if self.flags.restores {
            info!("reason" = "all founders are empty", "restoring a backup");
            vec![Effect::Restore(members), Effect::Inspect]
        } else {
            self.retry_discovery(HAS_BACKUPS.into())
        }
    }

    pub(super) fn set_aside(&mut self, why: SetAsideReason) -> Vec<Effect> {
        self.log = None;
        vec![Effect::SetAside(why), Effect::Inspect]
    }

    fn dir_state(&self) -> DataDirState {
        let StartStage::Discovering(dir_state, _) = self.stage else {
            unreachable!("no round has begun")
        };
        dir_state
    }
}
