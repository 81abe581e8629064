//! Step 4 of a start with `--autopilot`. In each *discovery round*, the member queries the other
//! machines, and then decides whether to bootstrap, join or restore a cluster. The rules are in
//! [`discovery`](crate::discovery).

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use tracing::info;

use super::{Lifecycle, StartDecision, StartStage, exit};
use crate::discovery::{DataDirState, DiscoveryRound, JoinDecision};
use crate::effect::{Effect, ExitAction, SetAsideReason, StartRefusal};
use crate::facts::{DataDirContents, InitialCluster, MemberView, RepairMarker};
use crate::wait::WaitReason;

/// The delay between discovery rounds. It is shorter than an election, so it barely delays a
/// bootstrap.
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(500);

/// A running member starts a discovery round after this many consecutive polls without a leader.
/// That many polls take longer than a few elections.
const POLLS_PER_REMOVAL_CHECK: u32 = 20;

/// The wait reason, which is displayed after "waiting for". The "founders" are the bootstrap
/// members.
const BACKUPS_EXIST_REASON: &str = "an operator: all founders are empty, but --backup-target has \
     backups; set --autopilot-restore to continue from them, or choose another target for a new \
     cluster";

/// The wait reason if the flags say that the cluster exists.
const EXISTING_STATE_REASON: &str = "an operator: all founders are empty, but \
     --initial-cluster-state is existing; bring the data back, restore a backup, or set it to new \
     for an empty cluster";

impl Lifecycle {
    /// Returns whether discovery must run before the data is opened. The cluster may have replaced
    /// this member, and a repair would then wait for its peers forever.
    pub(super) fn needs_discovery(&self) -> bool {
        let contents = &self.contents;
        self.flags.autopilot
            && contents.has_log
            && !matches!(contents.repair_marker, Some((RepairMarker::Forked, _)))
            && (contents.repair_marker.is_some() || !contents.has_engine)
    }

    /// Returns the first effects for a member without data.
    pub(super) fn start_without_data(&mut self) -> Vec<Effect> {
        if !self.flags.autopilot {
            vec![Effect::ResolveInitialCluster]
        } else if self.contents == DataDirContents::default() {
            self.start_discovery(DataDirState::Nothing)
        } else {
            self.set_aside(SetAsideReason::Unused)
        }
    }

    pub(super) fn start_discovery(&mut self, dir_state: DataDirState) -> Vec<Effect> {
        self.stage = StartStage::Discovering(dir_state, Vec::new());
        vec![Effect::RunDiscoveryRound(dir_state)]
    }

    /// Schedules another discovery round. Like a member without a quorum, this waits indefinitely.
    pub(super) fn retry_discovery(&mut self, reason: String) -> Vec<Effect> {
        self.wait_reason = Some(WaitReason::Autopilot(reason));
        self.pending_effects.clear();
        vec![Effect::Pause(DISCOVERY_INTERVAL), Effect::RunDiscoveryRound(self.dir_state())]
    }

    /// Starts a discovery round periodically while the member has no leader. A member that knows
    /// none of the current members would otherwise never learn of its removal.
    pub(super) fn check_removal(&mut self, view: &MemberView) -> Option<Effect> {
        let (count, identity) = self.leaderless_polls.get_or_insert((0, view.identity));
        *count = if view.has_leader { 0 } else { *count % POLLS_PER_REMOVAL_CHECK + 1 };
        (self.flags.autopilot && *count == POLLS_PER_REMOVAL_CHECK)
            .then_some(Effect::RunDiscoveryRound(DataDirState::Log(*identity)))
    }

    pub(super) fn on_round_finished(&mut self, round: &DiscoveryRound) -> StartDecision {
        // The member is already running, so `check_removal` has started this round.
        if let Some((_, identity)) = self.leaderless_polls {
            return Ok(Vec::from_iter(
                round.is_member_removed(identity).then_some(Effect::StopAsRemoved),
            ));
        }
        let dir_state = self.dir_state();
        let marker = self.contents.repair_marker.as_ref().map(|(marker, _)| *marker);
        Ok(match round.decide(dir_state) {
            JoinDecision::Continue => return self.open_data(),
            // Do not wait, because the cluster may need this member for its quorum. If the repair
            // fails, the member falls back to its old engine.
            JoinDecision::Wait(_)
                if marker == Some(RepairMarker::Damaged) && dir_state != DataDirState::Engine =>
            {
                return self.open_data();
            }
            JoinDecision::Wait(reason) => self.retry_discovery(reason),
            JoinDecision::JoinAsLearner(address) => {
                vec![Effect::RequestJoin(address), Effect::RunDiscoveryRound(dir_state)]
            }
            JoinDecision::Bootstrap(members) => {
                self.stage = StartStage::Discovering(dir_state, members);
                vec![Effect::ListBackups]
            }
            // This member was wiped, and `--force-new-cluster` on another member removed it before
            // it had received any data.
            JoinDecision::ExitAsRemoved
                if marker == Some(RepairMarker::Outdated) && round.has_missed_recovery() =>
            {
                self.set_aside(SetAsideReason::Replaced)
            }
            JoinDecision::ExitAsRemoved => {
                vec![exit(Some(StartRefusal::Removed), ExitAction::Succeed)]
            }
            JoinDecision::SetAside => self.set_aside(SetAsideReason::Replaced),
            JoinDecision::JoinWithListedId(membership, own_id) => {
                info!(
                    "cluster-id" = %membership.cluster, "local-member-id" = %own_id,
                    "joining a cluster"
                );
                self.flags.joins_existing = true;
                return self.on_members_matched(membership, Some(own_id), None);
            }
        })
    }

    /// Restores a backup if `--autopilot-restore` allows that, or bootstraps an empty cluster.
    ///
    /// A first start and the loss of all disks look the same on the disks, so only a record outside
    /// them tells the two apart: a backup, a flag, or the Helm chart's mark on its headless
    /// Service. With any of them, the member waits for an operator instead of bootstrapping.
    pub(super) fn bootstrap_or_restore(&mut self, has_backups: bool) -> Vec<Effect> {
        let StartStage::Discovering(_, members) = &mut self.stage else {
            unreachable!("backups are listed only during discovery")
        };
        let members = mem::take(members);
        match has_backups {
            true if self.flags.autopilot_restore => {
                info!("reason" = "all founders are empty", "restoring a backup");
                vec![Effect::Restore(members), Effect::Inspect]
            }
            true => self.retry_discovery(BACKUPS_EXIST_REASON.into()),
            false if self.flags.joins_existing => {
                self.retry_discovery(EXISTING_STATE_REASON.into())
            }
            false => vec![Effect::CheckChartMark, Effect::GenerateIds(members)],
        }
    }

    pub(super) fn on_ids_generated(&mut self, initial: &InitialCluster) -> Vec<Effect> {
        info!("reason" = "all founders are empty, and there is no backup", "founding a cluster");
        self.bootstrap_or_join(initial, None)
    }

    /// Returns the effects that move the member's files aside, and inspect the directory again.
    pub(super) fn set_aside(&mut self, reason: SetAsideReason) -> Vec<Effect> {
        self.log = None;
        vec![Effect::SetAside(reason), Effect::Inspect]
    }

    fn dir_state(&self) -> DataDirState {
        let StartStage::Discovering(dir_state, _) = self.stage else {
            unreachable!("the member must be in the `Discovering` stage")
        };
        dir_state
    }
}
