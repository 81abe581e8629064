//! Decides what a member records for its next start after it has failed, during its start or later,
//! and what its process does next.

use alloc::vec::Vec;
use core::mem;

use tracing::error;

use super::{Lifecycle, StartStage, exit};
use crate::effect::{Effect, ExitAction, FailureCause, StartRecord};
use crate::facts::{LogSummary, RepairMarker};
use crate::stop::StopReason;

/// The advice that is logged if the state reloaded from the journal is corrupt, too.
const RELOAD_CORRUPT_ADVICE: &str = "the state that was loaded from the journal is damaged, too; \
     check this member's disk; if other members fail in the same way, the journal has the damage: \
     restore a snapshot under a new name with etcdutl snapshot restore --journal --journal-cluster";

impl Lifecycle {
    pub(super) fn on_failed(&mut self, cause: &FailureCause) -> Vec<Effect> {
        let was_exiting =
            matches!(mem::replace(&mut self.stage, StartStage::Exiting), StartStage::Exiting);
        self.pending_effects.clear();
        if let Some(effects) = self.on_monitor_stop(cause) {
            return effects;
        }
        // A member without a log has no ID, so another start would only fail in the same way.
        let may_mark = !was_exiting && !self.is_repairing && self.contents.has_log;
        let (marker, next) =
            if may_mark { self.failure_policy(cause) } else { (None, ExitAction::Fail) };
        let mut effects = Vec::from_iter(self.undo_force(cause));
        // A wiped member may have bootstrapped a new timeline, which has no data worth keeping.
        // Without its record, a repair can copy the data from the peers on the real timeline.
        if marker.is_some()
            && let FailureCause::Stopped(StopReason::Emptied { .. } | StopReason::NotRestored(_)) =
                cause
        {
            effects.push(Effect::Save(StartRecord::NoTimeline));
        }
        effects.extend(marker.map(Effect::WriteRepairMarker));
        effects.push(exit(None, next));
        effects
    }

    /// Returns the repair marker to leave for the next start, and what the process does next.
    fn failure_policy(&self, cause: &FailureCause) -> (Option<RepairMarker>, ExitAction) {
        let flags = self.flags;
        let repair_if = |repairs: bool| if repairs { ExitAction::Repair } else { ExitAction::Fail };
        match cause {
            FailureCause::Stopped(StopReason::Removed) if flags.has_journal => {
                (None, ExitAction::Rejoin)
            }
            FailureCause::Stopped(StopReason::Removed) if flags.autopilot => {
                (Some(RepairMarker::Removed), ExitAction::Rejoin)
            }
            FailureCause::Stopped(StopReason::Removed) => (None, ExitAction::Succeed),
            FailureCause::Stopped(StopReason::JournalLoss(_)) => (None, ExitAction::SyncAndFail),
            FailureCause::Stopped(StopReason::PeersAreEtcddOnly) if flags.can_repair() => {
                (Some(RepairMarker::PeersAreEtcddOnly), ExitAction::Repair)
            }
            // A freshly restored member gets no marker, because a repair would undo the restore.
            // The restored data is the data to keep once the old cluster's members have stopped.
            FailureCause::Stopped(
                StopReason::LostAcknowledgedEntries { .. }
                | StopReason::Emptied { .. }
                | StopReason::NotRestored(_),
            ) if !flags.has_volatile_log && !self.log.is_some_and(LogSummary::is_restored) => {
                (Some(RepairMarker::Outdated), repair_if(flags.should_repair()))
            }
            FailureCause::Stopped(StopReason::RivalLeader { .. }) => {
                (Some(RepairMarker::Forked), ExitAction::Fail)
            }
            FailureCause::Stopped(StopReason::StaleLog { .. }) if flags.should_repair() => {
                (Some(RepairMarker::BelowHighWaterMark), ExitAction::Repair)
            }
            FailureCause::Damage
            | FailureCause::Stopped(StopReason::Engine(backend::Fault::Corrupt { .. })) => {
                // Reload from the journal only once. If the journal itself is corrupt, every
                // further copy would be corrupt too.
                if self.is_reloaded {
                    error!("{RELOAD_CORRUPT_ADVICE}");
                }
                let repairs = !self.is_reloaded && (flags.has_journal || flags.should_repair());
                (repairs.then_some(RepairMarker::Damaged), repair_if(repairs))
            }
            FailureCause::Stopped(_) | FailureCause::Other => (None, ExitAction::Fail),
        }
    }
}
