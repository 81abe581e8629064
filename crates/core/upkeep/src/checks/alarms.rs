//! Raises the CORRUPT alarm for each member that a hash comparison found to be corrupt.

use alloc::format;
use alloc::vec::Vec;

use proto::etcdserverpb::alarm_request::AlarmAction;
use tracing::{error, warn};
use units::NodeId;

use super::verdict::{Fingerprint, Fingerprints, LeaderPosition, UNKNOWN};
use crate::effect::TaskId;
use crate::facts::UpkeepFacts;
use crate::io::TaskIo;
use crate::mark::corrupt_alarm;

/// The result of a comparison, and the progress in raising its alarms one at a time.
pub(super) struct PendingAlarms {
    /// The leader's state before it requested the hashes.
    before: LeaderPosition,
    pub(super) contents: Fingerprints,
    pub(super) corrupt: Vec<NodeId>,
    /// The corrupt members for which the alarm is active.
    pub(super) alarmed: Vec<NodeId>,
    /// The message that is logged for each corrupt member.
    message: &'static str,
    /// How many members of `corrupt` have been processed.
    processed: usize,
    proposal: Option<TaskId>,
}

impl PendingAlarms {
    pub(super) fn new(
        before: LeaderPosition,
        (contents, corrupt): (Fingerprints, Vec<NodeId>),
        message: &'static str,
    ) -> Self {
        Self {
            before,
            contents,
            corrupt,
            alarmed: Vec::new(),
            message,
            processed: 0,
            proposal: None,
        }
    }

    /// Logs each mismatch, and proposes its alarm. Returns `None` until every corrupt member has an
    /// alarm or cannot get one.
    pub(super) fn raise_all(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        while let Some(&id) = self.corrupt.get(self.processed) {
            if let Some(task) = self.proposal {
                match io.result(task)? {
                    Ok(_) => self.alarmed.push(id),
                    Err(error) => warn!(
                        "error" = %error,
                        "failed to raise the alarm CORRUPT; the next check retries"
                    ),
                }
                self.proposal = None;
            } else if self.log_and_revalidate(facts, id) {
                if !facts.has_alarm(id) {
                    let alarm = corrupt_alarm(AlarmAction::Activate, id);
                    self.proposal = Some(io.propose_urgently(alarm));
                    continue;
                }
                self.alarmed.push(id);
            }
            self.processed += 1;
        }
        Some(())
    }

    /// Logs the mismatch of member `id`, and returns whether the hashes still justify an alarm.
    fn log_and_revalidate(&self, facts: &UpkeepFacts, id: NodeId) -> bool {
        let hashes =
            self.contents.iter().map(|(id, Fingerprint { hash, revision, compacted, .. })| {
                format!("{id}: hash {hash}, revision {revision}, compact revision {compacted}")
            });
        error!(
            "leader-id" = %facts.config.node,
            "peer-ids" = %id,
            "quorum-exist" = id != UNKNOWN,
            "hashes" = hashes.collect::<Vec<_>>().join("; "),
            "{}",
            self.message
        );
        // An operator may have removed the member and disarmed its alarm while this check ran.
        let is_removed = self.contents.keys().any(|id| facts.state.members.removed.contains(id));
        // A hash may describe data that a repair has replaced since. This member's own repair
        // counts as soon as it starts, because it changes this member's revision.
        let is_repaired = facts.is_in_repair || facts.replacements != self.before.replacements;
        let is_harmless = !facts.policy().alarms_for_learners && facts.is_learner(id);
        !is_removed && !is_repaired && !is_harmless
    }
}
